//! The metrics that have a series for each network, interface or container.
//!
//! Every such list passes through [`Limiter`], which bounds the size of a scrape.

use std::collections::BTreeSet;

use engine::{FloatingIpHolders, Gauges, LeaseCounts, LimitDrops, PoolUsage, Traffic};
use model::EndpointId;
use model::traffic::{Counters, EndpointTraffic, Flow};

use super::scrape;
use super::scrape::{Labels, Scrape};

/// The maximum number of networks, pools, parent interfaces and tunnels that have series, for each of these kinds.
const MAX_OBJECTS: usize = 250;

/// Reads an endpoint's drop counters. That enters its namespace, so it is done only for endpoints that have series.
type ReadDrops<'a> = &'a dyn Fn(&EndpointId) -> Option<LimitDrops>;

/// Truncates lists, and counts the objects of each kind that were left out.
#[derive(Default)]
struct Limiter(Vec<(Labels, usize)>);

impl Limiter {
    /// Keeps the first objects. Lists have a stable order, so an object does not lose its series to a newer one.
    fn limit<'a, T>(&mut self, kind: &str, objects: &'a [T], limit: usize) -> &'a [T] {
        let (kept, omitted) = objects.split_at(limit.min(objects.len()));
        self.0.push((scrape::labels([("kind", kind)]), omitted.len()));
        kept
    }
}

/// Adds the metrics for traffic, pools and leases. Up to `max_endpoints` endpoints get series of their own.
pub(super) fn collect(
    scrape: &mut Scrape,
    traffic: &Traffic,
    gauges: &Gauges,
    max_endpoints: usize,
    read_drops: ReadDrops<'_>,
) {
    let mut limiter = Limiter::default();
    let sample = &traffic.sample;

    let networks = limiter.limit("network", &traffic.networks_since_start, MAX_OBJECTS).iter();
    let networks = networks.flat_map(|n| by_interface(scrape::labels([("network", &n.name)]), n.counters, n.egress));
    add_traffic(scrape, "network", "a network's containers on this host", networks);

    let parents = limiter.limit("parent", &sample.parents, MAX_OBJECTS).iter();
    let parents = parents.map(|parent| (scrape::labels([("parent", &parent.name)]), parent.counters));
    add_traffic(scrape, "parent", "a parent or underlay interface", parents);

    let tunnels = limiter.limit("tunnel", &sample.tunnels, MAX_OBJECTS).iter().map(|tunnel| {
        let network = tunnel.network.as_deref().unwrap_or_default();
        (scrape::labels([("kind", tunnel.kind.as_str()), ("network", network)]), tunnel.counters)
    });
    add_traffic(scrape, "tunnel", "a VXLAN or WireGuard interface", tunnels);

    if max_endpoints > 0 {
        add_endpoints(scrape, limiter.limit("endpoint", &sample.endpoints, max_endpoints), gauges, read_drops);
    }
    add_pools(scrape, limiter.limit("pool", &gauges.pools, MAX_OBJECTS));
    if !gauges.floating_ips.is_empty() {
        add_floating_ips(scrape, limiter.limit("floating_ip", &gauges.floating_ips, MAX_OBJECTS));
    }
    add_leases(scrape, limiter.limit("dhcp_network", &gauges.leases, MAX_OBJECTS));
    scrape.gauges("trunkline_metrics_omitted", "Number of objects that have no series because of a limit.", limiter.0);
}

/// Labels the traffic of the network's own interface and of the egress interface.
fn by_interface(base: Labels, primary: Counters, egress: Option<Counters>) -> Vec<(Labels, Counters)> {
    let labels = |role: &str| [base.clone(), scrape::labels([("interface", role)])].concat();
    let mut series = vec![(labels("primary"), primary)];
    if let Some(egress) = egress {
        series.push((labels("egress"), egress));
    }
    series
}

fn add_endpoints(scrape: &mut Scrape, endpoints: &[EndpointTraffic], gauges: &Gauges, read_drops: ReadDrops<'_>) {
    // Two runtimes can use the same container name, but Prometheus rejects duplicate series.
    let mut seen = BTreeSet::new();
    let mut limits = Vec::new();
    let mut drops = Vec::new();
    let mut series = Vec::new();

    for endpoint in endpoints {
        let is_unique = seen.insert((&endpoint.name, &endpoint.network));
        let name = if is_unique { endpoint.name.clone() } else { format!("{}@{}", endpoint.name, endpoint.id.short()) };

        let bandwidth = gauges.limits.get(&endpoint.id).copied().unwrap_or_default();
        let dropped = if bandwidth.is_empty() { None } else { read_drops(&endpoint.id) };
        let (dropped_in, dropped_out) = dropped.map(|dropped| (dropped.ingress, dropped.egress)).unzip();
        for (direction, limit, dropped) in
            [("in", bandwidth.ingress, dropped_in), ("out", bandwidth.egress, dropped_out)]
        {
            let Some(limit) = limit else { continue };
            let labels = scrape::labels([("name", &name), ("network", &endpoint.network), ("direction", direction)]);
            if let Some(packets) = dropped {
                drops.push((labels.clone(), packets));
            }
            limits.push((labels, limit.rate as f64 / 8.0));
        }

        let labels = scrape::labels([("name", &name), ("network", &endpoint.network)]);
        series.extend(by_interface(labels, endpoint.counters, endpoint.egress));
    }

    add_traffic(scrape, "endpoint", "one container", series.into_iter());
    scrape.gauges("trunkline_endpoint_limit_bytes_per_second", "Bandwidth limit of one container.", limits);
    scrape.counters("trunkline_endpoint_limit_drops_total", "Packets that one container's limit dropped.", drops);
}

