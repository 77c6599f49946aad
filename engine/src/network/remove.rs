//! Removing networks.

use crate::parts::events::Notice;
use crate::parts::intent::{Intent, Subject};
use crate::parts::locks::Lock;
use crate::state::engine_networks::stands_under;
use crate::state::phase::Phase;
use crate::{Engine, Error, records};
use model::view::{NetworkView, Pruned};
use model::{ErrorCode, Network};

impl Engine {
    /// Removes a network that has no endpoints, and the parents that nothing else needs. One that an engine's network
    /// stands on is the engine's to remove.
    ///
    /// # Errors
    /// There is no such network, it has endpoints, an engine's network stands on it, or the store is away.
    pub fn remove_network(&self, reference: &str) -> Result<NetworkView, Error> {
        let podmans = crate::network::podman::networks();
        let (network, reason) = {
            let state = self.state();
            let network = state.network(reference)?;
            let reason = stands_under(&state, network, &podmans);
            (network.clone(), reason.map(|reason| format!("network {} {reason}", network.name)))
        };
        match reason.map_or_else(|| self.held_elsewhere(&network), |reason| Ok(Some(reason)))? {
            Some(reason) => Err(Error::Conflict(ErrorCode::NetworkInUse, reason)),
            None => self.force_remove_network(network.id.as_str()),
        }
    }

    /// The same, whatever stands on it.
    ///
    /// # Errors
    /// The same, but for engines' networks.
    pub fn force_remove_network(&self, reference: &str) -> Result<NetworkView, Error> {
        let network = self.state().network(reference)?.clone();
        self.await_endpoints(&network);
        self.drain_outbox_of(&network.id);
        let locks = network.parent.iter().flat_map(|parent| self.chain_locks(parent));
        let _mine = self.locks.take(locks.chain([Lock::Network(network.id.clone())]).collect::<Vec<_>>());
        let (view, network, parents) = {
            let mut state = self.state();
            let network = state.network(network.id.as_str())?.clone();
            if let Some(reason) = crate::state::in_use::reason(&state, &network) {
                return Err(Error::Conflict(ErrorCode::NetworkInUse, reason));
            }
            if state.quarantine.contains(&format!("{}{}/", records::ENDPOINTS, network.id)) {
                return Err(Error::Conflict(
                    ErrorCode::NetworkInUse,
                    format!(
                        "network {} has invalid endpoint records; hint: stop their containers and run `trunkline gc`",
                        network.name
                    ),
                ));
            }
            let view = self.network_view(&state, &network);
            let mut parents = state.unneeded_parents(&network);
            parents.reverse();
            state.networks.enter(&network.id, Phase::Removing);
            (view, network, parents)
        };
        if let Err(error) = self.intents.write(&Intent::network(&network, &parents)) {
            self.state().networks.enter(&network.id, Phase::Ready);
            return Err(error);
        }
        // Whoever asked for an address is refused when it names its endpoint.
        if let Err(error) = self.release_all_alone(&network.id).and_then(|()| self.close_network(&network)) {
            self.state().networks.enter(&network.id, Phase::Ready);
            self.intents.settle(Subject::Network(network.id))?;
            return Err(error);
        }
        self.withdraw_network(&network, &parents)?;
        self.emit(Notice::NetworkRemove, network.id.as_str(), network.name.as_str(), &[]);
        Ok(view)
    }

    /// On a shared store: keeps others from joining the network, and makes sure that nobody has.
    fn close_network(&self, network: &Network) -> Result<(), Error> {
        if !self.is_shared() {
            return Ok(());
        }
        if let Some(reason) = self.away() {
            return Err(Error::Away { network: network.name.to_string(), reason });
        }
        let failed = || {
            let failed = Error::store("remove network", &network.name);
            |error| {
                self.store_failed(&error);
                self.in_words(network.name.as_str(), failed(error))
            }
        };
        let key = records::network_key(&network.id);
        let Some(mut entry) = self.store.get(&key).map_err(failed())? else { return Ok(()) };
        if crate::state::network_record::validate(&key, &entry.value).is_err() {
            // An invalid record could not be written back if the removal is refused.
            entry.value = records::rewritten(&entry.value, network);
        }
        let marked = self.store.commit(records::mark_network(network, &entry)).map_err(failed())?;
        let joined = self.store.list(&format!("{}{}/", records::ENDPOINTS, network.id)).map_err(failed())?.0;
        if joined.is_empty() {
            return Ok(());
        }
        self.store.commit(records::unmark_network(&entry, marked.revision)).map_err(failed())?;
        let there: Vec<model::Endpoint> =
            joined.iter().filter_map(|entry| records::read(&entry.key, &entry.value).ok()).collect();
        let state = self.state();
        let reason = crate::state::in_use::of(&state, network, &there.iter().collect::<Vec<_>>());
        let unreadable = || format!("network {} has active endpoints ({})", network.name, joined.len());
        Err(Error::Conflict(ErrorCode::NetworkInUse, reason.unwrap_or_else(unreadable)))
    }

    /// Waits for the attaches and detaches that are under way on a network: an endpoint that nobody is shown
    /// any more must not keep its network from being removed.
    pub(crate) fn await_endpoints(&self, network: &Network) {
        let under_way: Vec<Lock> = {
            let state = self.state();
            let changing = |e: &&model::Endpoint| state.endpoints.is_changing(&e.id);
            state.endpoints.on(&network.id).into_iter().filter(changing).map(|e| Lock::Endpoint(e.id.clone())).collect()
        };
        drop(self.locks.take(under_way));
    }

    /// Removes every network that has no endpoints, but those that an engine's networks stand on: its stopped
    /// containers want them back.
    ///
    /// # Errors
    /// The store is away. What keeps a single network from being removed is in the answer.
    pub fn prune_networks(&self) -> Result<Pruned, Error> {
        let mut pruned = Pruned::default();
        let podmans = crate::network::podman::networks();
        let elsewhere = self.unfollowed_endpoints();
        let idle: Vec<_> = {
            let state = self.state();
            let empty = |n: &Network| {
                let unknown = elsewhere.iter().any(|endpoint| endpoint.network == n.id);
                state.endpoints.on(&n.id).is_empty() && state.remote.on(&n.id).is_empty() && !unknown
            };
            let mut idle: Vec<_> = state.ready_networks().filter(|n| empty(n)).cloned().collect();
            idle.retain(|network| {
                let reason = stands_under(&state, network, &podmans);
                pruned.kept.extend(reason.iter().map(|reason| format!("network {} {reason}", network.name)));
                reason.is_none()
            });
            idle
        };
        for network in idle {
            if let Some(reason) = self.held_elsewhere(&network)? {
                pruned.kept.push(reason);
                continue;
            }
            match self.force_remove_network(network.id.as_str()) {
                Ok(view) => pruned.removed.push(view.name),
                // Somebody attached to it, or removed it, meanwhile.
                Err(Error::Conflict(..) | Error::NotFound { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(pruned)
    }
}
