//! The filters for the interfaces on `docker_gwbridge`, which Docker gives to overlay containers for egress.
//!
//! All overlays share that bridge, so each of their containers' ports is guarded, with or without a policy.
//!
//! Docker adds such an interface after `Join`, and again whenever a container leaves its last network with a gateway.
//! It does not call the plugin in between, and the daemon may be down. While a container lacks its port, every new port
//! of the bridge is therefore held until it has arrived in a sandbox, which shows whose it is. The hold also lasts
//! while a container is isolated, or has another gateway. Otherwise, Swarm's containers need no daemon.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use kernel::{KernelEvent, Netns};
use model::{EndpointId, FindingCode, MacAddr, Network, Problem, Stage};
use plan::nft::Element;
use plan::nft::docker_ports::{self, guarded_port, hold, known_port};
use plan::port_filter::Role;
use plan::{Neighbor, ObservedKind};
use policy::{Compiled, Identity};

use crate::context::Context;
use crate::interfaces::protect::{FilteredPort, Peer};
use crate::interfaces::{protect, sandbox};
use crate::managers::policy::identity;
use crate::managers::policy::ruleset::Ruleset;
use crate::nftables::Owner;
use crate::port_filter::{Interface, PortId, Segment};
use crate::{Error, persist};

/// The overlay endpoints of Docker's containers, and the rules for their egress.
pub(super) struct DockerFirewalls {
    ruleset: Ruleset,
    containers: BTreeMap<EndpointId, Container>,
    /// The containers' ports, by index.
    guarded: BTreeMap<u32, Port>,
    /// The elements of the table for the ports after the last commit.
    ports: BTreeSet<Element>,
    /// Whether the containers or the ports may have changed since then.
    is_stale: bool,
    /// The indexes of the ports that are no longer guarded, and may still have their filter.
    strays: BTreeSet<u32>,
}

struct Container {
    identity: Identity,
    is_isolated: bool,
    /// Whether its sandbox has been searched for a port.
    was_read: bool,
    /// The index of the container's port, which its overlay endpoints share.
    port: Option<u32>,
}

struct Port {
    name: String,
    /// The addresses of the port's peer. They are read only once, so that a container cannot choose others.
    addresses: Vec<IpAddr>,
    mac: Option<MacAddr>,
    pair: FilteredPort,
    /// Whether the port filter was installed since the last audit.
    has_filter: bool,
}

impl Default for DockerFirewalls {
    fn default() -> Self {
        Self {
            ruleset: Ruleset::new(Arc::default()),
            containers: BTreeMap::new(),
            guarded: BTreeMap::new(),
            ports: BTreeSet::new(),
            is_stale: false,
            strays: BTreeSet::new(),
        }
    }
}

impl DockerFirewalls {
    fn is_needed(&self) -> bool {
        !self.containers.is_empty()
    }

    /// Returns whether Docker has finished setting up the port with this index.
    fn is_complete(&self, port: Option<u32>) -> bool {
        port.and_then(|index| self.guarded.get(&index)).is_some_and(|port| !port.addresses.is_empty())
    }

    /// Removes what an earlier process has installed, unless a container needs it.
    pub(super) fn remove_if_unneeded(&self, cx: &Context) -> Result<(), Error> {
        if self.is_needed() {
            return Ok(());
        }
        install_table(cx, BTreeSet::new())?;
        self.release_unguarded_ports(cx).map_err(Error::kernel("release", "Docker's egress interfaces"))
    }

    /// Computes the rules from the beginning.
    pub(super) fn rebuild(&mut self, cx: &Context, compiled: &Arc<Compiled>) {
        self.ruleset.recompile(Arc::clone(compiled));
        self.update_all(cx);
    }

    /// Reads all endpoints, and makes the next commit compare all ports with the kernel.
    pub(super) fn update_all(&mut self, cx: &Context) {
        let handoffs: Vec<EndpointId> = cx.registry.lock().runtimes.handoffs.keys().cloned().collect();
        let ids: BTreeSet<EndpointId> = handoffs.into_iter().chain(self.containers.keys().cloned()).collect();
        self.update(cx, &ids);
        for port in self.guarded.values_mut() {
            port.has_filter = false;
        }
    }

