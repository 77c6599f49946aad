//! The host's own link on a network with `host_access`, and its addresses.
//!
//! With a store of its own the host has them in the network's record, from its making on. Hosts that share a store have
//! a record each, `shim/<nid>/<hid>/`, with claims of their own: written with the host's first endpoint of the network,
//! released with the network or by `host rm`. In the address plan they count as claims of others: no endpoint here has
//! them, and their release is heard like those of others.

use crate::driver::drift::drifts;
use crate::parts::locks::{Lock, LockGuard};
use crate::records::host_addresses::{addresses, delete, key, owner, parse_key, record};
use crate::state::State;
use crate::{Engine, Error, records};
use ipam::Family;
use kernel::Netns;
use model::{Endpoint, ErrorCode, HostId, Network, NetworkId};
use plan::{LinkInfo, LinkPlan, LinkTag, Op};
use std::net::IpAddr;
use store::{Entry, Txn};

/// How often addresses are chosen while others are quicker.
const TRIES: u32 = 64;

/// Writes a shim with its claims, if this endpoint of the host is there: its network is not being removed then.
fn put(network: &Network, host: &HostId, addresses: &[IpAddr], endpoint: &Endpoint) -> Txn {
    addresses.iter().fold(put_bare(network, host, addresses, endpoint), |txn, address| {
        let key = records::claim_key(network, *address);
        txn.absent(key.clone()).put(key, owner(&network.id, host))
    })
}

/// The same without the claims.
fn put_bare(network: &Network, host: &HostId, addresses: &[IpAddr], endpoint: &Endpoint) -> Txn {
    let key = key(&network.id, host);
    Txn::new().exists(records::endpoint_key(endpoint)).absent(key.clone()).put(key, record(addresses))
}

/// Chooses addresses and takes them in the plan.
fn choose(state: &mut State, network: &Network) -> Result<Vec<IpAddr>, Error> {
    let mut chosen = Vec::new();
    for (family, wanted) in [(Family::V4, network.ipv4()), (Family::V6, network.ipv6())] {
        if !wanted {
            continue;
        }
        let claimed = state.addresses.plan.claim_dynamic(&network.name, family).map_err(Error::ipam(&network.name));
        let noted = claimed.and_then(|claimed| {
            state.addresses.plan.release(&network.name, claimed.address).map_err(Error::ipam(&network.name))?;
            Ok(claimed.address)
        });
        match noted {
            Ok(address) => {
                state.addresses.note_others_claim(&records::claim_key(network, address), &network.name, address);
                chosen.push(address);
            }
            Err(error) => {
                give_back(state, network, &chosen, None);
                return Err(error);
            }
        }
    }
    Ok(chosen)
}

/// Lets chosen addresses go again, but the one whose claim is another's.
fn give_back(state: &mut State, network: &Network, addresses: &[IpAddr], taken: Option<&str>) {
    let keys = addresses.iter().map(|address| records::claim_key(network, *address));
    keys.filter(|key| taken != Some(key)).for_each(|key| state.addresses.forget_others_claim(&key));
}

impl State {
    /// The addresses of this host's shim on a network.
    pub(crate) fn shim_of(&self, network: &Network) -> Vec<IpAddr> {
        match self.sync.shared {
            true => self.addresses.shims.get(&network.id).cloned().unwrap_or_default(),
            false => network.host_access_addresses.clone(),
        }
    }

    /// The plan of this host's shim on a network, if it has one.
    pub(crate) fn shim_plan(&self, network: &Network) -> Option<LinkPlan> {
        let addresses = self.shim_of(network);
        if !network.settings.host_access || addresses.is_empty() {
            return None;
        }
        let here = self.endpoints.on(&network.id).into_iter().flat_map(|e| e.ep_iface.addresses());
        // Containers whose records were lost go on, too.
        let unknown = self.unknown_links.links.iter().filter(|link| link.network() == Some(network.name.as_str()));
        let reached = here.chain(unknown.flat_map(|link| link.addresses.iter().copied())).map(|a| a.addr());
        plan::host_access_link(network, &addresses, &reached.collect::<Vec<_>>())
    }
}

impl Engine {
    /// The plan of this host's shim on a network, if it has one.
    pub(crate) fn shim_plan(&self, network: &Network) -> Option<LinkPlan> {
        self.state().shim_plan(network)
    }

