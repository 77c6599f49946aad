//! Maintains the host's rules for VXLAN packets: who may send them, and whether they are tracked.
//!
//! The rules live in the kernel, so they keep working while the daemon or the store is down.

use std::collections::BTreeSet;
use std::net::IpAddr;

use kernel::{Netns, flows};
use model::{Driver, Resolution};
use plan::ObservedKind;
use plan::nft::vxlan::{VxlanPolicy, VxlanSenders};

use crate::context::Context;
use crate::managers::overlay::OverlayManager;
use crate::nftables::Owner;
use crate::registry::Registry;
use crate::registry::change::Change;

/// How much an update of the rules reads again.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Refresh {
    /// Only what the changed ports and members affect.
    Changes,
    /// Also the host's firewall and all endpoints.
    Everything,
}

impl OverlayManager {
    /// Updates the rules after an overlay got or lost its namespace, and removes them with the last one.
    pub(super) fn guard_vxlan_ports(&self, cx: &Context) {
        self.update_vxlan_guard(cx, Refresh::Changes);
    }

    /// Updates the rules after the host's firewall may have changed, unless the host has no overlays.
    pub(super) fn refresh_vxlan_guard(&self, cx: &Context) {
        let is_trusted = !trusted_ports(&cx.registry.lock()).is_empty();
        if is_trusted || !self.namespaces.lock().is_empty() {
            self.update_vxlan_guard(cx, Refresh::Everything);
        }
    }

    /// Removes the rules of an earlier run if they are no longer needed, as after this host has left a cluster.
    pub(super) fn remove_stale_vxlan_guard(&self, cx: &Context) {
        let registry = cx.registry.lock();
        let is_unused = trusted_ports(&registry).is_empty() && self.overlays_in_use(cx, &registry).ports.is_empty();
        drop(registry);

        if !is_unused {
            return;
        }

        // A host without overlays may lack nftables.
        if let Ok(Some(_)) = cx.kernel.read_table(&Netns::Host, &VxlanPolicy::default().table()) {
            self.update_vxlan_guard(cx, Refresh::Changes);
        }
    }

    /// Updates the rules if the cluster has gained or lost an unencrypted overlay.
    pub(super) fn follow_networks(&self, cx: &Context) {
        let ports = trusted_ports(&cx.registry.lock());
        if self.vxlan_guard.lock().policy.trusted != ports {
            self.update_vxlan_guard(cx, Refresh::Changes);
        }
    }

    /// Updates the allowed senders if `changes` may affect them.
    pub(super) fn follow_members(&self, cx: &Context, changes: &[Change]) {
        let guard = self.vxlan_guard.lock();
        if guard.policy.ports.is_empty() {
            return;
        }
        let is_affected = changes.iter().any(|change| match change {
            Change::Members => true,
            Change::RemoteEndpoint { revision: 0, .. } => guard.has_unregistered_members,
            _ => false,
        });
        drop(guard);

        if is_affected {
            self.update_vxlan_guard(cx, Refresh::Changes);
        }
    }

    /// Installs the rules if they have changed.
    fn update_vxlan_guard(&self, cx: &Context, refresh: Refresh) {
        let verify = refresh == Refresh::Everything;
        let mut guard = self.vxlan_guard.lock();
        let registry = cx.registry.lock();
        let mut policy = self.overlays_in_use(cx, &registry);
        if policy.ports.is_empty() && !registry.orphans.vnis().is_empty() {
            // The ports of overlays whose records were lost are unknown, so keep their rules.
            return;
        }

        policy.trusted = trusted_ports(&registry);
        policy.ports.extend(policy.trusted.iter().map(|(port, _)| port));
        policy.members = registered_members(&registry);
        let registered = policy.members.len();
        // A store that loses a host's record must not interrupt its traffic, so keep the hosts of all known endpoints.
        if verify || guard.policy.ports.is_empty() || !guard.policy.members.is_subset(&policy.members) {
            policy.members.extend(registry.remote.values().filter_map(|endpoint| registry.vtep_of(endpoint)));
        }
        guard.has_unregistered_members = policy.members.len() > registered;
        drop(registry);

        policy.own = cx.this_host.address().local;
        let ports = vxlan_ports(&policy);
        if verify || ports != vxlan_ports(&guard.policy) {
            policy.tracked = tracked_ports(cx, &ports, &guard.policy.tracked);
            policy.exclusive = exclusive_ports(cx, ports);
        } else {
            policy.tracked = guard.policy.tracked.clone();
            policy.exclusive = guard.policy.exclusive.clone();
        }

        match cx.nftables.set(&Owner::Host, &Netns::Host, policy.table()) {
            // A container may have taken a port before the rules existed.
            Ok(was_missing) if !policy.ports.is_empty() && (was_missing || policy.ports != guard.policy.ports) => {
                let deleted =
                    cx.kernel.delete_flows(&Netns::Host, &|flow| flows::is_masqueraded_from(flow, &policy.ports));
                self.log_filter_error(deleted.err());
            }
            result => self.log_filter_error(result.err()),
        }
        guard.policy = policy;
    }

