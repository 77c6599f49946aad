//! Replaces a network with a later version, and tracks the earlier ones until this host's interfaces have caught up.

use std::collections::BTreeMap;

use model::update::fixed_difference;
use model::{Network, NetworkId, Problem, Subnet};

use crate::registry::Registry;
use crate::registry::addresses::pools;

/// An update that has not been applied to all of this host's interfaces yet.
#[derive(Debug, Clone, Default)]
pub(crate) struct PendingUpdate {
    /// The versions of the network that interfaces may still be configured from, oldest first.
    pub(crate) previous: Vec<Network>,
    /// Whether an earlier attempt failed or was interrupted.
    pub(crate) is_retry: bool,
    /// The reason that the last attempt failed.
    pub(crate) problem: Option<Problem>,
}

/// The pending updates, by network.
#[derive(Debug, Clone, Default)]
pub(crate) struct PendingUpdates(BTreeMap<NetworkId, PendingUpdate>);

impl PendingUpdates {
    /// Records that interfaces may be configured from `previous`, which is about to be replaced.
    pub(crate) fn add(&mut self, previous: Network) -> &mut PendingUpdate {
        let pending = self.0.entry(previous.id.clone()).or_default();
        pending.previous.retain(|known| known.history.generation != previous.history.generation);
        pending.previous.push(previous);
        pending
    }

    pub(crate) fn get(&self, network: &NetworkId) -> Option<&PendingUpdate> {
        self.0.get(network)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&NetworkId, &PendingUpdate)> {
        self.0.iter()
    }

    pub(crate) fn set_problem(&mut self, network: &NetworkId, problem: Option<Problem>) {
        if let Some(pending) = self.0.get_mut(network) {
            pending.is_retry = problem.is_some();
            pending.problem = problem;
        }
    }

    pub(crate) fn remove(&mut self, network: &NetworkId) {
        self.0.remove(network);
    }
}

/// Takes the updatable settings from `recorded` if it is a later generation than the registry's copy.
///
/// The record is untrusted, so it cannot change the network's driver, parent interface or subnets.
pub(crate) fn adopt_update(registry: &mut Registry, recorded: &Network) {
    let Some(known) = registry.networks.get(&recorded.id) else { return };
    if known.history.generation >= recorded.history.generation {
        return;
    }
    if let Some(setting) = fixed_difference(known, recorded) {
        tracing::error!(network = %known.name, setting, "ignoring an update that changes a fixed setting");
        return;
    }

    let known = known.clone();
    let updated = Network {
        settings: recorded.settings.clone(),
        subnets: known.subnets.iter().map(|subnet| updated_subnet(subnet, recorded)).collect(),
        labels: recorded.labels.clone(),
        options: recorded.options.clone(),
        requires: recorded.requires.clone(),
        history: recorded.history.clone(),
        ..known.clone()
    };
    if let Err(error) = registry.addresses.allocator.update_network(&known.name, &pools::pools(&updated)) {
        tracing::error!(network = %known.name, %error, "ignoring an invalid update");
        return;
    }

    if let Some(slot) = registry.networks.get_mut(&known.id) {
        *slot = updated;
    }
    registry.updates.add(known);
    registry.refresh_exclusions();
}

/// Returns `old` with the updatable settings that it has in `recorded`.
fn updated_subnet(old: &Subnet, recorded: &Network) -> Subnet {
    let new = recorded.subnets.iter().find(|new| new.prefix == old.prefix).unwrap_or(old);
    Subnet { space: old.space.clone(), learned: old.learned, ..new.clone() }
}
