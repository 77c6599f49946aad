//! Keeps one firewall in line with the policies and with the endpoints that it filters.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::AddAssign;
use std::sync::Arc;

use kernel::Netns;
use model::EndpointId;
use plan::nft::policy::elements::{self as element, Subject, UNRESTRICTED};
use plan::nft::policy::{self as rules, Site};
use plan::nft::{Abilities, Element, SetChange};
use policy::{Compiled, Direction, Identity, Tables};

use crate::Error;
use crate::context::Context;
use crate::managers::policy::elements::Elements;
use crate::nftables::Owner;

/// The place where policies are enforced on one path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Firewall {
    pub(super) owner: Owner,
    pub(super) netns: Netns,
    pub(super) site: Site,
}

impl Firewall {
    pub(super) const fn on_host(site: Site) -> Self {
        Self { owner: Owner::Host, netns: Netns::Host, site }
    }

    /// Makes `elements` the firewall's only contents, or removes it if there are none.
    pub(super) fn install(&self, cx: &Context, elements: BTreeSet<Element>) -> Result<(), Error> {
        // A host that needs no port filter does not load it.
        let has_port_filter = self.site.checks_mark() && !elements.is_empty() && cx.kernel.port_filter().is_ok();
        let abilities = Abilities { can_rewrite: cx.kernel.can_rewrite_packets(), has_port_filter };
        cx.nftables
            .set(&self.owner, &self.netns, rules::table(&self.site, elements, abilities))
            .map_err(Error::kernel("enforce", "the network policies"))?;
        Ok(())
    }
}

/// The numbers of packets that firewalls have dropped.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Drops {
    /// Packets that no ingress rule allowed.
    pub(crate) ingress: u64,
    /// Packets that no egress rule allowed.
    pub(crate) egress: u64,
}

impl AddAssign for Drops {
    fn add_assign(&mut self, other: Self) {
        self.ingress += other.ingress;
        self.egress += other.egress;
    }
}

