//! Lists the hosts of the cluster and reports their problems.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use model::view::{Finding, HostState as HostStatus, HostView};
use model::{FindingCode, HostId, Problem, Subject};

use crate::Error;
use crate::context::Context;
use crate::interfaces::host_ip;
use crate::registry::Registry;
use crate::registry::host_state::HostState;
use crate::registry::liveness::Liveness;
use crate::schema::access;

/// Time after a host loses its lease before its absence is reported as a problem.
const GRACE_PERIOD: Duration = Duration::from_secs(15);

/// Reports the hosts that are down or whose daemon is unreachable, unless their absence is expected.
pub(crate) fn check_hosts(cx: &Context) -> Vec<Finding> {
    let is_outage = cx.records.outage().is_some();
    let registry = cx.registry.lock();

    let mut name_counts: BTreeMap<&str, usize> = BTreeMap::new();
    for state in registry.hosts.values() {
        *name_counts.entry(&state.host.name).or_default() += 1;
    }

    let mut found = Vec::new();
    for state in registry.hosts.values() {
        let host = &state.host;
        // Without the store, no host can register, so a missing registration says nothing about one that responds.
        let is_excused = is_outage && !state.liveness.is_down();
        if host.id == cx.this_host.id || is_excused || registry.is_stopped(state) {
            continue;
        }

        let is_ambiguous = name_counts.get(host.name.as_str()).is_some_and(|count| *count > 1);
        let name = if is_ambiguous { host.id.short() } else { host.name.as_str() };
        if let Some(problem) = registration_problem(state, name) {
            found.push(problem.into_finding(Subject::Host, &host.name));
        }
    }
    found
}

/// Reports a host that has lost its registration.
fn registration_problem(state: &HostState, name: &str) -> Option<Problem> {
    let missing_since = state.missing_since?;
    if !state.has_failed() && missing_since.elapsed() <= GRACE_PERIOD {
        return None;
    }

    let remove = format!("run `trunkline cluster remove --force {name}`");
    let problem = if state.host.shutdown.is_some() {
        let message = format!(
            "host was shut down while its containers shared a network with those of this host; hint: start the host, \
             or {remove} if it is permanently gone"
        );
        Problem::new(FindingCode::HostUnreachable, message)
    } else if state.has_failed() {
        let message = format!(
            "host is unreachable, so traffic is not forwarded to its containers; hint: it may be unreachable only \
             from here, so confirm from another machine that it is really off. If it is permanently gone, {remove}"
        );
        Problem::new(FindingCode::HostUnreachable, message)
    } else {
        let message = format!(
            "daemon is unreachable, but its containers may still be running; hint: start the daemon, or {remove} if \
             you have confirmed from another machine that the host is permanently gone"
        );
        Problem::new(FindingCode::HostDaemonUnreachable, message)
    };
    Some(problem)
}

/// Lists the hosts of the cluster, sorted by name.
pub(crate) fn list_hosts(cx: &Context) -> Vec<HostView> {
    host_views(cx, &cx.records.unwatched_endpoints())
}

/// Adds each of this daemon's `problems` to the host that it names, or else to this host.
pub(crate) fn add_problems(cx: &Context, hosts: &mut [HostView], problems: &[Finding]) {
    for finding in problems {
        let is_about_host = matches!(finding.object, Subject::Host | Subject::Member);
        let named = hosts.iter().position(|host| is_about_host && host.name == finding.name);
        if let Some(index) = named.or_else(|| hosts.iter().position(|host| host.this))
            && !hosts[index].problems.contains(&finding.code)
        {
            hosts[index].problems.push(finding.code);
        }
    }

    // Liveness comes from the store, so without it, "alive" is only the last thing that this host has heard.
    if let Some(outage) = cx.records.outage() {
        let code = outage.finding(&cx.config.store_name, "").code;
        for host in hosts.iter_mut().filter(|host| host.problems.is_empty()) {
            host.problems.push(code);
        }
    }
}

/// Returns the hosts that have endpoints in the store.
pub(crate) fn hosts_with_endpoints(cx: &Context) -> Result<BTreeSet<HostId>, Error> {
    Ok(access::stored_endpoints(&*cx.store)?.into_iter().map(|endpoint| endpoint.host).collect())
}

/// Builds the hosts' views. `unwatched` holds the endpoints of networks that this host does not watch.
pub(crate) fn host_views(cx: &Context, unwatched: &[model::Endpoint]) -> Vec<HostView> {
    let mut views: Vec<HostView> = {
        let registry = cx.registry.lock();
        let mut counts: BTreeMap<&HostId, usize> = BTreeMap::new();
        for endpoint in registry.remote.values().chain(unwatched) {
            *counts.entry(&endpoint.host).or_default() += 1;
        }
        counts.insert(&cx.this_host.id, registry.endpoints.len());
        registry
            .hosts
            .values()
            .map(|state| host_view(cx, &registry, state, counts.get(&state.host.id).copied().unwrap_or_default()))
            .collect()
    };

    if views.is_empty() {
        let host = host_ip::local_host_record(cx);
        views.push(HostView {
            id: host.id,
            name: host.name,
            this: true,
            status: HostStatus::Alive,
            problems: Vec::new(),
            vtep: cx.this_host.vtep(),
            gossip: host.gossip,
            underlay_mtu: Some(host.underlay_mtu),
            endpoints: cx.registry.lock().endpoints.len(),
            version: host.version,
        });
    }

    views.sort_by(|a, b| a.name.cmp(&b.name));
    views
}

fn host_view(cx: &Context, registry: &Registry, state: &HostState, endpoints: usize) -> HostView {
    let status = match state.liveness {
        Liveness::Alive => HostStatus::Alive,
        _ if registry.is_stopped(state) => HostStatus::Stopped,
        Liveness::Disconnected | Liveness::Silent => HostStatus::Unknown,
        Liveness::Failed => HostStatus::Failed,
    };

    let host = &state.host;
    HostView {
        id: host.id.clone(),
        name: host.name.clone(),
        this: host.id == cx.this_host.id,
        status,
        problems: Vec::new(),
        vtep: Some(host.vtep),
        gossip: host.gossip,
        underlay_mtu: Some(host.underlay_mtu),
        endpoints,
        version: host.version.clone(),
    }
}