    /// At the start with a store of its own: gives the host its addresses on networks that came from a shared store.
    /// There they stood in records apart, and only where the host had endpoints.
    pub(crate) fn take_shims_home(&self) -> Result<(), Error> {
        let (records, _) = self.store.list(records::SHIMS).map_err(Error::store("list", records::SHIMS))?;
        let lacking: Vec<Network> = {
            let state = self.state();
            let lacks = |n: &&Network| n.settings.host_access && n.host_access_addresses.is_empty();
            state.ready_networks().filter(lacks).cloned().collect()
        };
        for mut network in lacking {
            let own = key(&network.id, &self.this_host.id);
            let had = records.iter().find(|entry| entry.key == own);
            let had = had.and_then(|entry| addresses(&entry.key, &entry.value).ok()).unwrap_or_default();
            let name = network.name.clone();
            let failed = || Error::store("save the host-access address of network", &name);
            let network_key = records::network_key(&network.id);
            let Some(stored) = self.store.get(&network_key).map_err(failed())? else { continue };
            self.probe_next_anew(&network);
            {
                let mut state = self.state();
                // The link may still have them: to the plan they are this host's own.
                let kept = had.into_iter().filter(|had| state.addresses.plan.replay(&name, *had).is_ok());
                network.host_access_addresses = kept.collect();
                if network.host_access_addresses.is_empty() {
                    state.claim_shim(&mut network)?;
                }
                state
                    .networks
                    .get_mut(&network.id)
                    .into_iter()
                    .for_each(|known| known.host_access_addresses.clone_from(&network.host_access_addresses));
            }
            let txn = Txn::new().put(network_key, records::rewritten(&stored.value, &network));
            let owner = format!("host {}", network.id);
            let claims = network.host_access_addresses.iter().map(|address| records::claim_key(&network, *address));
            let txn = claims.fold(txn, |txn, claim| txn.put(claim, owner.as_str()));
            self.store.commit(txn).map_err(failed())?;
        }
        for entry in records {
            self.commit("delete host-access address", &entry.key, Txn::new().delete(entry.key.clone()))?;
        }
        Ok(())
    }

    /// Removes the host's link on an earlier network of the same name whose record was lost: it has the routes that
    /// this plan wants, to containers that run on.
    pub(crate) fn remove_lost_shims(&self, plan: &LinkPlan) -> Result<(), Error> {
        let failed = || Error::kernel("replace", &plan.link.alias);
        let links = self.kernel.host_links().map_err(failed())?;
        let known: Vec<u32> =
            self.state().networks.values().map(|network| plan::host_access_tag(&network.id).0).collect();
        let is_lost =
            |link: &&LinkInfo| link.alias.as_deref() == Some(plan.link.alias.as_str()) && !known.contains(&link.group);
        for link in links.iter().filter(is_lost) {
            self.kernel.apply(&Netns::Host, LinkTag(link.group), &[Op::DelLink]).map_err(failed())?;
        }
        Ok(())
    }

