//! The networks that this host has loaded, with their lifecycle phase, store revision and health.

use std::collections::BTreeMap;

use ipam::AddressSpace;
use model::{Name, Network, NetworkId, Problem};

use crate::Error;
use crate::registry::addresses::pools;
use crate::registry::phase::Phase;
use crate::schema::validate;

#[derive(Debug, Clone)]
struct KnownNetwork {
    network: Network,
    phase: Phase,
    /// The last known revision of the network's record in the shared store.
    revision: Option<u64>,
    /// The network's current problem, or `None` if it is healthy.
    problem: Option<Problem>,
}

/// The loaded networks, indexed by ID and name.
#[derive(Debug, Clone, Default)]
pub(crate) struct KnownNetworks {
    all: BTreeMap<NetworkId, KnownNetwork>,
    names: BTreeMap<String, NetworkId>,
}

impl KnownNetworks {
    pub(crate) fn insert(&mut self, network: Network, phase: Phase) {
        self.names.insert(network.name.to_string(), network.id.clone());

        let id = network.id.clone();
        self.all.insert(id, KnownNetwork { network, phase, revision: None, problem: None });
    }

    pub(crate) fn rename(&mut self, id: &NetworkId, name: &Name) {
        let Some(known) = self.all.get_mut(id) else { return };
        self.names.remove(known.network.name.as_str());
        self.names.insert(name.to_string(), id.clone());
        known.network.name = name.clone();
    }

    /// Removes a network and returns the revision of its record, if known.
    pub(crate) fn remove(&mut self, id: &NetworkId) -> Option<u64> {
        let known = self.all.remove(id)?;
        self.names.remove(known.network.name.as_str());
        known.revision
    }

    pub(crate) fn get(&self, id: &NetworkId) -> Option<&Network> {
        self.all.get(id).map(|known| &known.network)
    }

    pub(crate) fn get_mut(&mut self, id: &NetworkId) -> Option<&mut Network> {
        self.all.get_mut(id).map(|known| &mut known.network)
    }

    /// Returns the network called `name`, in any phase.
    pub(crate) fn named(&self, name: &str) -> Option<&Network> {
        self.get(self.names.get(name)?)
    }

    pub(crate) fn contains_key(&self, id: &NetworkId) -> bool {
        self.all.contains_key(id)
    }

    /// Returns all networks in any phase, ordered by ID.
    pub(crate) fn values(&self) -> impl Iterator<Item = &Network> {
        self.all.values().map(|known| &known.network)
    }

    /// Returns the first network whose ID is at least `min`.
    pub(crate) fn next_from(&self, min: NetworkId) -> Option<&Network> {
        self.all.range(min..).next().map(|(_, known)| &known.network)
    }

    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    /// Returns whether the network exists and is not being created or removed.
    pub(crate) fn is_ready(&self, id: &NetworkId) -> bool {
        self.all.get(id).is_some_and(|known| known.phase == Phase::Ready)
    }

    /// Returns whether this or another host is removing the network called `name`.
    pub(crate) fn is_leaving(&self, name: &str) -> bool {
        let known = self.names.get(name).and_then(|id| self.all.get(id));
        known.is_some_and(|known| known.network.in_delete || known.phase == Phase::Removing)
    }

    /// Returns whether this or another host is removing any network.
    pub(crate) fn is_any_leaving(&self) -> bool {
        self.values().any(|network| self.is_leaving(network.name.as_str()))
    }

    /// Returns the ready networks, ordered by name.
    pub(crate) fn ready_by_name(&self) -> impl Iterator<Item = &Network> {
        self.names.values().filter(|id| self.is_ready(id)).filter_map(|id| self.get(id))
    }

    /// Transitions a network to `phase`.
    pub(crate) fn enter(&mut self, id: &NetworkId, phase: Phase) {
        if let Some(known) = self.all.get_mut(id) {
            known.phase.enter(phase, &known.network.name);
        }
    }

    pub(crate) fn revision(&self, id: &NetworkId) -> Option<u64> {
        self.all.get(id)?.revision
    }

    pub(crate) fn set_revision(&mut self, id: &NetworkId, revision: u64) {
        if let Some(known) = self.all.get_mut(id) {
            known.revision = Some(revision);
        }
    }

    /// Replaces all revisions after the store was restored from a backup.
    pub(crate) fn reset_revisions(&mut self, revision: impl Fn(&NetworkId) -> Option<u64>) {
        for (id, known) in &mut self.all {
            known.revision = revision(id);
        }
    }

    pub(crate) fn problem(&self, id: &NetworkId) -> Option<&Problem> {
        self.all.get(id)?.problem.as_ref()
    }

    /// Sets or clears a network's problem. Returns whether it changed.
    pub(crate) fn set_problem(&mut self, id: &NetworkId, problem: Option<Problem>) -> bool {
        let Some(known) = self.all.get_mut(id) else { return false };
        let is_changed = known.problem != problem;
        known.problem = problem;
        is_changed
    }
}

/// Reads a network record, and checks that the allocator accepts its subnets.
pub(crate) fn load_record(key: &str, value: &[u8]) -> Result<Network, Error> {
    let network = validate::network(key, value)?;
    AddressSpace::default()
        .add_network(network.name.clone(), &pools::pools(&network))
        .map_err(|error| Error::record(key, &error.to_string()))?;
    Ok(network)
}