    /// Returns a policy with the overlays that have a namespace or are about to get one.
    fn overlays_in_use(&self, cx: &Context, registry: &Registry) -> VxlanPolicy {
        let namespaces = self.namespaces.lock();
        let mut policy = VxlanPolicy::default();
        for network in registry.networks.values() {
            let Driver::Overlay { port, resolution, .. } = network.settings.driver else { continue };
            let Some(vni) = network.vni else { continue };
            if !namespaces.contains_key(&network.id) && !registry.is_on(&network.id) {
                continue;
            }
            if network.settings.encrypted {
                // WireGuard authenticates its peers, which may be behind NAT. Only keep containers off its port.
                policy.ports.insert(cx.config.wireguard.port);
                continue;
            }

            let senders = match resolution {
                Resolution::Store => VxlanSenders::Members,
                Resolution::Remote(peer) => VxlanSenders::MembersAnd(peer),
                Resolution::Group(_) => VxlanSenders::Any,
            };
            policy.ports.insert(port);
            policy.overlays.insert((port, vni), senders);
        }
        policy
    }
}

fn vxlan_ports(policy: &VxlanPolicy) -> BTreeSet<u16> {
    policy.overlays.keys().map(|(port, _)| *port).collect()
}

/// Returns the ports and VNIs for which other hosts accept this host's packets, even if it is on none of the overlays.
fn trusted_ports(registry: &Registry) -> BTreeSet<(u16, model::Vni)> {
    if registry.hosts.len() <= 1 {
        return BTreeSet::new();
    }

    let mut ports = BTreeSet::new();
    for network in registry.networks.values() {
        if let Driver::Overlay { port, .. } = network.settings.driver
            && !network.settings.encrypted
            && !registry.networks.is_leaving(network.name.as_str())
            && let Some(vni) = network.vni
        {
            ports.insert((port, vni));
        }
    }
    ports
}

/// Returns the `ports` that no VXLAN interface in the host's namespace uses. Those of overlays are elsewhere.
fn exclusive_ports(cx: &Context, mut ports: BTreeSet<u16>) -> BTreeSet<u16> {
    if ports.is_empty() {
        return ports;
    }

    for link in cx.kernel.host_links().unwrap_or_default() {
        if let ObservedKind::Vxlan(vxlan) = link.kind {
            ports.remove(&vxlan.port);
        }
    }
    ports
}

/// Returns the underlay addresses of the cluster's hosts. Failed hosts count, because their containers may be running.
fn registered_members(registry: &Registry) -> BTreeSet<IpAddr> {
    registry.hosts.values().map(|state| state.host.vtep).filter(|vtep| !vtep.is_unspecified()).collect()
}

/// Returns the ports that must stay tracked for the host's firewall, and logs those that were not tracked `before`.
fn tracked_ports(cx: &Context, ports: &BTreeSet<u16>, before: &BTreeSet<u16>) -> BTreeSet<u16> {
    if ports.is_empty() {
        return BTreeSet::new();
    }

    let (tracked, reason) = match cx.kernel.ports_needing_tracking(ports) {
        Ok(tracked) => {
            (tracked, "the firewall may accept only new connections; hint: also accept untracked ones".into())
        }
        Err(error) => (ports.clone(), error.to_string()),
    };
    for port in tracked.difference(before) {
        tracing::warn!(port, "VXLAN packets will use connection tracking entries: {reason}");
    }
    tracked
}
