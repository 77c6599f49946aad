//! Applies host records from the shared store to the registry.

use std::time::Instant;

use model::HostId;
use store::Event;

use crate::registry::Registry;
use crate::registry::change::Change;
use crate::registry::host_state::HostState;
use crate::registry::liveness::{Lease, Liveness};
use crate::schema;
use crate::schema::{keys, validate};

/// Adds a host from its persistent record. The host counts as missing until its leased record arrives.
pub(super) fn known_host_put(registry: &mut Registry, event: &Event, value: &[u8]) {
    match validate::host(&event.key, value) {
        Ok(host) => {
            if let Some(known) = registry.hosts.get_mut(&host.id) {
                known.host.shutdown = host.shutdown;
            } else {
                let missing_since = Some(Instant::now());
                registry.put_host(HostState { host, missing_since, liveness: Liveness::Disconnected, is_idle: None });
            }
        }
        Err(error) => keys::log_invalid_record(&error),
    }
}

pub(super) fn known_host_deleted(registry: &mut Registry, key: &str) {
    let id = keys::parts(key, schema::KNOWN_HOSTS).first().and_then(|id| id.parse::<HostId>().ok());
    // Keep a live host, because it will rewrite its record.
    if let Some(id) = id
        && registry.hosts.get(&id).is_some_and(|state| state.missing_since.is_some())
    {
        registry.hosts.remove(&id);
    }
}

pub(super) fn host_put(registry: &mut Registry, event: &Event, value: &[u8], changed: &mut Vec<HostId>) {
    let mut host = match validate::host(&event.key, value) {
        Ok(host) => host,
        Err(error) => {
            keys::log_invalid_record(&error);
            return;
        }
    };

    let id = host.id.clone();
    let known = registry.hosts.get(&id);
    // Only the persistent record has this field, and its events can overtake those of the leased one.
    host.shutdown = known.and_then(|h| h.host.shutdown.clone());
    if known.is_none_or(|h| h.missing_since.is_some() || h.host != host) {
        changed.push(id.clone());
    }

    // A store that recovers extends the leases of dead hosts too, so only a new registration clears a silent host.
    let liveness = known.map_or(Liveness::Alive, |h| h.liveness);
    let is_doubtful = liveness == Liveness::Silent && known.is_some_and(|h| h.host.registered == host.registered);
    let has_moved = known.is_some_and(|h| h.host.vtep != host.vtep);
    registry.put_host(HostState { host, missing_since: None, liveness, is_idle: None });
    registry.judge_host(&id, if is_doubtful { Lease::Unverified } else { Lease::Held }, None);
    if has_moved {
        registry.changes.publish(Change::Host(id));
    }
}

pub(super) fn host_deleted(registry: &mut Registry, key: &str, changed: &mut Vec<HostId>) {
    let Some(id) = keys::parts(key, schema::HOSTS).first().and_then(|id| id.parse::<HostId>().ok()) else { return };
    if let Some(host) = registry.hosts.get_mut(&id).filter(|h| h.missing_since.is_none()) {
        host.missing_since = Some(Instant::now());
        registry.judge_host(&id, Lease::Missing, None);
        changed.push(id);
    }
}