/// The desired and the installed state of a firewall, which exists only while one of its subjects is isolated.
pub(super) struct Ruleset {
    firewall: Firewall,
    tables: Tables<EndpointId>,
    elements: Elements,
    /// The keys of each isolated endpoint.
    subjects: BTreeMap<EndpointId, Vec<Subject>>,
    /// The endpoint that claimed each key last, and its elements.
    owners: BTreeMap<Subject, (EndpointId, [Element; 3])>,
    resolvers: Vec<IpAddr>,
    installed: Installed,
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
    /// Creates a ruleset without endpoints. Only [`Self::install`] removes a firewall of an earlier process.
    pub(super) fn new(firewall: Firewall, compiled: Arc<Compiled>) -> Self {
        Self {
            firewall,
            tables: Tables::new(compiled),
            elements: Elements::new(),
            subjects: BTreeMap::new(),
            owners: BTreeMap::new(),
            resolvers: Vec::new(),
            installed: Installed::Nothing,
            counters: Drops::default(),
            new_drops: Drops::default(),
        }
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

    /// Returns whether the last commit left no firewall.
    pub(super) fn is_removed(&self) -> bool {
        self.installed == Installed::Nothing
    }

    /// Switches to other policies, and removes all endpoints and resolvers. The kernel changes at the next commit.
    pub(super) fn recompile(&mut self, compiled: Arc<Compiled>) {
        let installed = if self.installed == Installed::Nothing { Installed::Nothing } else { Installed::Unknown };
        let counters = self.counters;
        let new_drops = self.new_drops;
        *self = Self { installed, counters, new_drops, ..Self::new(self.firewall.clone(), compiled) };
    }

    /// Adds or changes an endpoint whose packets the firewall filters, and recognizes by `keys`.
    pub(super) fn set_subject(&mut self, id: &EndpointId, identity: &Identity, keys: Vec<Subject>) {
        self.release_keys(id);
        self.elements.apply(self.tables.set_subject(id.clone(), identity));
        let ingress = self.tables.profile_of(id, Direction::Ingress);
        let egress = self.tables.profile_of(id, Direction::Egress);

        // An address can be reused before its previous endpoint is removed.
        for key in &keys {
            self.release_key(*key);
        }
        if ingress.is_none() && egress.is_none() {
            return;
        }

        let ingress = ingress.map_or(UNRESTRICTED, |profile| self.elements.id(profile.0));
        let egress = egress.map_or(UNRESTRICTED, |profile| self.elements.id(profile.0));
        for &subject in &keys {
            let elements = element::guarded(subject, ingress, egress);
            for element in &elements {
                self.elements.insert(element.clone());
            }
            self.owners.insert(subject, (id.clone(), elements));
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
        for address in &self.resolvers {
            self.elements.remove(&element::resolver(*address));
        }
        for address in &addresses {
            self.elements.insert(element::resolver(*address));
        }
        self.resolvers = addresses;
    }

    /// Sends the changes since the last commit to the kernel, in one transaction.
    pub(super) fn commit(&mut self, cx: &Context) -> Result<(), Error> {
        let (removed, added) = self.elements.take_changes();
        if self.is_removed() && !self.is_needed() {
            return Ok(());
        }

        if self.installed == Installed::Elements && self.is_needed() {
            let Firewall { owner, site, .. } = &self.firewall;
            if let Some(result) = cx.nftables.update(owner, rules::name(site).as_str(), removed, added) {
                return result.map_err(Error::kernel("enforce", "the network policies"));
            }
        }
        self.install(cx)
    }

    /// Works like [`Self::commit`], but makes no assumptions about earlier commits.
    pub(super) fn install(&mut self, cx: &Context) -> Result<(), Error> {
        self.elements.take_changes();
        self.count_drops(cx);
        let precedes_traffic = self.is_removed() && self.firewall.site == Site::Overlay && !self.has_ports(cx);

        self.installed = Installed::Unknown;
        if !self.is_needed() {
            self.firewall.install(cx, BTreeSet::new())?;
            self.installed = Installed::Nothing;
            self.counters = Drops::default();
            return Ok(());
        }

        self.firewall.install(cx, self.elements.all().clone())?;
        self.installed = Installed::Elements;
        if precedes_traffic {
            // No guarded connection is older than the rules, so there is no need to guess any direction.
            let flushes = rules::ADOPTING.map(|set| SetChange::Flush(set.into()));
            let table = rules::table(&Site::Overlay, BTreeSet::new(), Abilities::default());
            let flushed = cx.kernel.update_sets(&self.firewall.netns, &table, &flushes);
            flushed.map_err(Error::kernel("enforce", "the network policies"))?;
        }
        Ok(())
    }

    /// Returns whether a guarded port of an overlay may exist.
    fn has_ports(&self, cx: &Context) -> bool {
        let mut tags = Vec::new();
        for subject in self.owners.keys() {
            if let Subject::Link(tag) = subject {
                tags.push(*tag);
            }
        }

        match cx.kernel.observe(&self.firewall.netns, Some(&tags)) {
            Ok(ports) => !ports.is_empty(),
            Err(_) => true,
        }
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

        let name = rules::name(&self.firewall.site);
        let Ok(counters) = cx.kernel.table_counters(&self.firewall.netns, name.as_str()) else { return };
        let [ingress, egress] = rules::DROP_CHAINS.map(|chain| counters.get(chain).copied().unwrap_or_default());
        let now = Drops { ingress, egress };

        // The counters restart when the rules are restored.
        let increase = |now: u64, before: u64| now.checked_sub(before).unwrap_or(now);
        self.new_drops.ingress += increase(now.ingress, self.counters.ingress);
        self.new_drops.egress += increase(now.egress, self.counters.egress);
        self.counters = now;
    }

    fn release_keys(&mut self, id: &EndpointId) {
        for key in self.subjects.remove(id).unwrap_or_default() {
            if self.owners.get(&key).is_some_and(|(owner, _)| owner == id) {
                self.release_key(key);
            }
        }
    }

    fn release_key(&mut self, key: Subject) {
        let Some((_, elements)) = self.owners.remove(&key) else { return };
        for element in &elements {
            self.elements.remove(element);
        }
    }
}
