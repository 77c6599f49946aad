//! Makes the Serf agent join the hosts that are registered in the store, or those in the `join` setting.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use engine::Engine;
use model::view::HostState;

use super::backoff::JoinBackoff;
use super::membership::Membership;
use super::rpc::{Access, Client};
use crate::system::worker::wait_for_stop;

/// Interval between comparisons while no host is missing.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between comparisons while a host is missing. A comparison itself sends nothing.
const ACTIVE_INTERVAL: Duration = Duration::from_secs(1);

/// How long a new agent holds back events while it joins.
const FIRST_JOIN_TIMEOUT: Duration = Duration::from_secs(2);
/// The deadline for other joins. The agent allows 10 seconds for each host.
const JOIN_TIMEOUT: Duration = Duration::from_secs(40);
/// The number of failed rounds of joins after which `check` warns. Another host's agent may still be starting.
const MAX_FAILED_ROUNDS: usize = 3;

/// Joins a few hosts. Until then, the agent's event clock is behind, and the other members would discard its events.
pub(super) fn join_at_start(engine: &Engine, seeds: &[String], access: &Access) {
    let chosen = JoinBackoff::default().choose(Instant::now(), missing(engine, seeds, &BTreeSet::new()), true);
    join(access, &chosen, FIRST_JOIN_TIMEOUT);
}

/// Joins missing hosts until `stopped` says to stop.
pub(super) fn track_hosts(engine: &Engine, seeds: &[String], membership: &Membership, stopped: &Receiver<()>) {
    let mut wait = ACTIVE_INTERVAL;
    let mut backoff = JoinBackoff::default();
    let mut failed_rounds = 0;

    while !wait_for_stop(stopped, wait) {
        let Some(access) = membership.access() else { continue };

        // A member that is marked as leaving still responds.
        let members = membership.members();
        let live = members.iter().filter(|member| member.status == "alive" || member.status == "leaving");
        let present: BTreeSet<SocketAddr> = live.map(|member| member.address).collect();
        let missing = missing(engine, seeds, &present);
        wait = if missing.is_empty() { IDLE_INTERVAL } else { ACTIVE_INTERVAL };

        let isolation = if is_alone(&present) { describe_isolation(engine) } else { None };
        if isolation.is_none() {
            failed_rounds = 0;
        }
        let has_lasted = failed_rounds >= MAX_FAILED_ROUNDS;
        membership.set_isolation(if has_lasted { isolation } else { None });

        let chosen = backoff.choose(Instant::now(), missing, is_alone(&present));
        join(&access, &chosen, JOIN_TIMEOUT);
        if !chosen.is_empty() {
            failed_rounds += 1;
        }
    }
}

/// Describes the problem of an agent that is alone. Returns `None` if there is no host that it should have joined.
fn describe_isolation(engine: &Engine) -> Option<String> {
    for host in engine.cached_hosts() {
        if !host.this
            && host.status == HostState::Alive
            && let Some(address) = host.gossip
        {
            return Some(format!(
                "serf cannot join {} ({address}) or any other host, so this host receives no gossip events; hint: \
                 make sure that the hosts run serf, have the same keyring, and accept TCP and UDP on that port",
                host.name
            ));
        }
    }
    None
}

/// Returns whether the `present` members are no more than this host's own agent.
fn is_alone(present: &BTreeSet<SocketAddr>) -> bool {
    present.len() <= 1
}

/// Returns the addresses to join, given those of the live members.
fn missing(engine: &Engine, seeds: &[String], present: &BTreeSet<SocketAddr>) -> BTreeSet<String> {
    if !seeds.is_empty() {
        return if is_alone(present) { seeds.iter().cloned().collect() } else { BTreeSet::new() };
    }

    let mut missing = BTreeSet::new();
    for host in engine.cached_hosts() {
        let Some(address) = host.gossip else { continue };
        // A host with another store has no lease in this one, and must still hear which store is current.
        let may_respond = matches!(host.status, HostState::Alive | HostState::Unknown);
        if may_respond && !host.this && !present.contains(&address) && engine.is_valid_peer_address(address.ip()) {
            missing.insert(address.to_string());
        }
    }
    missing
}

fn join(access: &Access, addresses: &[String], timeout: Duration) {
    if addresses.is_empty() {
        return;
    }
    if let Err(error) = Client::connect(access).and_then(|client| client.join(addresses, timeout)) {
        tracing::debug!(?addresses, %error, "gossip: failed to join other hosts");
    }
}
