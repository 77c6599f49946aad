//! The background thread that probes addresses before they are needed.

use crate::context::Context;
use crate::managers::probe::ProbeManager;
use crate::managers::probe::addresses::{AHEAD, LEAST, pass_over_taken, probe_ahead, probe_soon, upcoming};
use crate::managers::probe::conflicts::tell_conflicts;
use crate::managers::probe::lan::Lan;
use crate::managers::probe::listen::open_lan;
use crate::managers::probe::listeners::Task;
use crate::registry::excluded_addresses::probed_lan;
use model::{Network, NetworkId};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// A LAN that remembers more addresses keeps only the next ones. After so many owners the thread stops probing a
/// network, because a device may answer for a whole IPv6 range.
const MANY: usize = 1024;
/// How often the thread reads what the open LANs have heard, so that their sockets do not overflow.
const REVIEW: Duration = Duration::from_secs(1);

/// After a parent or its carrier came back: listens again, and probes what was given out meanwhile.
pub(crate) fn probe_after_outage(manager: &ProbeManager, cx: &Context, network: &Network) {
    if !cx.registry.lock().endpoints.on(&network.id).is_empty() {
        // Not at once: the switch's end of the cable may come up a little later.
        open_lan(manager, cx, network).inspect(|lan| lan.repeat_after(REVIEW));
    }
}

fn probe_in_background(manager: &ProbeManager, cx: &Context, network: &NetworkId) {
    let Ok(network) = cx.registry.lock().network(network.as_str()).cloned() else { return };
    let earlier = cx.registry.lock().addresses.outsiders().on(&network);
    if earlier.len() < MANY {
        probe_ahead(manager, cx, &network, LEAST);
        pass_over_taken(manager, cx, &network, &earlier);
    }
}

/// Closes the LANs that are idle, and probes ahead on the others: other hosts use up addresses, too.
fn review_lans(manager: &ProbeManager, cx: &Context, now: Instant) {
    for lan in manager.lans.all() {
        let review = lan.review(now);
        let is_here = |network: &&Network| probed_lan(network) == Some(&lan.place.parent);
        let mut in_use: Vec<Network> = cx.registry.lock().ready_networks().filter(is_here).cloned().collect();
        forget_given_out(cx, &lan, &in_use);
        in_use.retain(|network| !cx.registry.lock().endpoints.on(&network.id).is_empty());
        for network in &in_use {
            tell_conflicts(manager, cx, &lan, network, &review);
            probe_soon(manager, cx, network);
        }
        if review.idle && in_use.is_empty() {
            manager.lans.close(|open| open.place == lan.place);
        }
    }
}

/// Has a LAN forget the addresses that endpoints of these networks have or had, on any host. Otherwise a later
/// probe would wait for an endpoint that has left, and the LAN's table would grow for ever.
fn forget_given_out(cx: &Context, lan: &Lan, networks: &[Network]) {
    let is_claimed = |a: &IpAddr| networks.iter().any(|network| cx.registry.lock().addresses.has_claim(network, *a));
    let claimed: BTreeSet<IpAddr> = lan.heard().into_iter().filter(is_claimed).collect();
    lan.forget(|address| claimed.contains(address));
    if lan.remembered() > MANY {
        let next: BTreeSet<IpAddr> = networks.iter().flat_map(|network| upcoming(cx, network, AHEAD)).collect();
        lan.forget(|address| !next.contains(address));
    }
}

/// Probes upcoming addresses and reviews the open listeners, until shutdown.
pub(super) fn run_probes(manager: &ProbeManager, cx: &Context) {
    let mut review_at = Instant::now() + REVIEW;
    while let Some(task) = manager.lans.next(review_at) {
        match task {
            Task::Probe(network) => probe_in_background(manager, cx, &network),
            Task::Review => {
                review_lans(manager, cx, Instant::now());
                review_at = Instant::now() + REVIEW;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::managers::probe::addresses::{probe_last, probe_next};
    use crate::managers::probe::listen::lan_if_open;
    use crate::test_host::TestHost;

    /// Of two attaches at once, both have looked at the next address alone, and one gets the address after it.
    #[test]
    fn the_last_probe_waits_for_a_machine_that_was_heard() {
        let host = TestHost::new();
        let network = host.network("macvlan", "n", &[("parent", "eth0")]);
        probe_next(&host.engine.managers.probe, &host.engine.cx, &network);
        let (second, mac) = (upcoming(&host.engine.cx, &network, 2)[1], "02:00:00:00:00:03".parse().unwrap());
        host.kernel.add_slow_neighbor(&"eth0".parse().unwrap(), second, mac, Duration::from_millis(300));
        // What is heard of an address counts also when its silence has expired.
        lan_if_open(&host.engine.managers.probe, &network).unwrap().expire(|_| true);
        assert!(probe_last(&host.engine.managers.probe, &host.engine.cx, &network, &[second]).is_err());
    }

    #[test]
    fn a_lan_stays_open_while_it_has_endpoints_and_a_little_longer() {
        let host = TestHost::new();
        let network = host.network("macvlan", "n", &[("parent", "eth0")]);
        let is_open_after = |seconds| {
            review_lans(&host.engine.managers.probe, &host.engine.cx, Instant::now() + Duration::from_secs(seconds));
            lan_if_open(&host.engine.managers.probe, &network).is_some()
        };
        let endpoint = host.attach(&network, "a");
        assert!(is_open_after(3600));
        host.detach(&endpoint);
        assert!(is_open_after(0));
        testkit::until!(!is_open_after(3600));
    }
}
