//! Which hosts of a shared store have engines' networks that stand on one of ours (`network-hold/<nid>/<hid>/`). An
//! engine's stopped containers are in no record: without this, another host would remove the network under them.

use crate::state::engine_networks::Binding;
use crate::{Engine, Error, records};
use model::{HostId, Network, NetworkId, Runtime};
use std::collections::BTreeMap;
use store::{Entry, Txn};

pub(crate) const PREFIX: &str = "network-hold/";

fn key(network: &NetworkId, host: &HostId) -> String {
    format!("{PREFIX}{network}/{host}/")
}

/// The host that a record's key names.
fn host(key: &str) -> Option<HostId> {
    key.trim_end_matches('/').rsplit('/').next()?.parse().ok()
}

impl Engine {
    fn listed_holds(&self, prefix: &str) -> Result<Vec<Entry>, Error> {
        self.store.list(prefix).map(|(entries, _)| entries).map_err(Error::store("list", prefix))
    }

    /// Makes this host's records those of the networks that its engines have. Where the store is away, or answers no
    /// more, the next audit does it.
    pub(crate) fn sync_holds(&self) -> Result<(), Error> {
        if !self.is_shared() || self.away().is_some() {
            return Ok(());
        }
        let podmans = crate::network::podman::networks();
        let wanted: BTreeMap<String, Binding> = {
            let state = self.state();
            let noted = state.engines.networks.iter().map(|((engine, id), network)| (*engine, id, network));
            let noted = noted.filter(|(_, _, network)| state.networks.contains_key(network));
            let defined =
                podmans.iter().filter_map(|(ours, id)| Some((Runtime::Podman, id, &state.networks.named(ours)?.id)));
            let binding = |(engine, id, network): (Runtime, &String, &NetworkId)| {
                let binding = Binding { engine, id: id.clone(), network: network.clone() };
                (key(network, &self.this_host.id), binding)
            };
            defined.chain(noted).map(binding).collect()
        };
        let there = self.listed_holds(PREFIX)?;
        let mine = there.iter().filter(|entry| host(&entry.key).as_ref() == Some(&self.this_host.id));
        let over = mine.filter(|entry| !wanted.contains_key(&entry.key));
        let over = over.map(|entry| Txn::new().delete(entry.key.clone()));
        let missing = wanted.iter().filter(|(key, _)| !there.iter().any(|entry| entry.key == **key));
        let missing = missing.map(|(key, binding)| {
            let exists = Txn::new().exists(records::network_key(&binding.network));
            exists.put(key.clone(), records::json(binding))
        });
        over.chain(missing).try_for_each(|txn| self.write_hold(txn))
    }

    fn write_hold(&self, txn: Txn) -> Result<(), Error> {
        match self.store.commit(txn) {
            Err(error) if !error.is_conflict() => {
                self.store_failed(&error);
                Err(Error::store("record", "the networks used by container runtimes")(error))
            }
            // The network is gone.
            _ => Ok(()),
        }
    }

    /// Why another host's engine wants a network to stay, if one does.
    pub(crate) fn held_elsewhere(&self, network: &Network) -> Result<Option<String>, Error> {
        if !self.is_shared() || self.away().is_some() {
            return Ok(None);
        }
        let holds = self.listed_holds(&format!("{PREFIX}{}/", network.id))?;
        let state = self.state();
        let other = |entry: &Entry| {
            let binding = records::read::<Binding>(&entry.key, &entry.value).ok()?;
            let host = host(&entry.key).filter(|host| *host != self.this_host.id)?;
            let name = state.hosts.get(&host).map_or_else(|| host.short().to_owned(), |known| known.host.name.clone());
            let (network, engine) = (&network.name, binding.engine);
            Some(format!(
                "network {network} is in use by a {engine} network on host {name}; hint: remove that network first, or \
                 run `trunkline network rm --force {network}` if it no longer exists"
            ))
        };
        Ok(holds.iter().find_map(other))
    }

    /// Forgets what the engines of a host have that will not come back.
    pub(crate) fn release_holds_of(&self, gone: &HostId) -> Result<(), Error> {
        let holds = self.listed_holds(PREFIX)?;
        let its = holds.iter().filter(|entry| host(&entry.key).as_ref() == Some(gone));
        its.map(|entry| Txn::new().delete(entry.key.clone())).try_for_each(|txn| self.write_hold(txn))
    }
}