    /// Follows the addition, change or removal of endpoints.
    pub(super) fn update<'a>(&mut self, cx: &Context, ids: impl IntoIterator<Item = &'a EndpointId>) {
        for id in ids {
            let Some(identity) = joined_identity(cx, id) else {
                self.remove(id);
                continue;
            };
            let is_isolated = identity::is_isolated(self.ruleset.compiled(), &identity);
            let port = self.containers.get(id).and_then(|container| container.port);
            self.containers.insert(id.clone(), Container { identity, is_isolated, was_read: false, port });
            self.is_stale = true;
        }
    }

    /// Forgets an endpoint, if it is one of Docker's on an overlay.
    pub(super) fn remove(&mut self, id: &EndpointId) {
        if self.containers.remove(id).is_some() {
            self.ruleset.remove(id);
            self.is_stale = true;
        }
    }

    /// Notes a change of the host's interfaces, and returns whether the rules may depend on it.
    pub(super) fn observe(&mut self, event: &KernelEvent) -> bool {
        self.is_stale |= match event {
            KernelEvent::LinkChanged(link) if link.kind == ObservedKind::Veth && link.master.is_some() => {
                let is_held = self.ports.contains(&hold()) && !self.ports.contains(&known_port(&link.name));
                let lacks_addresses = self.guarded.get(&link.index).is_some_and(|port| port.addresses.is_empty());
                (is_held && link.lower_elsewhere) || lacks_addresses
            }
            KernelEvent::LinkGone { index, .. } => self.guarded.contains_key(index),
            _ => false,
        };
        self.is_stale
    }

    /// Finds the containers' ports, and updates the kernel.
    pub(super) fn commit(&mut self, cx: &Context) -> Result<(), Error> {
        if !self.is_stale {
            return self.ruleset.commit(cx);
        }

        let before: Vec<u32> = self.guarded.keys().copied().collect();
        let moved = self.find_ports(cx).map_err(Error::kernel("find", "Docker's egress interfaces"))?;
        self.strays.extend(before);
        self.strays.retain(|index| !self.guarded.contains_key(index));
        let isolated = self.assign_policies(cx);
        let enforced = self.ruleset.commit(cx);
        let mut filtered = self.protect_ports(cx);

        // A port that lacks its filter or its policies is cut off like an unknown one.
        let mut known = moved;
        let mut must_hold = self.containers.values().any(|it| it.is_isolated || !self.is_complete(it.port));
        let mut ports = BTreeSet::new();
        for (index, port) in &self.guarded {
            ports.insert(guarded_port(&port.name));
            if !port.has_filter || (enforced.is_err() && isolated.contains(index)) {
                known.remove(index);
                must_hold = true;
            }
        }
        if must_hold {
            ports.extend(known.values().map(|name| known_port(name)).chain([hold()]));
        }
        install_table(cx, ports.clone())?;
        self.ports = ports;

        // The table no longer requires their filter.
        if !self.strays.is_empty() {
            filtered = filtered.and(self.release_strays(cx));
        }

        self.is_stale = enforced.is_err() || filtered.is_err();
        if let Err(error) = filtered {
            // One port, which may just have been deleted, must not keep other containers from starting.
            tracing::warn!(%error, "failed to update the port filters on Docker's egress bridge; will retry");
        }
        enforced
    }

    /// Limits each guarded port to its own addresses. Continues after a failure, and returns the first error.
    fn protect_ports(&mut self, cx: &Context) -> Result<(), kernel::Error> {
        let mut sources = BTreeSet::new();
        for port in self.guarded.values() {
            if let Some(mac) = port.mac {
                sources.extend(port.addresses.iter().map(|&address| Neighbor { address, mac }));
            }
        }

        let mut result = cx.filters.set_sources(&Segment::DockerBridge, || sources);
        for port in self.guarded.values_mut().filter(|port| !port.has_filter) {
            let protected = protect::protect(cx, &port.pair);
            port.has_filter = protected.is_ok();
            result = result.and(protected);
        }
        result
    }

    fn release_strays(&mut self, cx: &Context) -> Result<(), kernel::Error> {
        self.release_unguarded_ports(cx)?;
        for index in std::mem::take(&mut self.strays) {
            cx.filters.forget(&PortId::Docker(index));
        }
        Ok(())
    }

    /// Makes the isolated containers' ports subjects of the policies, and returns those ports.
    ///
    /// A port that several overlays share gets the union of their policies, under the ID of its first endpoint.
    fn assign_policies(&mut self, cx: &Context) -> BTreeSet<u32> {
        let mut isolated: BTreeMap<u32, (&EndpointId, Vec<&Identity>)> = BTreeMap::new();
        for (id, container) in &self.containers {
            let port = container.port.filter(|index| container.is_isolated && self.guarded.contains_key(index));
            let Some(index) = port else {
                self.ruleset.remove(id);
                continue;
            };

            let (first, identities) = isolated.entry(index).or_insert((id, Vec::new()));
            identities.push(&container.identity);
            if *first != id {
                self.ruleset.remove(id);
            }
        }

        for (index, (id, identities)) in &isolated {
            self.ruleset.set_subject(cx, id, identities, PortId::Docker(*index));
        }
        isolated.into_keys().collect()
    }

    /// Removes the filters of the ports that are no longer guarded, including those of an earlier process.
    fn release_unguarded_ports(&self, cx: &Context) -> Result<(), kernel::Error> {
        let Some(bridge) = sandbox::docker_bridge(cx)? else { return Ok(()) };
        let mut ports = cx.kernel.host_links()?;
        ports.retain(|port| port.master == Some(bridge) && !self.guarded.contains_key(&port.index));
        protect::release_ports(cx, &Netns::Host, ports.iter().map(|port| port.index).collect())
    }

    /// Reports guarded ports that lack their filter.
    pub(super) fn check(&self, cx: &Context) -> Option<Problem> {
        let existing =
            self.guarded.iter().filter(|(index, _)| matches!(cx.kernel.host_link_by_index(**index), Ok(Some(_))));
        let ports: Vec<_> = existing.map(|(_, port)| port.pair.clone()).collect();
        protect::check(cx, &ports, FindingCode::PolicyNotEnforced)
    }

    /// Assigns ports to the containers, and returns the names of all ports whose peers have left the host.
    fn find_ports(&mut self, cx: &Context) -> Result<BTreeMap<u32, String>, kernel::Error> {
        // The ports come first. Any that had moved by then is in its sandbox when the sandboxes are read.
        let bridge = if self.is_needed() { sandbox::docker_bridge(cx)? } else { None };
        let links = if bridge.is_some() { cx.kernel.host_links()? } else { Vec::new() };
        let moved: BTreeMap<_, _> = links
            .iter()
            .filter(|link| link.master == bridge && (link.lower_elsewhere || link.kind != ObservedKind::Veth))
            .map(|link| (link.index, link.name.clone()))
            .collect();

        self.guarded.retain(|index, port| moved.get(index) == Some(&port.name));
        let has_unclaimed = moved.keys().any(|index| !self.is_complete(Some(*index)));
        for (id, container) in &mut self.containers {
            let known = container.port.and_then(|port| self.guarded.get(&port));
            if known.is_some_and(|port| !port.addresses.is_empty()) {
                continue;
            }
            // A container that has another gateway has no port, and need not be read whenever its neighbors change.
            let found = if has_unclaimed || !container.was_read { read_port(cx, id)? } else { None };
            container.was_read = true;
            container.port = found.as_ref().map(|(index, _)| *index);
            let Some((index, mut port)) = found else { continue };
            if self.guarded.get(&index).is_none_or(|known| known.addresses.is_empty()) {
                for other in self.guarded.values() {
                    port.addresses.retain(|address| !other.addresses.contains(address));
                }
                self.guarded.insert(index, port);
            }
        }

        self.guarded.retain(|index, _| self.containers.values().any(|container| container.port == Some(*index)));
        Ok(moved)
    }
}

