//! Builds a sample of all traffic counters on this host.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use kernel::{Netns, SandboxPath};
use model::traffic::{
    Counters, EndpointTraffic, InterfaceTraffic, Ledger, NetworkTraffic, Role, Sample, Totals, TunnelKind,
    TunnelTraffic,
};
use model::{Endpoint, EndpointId, LinkName, Network, NetworkId};
use plan::{LinkInfo, ObservedKind};

use crate::context::Context;
use crate::interfaces::namespaces;
use crate::managers::stats::read::Source;
use crate::managers::stats::{StatsManager, Traffic, read};
use crate::registry::Registry;

/// A sample is reused for this multiple of the time that it took, so that a busy client cannot keep a CPU busy.
const REUSE_FACTOR: u32 = 50;

/// The maximum time for which a sample is reused. A client that polls once a second always gets a new one.
const MAX_REUSE: Duration = Duration::from_millis(900);

/// The maximum number of VLAN interfaces between a parent and its NIC, which allows for 802.1ad.
const MAX_VLAN_DEPTH: usize = 2;

/// The namespace of each overlay that exists on this host.
type Overlays = BTreeMap<NetworkId, Netns>;

impl StatsManager {
    /// Returns a current sample. Concurrent callers share one.
    pub(crate) fn current_sample(&self, cx: &Context) -> Arc<Traffic> {
        let requested = Instant::now();
        *self.last_request.lock() = Some(requested);

        let mut latest = self.latest.lock();
        if let Some((traffic, reuse_until)) = latest.as_ref()
            && requested < *reuse_until
        {
            return Arc::clone(traffic);
        }

        let start = Instant::now();
        let traffic = Arc::new(self.take_sample(cx));
        let reuse_until = (start + MAX_REUSE.min(start.elapsed() * REUSE_FACTOR)).max(Instant::now());
        *latest = Some((Arc::clone(&traffic), reuse_until));
        traffic
    }

    fn take_sample(&self, cx: &Context) -> Traffic {
        let networks = self.used_networks(cx);
        let mut overlays = Overlays::new();
        for network in &networks {
            if let Some(segment) = self.overlay.segment_of(network) {
                overlays.insert(network.id.clone(), segment.netns());
            }
        }
        let sources = endpoint_sources(&cx.registry.lock(), &overlays);

        let time = cx.config.clock.now();
        let (start_time, start_instant) = self.started;
        let uptime = start_instant.elapsed();
        let endpoints = self.record_endpoints(cx, &read::read(cx, sources));
        let parents = read_parents(cx, &networks);
        let tunnels = read_tunnels(cx, &networks, &overlays);

        let ledger = self.ledger.lock();
        let per_network = |part| networks.iter().map(|network| network_traffic(&ledger, network, part)).collect();
        let sample = Sample {
            time,
            started: start_time,
            uptime_ms: uptime.as_millis().try_into().unwrap_or(u64::MAX),
            endpoints,
            networks: per_network(|totals| totals.all),
            parents,
            tunnels,
        };
        let host = (cx.this_host.id.clone(), cx.this_host.name.clone());
        Traffic { host, sample, networks_since_start: per_network(|totals| totals.since_start) }
    }

    /// Returns the networks that have or had local endpoints, or all networks of a standalone host, oldest first.
    /// Also drops removed networks from the ledger.
    fn used_networks(&self, cx: &Context) -> Vec<Network> {
        let is_standalone = cx.records.watched_revision().is_none();
        let registry = cx.registry.lock();
        let mut ledger = self.ledger.lock();
        ledger.retain_networks(|id| registry.networks.contains_key(id));

        let mut networks: Vec<Network> = registry
            .networks
            .ready_by_name()
            .filter(|network| {
                is_standalone || registry.endpoints.count_on(&network.id) > 0 || ledger.has_network(&network.id)
            })
            .cloned()
            .collect();
        networks.sort_by_key(|network| network.created);
        networks
    }

    /// Adds the readings to the ledger, and returns them with their endpoints' names, oldest first.
    fn record_endpoints(
        &self,
        cx: &Context,
        readings: &BTreeMap<(EndpointId, Role), Counters>,
    ) -> Vec<EndpointTraffic> {
        // The registry lock keeps a detach from recording a newer reading first, which would look like a counter reset.
        let registry = cx.registry.lock();
        let mut ledger = self.ledger.lock();
        let mut endpoints: Vec<&Endpoint> = ready_endpoints(&registry).collect();
        endpoints.sort_by_key(|endpoint| endpoint.created);

        let (start_time, _) = self.started;
        let mut recorded = Vec::new();
        for endpoint in endpoints {
            let predates_start = endpoint.created < start_time;
            let reading = |role| readings.get(&(endpoint.id.clone(), role)).copied();
            for role in Role::ALL {
                if let Some(counters) = reading(role) {
                    ledger.record(&endpoint.network, &endpoint.id, role, counters, predates_start);
                }
            }

            let Some(network) = registry.networks.get(&endpoint.network) else { continue };
            let Some(counters) = reading(Role::Primary) else { continue };
            recorded.push(EndpointTraffic {
                id: endpoint.id.clone(),
                name: endpoint.display_name(),
                network: network.name.to_string(),
                counters,
                egress: reading(Role::Egress),
            });
        }
        recorded
    }
}

