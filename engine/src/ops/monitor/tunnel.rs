//! Checks that the traffic of the overlays that this host shares with another host can pass between them.

use std::collections::BTreeMap;
use std::time::Duration;

use model::{Driver, FindingCode, Host, HostId, Problem, Subject};
use underlay_check::{COMMON_MTUS, Peer};

use crate::context::Context;
use crate::managers::alarms::Verdict;
use crate::managers::set::Managers;
use crate::ops::view::hosts;

/// Sends a request of the underlay test to the named host only. Returns the response, or `None` after a short timeout.
pub type PeerQuery = Box<dyn Fn(&str, &[u8]) -> Option<Vec<u8>> + Send>;

/// Time to wait for a reply through WireGuard. It is short, so that it does not delay a shutdown.
const ECHO_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of small echo requests, which allows for a repeated handshake. With it, a finding also takes longer than it
/// takes to notice a host that is down.
const ECHO_ATTEMPTS: usize = 6;
/// The size that requests an echo without padding.
const SMALL_ECHO: u32 = 0;
/// Maximum number of VXLAN ports to test for one host.
const MAX_PORTS: usize = 4;

/// The largest packet that the shared overlays send in one way.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Demand {
    /// The size on the underlay, in bytes.
    size: u32,
    /// The number of those bytes that encapsulation adds.
    overhead: u32,
    /// The name of the overlay that sends it.
    network: String,
}

/// The ways in which this host exchanges overlay traffic with another host.
struct Tunnels {
    local: Host,
    remote: Host,
    /// The unencrypted overlays, by UDP port.
    vxlan: BTreeMap<u16, Demand>,
    wireguard: Option<Demand>,
}

/// Tests the tunnels to the host with the ID `subject`. Returns `None` if there are none, or if the host is down.
pub(super) fn check_tunnel(cx: &Context, managers: &Managers, query: &PeerQuery, subject: &str) -> Option<Verdict> {
    let host = subject.parse().ok()?;
    let tunnels = tunnels_to(cx, &host)?;
    let is_alive = hosts::is_alive_in_gossip(cx, &tunnels.remote.name);

    let mut results = Vec::new();
    if is_alive {
        for (port, demand) in tunnels.vxlan.iter().take(MAX_PORTS) {
            results.push(check_vxlan(cx, &tunnels, query, *port, demand));
        }
    }
    if let Some(demand) = tunnels.vxlan.values().next()
        && tunnels.local.is_across_nat(&tunnels.remote)
        && !results.iter().flatten().any(has_arrived)
    {
        results = vec![Some(Err(vxlan_across_nat(&tunnels, demand)))];
    }
    // Gossip does not reach a host behind NAT, so only the store shows that such a host is running.
    if let Some(demand) = &tunnels.wireguard
        && (is_alive || cx.records.outage().is_none())
    {
        results.push(check_wireguard(cx, managers, &tunnels, demand));
    }
    if results.is_empty() {
        return None;
    }

    let mut verdict = Verdict::Passed;
    for result in results {
        match result {
            Some(Ok(())) => {}
            Some(Err(problem)) => {
                return Some(Verdict::Failed(problem.into_finding(Subject::Host, &tunnels.remote.name)));
            }
            None => verdict = Verdict::Inconclusive,
        }
    }
    Some(verdict)
}

/// Returns whether this host exchanges overlay traffic with `host`.
pub(crate) fn exists(cx: &Context, host: &HostId) -> bool {
    tunnels_to(cx, host).is_some_and(|tunnels| !tunnels.vxlan.is_empty() || tunnels.wireguard.is_some())
}

fn tunnels_to(cx: &Context, id: &HostId) -> Option<Tunnels> {
    let registry = cx.registry.lock();
    let remote_state = registry.hosts.get(id)?;
    if remote_state.missing_since.is_some() {
        return None;
    }
    let local_state = registry.hosts.get(&cx.this_host.id)?;
    let remote = remote_state.host.clone();
    let local = local_state.host.clone();

    let accessed =
        registry.overlay_hosts.networks().filter(|network| registry.overlay_hosts.get(network, id).is_some());
    // Two hosts that both lack containers are not checked, so that host access does not make every pair probe.
    let accessed = accessed.filter(|network| registry.endpoints.count_on(network) > 0);
    let shared = registry.remote.networks_of(id).filter(|network| registry.is_on(network)).chain(accessed);

    let mut vxlan = BTreeMap::<u16, Demand>::new();
    let mut wireguard = None;
    for network in shared.filter_map(|network| registry.networks.get(network)) {
        let Driver::Overlay { port, .. } = network.settings.driver else { continue };
        if !network.settings.driver.has_stored_peers() {
            continue;
        }

        let overhead = plan::overlay::network_overhead(network, local.vtep.is_ipv6());
        // A link MTU that is too small on either host is reported as `mtu_mismatch`.
        let limit = local.underlay_mtu.min(remote.underlay_mtu);
        let size = network.settings.mtu.map_or(limit, |mtu| limit.min(mtu + overhead));
        let demand = Demand { size, overhead, network: network.name.to_string() };
        if network.settings.encrypted {
            wireguard = wireguard.max(Some(demand));
        } else {
            let largest = vxlan.entry(port).or_default();
            if demand > *largest {
                *largest = demand;
            }
        }
    }

    Some(Tunnels { local, remote, vxlan, wireguard })
}

