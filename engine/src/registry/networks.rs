//! The networks that this host knows, each with its record, how far it is, and what is wrong with it, as one value.

use crate::registry::phase::Phase;
use model::{Network, NetworkId, Problem};
use std::collections::BTreeMap;

#[derive(Debug, Clone)]
struct KnownNetwork {
    network: Network,
    phase: Phase,
    /// The revision of its record on a shared store, as far as is known.
    revision: Option<u64>,
    /// What is wrong with it.
    fault: Option<Problem>,
}

/// The networks by their identifiers.
#[derive(Debug, Clone, Default)]
pub(crate) struct KnownNetworks {
    all: BTreeMap<NetworkId, KnownNetwork>,
    names: BTreeMap<String, NetworkId>,
}

impl KnownNetworks {
    pub(crate) fn insert(&mut self, network: Network, phase: Phase) {
        self.names.insert(network.name.to_string(), network.id.clone());

        let id = network.id.clone();
        self.all.insert(id, KnownNetwork { network, phase, revision: None, fault: None });
    }

    /// Forgets a network. The revision of its record, if one was known.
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

    /// The network of this name, ready or not.
    pub(crate) fn named(&self, name: &str) -> Option<&Network> {
        self.get(self.names.get(name)?)
    }

    pub(crate) fn contains_key(&self, id: &NetworkId) -> bool {
        self.all.contains_key(id)
    }

    /// All, ready or not, by their identifiers.
    pub(crate) fn values(&self) -> impl Iterator<Item = &Network> {
        self.all.values().map(|known| &known.network)
    }

    /// The first network from this identifier on.
    pub(crate) fn next_from(&self, least: NetworkId) -> Option<&Network> {
        self.all.range(least..).next().map(|(_, known)| &known.network)
    }

    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    /// Whether a network is there that nobody is making or removing.
    pub(crate) fn is_ready(&self, id: &NetworkId) -> bool {
        self.all.get(id).is_some_and(|known| known.phase == Phase::Ready)
    }

    /// Those, by their names.
    pub(crate) fn ready_by_name(&self) -> impl Iterator<Item = &Network> {
        self.names.values().filter(|id| self.is_ready(id)).filter_map(|id| self.get(id))
    }

    /// Moves a network on to its next phase.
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

    /// The shared store was restored, and counts anew: the revisions of its records.
    pub(crate) fn count_anew(&mut self, revision: impl Fn(&NetworkId) -> Option<u64>) {
        self.all.iter_mut().for_each(|(id, known)| known.revision = revision(id));
    }

    pub(crate) fn fault(&self, id: &NetworkId) -> Option<&Problem> {
        self.all.get(id)?.fault.as_ref()
    }

    /// Notes what is wrong with a network, or that nothing is. True if that is news.
    pub(crate) fn set_fault(&mut self, id: &NetworkId, fault: Option<Problem>) -> bool {
        self.all.get_mut(id).is_some_and(|known| std::mem::replace(&mut known.fault, fault.clone()) != fault)
    }
}