/// Makes `elements` the only contents of the table for the ports, or removes it if there are none.
fn install_table(cx: &Context, elements: BTreeSet<Element>) -> Result<(), Error> {
    // A host that needs no port filter does not load it.
    let has_port_filter = !elements.is_empty() && cx.filters.load().is_ok();
    cx.nftables
        .set(&Owner::Host, &Netns::Host, docker_ports::table(elements, has_port_filter))
        .map_err(Error::kernel("protect", "Docker's egress interfaces"))?;
    Ok(())
}

/// Returns whether Docker connects the containers of `network` to its bridge, unless they have another gateway.
pub(super) fn may_have_port(network: &Network) -> bool {
    network.settings.driver.is_overlay() && !network.settings.internal
}

/// Returns the identity of an endpoint that has joined an overlay with egress.
fn joined_identity(cx: &Context, id: &EndpointId) -> Option<Identity> {
    let (network, endpoint, handoff) = persist::find_handoff(cx, id)?;
    if handoff.stage == Stage::Reserved || !may_have_port(&network) {
        return None;
    }
    Some(identity::identity(&network, &endpoint))
}

/// Returns the index and the port of an endpoint's container. It has addresses once Docker has added them all.
fn read_port(cx: &Context, id: &EndpointId) -> Result<Option<(u32, Port)>, kernel::Error> {
    let Some((_, _, handoff)) = persist::find_handoff(cx, id) else { return Ok(None) };

    for sandbox in sandbox::candidate_sandboxes(cx, &handoff) {
        let links = match cx.kernel.observe(&Netns::Sandbox(sandbox.clone()), None) {
            Err(error) if error.is_namespace_gone() => continue,
            links => links?,
        };
        if let Some(egress) = sandbox::find_docker_egress(cx, id, &sandbox.id, &links)? {
            let addresses = if egress.inner.up {
                egress.addresses.iter().map(|address| address.addr()).collect()
            } else {
                Vec::new()
            };
            let role = Role::on_host(egress.inner.mac);
            let index = egress.port.index;
            let pair = FilteredPort {
                id: PortId::Docker(index),
                interface: Interface::new(Netns::Host, index, Segment::DockerBridge, role),
                peer_netns: Netns::Sandbox(sandbox),
                peer: Peer::Index(egress.inner.index),
            };
            let port = Port { name: egress.port.name, addresses, mac: egress.inner.mac, pair, has_filter: false };
            return Ok(Some((index, port)));
        }
    }
    Ok(None)
}