/// Returns `None` if the other daemon does not take part in the test.
fn check_vxlan(
    cx: &Context,
    Tunnels { local, remote, .. }: &Tunnels,
    query: &PeerQuery,
    port: u16,
    demand: &Demand,
) -> Option<Result<(), Problem>> {
    let gossip = remote.gossip?;
    let peer = Peer { vtep: remote.vtep, gossip, mtu: demand.size, port };
    let query = |request: &[u8]| if cx.threads.is_stopping() { None } else { query(&remote.name, request) };
    let path = underlay_check::measure_path(local.vtep, &peer, query)?;

    let Some(size) = path.largest_sent.map(u32::from) else {
        return Some(Err(vxlan_blocked(local, remote, port)));
    };
    if path.receives == Some(false) {
        return Some(Err(vxlan_blocked(remote, local, port)));
    }
    if size < demand.size.min(u16::MAX.into()) {
        return Some(Err(small_mtu(remote, demand, size)));
    }
    path.receives.map(|_| Ok(()))
}

/// Describes a blocked direction. Both hosts use the same words, so that a view of the cluster can show it once.
fn vxlan_blocked(from: &Host, to: &Host, port: u16) -> Problem {
    let problem = format!(
        "VXLAN packets from {} ({}) do not reach {} ({}); hint: open UDP port {port} on both hosts and on any \
         firewall between them",
        from.name, from.vtep, to.name, to.vtep
    );
    Problem::new(FindingCode::VxlanBlocked, problem)
}

/// Returns `None` if the test cannot be run.
fn check_wireguard(
    cx: &Context,
    managers: &Managers,
    tunnels: &Tunnels,
    demand: &Demand,
) -> Option<Result<(), Problem>> {
    let echo = |size| send_echo(cx, managers, tunnels, size);
    let full_size = echo(demand.size)?;
    if full_size.is_ok() {
        return Some(Ok(()));
    }
    if !answers_small_echo(cx, managers, tunnels) {
        // The last attempt supplies the problem. A reply this late is inconclusive.
        return echo(SMALL_ECHO).filter(Result::is_err);
    }

    // The tunnel may have just come up, so try the full size again first.
    if echo(demand.size) == Some(Ok(())) {
        return Some(Ok(()));
    }
    for size in COMMON_MTUS.into_iter().map(u32::from).filter(|size| *size < demand.size) {
        if echo(size) == Some(Ok(())) {
            return Some(Err(small_mtu(&tunnels.remote, demand, size)));
        }
    }
    None
}

/// Sends all but the last of the [`ECHO_ATTEMPTS`], and stops at the first reply.
fn answers_small_echo(cx: &Context, managers: &Managers, tunnels: &Tunnels) -> bool {
    for _ in 1..ECHO_ATTEMPTS {
        if send_echo(cx, managers, tunnels, SMALL_ECHO) == Some(Ok(())) {
            return true;
        }
    }
    false
}

/// Sends an echo request through WireGuard that has `size` bytes on the underlay. Returns `None` if it cannot be sent.
fn send_echo(cx: &Context, managers: &Managers, tunnels: &Tunnels, size: u32) -> Option<Result<(), Problem>> {
    if cx.threads.is_stopping() {
        return None;
    }

    let inner_size = size.saturating_sub(plan::wireguard::overhead(tunnels.local.vtep.is_ipv6()));
    match managers.wireguard.probe_peer_with_size(cx, &tunnels.remote.id, inner_size, ECHO_TIMEOUT)? {
        Err(problem) if problem.code == FindingCode::PeerTestError => None,
        result => Some(result),
    }
}

/// Returns whether a test shows that packets of some size pass.
fn has_arrived(result: &Result<(), Problem>) -> bool {
    result.as_ref().err().is_none_or(|problem| problem.code == FindingCode::PathMtuTooSmall)
}

fn vxlan_across_nat(Tunnels { local, remote, .. }: &Tunnels, demand: &Demand) -> Problem {
    let hidden = if remote.is_hidden_from(local) { &remote.name } else { &local.name };
    let problem = format!(
        "{hidden} is behind NAT, which the unencrypted overlay {} cannot cross; hint: recreate the network with \
         `-o encrypted=true`",
        demand.network
    );
    Problem::new(FindingCode::NatBlocksTunnel, problem)
}

fn small_mtu(remote: &Host, demand: &Demand, path_mtu: u32) -> Problem {
    let problem = format!(
        "{}-byte packets do not reach {} ({}), but {path_mtu}-byte packets do; hint: raise the MTU between the hosts, \
         or run `trunkline network update -o mtu={} {}`",
        demand.size,
        remote.name,
        remote.vtep,
        path_mtu.saturating_sub(demand.overhead),
        demand.network
    );
    Problem::new(FindingCode::PathMtuTooSmall, problem)
}
