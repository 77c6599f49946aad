//! Keeps one firewall in line with the policies and with the endpoints that it filters.

use crate::Error;
use crate::context::Context;
use crate::managers::policy::elements::Elements;
use kernel::Firewall;
use model::EndpointId;
use plan::firewall::{Drops, Element, Subject, UNRESTRICTED};
use policy::{Compiled, Direction, Identity, Tables};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// The desired and the installed state of a firewall, which exists only while one of its subjects is isolated.
pub(super) struct Ruleset {
    firewall: Firewall,
    tables: Tables<EndpointId>,
    elements: Elements,
    /// The keys of each isolated endpoint.
    subjects: BTreeMap<EndpointId, Vec<Subject>>,
    /// The endpoint that claimed each key last, and the element for its profiles.
    owners: BTreeMap<Subject, (EndpointId, Element)>,
    resolvers: Vec<IpAddr>,
    installed: Installed,
    /// The reason why the last commit failed.
    problem: Option<String>,
    /// The kernel's counters when they were last read, and the drops since [`Self::take_drops`].
    counters: Drops,
    new_drops: Drops,
}

/// The kernel's state after the last commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Installed {
    Nothing,
    Elements,
    Unknown,
}

impl Ruleset {
    /// Creates a ruleset without endpoints. Only [`Self::repair`] removes a firewall that an earlier process installed.
    pub(super) fn new(firewall: Firewall, compiled: Arc<Compiled>) -> Self {
        let (subjects, owners, resolvers, problem, counters, new_drops) = Default::default();
        let (tables, elements, installed) = (Tables::new(compiled), Elements::new(), Installed::Nothing);
        Self { firewall, tables, elements, subjects, owners, resolvers, installed, problem, counters, new_drops }
    }

    pub(super) fn firewall(&self) -> &Firewall {
        &self.firewall
    }

    pub(super) fn compiled(&self) -> &Arc<Compiled> {
        self.tables.compiled()
    }

    /// Returns whether any subject is isolated.
    pub(super) fn is_needed(&self) -> bool {
        self.tables.has_subjects()
    }

    /// Returns the reason why the last commit failed.
    pub(super) fn problem(&self) -> Option<&str> {
        self.problem.as_deref()
    }

    /// Switches to other policies, and removes all endpoints and resolvers. The kernel changes at the next commit.
    pub(super) fn recompile(&mut self, compiled: Arc<Compiled>) {
        let installed = if self.installed == Installed::Nothing { Installed::Nothing } else { Installed::Unknown };
        let (counters, new_drops) = (self.counters, self.new_drops);
        *self = Self { installed, counters, new_drops, ..Self::new(self.firewall.clone(), compiled) };
    }

    /// Adds or changes an endpoint whose packets the firewall filters, and recognizes by `keys`.
    pub(super) fn set_subject(&mut self, id: &EndpointId, identity: &Identity, keys: Vec<Subject>) {
        self.release_keys(id);
        self.elements.apply(self.tables.set_subject(id.clone(), identity));
        let profiles = Direction::BOTH.map(|direction| self.tables.profile_of(id, direction));
        let [ingress, egress] = profiles.map(|profile| profile.map_or(UNRESTRICTED, |it| self.elements.id(it.0)));
        // An address can be reused before its previous endpoint is removed.
        keys.iter().for_each(|key| self.release_key(*key));
        if profiles == [None, None] {
            return;
        }
        for &subject in &keys {
            let profile = Element::Profile { subject, ingress, egress };
            self.elements.insert(Element::Guarded(subject));
            self.elements.insert(profile.clone());
            self.owners.insert(subject, (id.clone(), profile));
        }
        self.subjects.insert(id.clone(), keys);
    }

    /// Adds or changes an endpoint that selectors can match.
    pub(super) fn set_peer(&mut self, id: &EndpointId, identity: &Identity, addresses: &[IpAddr]) {
        self.elements.apply(self.tables.set_peer(id.clone(), identity, addresses));
    }

