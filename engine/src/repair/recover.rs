//! The start: reading the records, settling what a crash cut short, and making the kernel follow.

use crate::records::former::FORMER;
use crate::repair::audit::{intent_kind, intent_name};
use crate::state::phase::Phase;
use crate::state::{State, network_record, reserved_addresses};
use crate::{Engine, Error, records};
use model::{Endpoint, Network, ProvisionedLink, Sandbox};
use store::{Entry, Txn};

impl Engine {
    pub(crate) fn recover(&self) -> Result<(), Error> {
        self.load()?;
        if !self.is_shared() {
            if let Err(error) = self.take_shims_home() {
                tracing::error!(%error, "failed to restore the host's IP addresses on networks with host access");
            }
            // On a shared store the claims are other hosts' too.
            self.release_strays()?;
        }
        for intent in self.intents.intents()? {
            tracing::warn!(
                object = intent_kind(&intent),
                name = intent_name(&intent),
                "cleaning up an interrupted operation"
            );
            if let Err(error) = self.settle(&intent) {
                // The intent stays: the next audit tries again.
                tracing::error!(%error, "failed to clean up an interrupted operation; will retry");
            }
        }
        self.load_leases()?;
        // Not before: a network whose making was cut short has given its pools back.
        self.load_pools()?;
        if let Err(error) = self.gc_parents() {
            tracing::error!(%error, "failed to remove unused parent interfaces; will retry");
        }
        self.remove_test_links();
        self.find_sandboxes();
        self.find_unknown_links()?;
        self.reconcile_all();
        self.watch_sandboxes();
        Ok(())
    }

    fn load(&self) -> Result<(), Error> {
        self.load_links()?;
        self.load_egress_prefixes()?;
        match self.is_shared() {
            true => self.load_shared()?,
            false => self.load_own()?,
        }
        let state = self.state();
        let (networks, endpoints) = (state.networks.len(), state.endpoints.len());
        tracing::info!(networks, endpoints, "loaded state from the store");
        Ok(())
    }

    /// What is this host's alone in any case.
    fn load_links(&self) -> Result<(), Error> {
        let parents: Vec<ProvisionedLink> = records::list(self.local.as_ref(), records::PARENTS)?;
        let sandboxes: Vec<Sandbox> = records::list(self.local.as_ref(), records::SANDBOXES)?;
        let (cyclic, parents): (Vec<_>, Vec<_>) =
            parents.iter().cloned().partition(|link| lies_on_itself(link, &parents));
        for link in cyclic {
            let reason = "its lower interfaces form a cycle".to_owned();
            let key = format!("{}{}/", records::PARENTS, link.name);
            self.state().quarantine.reject(&key, &Error::record(&key, &reason));
        }
        self.load_handoff()?;
        self.load_bindings()?;
        let mut state = self.state();
        state.parents = parents.into_iter().map(|p| (p.name.clone(), p)).collect();
        sandboxes.into_iter().for_each(|sandbox| state.sandboxes.insert(sandbox, Phase::Ready));
        Ok(())
    }

    /// The networks and endpoints of a store that is this host's alone.
    fn load_own(&self) -> Result<(), Error> {
        self.return_to_own_store()?;
        self.forget_view()?;
        let list = |prefix: &'static str| self.store.list(prefix).map_err(Error::store("list", prefix));
        let (mut networks, endpoints) = (list(records::NETWORKS)?.0, list(records::ENDPOINTS)?.0);
        // If two networks conflict, the record that was written first wins.
        networks.sort_by_key(|entry| entry.revision);
        let mut state = self.state();
        for entry in &networks {
            load_network(&mut state, entry).unwrap_or_else(|error| state.quarantine.reject(&entry.key, &error));
        }
        for entry in &endpoints {
            load_endpoint(&mut state, entry).unwrap_or_else(|error| state.quarantine.reject(&entry.key, &error));
        }
        for claim in self.store.list(records::CLAIMS).map_err(Error::store("list", "IP allocations"))?.0 {
            if let Some((_, since)) = reserved_addresses::read_owner(&claim.value) {
                state.load_claim(&claim.key, claim.revision, since);
            } else if is_quarantined(&state, &claim)
                && let Some((network, address)) = records::claimed(&claim.key, state.networks.values())
            {
                let name = network.name.clone();
                state.addresses.note_others_claim(&claim.key, &name, address);
            }
        }
        let (former, _) = self.store.list(FORMER).map_err(Error::store("list", FORMER))?;
        state.load_former(former.iter().map(|entry| (entry.key.as_str(), entry.value.as_slice())));
        Ok(())
    }

