//! Probes the hosts that the store cannot vouch for. [`Liveness::judge`] draws the conclusions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use model::{Host, HostId};

use crate::cluster::hosts::duplicates;
use crate::cluster::outage::reachability::ConnectionState;
use crate::cluster::records::ClusterRecords;
use crate::context::events::EventKind;
use crate::context::queries::HostRequest;
use crate::context::{Context, threads};
use crate::managers::overlay::limits;
use crate::managers::set::Managers;
use crate::registry::host_state::HostState;
use crate::registry::liveness::{Lease, Liveness};
use crate::schema::access;

/// Minimum interval between rounds.
const MIN_ROUND_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum number of hosts that a round probes, concurrently. During a store outage, every host can be a suspect.
const PROBES_PER_ROUND: usize = 8;
/// Number of rounds from one batch of probes for failed hosts to the next. A batch is also [`PROBES_PER_ROUND`].
const ROUNDS_PER_RECOVERY_PROBE: usize = 5;
/// The most rounds that pass between two probes of a host while their results change nothing.
const MAX_BACKOFF_ROUNDS: usize = 8;
/// Maximum number of probes in a round that only repeat a result. An outage must not add load to a struggling cluster.
const REPEATS_PER_ROUND: usize = 2;
/// Time to wait for the reply to an echo request.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// Time to wait for a daemon, which allows for a TLS handshake through a member.
const QUERY_TIMEOUT: Duration = Duration::from_millis(1500);

/// Handles the creation, update or expiry of a host's registration.
pub(in crate::cluster) fn host_changed(cx: &Context, id: &HostId) {
    let Some(known) = cx.registry.lock().hosts.get(id).cloned() else { return };
    let host = &known.host;
    if known.missing_since.is_some() {
        let kind = if host.shutdown.is_some() { EventKind::HOST_STOP } else { EventKind::HOST_UNKNOWN };
        cx.events.emit(kind, id.as_str(), &host.name, &[]);
        return;
    }

    cx.events.emit(EventKind::HOST_REGISTER, id.as_str(), &host.name, &[("vtep", host.vtep.to_string())]);

    warn_of_mtu(cx, host);
    let duplicates = duplicates::duplicate_findings(&cx.registry.lock(), Some(host));
    for finding in &duplicates {
        tracing::warn!(host = %finding.name, "{}", finding.message());
    }
}

/// Warns about overlays whose MTU is too large for a host's underlay.
fn warn_of_mtu(cx: &Context, host: &Host) {
    if host.id != cx.this_host.id {
        for finding in limits::mtu_findings(cx) {
            tracing::warn!(overlay = %finding.name, "{}", finding.message());
        }
    }
}

/// Returns what the lease of `known` proves while the store is in `state`.
fn lease_of(cx: &Context, state: &ConnectionState, known: &HostState) -> Lease {
    let ttl = cx.config.lease_ttl;
    let ConnectionState::Reachable { since } = state else {
        return if known.missing_since.is_some() { Lease::Missing } else { Lease::Unverified };
    };

    match known.missing_since {
        // After a store outage, give hosts one lease period to register again.
        Some(missing) if missing.elapsed().min(since.elapsed()) > ttl => Lease::Expired,
        Some(_) => Lease::Missing,
        // A store that recovers extends every lease, including those of hosts that failed during the outage.
        None if known.liveness.is_down() && since.elapsed() <= 2 * ttl => Lease::Unverified,
        None => Lease::Held,
    }
}

/// Judges all other hosts by their leases, and returns those for which a probe can change something.
fn find_suspects(cx: &Context, cluster: &ClusterRecords) -> Vec<Suspect> {
    let state = cluster.reachability.state();
    let mut registry = cx.registry.lock();
    let mut suspects = Vec::new();
    let mut cleared = Vec::new();
    for (id, known) in registry.hosts.iter().filter(|(id, _)| **id != cx.this_host.id) {
        let lease = lease_of(cx, &state, known);
        let is_suspect = match lease {
            Lease::Held => {
                if known.liveness != Liveness::Alive {
                    cleared.push(id.clone());
                }
                false
            }
            Lease::Expired => true,
            // Until then, the result matters only for DNS and for sleeping hosts.
            // Echo requests alone would misjudge a host that drops them.
            Lease::Missing | Lease::Unverified => {
                let has_endpoints = registry.remote.networks_of(id).next().is_some();
                known.liveness.is_down() || ((has_endpoints || may_be_asleep(cx, known)) && cx.queries.is_attached())
            }
        };
        if is_suspect {
            suspects.push(Suspect { id: id.clone(), liveness: known.liveness, lease });
        }
    }

    for id in &cleared {
        registry.judge_host(id, Lease::Held, None);
    }
    suspects
}

