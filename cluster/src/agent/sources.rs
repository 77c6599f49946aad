//! Shows the other members from which address this member connects, so that their firewalls admit it.
//!
//! That is not always the address in the directory: a host can have several, temporary ones, a new one, or be behind
//! NAT. Only the receiver sees it, so the request has no content.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use crate::agent::Shared;
use crate::control::{Request, client};
use crate::system;

const TICK: Duration = Duration::from_millis(500);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_BACKOFF: Duration = Duration::from_secs(30);
/// Interval between requests while nothing changes. A router can change the address without this host's knowledge.
const REFRESH_INTERVAL: Duration = Duration::from_secs(600);

/// A member's incarnation, and the local address of the route to it.
type Path = (u32, Option<IpAddr>);

pub(super) fn run(shared: &Shared) {
    let node = &shared.node;
    // The time of each path's next request, and the last delay.
    let mut schedule: BTreeMap<Path, (Instant, Duration)> = BTreeMap::new();

    while shared.pause(TICK) {
        let state = node.state();
        let members = if state.authority.is_some() { state.other_members() } else { Vec::new() };
        let mut paths: Vec<_> = members
            .iter()
            .map(|member| ((member.incarnation, client::source_for(member.address).ok()), member))
            .collect();
        schedule.retain(|known, _| paths.iter().any(|(path, _)| path == known));
        paths.retain(|(path, _)| schedule.get(path).is_none_or(|(due, _)| Instant::now() >= *due));

        let outcomes = system::in_parallel(&paths, |(_, member)| {
            node.member(member)?.call::<()>(&Request::Admit, REQUEST_TIMEOUT)
        });
        for ((path, _), outcome) in paths.iter().zip(outcomes) {
            let backoff = schedule.get(path).map_or(TICK, |(_, last)| MAX_BACKOFF.min(*last * 2));
            let delay = if outcome.is_ok() { REFRESH_INTERVAL } else { backoff };
            schedule.insert(*path, (Instant::now() + delay, delay));
        }
    }
}