    /// Claims and endpoints whose owner is not in the store: a transaction writes both or neither, so only a
    /// damaged or edited store has them.
    fn release_strays(&self) -> Result<(), Error> {
        let known: std::collections::BTreeSet<String> = {
            let state = self.state();
            let of_network =
                |n: &Network| n.host_access_addresses.iter().map(|a| records::claim_key(n, *a)).collect::<Vec<_>>();
            let of_endpoint = |e: &Endpoint| -> Vec<String> {
                let Some(network) = state.networks.get(&e.network) else { return Vec::new() };
                e.ep_iface.addresses().map(|a| records::claim_key(network, a.addr())).collect()
            };
            let networks = state.networks.values().flat_map(of_network).chain(state.addresses.reserved.keys().cloned());
            networks.chain(state.endpoints.values().flat_map(of_endpoint)).collect()
        };
        for key in self.stored_claims()?.into_iter().filter(|key| !known.contains(key)) {
            let claim = self.store.get(&key).map_err(Error::store("read", &key))?;
            if claim.is_some_and(|claim| is_quarantined(&self.state(), &claim)) {
                continue;
            }
            tracing::warn!(key, "releasing orphaned IP allocation");
            self.commit("release claim", &key, Txn::new().delete(key.clone()))?;
        }
        Ok(())
    }

    /// Which of the sandboxes that ran when the daemon was last here still run.
    fn find_sandboxes(&self) {
        let running: Vec<Sandbox> = {
            let state = self.state();
            state.sandboxes.running().cloned().collect()
        };
        for sandbox in running {
            if let Err(error) = self.check_sandbox(&sandbox) {
                tracing::error!(sandbox = %sandbox.name, %error, "failed to record the sandbox's exit; will retry");
            }
        }
    }

    pub(crate) fn watch_sandboxes(&self) {
        let places: std::collections::BTreeSet<_> =
            self.state().endpoints.values().map(|e| crate::place::place(&e.attachment)).collect();
        for place in places {
            let kernel::Netns::Sandbox(sandbox) = place else { continue };
            if let Err(error) = self.kernel.watch_sandbox(&sandbox) {
                tracing::warn!(
                    path = %sandbox.path.display(), %error,
                    "failed to watch the network namespace; falling back to periodic checks"
                );
            }
        }
    }
}

fn load_network(state: &mut State, entry: &Entry) -> Result<(), Error> {
    let Network { host_access_addresses: shim, .. } = records::read(&entry.key, &entry.value)?;
    let network = Network { host_access_addresses: shim, ..network_record::load(&entry.key, &entry.value)? };
    state.add_network(&network, Phase::Ready)?;
    let claimed =
        network.host_access_addresses.iter().try_for_each(|a| state.addresses.plan.replay(&network.name, *a).map(drop));
    claimed.map_err(Error::ipam(&network.name)).inspect_err(|_| state.forget_network(&network))
}

fn load_endpoint(state: &mut State, entry: &Entry) -> Result<(), Error> {
    let invalid = |reason| Error::record(&entry.key, reason);
    let endpoint: Endpoint = records::read(&entry.key, &entry.value)?;
    if state.quarantine.contains(&entry.key) || state.quarantine.has_handoff(&endpoint.id) {
        return Err(invalid("the endpoint or its handoff record is invalid"));
    }
    let network = state.networks.get(&endpoint.network).ok_or_else(|| invalid("its network is missing or invalid"))?;
    for address in endpoint.ep_iface.addresses() {
        state.addresses.plan.replay(&network.name, address.addr()).map_err(Error::ipam(&network.name))?;
    }
    endpoint.egress.iter().for_each(|a| crate::state::egress::replay(&mut state.addresses.egress, *a));
    state.add_endpoint(&endpoint, Phase::Ready);
    state.endpoints.set_written(&endpoint.id, 0);
    Ok(())
}

/// Returns whether a claim belongs to a network or endpoint that was skipped.
fn is_quarantined(state: &State, claim: &Entry) -> bool {
    match String::from_utf8_lossy(&claim.value).split_once(' ') {
        Some(("endpoint", id)) => {
            state.quarantine.mentions(id) && id.parse().is_ok_and(|id| !state.endpoints.contains_key(&id))
        }
        Some(("host", id)) => {
            state.quarantine.mentions(id) && id.parse().is_ok_and(|id| !state.networks.contains_key(&id))
        }
        _ => false,
    }
}

/// Whether the links below a provisioned one, followed down, never end: only in an edited store.
fn lies_on_itself(link: &ProvisionedLink, all: &[ProvisionedLink]) -> bool {
    let mut below = link.lower();
    for _ in all {
        let Some(record) = below.and_then(|lower| all.iter().find(|r| r.name == *lower)) else { return false };
        below = record.lower();
    }
    below.is_some_and(|lower| all.iter().any(|r| r.name == *lower))
}
