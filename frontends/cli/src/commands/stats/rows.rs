//! Turns successive samples into rows with totals and rates.

use std::collections::{BTreeMap, BTreeSet};

use model::traffic::{Counters, HostStats, Rates, Sample, Stats};
use model::{HostId, Timestamp};
use serde::Serialize;

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Grouping {
    Container,
    Network,
    Interface,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Order {
    Name,
    Rate,
    Total,
    Drops,
}

/// The names of the objects to show. A container that is re-created keeps its name, and so its row.
#[derive(Debug, Default)]
pub(super) struct Targets {
    pub(super) containers: BTreeSet<String>,
    pub(super) networks: BTreeSet<String>,
}

/// The traffic of an endpoint, network or interface. The counters include an overlay's egress traffic.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(super) struct Row {
    /// The ID of an endpoint or network, or a key that identifies an interface on its host.
    pub(super) id: String,
    pub(super) name: String,
    pub(super) network: Option<String>,
    /// `None` for a network, whose row combines all hosts.
    pub(super) host: Option<String>,
    pub(super) total: Counters,
    /// The increase per second, or `None` until the object has appeared in two samples.
    pub(super) rate: Option<Rates>,
    /// The counters of each interface, which can be reset separately.
    #[serde(skip)]
    pub(super) parts: [Counters; 2],
}

impl Row {
    fn new(
        host: &str,
        id: String,
        name: &str,
        network: Option<&str>,
        counters: Counters,
        egress: Option<Counters>,
    ) -> Self {
        let egress = egress.unwrap_or_default();
        Self {
            id,
            name: name.into(),
            network: network.map(String::from),
            host: Some(host.into()),
            total: counters + egress,
            rate: None,
            parts: [counters, egress],
        }
    }

    fn sort_value(&self, order: Order) -> f64 {
        let Counters { rx, tx } = self.total;
        match order {
            Order::Name => 0.0,
            Order::Rate => self.rate.map_or(0.0, |rate| rate.rx.bytes + rate.tx.bytes),
            Order::Total => rx.bytes as f64 + tx.bytes as f64,
            Order::Drops => rx.drops as f64 + tx.drops as f64,
        }
    }
}

/// A host that did not report its counters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct MissingHost {
    pub(super) host: String,
    pub(super) error: String,
}

impl MissingHost {
    pub(super) fn message(&self) -> String {
        format!("no data from {}: {}", self.host, self.error)
    }
}

/// One update of the output.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(super) struct Frame {
    pub(super) time: Timestamp,
    pub(super) rows: Vec<Row>,
    pub(super) missing: Vec<MissingHost>,
    /// The number of hosts that were queried.
    #[serde(skip)]
    pub(super) hosts: usize,
    #[serde(skip)]
    pub(super) by: Grouping,
}

/// The latest sample of each host, and the rows that were computed from it.
pub(super) struct History {
    by: Grouping,
    order: Order,
    targets: Option<Targets>,
    latest: BTreeMap<HostId, (HostStats, Vec<Row>)>,
}

impl History {
    pub(super) fn new(by: Grouping, order: Order, targets: Option<Targets>) -> Self {
        Self { by, order, targets, latest: BTreeMap::new() }
    }

    /// Returns a response in which each of the latest hosts has failed with `error`.
    pub(super) fn all_failed(&self, error: &str) -> Stats {
        let hosts = self
            .latest
            .values()
            .map(|(host, _)| HostStats { sample: None, error: Some(error.into()), ..host.clone() })
            .collect();
        Stats { hosts, partial: true }
    }

    pub(super) fn update(&mut self, stats: Stats, time: Timestamp) -> Frame {
        let mut previous = std::mem::take(&mut self.latest);
        let mut frame = Frame { time, rows: Vec::new(), missing: Vec::new(), hosts: stats.hosts.len(), by: self.by };
        for host in stats.hosts {
            let earlier = previous.remove(&host.id);
            let mut rows = Vec::new();
            if let Some(sample) = &host.sample {
                rows = self.rows(&host.name, sample);
                if let Some((HostStats { sample: Some(earlier), .. }, earlier_rows)) = earlier {
                    rows = with_rates(rows, sample, &earlier, earlier_rows);
                }
            } else {
                let error = host.error.clone().unwrap_or_default();
                frame.missing.push(MissingHost { host: host.name.clone(), error });
            }

            frame.rows.extend(rows.iter().cloned());
            self.latest.insert(host.id.clone(), (host, rows));
        }

        if self.by == Grouping::Network {
            frame.rows = combine_hosts(frame.rows);
        }
        sort(&mut frame.rows, self.order);
        frame
    }

    fn shows_network(&self, name: &str) -> bool {
        self.targets.as_ref().is_none_or(|targets| targets.networks.contains(name))
    }

    fn shows_container(&self, name: &str) -> bool {
        self.targets.as_ref().is_some_and(|targets| targets.containers.contains(name))
    }

    fn rows(&self, host: &str, sample: &Sample) -> Vec<Row> {
        let mut rows = Vec::new();
        match self.by {
            Grouping::Container => {
                for endpoint in &sample.endpoints {
                    if self.shows_network(&endpoint.network) || self.shows_container(&endpoint.name) {
                        let id = endpoint.id.to_string();
                        let network = Some(endpoint.network.as_str());
                        rows.push(Row::new(host, id, &endpoint.name, network, endpoint.counters, endpoint.egress));
                    }
                }
            }
            Grouping::Network => {
                for network in &sample.networks {
                    if self.shows_network(&network.name) {
                        let id = network.id.to_string();
                        rows.push(Row::new(host, id, &network.name, None, network.counters, network.egress));
                    }
                }
            }
            Grouping::Interface => {
                for parent in &sample.parents {
                    rows.push(Row::new(host, parent.name.clone(), &parent.name, None, parent.counters, None));
                }
                for tunnel in &sample.tunnels {
                    let kind = tunnel.kind.as_str();
                    let network = tunnel.network.as_deref();
                    let id = format!("{kind}/{}", network.unwrap_or_default());
                    rows.push(Row::new(host, id, kind, network, tunnel.counters, None));
                }
            }
        }
        rows
    }
}