fn ready_endpoints(registry: &Registry) -> impl Iterator<Item = &Endpoint> {
    registry.endpoints.values().filter(|endpoint| !registry.endpoints.is_changing(&endpoint.id))
}

fn endpoint_sources(registry: &Registry, overlays: &Overlays) -> Vec<((EndpointId, Role), Source)> {
    let mut sources = Vec::new();
    for endpoint in ready_endpoints(registry) {
        let overlay = overlays.get(&endpoint.network);
        let is_overlay = registry.networks.get(&endpoint.network).is_some_and(|n| n.settings.driver.is_overlay());
        // The two ends of a veth pair count drops differently, so an overlay endpoint is read only at its port.
        if is_overlay != overlay.is_some() {
            continue;
        }

        let index = registry.endpoints.link(&endpoint.id).map(|link| link.index);
        for role in Role::ALL {
            if let Some(source) = Source::of(endpoint, role, overlay, index) {
                sources.push(((endpoint.id.clone(), role), source));
            }
        }
    }
    sources
}

fn network_traffic(ledger: &Ledger, network: &Network, part: fn(Totals) -> Counters) -> NetworkTraffic {
    let counters = part(ledger.totals(&network.id, Role::Primary));
    let egress = part(ledger.totals(&network.id, Role::Egress));
    let egress = network.settings.driver.is_overlay().then_some(egress);
    NetworkTraffic { id: network.id.clone(), name: network.name.to_string(), counters, egress }
}

fn read_parents(cx: &Context, networks: &[Network]) -> Vec<InterfaceTraffic> {
    let names: BTreeSet<&LinkName> = networks.iter().filter_map(|network| network.parent.as_ref()).collect();
    let mut parents = Vec::new();
    for name in names {
        if let Ok(Some(link)) = cx.kernel.host_link(name) {
            parents.push(link);
        }
    }
    let has_overlay = networks.iter().any(|network| network.settings.driver.is_overlay());
    if has_overlay && let Some(underlay) = underlay_link(cx) {
        parents.push(underlay);
    }

    let stacks = parents
        .into_iter()
        .flat_map(|top| std::iter::successors(Some(top), |link| vlan_lower(cx, link)).take(MAX_VLAN_DEPTH + 1));
    let sources = stacks.map(|link| (link.name, Source::on_host(link.index))).collect();
    read::read(cx, sources).into_iter().map(|(name, counters)| InterfaceTraffic { name, counters }).collect()
}

/// Returns the host interface below `link`, if `link` is a VLAN interface.
fn vlan_lower(cx: &Context, link: &LinkInfo) -> Option<LinkInfo> {
    if !matches!(link.kind, ObservedKind::Vlan(_)) || link.lower_elsewhere {
        return None;
    }
    let lower = link.lower?;
    cx.kernel.host_link_by_index(lower).ok().flatten()
}

/// Returns the interface that has this host's VTEP address.
fn underlay_link(cx: &Context) -> Option<LinkInfo> {
    let vtep = cx.this_host.address().local?;
    let addresses = cx.kernel.host_addresses(None).ok()?;
    let local = addresses.into_iter().find(|local| local.address.addr() == vtep)?;
    cx.kernel.host_link_by_index(local.link).ok().flatten()
}

/// Reads the WireGuard interface, and then the VXLAN interfaces in the order of `networks`.
fn read_tunnels(cx: &Context, networks: &[Network], overlays: &Overlays) -> Vec<TunnelTraffic> {
    let path = namespaces::transit_path(cx);
    let mut sources = Vec::new();
    if let Ok(id) = cx.kernel.namespace(&path) {
        let transit = Netns::Overlay(SandboxPath { path, id });
        sources.push((None, Source::tagged(transit, plan::wireguard::TAG)));
    }
    for network in networks {
        let Some(netns) = overlays.get(&network.id) else { continue };
        let source = Source::tagged(netns.clone(), plan::overlay::vxlan_tag(network));
        sources.push((Some((network.created, &network.name)), source));
    }

    read::read(cx, sources)
        .into_iter()
        .map(|(key, counters)| TunnelTraffic {
            kind: if key.is_some() { TunnelKind::Vxlan } else { TunnelKind::Wireguard },
            network: key.map(|(_, name)| name.to_string()),
            counters,
        })
        .collect()
}
