//! The one way out: a detach, a removal, a failed creation and an operation that a crash cut short all
//! end here. Each withdrawal may be repeated; its intent goes when all of it is done.

use crate::cluster::write::{KeptFor, removed_at};
use crate::parts::intent::{Intent, Subject};
use crate::state::reserved_addresses;
use crate::system::now;
use crate::{Engine, Error, records};
use kernel::Netns;
use model::{Endpoint, Network, ProvisionedLink, Sandbox};
use plan::{LinkTag, Op};

impl Engine {
    /// Takes an endpoint out of the kernel, the store and the address plan. Its addresses are free only when its links
    /// are gone. Where this host alone gives addresses out, the plan in memory sees to that, and the store is written
    /// while the kernel works. On a shared store the claim alone keeps other hosts from them, and is released last.
    pub(crate) fn withdraw_endpoint(&self, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        self.withdraw(network, endpoint, true)
    }

    /// The same for an attach that failed, whose claims may never have been this host's.
    pub(crate) fn withdraw_unclaimed(&self, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        self.withdraw(network, endpoint, false)
    }

    fn withdraw(&self, network: &Network, endpoint: &Endpoint, claimed: bool) -> Result<(), Error> {
        let kept = self.kept_for(endpoint);
        // One that never came to be leaves what was remembered before.
        let departure = claimed.then(|| self.state().departure(network, endpoint, now())).flatten();
        let comes_back = departure.is_some();
        let begun = self.begin_endpoint_removal(network, endpoint, &kept, departure.as_ref());
        let links = self.remove_endpoint_links(network, endpoint);
        let begun = begun.map(store::Pending::wait);
        // Nothing sends from its addresses any more, or they stay its own.
        links?;
        self.remove_endpoint_record(network, endpoint, kept, begun, claimed, departure)?;
        if comes_back {
            self.note_left(network, endpoint);
        }
        self.drop_idle(network)?;
        if network.settings.host_access {
            self.refresh_shim(network)?;
        }
        self.refresh_name_link(network);
        self.forget_handoff(&endpoint.id)?;
        self.release_lease(network, &endpoint.id)?;
        self.intents.settle(Subject::Endpoint(endpoint.id.clone()))
    }

    /// The value that an endpoint's claims get when it goes, and since when, if its engine gives them back itself.
    fn kept_for(&self, endpoint: &Endpoint) -> KeptFor {
        let leased = self.state().engines.handoff.get(&endpoint.id).is_some_and(|h| h.leased);
        let (engine, since) = (endpoint.owner.as_ref().filter(|_| leased)?.engine, now());
        Some((reserved_addresses::owner(engine, &self.this_host.id, since), since))
    }

    /// Removes provisioned parents that nothing stands on: from the kernel, from the store, from memory.
    pub(crate) fn remove_parents(&self, parents: &[ProvisionedLink]) -> Result<(), Error> {
        // The uppermost first: a lower link would take it along, unannounced.
        parents.iter().rev().try_for_each(|link| self.remove_host_link(LinkTag(link.group), link.name.as_str()))?;
        let txn = records::delete_parents(store::Txn::new(), parents);
        self.local.commit(txn).map_err(Error::store("delete", "the records of unused parent interfaces"))?;
        let mut state = self.state();
        parents.iter().for_each(|link| drop(state.parents.remove(&link.name)));
        Ok(())
    }

    /// Takes a network without endpoints, and the parents that were made for it, out of the kernel and
    /// the store.
    pub(crate) fn withdraw_network(&self, network: &Network, parents: &[ProvisionedLink]) -> Result<(), Error> {
        let failed = || Error::store("remove network", &network.name);
        self.release_shims(network)?;
        let pending = self.begin_network_removal(network, parents);
        let gone = self.remove_links(network, parents);
        let deleted = pending.wait();
        gone?;
        let removed = deleted.as_ref().map_or(0, |commit| commit.revision);
        removed_at(deleted).map_err(failed())?;
        self.forget_own_records(network, parents)?;
        self.forget_network(network, parents, removed);
        self.forget_former_of(&network.id);
        self.leave_parent(network);
        self.intents.settle(Subject::Network(network.id.clone()))
    }

