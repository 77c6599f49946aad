//! Keeps the port filter's rules for one group of ports in line with the policies and the endpoints.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use kernel::Netns;
use model::EndpointId;
use plan::LinkTag;
use plan::port_filter::maps::{Changes, Key};
use plan::port_filter::{Isolation, Rules};
use policy::{Compiled, Direction, Identity, Tables};

use crate::context::Context;
use crate::interfaces::{namespaces, sandbox};
use crate::port_filter::{PortId, Subject};
use crate::{Error, persist};

/// The rules for ports that have the same peers. The kernel changes only in [`Self::commit`].
pub(super) struct Ruleset {
    tables: Tables<EndpointId>,
    /// `None` until the first change.
    rules: Option<Rules>,
    /// The port of each isolated endpoint, and the reverse.
    ports: BTreeMap<EndpointId, PortId>,
    owners: BTreeMap<PortId, EndpointId>,
    /// The addresses of each peer.
    addresses: BTreeMap<EndpointId, Vec<IpAddr>>,
    /// The ports whose policies may have changed since the last successful commit.
    stale: BTreeSet<PortId>,
    /// The entries of earlier policies, to which the ports refer until the next commit.
    replaced: Vec<Key>,
}

impl Ruleset {
    /// Creates a ruleset without endpoints.
    pub(super) fn new(compiled: Arc<Compiled>) -> Self {
        Self {
            tables: Tables::new(compiled),
            rules: None,
            ports: BTreeMap::new(),
            owners: BTreeMap::new(),
            addresses: BTreeMap::new(),
            stale: BTreeSet::new(),
            replaced: Vec::new(),
        }
    }

    pub(super) fn compiled(&self) -> &Arc<Compiled> {
        self.tables.compiled()
    }

    /// Returns whether any subject is isolated.
    pub(super) fn is_needed(&self) -> bool {
        self.tables.has_subjects()
    }

    /// Switches to other policies, and removes all endpoints and DNS servers.
    pub(super) fn recompile(&mut self, compiled: Arc<Compiled>) {
        let old = std::mem::replace(self, Self::new(compiled));
        self.stale = old.stale;
        self.stale.extend(old.owners.into_keys());
        self.replaced = old.replaced;
        self.replaced.extend(old.rules.into_iter().flat_map(Rules::into_keys));
    }

    /// Opens all ports, and deletes the rules.
    pub(super) fn clear(&mut self, cx: &Context) -> Result<(), Error> {
        self.recompile(Arc::clone(self.compiled()));
        self.commit(cx)
    }

    fn rules(&mut self, cx: &Context) -> &mut Rules {
        self.rules.get_or_insert_with(|| cx.filters.new_rules())
    }

    /// Adds or changes an endpoint whose packets pass `port`. `identities` includes those that share the port.
    pub(super) fn set_subject(&mut self, cx: &Context, id: &EndpointId, identities: &[&Identity], port: PortId) {
        let updates = self.tables.set_shared_subject(id.clone(), identities);
        if updates.is_empty() && self.ports.get(id) == Some(&port) && self.owners.get(&port) == Some(id) {
            return;
        }
        self.rules(cx).apply(updates);

        self.release_port(id);
        if Direction::BOTH.into_iter().any(|direction| self.tables.profile_of(id, direction).is_some()) {
            self.ports.insert(id.clone(), port.clone());
            self.owners.insert(port.clone(), id.clone());
            self.stale.insert(port);
        }
    }

    /// Adds or changes an endpoint that selectors can match.
    pub(super) fn set_peer(&mut self, cx: &Context, id: &EndpointId, identity: &Identity, addresses: &[IpAddr]) {
        let updates = self.tables.set_peer(id.clone(), identity, addresses);
        let previous = self.addresses.insert(id.clone(), addresses.to_vec()).unwrap_or_default();

        let rules = self.rules(cx);
        rules.apply(updates);
        for address in previous {
            rules.unassign(address, LinkTag::of(id.as_str()));
        }
        for address in addresses {
            rules.assign(*address, LinkTag::of(id.as_str()));
        }
    }

    /// Removes an endpoint, both as a subject and as a peer. The next holder of its addresses inherits no flows.
    pub(super) fn remove(&mut self, id: &EndpointId) {
        self.release_port(id);
        let Some(rules) = &mut self.rules else { return };
        rules.apply(self.tables.remove_subject(id));
        rules.apply(self.tables.remove_peer(id));
        for address in self.addresses.remove(id).unwrap_or_default() {
            rules.unassign(address, LinkTag::of(id.as_str()));
        }
    }

    /// Lets every subject send DNS queries to `addresses`.
    pub(super) fn add_dns_servers(&mut self, cx: &Context, addresses: Vec<IpAddr>) {
        for address in addresses {
            self.rules(cx).add_dns_server(address);
        }
    }

    /// Sends the changes since the last commit to the kernel. Each port switches to new policies at once.
    pub(super) fn commit(&mut self, cx: &Context) -> Result<(), Error> {
        let changes = self.rules.as_mut().map(Rules::take_changes).unwrap_or_default();
        if changes == Changes::default() && self.stale.is_empty() && self.replaced.is_empty() {
            return Ok(());
        }

        let ports = self.stale.iter().map(|port| (port.clone(), self.subject(cx, port))).collect();
        let replaced = std::mem::take(&mut self.replaced);
        cx.filters.enforce(changes, ports, replaced).map_err(Error::kernel("enforce", "the network policies"))?;
        self.stale.clear();
        Ok(())
    }

    fn subject(&self, cx: &Context, port: &PortId) -> Option<Subject> {
        let id = self.owners.get(port)?;
        let profile = |direction| self.tables.profile_of(id, direction).map_or(0, |profile| profile.0);
        let ruleset = self.rules.as_ref()?.id();
        let isolation = Isolation { ruleset, ingress: profile(Direction::Ingress), egress: profile(Direction::Egress) };

        Some(Subject { isolation, sandbox: sandbox_of(cx, id) })
    }

    fn release_port(&mut self, id: &EndpointId) {
        let Some(port) = self.ports.remove(id) else { return };
        // The overlays of a Docker container share a port, which another one may have taken over.
        if self.owners.get(&port) == Some(id) {
            self.owners.remove(&port);
            self.stale.insert(port);
        }
    }
}

/// Returns the namespace of an endpoint's container, if it has one.
fn sandbox_of(cx: &Context, id: &EndpointId) -> Option<Netns> {
    let netns = namespaces::netns_of(&cx.registry.lock().endpoints.get(id)?.attachment);
    if netns != Netns::Host {
        return Some(netns);
    }

    // When a running container joins an overlay, its egress port is isolated before Docker moves the new interface.
    let (_, _, handoff) = persist::find_handoff(cx, id)?;
    sandbox::candidate_sandboxes(cx, &handoff).pop().map(Netns::Sandbox)
}