fn with_rates(mut rows: Vec<Row>, sample: &Sample, earlier: &Sample, earlier_rows: Vec<Row>) -> Vec<Row> {
    let Some(elapsed) = sample.elapsed_since(earlier) else { return rows };
    // The daemon shares a sample between clients, so it can return the same one twice.
    if elapsed.is_zero() {
        return earlier_rows;
    }

    let before: BTreeMap<String, [Counters; 2]> = earlier_rows.into_iter().map(|row| (row.id, row.parts)).collect();
    for row in &mut rows {
        if let Some(&[primary_before, egress_before]) = before.get(&row.id) {
            let [primary, egress] = row.parts;
            let increase = primary.since(primary_before) + egress.since(egress_before);
            row.rate = increase.per_second(elapsed);
        }
    }
    rows
}

fn combine_hosts(rows: Vec<Row>) -> Vec<Row> {
    let mut by_id: BTreeMap<String, Row> = BTreeMap::new();
    for row in rows {
        let sum = by_id.entry(row.id.clone()).or_insert_with(|| Row {
            host: None,
            total: Counters::default(),
            rate: None,
            ..row.clone()
        });
        sum.total = sum.total + row.total;
        if let Some(rate) = row.rate {
            sum.rate = Some(sum.rate.map_or(rate, |so_far| so_far + rate));
        }
    }
    by_id.into_values().collect()
}

fn sort(rows: &mut [Row], order: Order) {
    rows.sort_by(|a, b| {
        b.sort_value(order)
            .total_cmp(&a.sort_value(order))
            .then_with(|| (&a.name, &a.network, &a.host).cmp(&(&b.name, &b.network, &b.host)))
    });
}

#[cfg(test)]
mod tests {
    use model::traffic::{EndpointTraffic, Flow, NetworkTraffic};
    use model::{EndpointId, NetworkId};

    use super::*;

    /// Returns a host whose daemon has run for `seconds`, with containers and the bytes that each has received.
    fn host(number: u8, started: u64, seconds: u64, containers: &[(u8, u64)]) -> HostStats {
        let received = |bytes| Counters { rx: Flow { bytes, ..Flow::default() }, ..Counters::default() };
        let endpoint = |&(id, bytes): &(u8, u64)| EndpointTraffic {
            id: EndpointId::from_entropy([id; 32]),
            name: format!("c{id}"),
            network: "lan".into(),
            counters: received(bytes),
            egress: Some(received(1000)),
        };
        let counters = received(containers.iter().map(|(_, bytes)| bytes).sum());
        let network =
            NetworkTraffic { id: NetworkId::from_entropy([0; 32]), name: "lan".into(), counters, egress: None };
        let sample = Sample {
            time: Timestamp(0),
            started: Timestamp(started),
            uptime_ms: seconds * 1000,
            endpoints: containers.iter().map(endpoint).collect(),
            networks: vec![network],
            parents: Vec::new(),
            tunnels: Vec::new(),
        };
        HostStats {
            id: HostId::from_entropy([number; 32]),
            name: format!("h{number}"),
            sample: Some(sample),
            error: None,
        }
    }

    fn rates(history: &mut History, hosts: Vec<HostStats>) -> String {
        let frame = history.update(Stats { hosts, partial: false }, Timestamp(0));
        let rate = |row: &Row| row.rate.map_or("-".into(), |rate| rate.rx.bytes.to_string());
        frame.rows.iter().map(|row| format!("{}={}", row.name, rate(row))).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn rates_follow_churn_resets_and_restarts() {
        let mut history = History::new(Grouping::Container, Order::Rate, None);
        for (case, sample, expected) in [
            ("first sample", host(0, 0, 1, &[(1, 100), (2, 100)]), "c1=- c2=-"),
            ("busiest first", host(0, 0, 3, &[(1, 120), (2, 300)]), "c2=100 c1=10"),
            ("shared sample", host(0, 0, 3, &[(1, 120), (2, 300)]), "c2=100 c1=10"),
            ("reset and churn", host(0, 0, 4, &[(1, 7), (3, 5000)]), "c1=7 c3=-"),
            ("daemon restart", host(0, 9, 5, &[(1, 50)]), "c1=-"),
        ] {
            assert_eq!(rates(&mut history, vec![sample]), expected, "{case}");
        }
    }

    #[test]
    fn network_row_adds_up_the_hosts_that_respond() {
        let mut history = History::new(Grouping::Network, Order::Name, None);
        rates(&mut history, vec![host(0, 0, 1, &[(1, 0)]), host(1, 0, 1, &[(2, 0)])]);
        assert_eq!(rates(&mut history, vec![host(0, 0, 2, &[(1, 10)]), host(1, 0, 3, &[(2, 10)])]), "lan=15");
        let down = HostStats { sample: None, ..host(1, 0, 0, &[]) };
        assert_eq!(rates(&mut history, vec![host(0, 0, 3, &[(1, 20)]), down]), "lan=10");
        assert_eq!(rates(&mut history, vec![host(0, 0, 4, &[(1, 30)]), host(1, 0, 5, &[(2, 900)])]), "lan=10");
    }
}