    /// What this host has of a network that is no more.
    pub(crate) fn withdraw_local(&self, network: &Network, parents: &[ProvisionedLink]) -> Result<(), Error> {
        self.remove_links(network, parents)?;
        self.forget_own_records(network, parents)?;
        self.forget_network(network, parents, 0);
        self.leave_parent(network);
        Ok(())
    }

    /// After a parent's last network: whatever comes to the parent next finds no link of ours there.
    fn leave_parent(&self, network: &Network) {
        if let Some(parent) = crate::state::outsiders::lan(network)
            && self.close_unused_lan(parent)
        {
            self.kernel.await_temp_links(parent);
        }
    }

    fn forget_network(&self, network: &Network, parents: &[ProvisionedLink], removed: u64) {
        let mut state = self.state();
        for link in parents {
            state.parents.remove(&link.name);
        }
        if state.networks.contains_key(&network.id) {
            state.forget_network(network);
        }
        if state.sync.shared {
            let tombstones = state.sync.tombstones.entry(network.id.clone()).or_default();
            *tombstones = removed.max(*tombstones);
        }
    }

    fn remove_links(&self, network: &Network, parents: &[ProvisionedLink]) -> Result<(), Error> {
        if network.settings.driver.is_overlay() || plan::dns::on_lan(network).is_some() {
            self.drop_idle_namespace(network)?;
        }
        if network.settings.host_access {
            // The detach of the last endpoint may still be changing it.
            let _mine = self.lock_shim(&network.id);
            // Only a link that this host has made: whoever made the network chose the mark by which it is found.
            if !self.state().shim_of(network).is_empty() {
                self.remove_host_link(plan::host_access_tag(&network.id), &plan::host_access_name(network))?;
                self.forget_shim(network)?;
            }
        }
        // The uppermost first: a lower link would take it along, unannounced.
        parents.iter().rev().try_for_each(|link| self.remove_host_link(LinkTag(link.group), link.name.as_str()))
    }

    fn remove_host_link(&self, tag: LinkTag, name: &str) -> Result<(), Error> {
        self.kernel.apply(&Netns::Host, tag, &[Op::DelLink]).map(drop).map_err(Error::kernel("remove interface", name))
    }

    /// Forgets a sandbox, with whatever endpoints it has.
    pub(crate) fn withdraw_sandbox(&self, sandbox: &Sandbox) -> Result<(), Error> {
        let endpoints: Vec<_> =
            self.state().endpoints.of_sandbox(&sandbox.id).into_iter().map(|e| e.id.clone()).collect();
        for id in endpoints {
            let _mine = self.locks.endpoint(&id);
            self.detach(&id)?;
        }
        self.commit_local("remove sandbox", &sandbox.name, records::delete_sandbox(sandbox))?;
        let mut state = self.state();
        state.sandboxes.remove(&sandbox.id);
        drop(state);
        self.intents.forget_exit(&sandbox.id);
        self.intents.settle(Subject::Sandbox(sandbox.id.clone()))
    }

    /// Takes away what an unfinished operation left.
    pub(crate) fn settle(&self, intent: &Intent<'_>) -> Result<(), Error> {
        match intent {
            // It may be an attach that never had its claims.
            Intent::Endpoint { network, endpoint } => self.withdraw_unclaimed(network, endpoint),
            Intent::Network { network, parents } => self.withdraw_network(network, parents),
            Intent::Sandbox { sandbox } => self.withdraw_sandbox(sandbox),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::state::phase::Phase;
    use crate::test_host::TestHost;

    /// A network can be removed as soon as its last endpoint is forgotten, before the detach updates the shim.
    #[test]
    fn a_late_detach_does_not_make_the_shim_of_a_removed_network_again() {
        let host = TestHost::new();
        let network = host.network("macvlan", "n", &[("parent", "eth0"), ("host_access", "true")]);
        let made = host.made_links();
        assert_eq!(made.len(), 1, "{made:?}");
        host.engine.state().networks.enter(&network.id, Phase::Removing);
        host.engine.remove_links(&network, &[]).unwrap();
        host.engine.refresh_shim(&network).unwrap();
        assert!(host.made_links().is_empty(), "{:?}", host.made_links());
    }
}
