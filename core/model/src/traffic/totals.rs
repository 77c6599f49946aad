//! Adds up the traffic of endpoints into network totals that never decrease.

use std::collections::BTreeMap;

use crate::traffic::Counters;
use crate::{EndpointId, NetworkId};

/// The purpose of one of an endpoint's interfaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// The interface that is attached to the network.
    Primary,
    /// An overlay endpoint's interface to external networks.
    Egress,
}

impl Role {
    /// All roles, in order.
    pub const ALL: [Self; 2] = [Self::Primary, Self::Egress];
}

/// A network's traffic on the interfaces with one [`Role`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Totals {
    /// All recorded traffic.
    pub all: Counters,
    /// The traffic that an earlier daemon process cannot have reported. Prometheus needs a counter to restart at zero,
    /// and would take `all` after a restart for a burst.
    pub since_start: Counters,
}

/// The latest reading of each interface, and the totals of each network.
#[derive(Debug, Default)]
pub struct Ledger {
    readings: BTreeMap<EndpointId, [Option<Counters>; 2]>,
    totals: BTreeMap<NetworkId, [Totals; 2]>,
}

impl Ledger {
    /// Adds the increase since the interface's previous reading to the totals of `network`. Readings must be recorded
    /// in the order in which they were taken. `predates_start` is set if the endpoint is older than this process.
    pub fn record(
        &mut self,
        network: &NetworkId,
        endpoint: &EndpointId,
        role: Role,
        reading: Counters,
        predates_start: bool,
    ) {
        let readings = self.readings.entry(endpoint.clone()).or_default();
        let previous = readings[role as usize].replace(reading);
        let increase = reading.since(previous.unwrap_or_default());

        let totals = &mut self.totals.entry(network.clone()).or_default()[role as usize];
        totals.all = totals.all + increase;
        if previous.is_some() || !predates_start {
            totals.since_start = totals.since_start + increase;
        }
    }

    /// Returns whether anything was recorded for `network`.
    pub fn has_network(&self, network: &NetworkId) -> bool {
        self.totals.contains_key(network)
    }

    /// Returns a network's totals, which are zero if nothing was recorded for it.
    pub fn totals(&self, network: &NetworkId, role: Role) -> Totals {
        self.totals.get(network).map(|totals| totals[role as usize]).unwrap_or_default()
    }

    /// Removes an endpoint's readings. Its traffic stays in the totals.
    pub fn remove_endpoint(&mut self, endpoint: &EndpointId) {
        self.readings.remove(endpoint);
    }

    /// Removes the totals of the networks for which `exists` returns `false`.
    pub fn retain_networks(&mut self, exists: impl Fn(&NetworkId) -> bool) {
        self.totals.retain(|id, _| exists(id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::traffic::counters::tests::bytes;

    fn network() -> NetworkId {
        "a".repeat(64).parse().unwrap()
    }

    fn endpoint(digit: &str) -> EndpointId {
        digit.repeat(64).parse().unwrap()
    }

    fn record(ledger: &mut Ledger, id: &str, rx: u64, predates_start: bool) -> (u64, u64) {
        ledger.record(&network(), &endpoint(id), Role::Primary, bytes(rx, 0), predates_start);
        let totals = ledger.totals(&network(), Role::Primary);
        (totals.all.rx.bytes, totals.since_start.rx.bytes)
    }

    #[test]
    fn totals_survive_departures_and_recreated_interfaces() {
        let mut ledger = Ledger::default();
        assert_eq!(record(&mut ledger, "1", 100, false), (100, 100));
        assert_eq!(record(&mut ledger, "2", 50, false), (150, 150));
        ledger.remove_endpoint(&endpoint("1"));
        assert_eq!(record(&mut ledger, "2", 50, false), (150, 150));
        assert_eq!(record(&mut ledger, "2", 7, false), (157, 157));
        assert_eq!(ledger.totals(&network(), Role::Egress), Totals::default());
    }

    #[test]
    fn traffic_before_a_restart_is_not_counted_as_new() {
        let mut ledger = Ledger::default();
        assert_eq!(record(&mut ledger, "1", 1000, true), (1000, 0));
        assert_eq!(record(&mut ledger, "1", 1010, true), (1010, 10));
    }
}