/// A host for which a probe can change something.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Suspect {
    id: HostId,
    liveness: Liveness,
    lease: Lease,
}

/// The latest probe of a host.
struct Probed {
    round: usize,
    /// What was known about the host at that time.
    before: Suspect,
    /// The number of rounds until the next probe, if the host is still in that state.
    backoff: usize,
}

/// Chooses the suspects that have waited longest for a probe. Those whose state does not change wait ever longer.
fn choose(mut suspects: Vec<Suspect>, probed: &mut BTreeMap<HostId, Probed>, round: usize) -> Vec<HostId> {
    probed.retain(|id, _| suspects.iter().any(|suspect| suspect.id == *id));
    suspects.sort_by_key(|suspect| probed.get(&suspect.id).map(|last| last.round));

    let mut changed = Vec::new();
    let mut repeats = Vec::new();
    let mut failed = Vec::new();
    for suspect in suspects {
        match probed.get(&suspect.id).filter(|last| last.before == suspect) {
            _ if suspect.liveness == Liveness::Failed => failed.push((suspect, 1)),
            None => changed.push((suspect, 1)),
            Some(last) if round.wrapping_sub(last.round) >= last.backoff => {
                repeats.push((suspect, MAX_BACKOFF_ROUNDS.min(2 * last.backoff)));
            }
            Some(_) => {}
        }
    }

    changed.truncate(PROBES_PER_ROUND);
    repeats.truncate(REPEATS_PER_ROUND);
    // The containers of a failed host can come back without its daemon.
    failed.truncate(if round.is_multiple_of(ROUNDS_PER_RECOVERY_PROBE) { PROBES_PER_ROUND } else { 0 });

    let mut chosen = Vec::new();
    for (before, backoff) in changed.into_iter().chain(repeats).chain(failed) {
        chosen.push(before.id.clone());
        probed.insert(before.id.clone(), Probed { round, before, backoff });
    }
    chosen
}

/// Returns whether a host of a managed cluster has been missing for a while, and the reason has yet to be looked up.
fn may_be_asleep(cx: &Context, known: &HostState) -> bool {
    let is_absent = known.missing_since.is_some_and(|since| since.elapsed() > cx.config.lease_ttl / 3);
    is_absent && cx.config.store_monitor.is_some() && known.host.shutdown.is_none() && known.is_idle.is_none()
}

/// Finds out whether anything depends on a silent host. It may have endpoints on networks that are not watched.
fn look_up_idleness(cx: &Context, id: &HostId) {
    let Some(before) = cx.registry.lock().hosts.get(id).cloned() else { return };
    let is_client = cx.config.store_monitor.as_ref().is_some_and(|monitor| !monitor.is_member(id));
    let has_endpoints = cx.registry.lock().remote.networks_of(id).next().is_some();
    if !is_client || !may_be_asleep(cx, &before) || has_endpoints || cx.records.outage().is_some() {
        return;
    }

    // After a failure, the host is reported until its next probe.
    let Ok(endpoints) = access::stored_endpoints(&*cx.store) else { return };
    if let Some(known) = cx.registry.lock().hosts.get_mut(id)
        && known.missing_since == before.missing_since
    {
        known.is_idle = Some(endpoints.iter().all(|endpoint| endpoint.host != *id));
    }
}

/// Records the result of a probe. The lease is read afterward, because the host may have registered meanwhile.
fn record_probe(cx: &Context, cluster: &ClusterRecords, id: &HostId, responds: bool) {
    if !responds {
        look_up_idleness(cx, id);
    }

    let state = cluster.reachability.state();
    let mut registry = cx.registry.lock();
    let Some(known) = registry.hosts.get(id).cloned() else { return };
    let has_changed = registry.judge_host(id, lease_of(cx, &state, &known), Some(responds));
    let is_expected = registry.hosts.get(id).is_some_and(|judged| registry.is_stopped(judged));
    drop(registry);

    if has_changed && !known.has_failed() && !is_expected {
        cx.events.emit(EventKind::HOST_FAILED, id.as_str(), &known.host.name, &[("vtep", known.host.vtep.to_string())]);
    }
}

/// Returns whether a host responds at its VTEP, through the WireGuard tunnel or with its daemon. Only the first two
/// work without the daemon, and only the last two through NAT or a firewall that drops ICMP.
fn responds(cx: &Context, managers: &Managers, id: &HostId) -> bool {
    answers_probe(cx, id)
        || managers.wireguard.probe_peer(cx, id, PROBE_TIMEOUT) == Some(Ok(()))
        || cx.queries.call(id, &HostRequest::Ping, QUERY_TIMEOUT).is_some()
}

