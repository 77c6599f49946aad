//! The background thread that probes addresses before they are needed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use model::view::Finding;
use model::{FindingCode, LinkName, Network, NetworkId, Subject};

use crate::context::Context;
use crate::managers::probe::lan_listener::{LanListener, Review};
use crate::managers::probe::listeners::Task;
use crate::managers::probe::{ProbeManager, address_check};
use crate::registry::Registry;
use crate::registry::addresses::excluded_addresses;
use crate::registry::index::Key;

/// Limit on tracked addresses. Above it, a listener caches only upcoming addresses, and background probing stops for a
/// network with this many exclusions, because one device may reply for an entire IPv6 range.
const MAX_TRACKED_ADDRESSES: usize = 1024;
/// Number of excluded addresses that are probed to find out whether the devices in an occupied range are still there.
const SAMPLE_SIZE: usize = 8;
/// Interval at which the listeners' sockets are drained, so that they do not overflow.
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);

/// Number of networks per listener whose supply of probed addresses one review checks.
const NETWORKS_PER_REVIEW: usize = 32;

impl ProbeManager {
    /// Reopens the listener after a parent or its carrier returns, and schedules a new probe of the endpoints'
    /// addresses.
    pub(crate) fn probe_after_outage(&self, cx: &Context, network: &Network) {
        let is_used = cx.registry.lock().endpoints.count_on(&network.id) > 0;
        if !is_used {
            return;
        }

        if let Some(lan) = self.ensure_listener(cx, network) {
            // Delay the probe, because the switch port may come up slightly later.
            lan.repeat_after(REVIEW_INTERVAL);
        }
    }

    fn probe_in_background(&self, cx: &Context, network: &NetworkId) {
        let Ok(network) = cx.registry.lock().network(network.as_str()).cloned() else { return };
        let excluded = cx.registry.lock().addresses.excluded.on(&network);
        if excluded.len() < MAX_TRACKED_ADDRESSES {
            self.probe_ahead(cx, &network, self.low_watermark(cx, &network));
            self.exclude_used_addresses(cx, &network, &excluded);
            return;
        }

        let Some(lan) = self.ensure_listener(cx, &network) else { return };
        if !still_respond(&lan, &network, &excluded) {
            address_check::discard_exclusions(cx, &network, &lan, &excluded);
        }
    }

    /// Reports a network whose free addresses are all, or in implausible numbers, in use by other devices.
    pub(super) fn occupied_range(&self, cx: &Context, network: &Network) -> Option<Finding> {
        let registry = cx.registry.lock();
        let mut excluded = registry.addresses.excluded.on(network);
        // A host that was cut off from the store has taken other hosts' new containers for devices.
        excluded.retain(|address| !registry.addresses.has_claim(network, *address));
        drop(registry);

        let seems_occupied = excluded.len() >= MAX_TRACKED_ADDRESSES
            || (excluded.len() >= SAMPLE_SIZE
                && address_check::upcoming(cx, network, 1).is_empty()
                && !network.settings.dhcp);
        if !seems_occupied {
            return None;
        }

        let lan = self.ensure_listener(cx, network)?;
        if !still_respond(&lan, network, &excluded) {
            return None;
        }

        let problem = address_check::describe_occupied_range(network);
        Some(Finding::new(FindingCode::AddressRangeOccupied, Subject::Network, &network.name, problem))
    }

    /// Reports conflicts, closes idle listeners, and schedules more probing, because other hosts also consume
    /// addresses.
    ///
    /// `round` counts the reviews. On a parent with many networks, it selects the ones whose turn it is.
    fn review_listeners(&self, cx: &Context, now: Instant, round: usize) {
        let mut by_parent: BTreeMap<LinkName, Vec<NetworkId>> = BTreeMap::new();
        for network in cx.registry.lock().ready_networks() {
            if let Some(parent) = excluded_addresses::probed_lan(network) {
                by_parent.entry(parent.clone()).or_default().push(network.id.clone());
            }
        }

        for lan in self.listeners.all() {
            let review = lan.review(now);
            let all = by_parent.remove(&lan.interface.parent).unwrap_or_default();
            lan.set_network_count(all.len());

            let turns = all.len().div_ceil(NETWORKS_PER_REVIEW).max(1);
            if round.is_multiple_of(turns) {
                self.prune_cache(cx, &lan, &all);
            }

            let registry = cx.registry.lock();
            let due = due_networks(&registry, &all, &review, round, turns);
            let is_unused = all.iter().all(|id| registry.endpoints.count_on(id) == 0);
            drop(registry);

            for network in &due {
                self.report_conflicts(cx, &lan, network, &review);
                self.schedule_probes(cx, network);
            }
            if review.idle && is_unused {
                self.listeners.close(|open| open.interface == lan.interface);
            }
        }
    }