/// Adds the four counters `trunkline_OBJECT_*_total`, each with both directions.
fn add_traffic(scrape: &mut Scrape, object: &str, subject: &str, series: impl Iterator<Item = (Labels, Counters)>) {
    let mut flows: Vec<(Labels, Flow)> = Vec::new();
    for (base, counters) in series {
        for (direction, flow) in [("in", counters.rx), ("out", counters.tx)] {
            let labels = [base.clone(), scrape::labels([("direction", direction)])].concat();
            flows.push((labels, flow));
        }
    }

    let mut add = |quantity: &str, description: &str, value: fn(&Flow) -> u64| {
        let samples = flows.iter().map(|(labels, flow)| (labels.clone(), value(flow)));
        scrape.counters(&format!("trunkline_{object}_{quantity}_total"), &format!("{description} {subject}."), samples);
    };
    add("bytes", "Bytes received and sent by", |flow| flow.bytes);
    add("packets", "Packets received and sent by", |flow| flow.packets);
    add("drops", "Dropped packets of", |flow| flow.drops);
    add("errors", "Receive and transmit errors of", |flow| flow.errors);
}

fn add_pools(scrape: &mut Scrape, pools: &[PoolUsage]) {
    let mut sizes = Vec::new();
    let mut available = Vec::new();
    for pool in pools {
        let labels = scrape::labels([("network", &pool.network), ("subnet", &pool.subnet.to_string())]);
        sizes.push((labels.clone(), pool.size as f64));
        available.push((labels, pool.available as f64));
    }

    scrape.gauges("trunkline_pool_size_addresses", "Number of IP addresses in a subnet's dynamic ranges.", sizes);
    scrape.gauges(
        "trunkline_pool_available_addresses",
        "Number of IP addresses that can still be allocated.",
        available,
    );
}

fn add_floating_ips(scrape: &mut Scrape, all: &[FloatingIpHolders]) {
    let holders = all
        .iter()
        .map(|ip| (scrape::labels([("network", &ip.network), ("address", &ip.address.to_string())]), ip.count));
    let help = "Number of containers on this host that hold a floating IP.";
    scrape.gauges("trunkline_floating_ip_holders", help, holders);
}

fn add_leases(scrape: &mut Scrape, networks: &[LeaseCounts]) {
    let counts = networks.iter().flat_map(|leases| {
        [("bound", leases.bound), ("renewing", leases.renewing), ("expired", leases.expired)]
            .map(|(state, count)| (scrape::labels([("network", &leases.network), ("state", state)]), count))
    });
    scrape.gauges("trunkline_dhcp_leases", "Number of DHCP and DHCPv6 leases on this host.", counts);

    let expiries = networks.iter().filter_map(|leases| {
        let seconds = leases.next_expiry?.0 / 1000;
        Some((scrape::labels([("network", &leases.network)]), seconds))
    });
    let help = "Unix time at which the first lease expires.";
    scrape.gauges("trunkline_dhcp_next_expiry_timestamp_seconds", help, expiries);
}

#[cfg(test)]
mod tests {
    use model::traffic::{InterfaceTraffic, NetworkTraffic, Sample, TunnelKind, TunnelTraffic};
    use model::{HostId, NetworkId, Timestamp};

    use super::*;
    use crate::metrics::Format;

    /// Returns the series of a host that has `count` objects of every kind.
    fn series(count: usize, max_endpoints: usize) -> Vec<String> {
        let names = || (0..count).map(|number| format!("n{number}"));
        let counters = Counters::default();
        let egress = Some(counters);
        let time = Timestamp(0);
        let endpoint = |number: usize| EndpointTraffic {
            id: EndpointId::from_entropy([number as u8; 32]),
            name: "web".into(),
            network: "lan".into(),
            counters,
            egress,
        };
        let sample = Sample {
            time,
            started: time,
            uptime_ms: 0,
            endpoints: (0..count).map(endpoint).collect(),
            networks: Vec::new(),
            parents: names().map(|name| InterfaceTraffic { name, counters }).collect(),
            tunnels: names().map(|n| TunnelTraffic { kind: TunnelKind::Vxlan, network: Some(n), counters }).collect(),
        };
        let network = |name| NetworkTraffic { id: NetworkId::from_entropy([0; 32]), name, counters, egress };
        let host = (HostId::from_entropy([0; 32]), "host".into());
        let traffic = Traffic { host, sample, networks_since_start: names().map(network).collect() };
        let pool = |network| PoolUsage { network, subnet: "10.0.0.0/24".parse().unwrap(), size: 256, available: 9 };
        let leases = |network| LeaseCounts { network, next_expiry: Some(time), ..LeaseCounts::default() };
        let gauges =
            Gauges { pools: names().map(pool).collect(), leases: names().map(leases).collect(), ..Gauges::default() };
        let mut scrape = Scrape::default();
        collect(&mut scrape, &traffic, &gauges, max_endpoints, &|_| None);
        let text = scrape.encode(Format::Text).unwrap();
        text.lines().filter(|line| !line.starts_with('#')).map(String::from).collect()
    }

    #[test]
    fn series_are_bounded_and_omissions_are_reported() {
        let series = series(1000, 0);
        // The guide promises about 10,000 series, of which the fixed ones take up to 490.
        assert_eq!(series.len(), 9505);
        assert!(series.contains(&"trunkline_metrics_omitted{kind=\"network\"} 750".to_owned()));
    }

    #[test]
    fn endpoint_series_are_capped_and_unique() {
        let series: BTreeSet<String> = series(5, 3).into_iter().collect();
        assert_eq!(series.iter().filter(|line| line.starts_with("trunkline_endpoint_")).count(), 3 * 16);
        assert!(series.contains("trunkline_metrics_omitted{kind=\"endpoint\"} 2"));
    }
}
