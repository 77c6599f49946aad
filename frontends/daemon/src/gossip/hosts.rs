//! Keeps the gossip membership in line with the hosts that are registered in the store.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use engine::Engine;
use model::view::{HostState, HostView};

use super::backoff::JoinBackoff;
use super::membership::Membership;

/// Delay before the first comparison, which lets the transport rejoin the members that it knew before a restart.
const STARTUP_DELAY: Duration = Duration::from_millis(500);
/// Interval between comparisons while no host is missing.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between comparisons while a host is missing. A comparison itself sends nothing.
const ACTIVE_INTERVAL: Duration = Duration::from_secs(1);

/// Expels removed hosts and joins missing ones, until `wait_for_stop` returns `true`. With `has_seeds`, joining is left
/// to the transport.
pub(super) fn track_hosts(
    engine: &Engine,
    membership: &Membership,
    has_seeds: bool,
    wait_for_stop: impl Fn(Duration) -> bool,
) {
    let mut wait = STARTUP_DELAY;
    let mut backoff = JoinBackoff::default();
    let mut key = engine.gossip_key();

    while !wait_for_stop(wait) {
        let hosts = engine.cached_hosts();
        let names: BTreeSet<&str> = hosts.iter().map(|host| host.name.as_str()).collect();
        membership.expel_outdated(|name| names.contains(name));
        wait = IDLE_INTERVAL;
        if has_seeds {
            continue;
        }

        let latest_key = engine.gossip_key();
        if key != latest_key {
            key = latest_key;
            // Earlier attempts may have failed because the key was out of date.
            backoff = JoinBackoff::default();
        }

        let others = hosts.iter().filter(|host| !host.this && host.status == HostState::Alive);
        let (present, missing): (Vec<&HostView>, Vec<_>) = others.partition(|host| membership.is_alive(&host.name));
        let missing: BTreeSet<SocketAddr> =
            missing.iter().filter_map(|host| host.gossip).filter(|at| engine.is_valid_peer_address(at.ip())).collect();
        if !missing.is_empty() {
            wait = ACTIVE_INTERVAL;
        }

        let chosen = backoff.choose(Instant::now(), missing, present.is_empty());
        if !chosen.is_empty() {
            membership.join(&chosen.iter().map(ToString::to_string).collect::<Vec<_>>());
        }
    }
}
