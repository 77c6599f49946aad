//! Checks overlays against underlay MTUs and the sizes of the kernel's tables and queues.

use std::collections::BTreeSet;

use model::view::Finding;
use model::{Driver, FindingCode, Host, HostId, Network, Subject, Subnet};

use crate::Error;
use crate::context::Context;
use crate::interfaces::host_ip::VXLAN_PORT;
use crate::managers::overlay::OverlayManager;
use crate::registry::Registry;

/// Returns whether `mtu` bytes are enough for the IP versions of `network`. IPv6 needs 1280 (RFC 8200 section 5).
fn is_mtu_usable(network: &Network, mtu: u32) -> bool {
    mtu >= 1280 || !network.subnets.iter().any(Subnet::is_ipv6)
}

/// Returns a warning for each host, including this one, whose registered underlay MTU is too small for `network`.
///
/// This does not detect a smaller MTU on the path between hosts; `check --peers` does.
pub(crate) fn mtu_warnings(registry: &Registry, local_host: &HostId, network: &Network) -> Vec<String> {
    if !network.settings.driver.has_stored_peers() {
        return Vec::new();
    }
    let Some(local) = registry.hosts.get(local_host) else { return Vec::new() };

    let overhead = plan::overlay::network_overhead(network, local.host.vtep.is_ipv6());
    // Without the option, each host fills its own underlay, so this host can also be too small for what it receives.
    let sent_by = |host: &Host| network.settings.mtu.map_or(host.underlay_mtu, |mtu| mtu + overhead);
    let sent = sent_by(&local.host);

    let mut too_small = Vec::new();
    let mut received = 0;
    for host in registry.hosts.values().map(|state| &state.host).filter(|host| host.id != *local_host) {
        if host.underlay_mtu < sent {
            too_small.push((host, sent));
        }
        if sent_by(host) > local.host.underlay_mtu && is_on_overlay(registry, &host.id, network) {
            received = received.max(sent_by(host));
        }
    }
    if received > 0 {
        too_small.push((&local.host, received));
    }

    let Some(min_mtu) = too_small.iter().map(|(host, _)| host.underlay_mtu).min() else { return Vec::new() };
    let fits = min_mtu.saturating_sub(overhead);

    let mut warnings = Vec::new();
    for (host, needed) in too_small {
        let name = &host.name;
        let underlay_mtu = host.underlay_mtu;
        let hint = if is_mtu_usable(network, fits) {
            format!("run `trunkline network update -o mtu={fits} {}`, or raise the MTU on {name}", network.name)
        } else {
            format!("raise the MTU on {name}, or recreate the overlay without IPv6 and with an MTU of {fits}")
        };
        warnings.push(format!(
            "host {name} has an underlay MTU of {underlay_mtu}, but this overlay needs {needed}; hint: {hint}"
        ));
    }
    warnings
}

/// Returns whether another `host` has containers or an address of its own on `network`.
fn is_on_overlay(registry: &Registry, host: &HostId, network: &Network) -> bool {
    registry.remote.networks_of(host).any(|id| *id == network.id)
        || registry.overlay_hosts.on(&network.id).any(|(id, _)| id == host)
}

/// Locks the registry and returns the [`mtu_warnings`] of `network`.
pub(crate) fn current_mtu_warnings(cx: &Context, network: &Network) -> Vec<String> {
    mtu_warnings(&cx.registry.lock(), &cx.this_host.id, network)
}

/// Returns the MTU findings of all overlays that this host is on.
pub(crate) fn mtu_findings(cx: &Context) -> Vec<Finding> {
    let registry = cx.registry.lock();
    let mut findings = Vec::new();
    for network in registry.networks.values().filter(|network| registry.is_on(&network.id)) {
        for warning in mtu_warnings(&registry, &cx.this_host.id, network) {
            findings.push(Finding::new(FindingCode::MtuMismatch, Subject::Overlay, &network.name, warning));
        }
    }
    findings
}