/// Returns whether a host's VTEP responds to a probe. Returns `true` if the probe cannot be sent.
pub(super) fn answers_probe(cx: &Context, id: &HostId) -> bool {
    let registry = cx.registry.lock();
    let host = registry.hosts.get(id).map(|known| &known.host).filter(|host| !duplicates::was_rebuilt(&registry, host));
    let Some(host) = host else { return false };
    let vtep = host.vtep;

    // A private address from another site can also exist on this host's LAN, or on this host.
    let is_hidden = registry.hosts.get(&cx.this_host.id).is_some_and(|this| host.is_hidden_from(&this.host));
    let uses_vtep = registry
        .remote
        .networks_of(id)
        .filter_map(|network| registry.networks.get(network))
        .any(|network| network.settings.driver.is_overlay() && !network.settings.encrypted);
    drop(registry);
    if is_hidden && !uses_vtep {
        return false;
    }

    cx.kernel.probe(vtep, PROBE_TIMEOUT).unwrap_or_else(|error| {
        tracing::warn!(%vtep, %error, "failed to probe the VTEP; keeping its endpoints");
        true
    })
}

/// Restores the results of the probes from before a restart of the daemon.
fn restore_down_hosts(cx: &Context, managers: &Managers) {
    let down = managers.dns.down_hosts();
    let mut registry = cx.registry.lock();
    for id in &down {
        registry.judge_host(id, Lease::Unverified, Some(false));
    }
}

fn down_hosts(cx: &Context) -> BTreeSet<HostId> {
    let registry = cx.registry.lock();
    registry.hosts.values().filter(|known| known.liveness.is_down()).map(|known| known.host.id.clone()).collect()
}

/// Returns the pause between the rounds of the threads that contact other hosts.
pub(in crate::cluster) fn round_interval(cx: &Context) -> Duration {
    (cx.config.lease_ttl / 4).clamp(MIN_ROUND_INTERVAL, Duration::from_secs(1))
}

/// Checks the liveness of the other hosts periodically, until shutdown.
pub(crate) fn detect_failures(cx: &Context, managers: &Managers, cluster: &ClusterRecords) {
    restore_down_hosts(cx, managers);

    let signal = &cx.threads.signal;
    let mut next = Instant::now() + round_interval(cx);
    let mut probed = BTreeMap::new();
    let mut round = 0_usize;
    while signal.wait(signal.wakes(), next.saturating_duration_since(Instant::now())) {
        if Instant::now() < next {
            continue;
        }

        let chosen = choose(find_suspects(cx, cluster), &mut probed, round);
        let results = threads::concurrently(&chosen, |id| responds(cx, managers, id));
        for (id, result) in chosen.iter().zip(results) {
            if let Some(responds) = result {
                record_probe(cx, cluster, id, responds);
            }
        }
        if !chosen.is_empty() {
            managers.deliver_changes(cx);
        }

        managers.dns.set_down_hosts(cx, &down_hosts(cx));
        managers.egress.refresh_rules(cx);
        next = Instant::now() + round_interval(cx);
        round = round.wrapping_add(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn suspects(count: u8, liveness: Liveness) -> Vec<Suspect> {
        let ids = (0..count).map(|number| HostId::from_entropy([number; 32]));
        ids.map(|id| Suspect { id, liveness, lease: Lease::Unverified }).collect()
    }

    #[test]
    fn every_suspect_is_probed_with_bounded_work_per_round() {
        let mut suspects = suspects(200, Liveness::Alive);
        for suspect in &mut suspects[..10] {
            suspect.liveness = Liveness::Failed;
        }

        let mut probed = BTreeMap::new();
        for round in 0..25_usize {
            let batches = if round.is_multiple_of(ROUNDS_PER_RECOVERY_PROBE) { 2 } else { 1 };
            assert!(
                choose(suspects.clone(), &mut probed, round).len() <= batches * PROBES_PER_ROUND + REPEATS_PER_ROUND
            );
        }
        assert_eq!(probed.len(), suspects.len());
    }

    #[test]
    fn long_outage_causes_few_probes_but_a_change_is_probed_at_once() {
        for (hosts, most) in [(2, 10), (100, 80)] {
            let mut suspects = suspects(hosts, Liveness::Alive);
            let mut probed = BTreeMap::new();
            let counts: Vec<usize> = (0..80).map(|round| choose(suspects.clone(), &mut probed, round).len()).collect();
            assert_eq!(counts[40..].iter().sum::<usize>(), most, "{hosts} hosts");

            suspects[1].lease = Lease::Expired;
            assert!(choose(suspects.clone(), &mut probed, 80).contains(&suspects[1].id), "{hosts} hosts");
        }
    }

    #[test]
    fn a_few_failed_hosts_do_not_wait_for_each_other() {
        assert_eq!(choose(suspects(5, Liveness::Failed), &mut BTreeMap::new(), 0).len(), 5);
    }
}