    /// Drops a listener's cached results for addresses that were allocated on any host.
    ///
    /// Otherwise the cache would grow without bound, and later probes would wait for replies from removed endpoints.
    fn prune_cache(&self, cx: &Context, lan: &LanListener, networks: &[NetworkId]) {
        let networks: Vec<Network> =
            networks.iter().filter_map(|id| cx.registry.lock().networks.get(id).cloned()).collect();
        let claimed: BTreeSet<IpAddr> =
            lan.addresses_in_use().into_iter().filter(|address| is_claimed(cx, &networks, *address)).collect();
        lan.evict(|address| claimed.contains(address));

        if lan.cache_len() > MAX_TRACKED_ADDRESSES {
            let next: BTreeSet<IpAddr> = networks
                .iter()
                .flat_map(|network| address_check::upcoming(cx, network, self.lookahead(cx, network)))
                .collect();
            lan.evict(|address| !next.contains(address));
        }
    }

    /// Probes upcoming addresses and reviews the open listeners, until shutdown.
    pub(super) fn run_probes(&self, cx: &Context) {
        let mut review_at = Instant::now() + REVIEW_INTERVAL;
        let mut round = 0;
        while let Some(task) = self.listeners.next(review_at) {
            match task {
                Task::Probe(network) => self.probe_in_background(cx, &network),
                Task::Review => {
                    self.review_listeners(cx, Instant::now(), round);
                    review_at = Instant::now() + REVIEW_INTERVAL;
                    round = round.wrapping_add(1);
                }
            }
        }
    }
}

fn is_claimed(cx: &Context, networks: &[Network], address: IpAddr) -> bool {
    networks.iter().any(|network| cx.registry.lock().addresses.has_claim(network, address))
}

/// Returns the networks in use whose turn it is, or that `review` gives a reason to check early.
fn due_networks(registry: &Registry, all: &[NetworkId], review: &Review, round: usize, turns: usize) -> Vec<Network> {
    let senders = review.senders.iter().flat_map(|(address, _)| registry.endpoints.with(Key::Address(*address)));
    let suspect: BTreeSet<&NetworkId> = senders.map(|endpoint| &endpoint.network).collect();

    all.iter()
        .enumerate()
        .filter(|(_, id)| registry.endpoints.count_on(id) > 0)
        .filter(|(position, id)| review.repeat || position % turns == round % turns || suspect.contains(id))
        .filter_map(|(_, id)| registry.networks.get(id).cloned())
        .collect()
}

/// Returns whether a device replies for any of a sample of the `excluded` addresses.
fn still_respond(lan: &Arc<LanListener>, network: &Network, excluded: &[IpAddr]) -> bool {
    let sample: Vec<IpAddr> = excluded.iter().copied().step_by(excluded.len().div_ceil(SAMPLE_SIZE).max(1)).collect();
    !lan.find_owners(network, &sample, &sample).is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::test_host::TestHost;

    /// Two concurrent attaches both check only the next address, but one of them gets the address after it.
    #[test]
    fn final_probe_waits_for_slow_device_seen_earlier() {
        let host = TestHost::new();
        let network = host.network("macvlan", "n", &[("parent", "eth0")]);
        host.engine.managers.probe.probe_next(&host.engine.cx, &network).unwrap();
        let second = address_check::upcoming(&host.engine.cx, &network, 2)[1];
        let mac = "02:00:00:00:00:03".parse().unwrap();
        host.kernel.add_slow_neighbor(&"eth0".parse().unwrap(), second, mac, Duration::from_millis(300));
        // Traffic from an address must be noticed even after its probe result has expired.
        host.engine.managers.probe.existing_listener(&network).unwrap().expire(|_| true);
        assert!(host.engine.managers.probe.send_final_probe(&host.engine.cx, &network, &[second]).is_err());
    }

    #[test]
    fn forged_conflicts_cause_one_event_per_endpoint() {
        let host = TestHost::new();
        let network = host.network("macvlan", "n", &[("parent", "eth0")]);
        let address = host.attach(&network, "a").ep_iface.addr.unwrap().addr().into();
        for last in 0..20 {
            let mac = model::MacAddr([2, 0, 0, 0, 0, last]);
            host.kernel.add_slow_neighbor(&"eth0".parse().unwrap(), address, mac, Duration::ZERO);
            host.engine.managers.probe.review_listeners(&host.engine.cx, Instant::now(), 0);
        }
        testkit::until!(host.engine.event_counts().get(&("endpoint", "conflict")) == Some(&1));
    }

    #[test]
    fn listener_closes_only_when_idle_without_endpoints() {
        let host = TestHost::new();
        let network = host.network("macvlan", "n", &[("parent", "eth0")]);
        let is_open_after = |seconds| {
            host.engine.managers.probe.review_listeners(
                &host.engine.cx,
                Instant::now() + Duration::from_secs(seconds),
                0,
            );
            host.engine.managers.probe.existing_listener(&network).is_some()
        };
        let endpoint = host.attach(&network, "a");
        assert!(is_open_after(3600));
        host.detach(&endpoint);
        assert!(is_open_after(0));
        testkit::until!(!is_open_after(3600));
    }
}
