//! The hosts of a shared store: registering this one under a lease, and judging the others.
//!
//! Losing the control plane never cuts traffic. A host's endpoints leave the tables here only when its lease is gone,
//! the store has answered for a whole lease's time since, the gossip does not call it alive, and its vtep answers no
//! probe. They come back with the host.

use crate::context::Context;
use crate::events::Notice;
use crate::managers::egress::bridge::refresh_egress_rules;
use crate::managers::overlay::limits::mtu_findings;
use crate::managers::set::Managers;
use crate::ops::view::hosts::gossip_calls_alive;
use crate::records::cluster::ClusterRecords;
use crate::records::cluster::reachability::Reach;
use crate::registry::hosts::HostState;
use crate::system::now;
use model::{Host, HostId};
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// How often the other hosts are judged at most.
const JUDGE: Duration = Duration::from_millis(50);
/// Every how many seconds a host that failed is asked whether it is back.
const ASK_FAILED: usize = 5;
/// How long a vtep may take to answer a probe.
const PROBE: Duration = Duration::from_millis(500);

/// A host whose record came, changed or went.
pub(super) fn host_changed(cx: &Context, managers: &Managers, id: &HostId) {
    let Some(known) = cx.registry.lock().hosts().get(id).cloned() else { return };
    let host = &known.host;
    match known.missing_since {
        None => {
            restore_host(cx, managers, id);
            cx.events.emit(Notice::HostRegister, id.as_str(), &host.name, &[("vtep", host.vtep.to_string())]);
            warn_of_mtu(cx, host);
        }
        Some(_) => cx.events.emit(Notice::HostUnknown, id.as_str(), &host.name, &[]),
    }
}

/// Says which overlays' larger packets do not reach a host.
fn warn_of_mtu(cx: &Context, host: &Host) {
    if host.id != cx.this_host.id {
        let found = mtu_findings(cx);
        found.iter().for_each(|f| tracing::warn!(overlay = %f.name, "{}", f.message()));
    }
}

/// Looks whether hosts whose lease is gone must be taken out of the tables.
fn judge_hosts(cx: &Context, managers: &Managers, cluster: &ClusterRecords) {
    // A host may register again as soon as the store answers: it has a lease's time for that.
    let Reach::Reachable { since } = cluster.reachability.reach() else { return };
    if since.elapsed() <= cx.this_host.lease_ttl {
        return;
    }
    let overdue = |h: &&HostState| h.missing_since.is_some_and(|since| since.elapsed() > cx.this_host.lease_ttl);
    let suspects: Vec<Host> = {
        let registry = cx.registry.lock();
        let others = registry.hosts().values().filter(|h| h.host.id != cx.this_host.id && !h.withdrawn);
        others.filter(overdue).map(|h| h.host.clone()).collect()
    };
    for host in suspects {
        if gossip_calls_alive(cx, &host.name) || answers_probe(cx, host.vtep) {
            continue;
        }
        withdraw_host(cx, managers, &host);
    }
    look_for_return(cx, managers);
}

/// Looks whether a host that failed answers again, though its daemon is still away: its containers may run. One now
/// and then, in turn, because a dead one takes the probe's time.
fn look_for_return(cx: &Context, managers: &Managers) {
    let seconds = usize::try_from(now().0 / 1000).unwrap_or_default();
    if !seconds.is_multiple_of(ASK_FAILED) {
        return;
    }
    let failed: Vec<Host> = {
        let registry = cx.registry.lock();
        registry.hosts().values().filter(|h| h.withdrawn && h.missing_since.is_some()).map(|h| h.host.clone()).collect()
    };
    let next = failed.get(seconds / ASK_FAILED % failed.len().max(1));
    if let Some(host) = next.filter(|host| answers_probe(cx, host.vtep)) {
        restore_host(cx, managers, &host.id);
    }
}

/// Whether a vtep answers. Where that can't be asked, it counts as answering.
pub(super) fn answers_probe(cx: &Context, vtep: IpAddr) -> bool {
    cx.kernel.probe(vtep, PROBE).unwrap_or_else(|error| {
        tracing::warn!(%vtep, %error, "failed to probe the VTEP; keeping its endpoints");
        true
    })
}

fn withdraw_host(cx: &Context, managers: &Managers, host: &Host) {
    if cx.registry.lock().set_host_failed(&host.id, true) {
        managers.deliver_changes(cx);
        cx.events.emit(Notice::HostFailed, host.id.as_str(), &host.name, &[("vtep", host.vtep.to_string())]);
    }
}

fn restore_host(cx: &Context, managers: &Managers, id: &HostId) {
    if cx.registry.lock().set_host_failed(id, false) {
        managers.deliver_changes(cx);
    }
}

/// Checks the liveness of the other hosts periodically, until shutdown.
pub(crate) fn detect_failures(cx: &Context, managers: &Managers, cluster: &ClusterRecords) {
    let interval = (cx.this_host.lease_ttl / 4).clamp(JUDGE, Duration::from_secs(1));
    let (signal, mut next) = (&cx.threads.signal, Instant::now() + interval);
    while signal.wait(signal.wakes(), next.saturating_duration_since(Instant::now())) {
        if Instant::now() >= next {
            judge_hosts(cx, managers, cluster);
            refresh_egress_rules(&managers.egress, cx);
            next = Instant::now() + interval;
        }
    }
}