    /// Removes an endpoint, both as a subject and as a peer.
    pub(super) fn remove(&mut self, id: &EndpointId) {
        self.release_keys(id);
        self.elements.apply(self.tables.remove_subject(id));
        self.elements.apply(self.tables.remove_peer(id));
    }

    /// Sets the addresses to which every subject may send DNS queries.
    pub(super) fn set_resolvers(&mut self, addresses: Vec<IpAddr>) {
        self.resolvers.iter().for_each(|address| self.elements.remove(&Element::Resolver(*address)));
        addresses.iter().for_each(|address| self.elements.insert(Element::Resolver(*address)));
        self.resolvers = addresses;
    }

    /// Sends the changes since the last commit to the kernel, in one transaction.
    pub(super) fn commit(&mut self, cx: &Context) -> Result<(), Error> {
        let (removed, added) = self.elements.take_changes();
        let is_current = match self.installed {
            Installed::Nothing => !self.is_needed(),
            Installed::Elements if !self.is_needed() => false,
            Installed::Elements if removed.is_empty() && added.is_empty() => true,
            // The update fails if another program has changed the firewall.
            Installed::Elements => cx.kernel.update_firewall(&self.firewall, &removed, &added).is_ok(),
            Installed::Unknown => false,
        };
        if is_current { Ok(()) } else { self.repair(cx) }
    }

    /// Works like [`Self::commit`], but makes no assumptions about the kernel's state.
    pub(super) fn repair(&mut self, cx: &Context) -> Result<(), Error> {
        self.elements.take_changes();
        self.count_drops(cx);
        let result = match cx.kernel.install_firewall(&self.firewall, self.desired()) {
            Err(error) if error.is_namespace_gone() && !self.is_needed() => Ok(()),
            result => result.map_err(Error::kernel("enforce", "the network policies")),
        };
        self.installed = match result {
            Ok(()) if self.is_needed() => Installed::Elements,
            Ok(()) => Installed::Nothing,
            Err(_) => Installed::Unknown,
        };
        if self.installed == Installed::Nothing {
            self.counters = Drops::default();
        }
        self.problem = result.as_ref().err().map(ToString::to_string);
        result
    }

    /// Returns whether the kernel has the state of the last commit.
    pub(super) fn is_installed(&self, cx: &Context) -> Result<bool, Error> {
        cx.kernel
            .has_firewall(&self.firewall, self.desired())
            .map_err(Error::kernel("read", "the network policy rules"))
    }

    /// Returns the numbers of packets that were dropped since the last call.
    pub(super) fn take_drops(&mut self, cx: &Context) -> Drops {
        self.count_drops(cx);
        std::mem::take(&mut self.new_drops)
    }

    fn count_drops(&mut self, cx: &Context) {
        if self.installed == Installed::Nothing {
            return;
        }
        let Ok(now) = cx.kernel.firewall_drops(&self.firewall) else { return };
        // The counters restart when the rules are restored.
        let increase = |now: u64, before: u64| now.checked_sub(before).unwrap_or(now);
        self.new_drops.ingress += increase(now.ingress, self.counters.ingress);
        self.new_drops.egress += increase(now.egress, self.counters.egress);
        self.counters = now;
    }

    fn desired(&self) -> &BTreeSet<Element> {
        static NONE: BTreeSet<Element> = BTreeSet::new();
        if self.is_needed() { self.elements.all() } else { &NONE }
    }

    fn release_keys(&mut self, id: &EndpointId) {
        for key in self.subjects.remove(id).into_iter().flatten() {
            if self.owners.get(&key).is_some_and(|(owner, _)| owner == id) {
                self.release_key(key);
            }
        }
    }

    fn release_key(&mut self, key: Subject) {
        if let Some((_, profile)) = self.owners.remove(&key) {
            self.elements.remove(&Element::Guarded(key));
            self.elements.remove(&profile);
        }
    }
}