impl OverlayManager {
    /// Fails if `network` is an overlay with IPv6, and this host's underlay leaves too small an MTU for that.
    pub(crate) fn require_usable_mtu(&self, cx: &Context, network: &Network) -> Result<(), Error> {
        if !network.settings.driver.is_overlay() {
            return Ok(());
        }
        let mtu = self.mtu(cx, network);
        if is_mtu_usable(network, mtu) {
            return Ok(());
        }

        let message = format!(
            "overlay {} has IPv6, which requires an MTU of at least 1280, but this host's underlay leaves only {mtu}; \
             hint: create the overlay without IPv6, or raise the MTU of the interface that connects the hosts",
            network.name
        );
        Err(model::Error::Options(message).into())
    }

    /// Reports if local containers may need more neighbor entries than the host-wide kernel limit.
    ///
    /// Exceeding the limit causes intermittent packet loss that only the kernel log explains.
    pub(super) fn neighbor_findings(&self, cx: &Context) -> Vec<Finding> {
        let Some(limit) = cx.kernel.settings().ok().and_then(|settings| settings.neighbor_limit) else {
            return Vec::new();
        };

        let needed = self.needed_neighbors(cx);
        if needed <= limit as usize {
            return Vec::new();
        }

        let enough = needed.next_power_of_two() * 2;
        let problem = format!(
            "containers on this host may need {needed} neighbor entries, but the kernel limit is {limit}; hint: run \
             `sysctl -w net.ipv4.neigh.default.gc_thresh3={enough} net.ipv6.neigh.default.gc_thresh3={enough}`"
        );
        vec![Finding::new(FindingCode::KernelLimitTooLow, Subject::Host, &cx.this_host.name, problem)]
    }

    /// Returns the number of neighbor entries if every local endpoint talks to all endpoints on its network.
    fn needed_neighbors(&self, cx: &Context) -> usize {
        let tables = self.tables.lock();
        let registry = cx.registry.lock();

        let mut needed = 0;
        for network in registry.networks.values() {
            let local = registry.endpoints.count_on(&network.id);
            let remote = tables.peers(&network.id).map_or(0, plan::PeerTable::len);
            needed += local * (local + remote);
        }
        needed
    }
}

/// Reports the overlays on which a broadcast has more copies than the kernel can queue.
///
/// The bridge queues all copies on one CPU before any is delivered (net/core/dev.c, `enqueue_to_backlog`). The same
/// ports lose their copy every time, so their endpoints cannot be resolved with ARP.
pub(super) fn backlog_findings(cx: &Context) -> Vec<Finding> {
    let Some(limit) = cx.kernel.settings().ok().and_then(|settings| settings.backlog_limit) else {
        return Vec::new();
    };

    let registry = cx.registry.lock();
    let mut findings = Vec::new();
    for network in registry.networks.values().filter(|network| network.settings.driver.is_overlay()) {
        let ports = registry.endpoints.count_on(&network.id);
        if ports <= limit as usize {
            continue;
        }

        let problem = format!(
            "a broadcast must reach {ports} local containers, but the kernel queues only {limit} packets; hint: run \
             `sysctl -w net.core.netdev_max_backlog={}`",
            ports.next_power_of_two() * 2
        );
        findings.push(Finding::new(FindingCode::KernelLimitTooLow, Subject::Overlay, &network.name, problem));
    }
    findings
}

/// Returns the size in bytes of the largest packet of the store-backed overlays, if they all set an MTU.
pub(crate) fn largest_overlay_packet(cx: &Context, ipv6_underlay: bool) -> Option<u32> {
    let registry = cx.registry.lock();
    let mut largest = None;
    for network in registry.networks.values() {
        if network.settings.driver.has_stored_peers() {
            let size = network.settings.mtu?.saturating_add(plan::overlay::network_overhead(network, ipv6_underlay));
            largest = largest.max(Some(size));
        }
    }
    largest
}

/// Returns the sorted UDP ports of the unencrypted store-backed overlays, or the default port if there is no overlay.
pub(crate) fn vxlan_ports(cx: &Context) -> Vec<u16> {
    let registry = cx.registry.lock();
    let overlays: Vec<_> =
        registry.networks.values().filter(|network| network.settings.driver.has_stored_peers()).collect();
    if overlays.is_empty() {
        return vec![VXLAN_PORT];
    }

    let mut ports = BTreeSet::new();
    for network in overlays {
        if let Driver::Overlay { port, .. } = network.settings.driver
            && !network.settings.encrypted
        {
            ports.insert(port);
        }
    }
    ports.into_iter().collect()
}
