//! Collects the engine's gauge metrics.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use model::{AddressRange, Bandwidth, EndpointId, FindingCode, Network, Timestamp};
use plan::port_filter::Reason;

use crate::context::Context;
use crate::diagnosis::Diagnosis;
use crate::managers::bandwidth;
use crate::managers::floating::FloatingIpHolders;
use crate::managers::multicast::MulticastStats;
use crate::managers::set::Managers;
use crate::registry::Registry;

/// A snapshot of the engine's object counts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Gauges {
    /// Number of networks.
    pub networks: usize,
    /// Number of endpoints on this host.
    pub endpoints: usize,
    /// The bandwidth limits of this host's endpoints that have any.
    pub limits: BTreeMap<EndpointId, Bandwidth>,
    /// Number of remote endpoints on the networks that this host uses.
    pub remote_endpoints: usize,
    /// Number of running sandboxes.
    pub sandboxes_running: usize,
    /// The code of each problem that `trunkline check` reports for this host.
    pub findings: Vec<FindingCode>,
    /// Number of overlays that have a namespace on this host.
    pub overlays: usize,
    /// Number of overlays on which this host has its own addresses.
    pub host_access_overlays: usize,
    /// Number of remote endpoints and hosts on the overlays that are active on this host.
    pub peers: usize,
    /// The state of the overlays that carry multicast.
    pub multicast: MulticastStats,
    /// Number of detached endpoints whose removal has not been written to the shared store yet.
    pub held: usize,
    /// Number of packets that ingress rules have dropped since the daemon started.
    pub ingress_drops: u64,
    /// Number of packets that egress rules have dropped since the daemon started.
    pub egress_drops: u64,
    /// Number of frames that the port filter has dropped for each other reason since the daemon started.
    pub filter_drops: Vec<(&'static str, u64)>,
    /// The address pools of the networks that this host uses, oldest network first.
    pub pools: Vec<PoolUsage>,
    /// The floating IPs of those networks, oldest network first.
    pub floating_ips: Vec<FloatingIpHolders>,
    /// The leases on those networks that use DHCP or DHCPv6, oldest network first.
    pub leases: Vec<LeaseCounts>,
}

/// The usage of one subnet's dynamic ranges by all hosts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PoolUsage {
    /// Network name.
    pub network: String,
    /// The subnet.
    pub subnet: IpNet,
    /// Number of addresses in the ranges, including reserved ones such as the gateway.
    pub size: u128,
    /// Number of addresses that can still be allocated.
    pub available: u128,
}

/// The DHCP and DHCPv6 leases of this host's endpoints on one network.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeaseCounts {
    /// Network name.
    pub network: String,
    /// Number of leases that are not due for renewal.
    pub bound: usize,
    /// Number of valid leases whose renewal time (T1) has passed.
    pub renewing: usize,
    /// Number of expired leases.
    pub expired: usize,
    /// The earliest expiry, or `None` if no lease expires.
    pub next_expiry: Option<Timestamp>,
}

/// The reasons for drops that do not depend on policies, with their labels.
const FILTER_REASONS: [(&str, Reason); 4] = [
    ("malformed", Reason::Malformed),
    ("offload", Reason::Offload),
    ("forged", Reason::Forged),
    ("unchecked", Reason::Unchecked),
];

pub(crate) fn gauges(cx: &Context, managers: &Managers) -> Gauges {
    let findings = Diagnosis::new(cx, managers).problems().iter().map(|finding| finding.code).collect();
    let is_standalone = cx.records.watched_revision().is_none();
    let [ingress_drops, egress_drops] = [Reason::Ingress, Reason::Egress].map(|reason| cx.filters.drops(reason));
    let filter_drops = FILTER_REASONS.map(|(name, reason)| (name, cx.filters.drops(reason))).into();
    let peers = managers.overlay.peer_counts();
    let floating_ips = managers.floating.refresh(cx);

    let registry = cx.registry.lock();
    // A cluster member knows the allocations only of the networks that it uses.
    let mut used: Vec<&Network> =
        registry.networks.ready_by_name().filter(|network| is_standalone || registry.is_on(&network.id)).collect();
    used.sort_by_key(|network| network.created);

    Gauges {
        networks: registry.networks.len(),
        endpoints: registry.endpoints.len(),
        limits: bandwidth::local_limits(&registry),
        remote_endpoints: registry.remote.len(),
        sandboxes_running: registry.sandboxes.running().count(),
        findings,
        overlays: peers.len(),
        host_access_overlays: used.iter().filter(|network| !registry.host_addresses(&network.id).is_empty()).count(),
        peers: peers.iter().sum(),
        ingress_drops,
        egress_drops,
        filter_drops,
        multicast: managers.multicast.stats(),
        held: registry.obsolete.len(),
        pools: used.iter().flat_map(|network| pool_usage(&registry, network)).collect(),
        floating_ips,
        leases: used
            .iter()
            .filter_map(|network| lease_counts(managers, &registry, network, cx.config.clock.now()))
            .collect(),
    }
}

/// Returns the usage of a network's subnets, except for those whose addresses a DHCP server allocates.
fn pool_usage(registry: &Registry, network: &Network) -> Vec<PoolUsage> {
    let mut pools = Vec::new();
    for subnet in network.subnets.iter().filter(|subnet| subnet.is_ipv6() || !network.settings.dhcp) {
        let Ok(counts) = registry.addresses.allocator.counts(&network.name, &subnet.prefix) else { continue };
        let size = if subnet.ranges.is_empty() {
            range_size(&subnet.prefix.into())
        } else {
            subnet.ranges.iter().map(range_size).fold(0, u128::saturating_add)
        };
        pools.push(PoolUsage {
            network: network.name.to_string(),
            subnet: subnet.prefix,
            size,
            available: counts.dynamic_available,
        });
    }
    pools
}

fn range_size(range: &AddressRange) -> u128 {
    let number = |address| match address {
        IpAddr::V4(address) => u128::from(address.to_bits()),
        IpAddr::V6(address) => address.to_bits(),
    };
    (number(range.last()) - number(range.first())).saturating_add(1)
}

fn lease_counts(managers: &Managers, registry: &Registry, network: &Network, now: Timestamp) -> Option<LeaseCounts> {
    let endpoints = registry.endpoints.on(&network.id);
    let leases: Vec<_> = endpoints.iter().flat_map(|endpoint| managers.dhcp.lease_times(&endpoint.id)).collect();
    let next_expiry = leases.iter().filter_map(|(_, expiry)| *expiry).min();
    let mut counts = LeaseCounts { network: network.name.to_string(), next_expiry, ..LeaseCounts::default() };

    let has_passed = |time: &Option<Timestamp>| time.is_some_and(|time| time <= now);
    for (renewal, expiry) in &leases {
        if has_passed(expiry) {
            counts.expired += 1;
        } else if has_passed(renewal) {
            counts.renewing += 1;
        } else {
            counts.bound += 1;
        }
    }

    (network.settings.dhcp || !leases.is_empty()).then_some(counts)
}