    /// Whoever makes, changes or removes this host's shim of a network holds this lock, and decides only then whether
    /// the host is to have one.
    pub(crate) fn lock_shim(&self, network: &NetworkId) -> LockGuard<'_> {
        self.locks.take([Lock::HostLink(network.clone())])
    }

    /// Brings this host's shim up to date with its endpoints.
    pub(crate) fn refresh_shim(&self, network: &Network) -> Result<(), Error> {
        let _mine = self.lock_shim(&network.id);
        let failed = || Error::kernel("set up host access to network", &network.name);
        if !self.state().networks.contains_key(&network.id) {
            // An unfinished operation is undone whose network has gone since: so must the shim.
            let gone = self.kernel.apply(&Netns::Host, plan::host_access_tag(&network.id), &[Op::DelLink]);
            return gone.map(drop).map_err(failed());
        }
        if self.state().is_being_removed(&network.id) {
            // The removal may have deleted the shim already: a new one would stay for good.
            return Ok(());
        }
        self.claim_shim(network)?;
        let Some(plan) = self.shim_plan(network) else {
            // Whether it has addresses by right, only the store can tell.
            if self.is_shared() && !self.state().sync.first_pending && self.away().is_none() {
                self.kernel.apply(&Netns::Host, plan::host_access_tag(&network.id), &[Op::DelLink]).map_err(failed())?;
            }
            return Ok(());
        };
        let parent =
            network.parent.as_ref().map(|parent| self.kernel.host_link(parent).map_err(failed())).transpose()?;
        if parent.flatten().is_none() {
            // It went with its parent, and is made when that is back.
            return Ok(());
        }
        let seen = self.kernel.observe(&Netns::Host, Some(&[plan.link.tag])).map_err(failed())?;
        for drift in drifts(vec![plan], &seen) {
            self.apply_beside(&Netns::Host, drift.plan.link.tag, drift.ops).map_err(failed())?;
        }
        Ok(())
    }

    /// On a shared store: gives this host's shim addresses, if it needs some and has none.
    fn claim_shim(&self, network: &Network) -> Result<(), Error> {
        if !self.is_shared() || !network.settings.host_access {
            return Ok(());
        }
        for _ in 0..TRIES {
            let endpoint = {
                let state = self.state();
                self.recorded_endpoint(&state, network).filter(|_| !state.addresses.shims.contains_key(&network.id))
            };
            let Some(endpoint) = endpoint else { return Ok(()) };
            self.probe_next_anew(network);
            let addresses = choose(&mut self.state(), network)?;
            let committed = self.store.commit(put(network, &self.this_host.id, &addresses, &endpoint));
            let Err(error) = committed else {
                // Before the link: by this record it is found again.
                self.keep_own_shim(&network.id, Some(&addresses))?;
                self.state().addresses.shims.insert(network.id.clone(), addresses);
                return Ok(());
            };
            self.store_failed(&error);
            let error = Error::store("allocate the host-access address of network", &network.name)(error);
            let other = error.conflicting_key().map(str::to_owned);
            give_back(&mut self.state(), network, &addresses, other.as_deref());
            match other {
                None => return Err(error),
                // Somebody's address meanwhile: the next one.
                Some(key) if key.starts_with(records::CLAIMS) => {}
                // Of an attempt that a crash cut short, or not written by this host at all.
                Some(key) if key.starts_with(records::SHIMS) => self.release_unknown_shim(network, &key)?,
                // The endpoint is gone, and with it the need.
                Some(_) => return Ok(()),
            }
        }
        Err(Error::Conflict(
            ErrorCode::Busy,
            format!(
                "failed to allocate a host-access address on network {}: other hosts claimed every candidate first; \
                 hint: try again",
                network.name
            ),
        ))
    }

    /// Takes a record away that says this host had addresses which it does not know of.
    fn release_unknown_shim(&self, network: &Network, key: &str) -> Result<(), Error> {
        let Some(entry) = self.store.get(key).map_err(Error::store("read", key))? else { return Ok(()) };
        self.release_these(&[entry], std::slice::from_ref(network), None)
    }

    /// This host's shim of a network has lost its record: it keeps its addresses, if they are nobody else's by now and
    /// an endpoint here needs it.
    pub(crate) fn shim_lost(&self, network: &NetworkId) {
        let Some(network) = self.state().networks.get(network).cloned() else { return };
        if self.away().is_some() {
            // The next list of the store tells it again.
            return;
        }
        let kept = self
            .assert_shim(&network)
            .map_err(Error::store("restore the host-access address of network", &network.name));
        let settled = kept.and_then(|kept| if kept { Ok(()) } else { self.forget_shim(&network) });
        if let Err(error) = settled.and_then(|()| self.refresh_shim(&network)) {
            tracing::error!(network = %network.name, %error, "failed to restore host access");
        }
    }

    /// Forgets this host's addresses on a network.
    pub(crate) fn forget_shim(&self, network: &Network) -> Result<(), Error> {
        if self.is_shared() && self.state().addresses.shims.contains_key(&network.id) {
            self.keep_own_shim(&network.id, None)?;
            self.state().addresses.shims.remove(&network.id);
        }
        Ok(())
    }

    /// Writes this host's shim again, with those of its claims that are missing. False: it is not to have one any more,
    /// or not with these addresses.
    fn assert_shim(&self, network: &Network) -> Result<bool, store::Error> {
        let _mine = self.lock_shim(&network.id);
        let (addresses, endpoint) = {
            let state = self.state();
            (
                state.addresses.shims.get(&network.id).cloned().unwrap_or_default(),
                self.recorded_endpoint(&state, network),
            )
        };
        let Some(endpoint) = endpoint.filter(|_| !addresses.is_empty()) else { return Ok(false) };
        let owner = owner(&network.id, &self.this_host.id);
        let mut txn = put_bare(network, &self.this_host.id, &addresses, &endpoint);
        for address in &addresses {
            let key = records::claim_key(network, *address);
            txn = match self.store.get(&key)? {
                Some(claim) if claim.value == owner.as_bytes() => txn.unchanged(key, claim.revision),
                _ => txn.absent(key.clone()).put(key, owner.as_str()),
            };
        }
        match self.store.commit(txn) {
            Ok(_) => Ok(true),
            Err(error) if error.is_conflict() => Ok(false),
            Err(error) => {
                self.store_failed(&error);
                Err(error)
            }
        }
    }

    /// An endpoint of this host on a network that the store knows.
    fn recorded_endpoint(&self, state: &State, network: &Network) -> Option<Endpoint> {
        let here = state.endpoints.on(&network.id);
        let recorded = here.into_iter().find(|e| state.endpoints.written(&e.id).is_some()).cloned();
        recorded.filter(|_| !state.sync.first_pending && self.away().is_none())
    }

    /// A shim that an endpoint here needs and that could not be made before.
    pub(crate) fn make_up_shim(&self, network: &Network) {
        let lacks = {
            let state = self.state();
            network.settings.host_access && state.sync.shared && !state.addresses.shims.contains_key(&network.id)
        };
        if lacks {
            self.shim_lost(&network.id);
        }
    }

    /// Releases the shims of all hosts on a network that is being removed.
    pub(crate) fn release_shims(&self, network: &Network) -> Result<(), Error> {
        if !self.is_shared() || !network.settings.host_access {
            return Ok(());
        }
        let below = format!("{}{}/", records::SHIMS, network.id);
        let (entries, _) = self.store.list(&below).map_err(Error::store("list", &below))?;
        self.release_these(&entries, std::slice::from_ref(network), None)
    }

    /// Releases what a host that will not come back has of shims.
    pub(crate) fn release_shims_of(&self, host: &HostId, networks: &[Network]) -> Result<(), Error> {
        let (entries, _) = self.store.list(records::SHIMS).map_err(Error::store("list", records::SHIMS))?;
        let of_host = |e: &Entry| parse_key(&e.key).is_some_and(|(_, other)| other == *host);
        let entries: Vec<Entry> = entries.into_iter().filter(of_host).collect();
        self.release_these(&entries, networks, Some(&records::host_key(host)))
    }

    /// Unless a key is there again: that of a host that has come back.
    fn release_these(&self, entries: &[Entry], networks: &[Network], unless: Option<&str>) -> Result<(), Error> {
        for entry in entries {
            let Some((id, _)) = parse_key(&entry.key) else { continue };
            let Some(network) = networks.iter().find(|n| n.id == id) else { continue };
            let txn = unless.into_iter().fold(delete(network, entry)?, Txn::absent);
            match self.store.commit(txn) {
                Err(error) if !error.is_conflict() => {
                    self.store_failed(&error);
                    return Err(Error::store("release the host-access address of network", &network.name)(error));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// The records of this host's shims that are not among these entries, to be written again.
    pub(crate) fn missing_shims(&self, present: &std::collections::BTreeSet<&str>) -> Vec<Txn> {
        let state = self.state();
        let missing =
            state.addresses.shims.iter().filter(|(id, _)| !present.contains(key(id, &self.this_host.id).as_str()));
        let txn = |(id, addresses): (&NetworkId, &Vec<IpAddr>)| {
            let endpoint = (*state.endpoints.on(id).first()?).clone();
            Some(put(state.networks.get(id)?, &self.this_host.id, addresses, &endpoint))
        };
        missing.filter_map(txn).collect()
    }
}

#[cfg(test)]
mod tests {
    use crate::test_host::TestHost;
    use kernel::{Kernel, Netns};

    fn routes(host: &TestHost, network: &model::Network) -> Vec<String> {
        let links = host.kernel.observe(&Netns::Host, Some(&[plan::host_access_tag(&network.id)])).unwrap();
        links.iter().flat_map(|link| &link.routes).map(|route| route.destination.addr().to_string()).collect()
    }

    /// An older copy of the store does not know a container that runs on.
    #[test]
    fn the_host_reaches_containers_that_no_record_knows() {
        let mut host = TestHost::new();
        let network = host.network("macvlan", "n", &[("parent", "eth0"), ("host_access", "true")]);
        let copy = host.copy_of_store();
        host.attach(&network, "a");
        let before = routes(&host, &network);
        assert_eq!(before.len(), 1);
        host.replace_store(copy);
        assert_eq!(routes(&host, &network), before);
        let next = host.attach(&network, "b");
        assert_eq!(routes(&host, &network).len(), 2);
        host.detach(&next);
        assert_eq!(routes(&host, &network), before);
        // The host's link on the network made anew replaces that on the lost one.
        host.lose_store();
        let network = host.network("macvlan", "n", &[("parent", "eth0"), ("host_access", "true")]);
        assert_eq!(routes(&host, &network), before);
        assert_eq!(host.made_links().len(), 1, "{:?}", host.made_links());
    }

    /// People reach their containers by links of their own.
    #[test]
    fn a_route_that_somebody_else_has_stays_and_keeps_no_container_from_starting() {
        let host = TestHost::new();
        let network = host.network("macvlan", "n", &[("parent", "eth0"), ("host_access", "true")]);
        let next = host.attach(&network, "a").ep_iface.addr.unwrap().addr().to_bits() + 1;
        let destination = std::net::IpAddr::from(std::net::Ipv4Addr::from_bits(next)).into();
        let route = plan::Route { destination, via: None, source: None, metric: None };
        host.kernel.add_host_route("eth0", route);
        host.attach_docker(&network);
        assert_eq!(routes(&host, &network).len(), 1);
        host.attach(&network, "b");
        assert_eq!(routes(&host, &network).len(), 2);
    }
}
