//! Implements `check --peers`, which tests underlay connectivity to all other hosts concurrently.

use std::net::IpAddr;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use axum::http::StatusCode;
use engine::{Engine, PeerQuery, TunnelTest};
use kernel::Namespace;
use model::view::{HostState, HostView, PeerCheck};
use model::{ErrorCode, FindingCode, Host, Problem};
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with};
use underlay_check::{Outcome, Peer, TestEnd, Tunnel};

use crate::gossip::Membership;
use crate::response::ApiError;

/// Time to wait for a remote daemon's response to each query attempt.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
const QUERY_ATTEMPTS: usize = 3;
/// Time to wait for a response during a background check, for which a missed response is only inconclusive.
const BACKGROUND_QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// Time to wait for a reply through the WireGuard tunnel, which allows for one repeated handshake.
const TUNNEL_TIMEOUT: Duration = Duration::from_secs(6);

/// MTU in bytes to assume if a host's underlay MTU is unknown.
const DEFAULT_MTU: u32 = 1500;

/// Returns a function that creates the local end of a VXLAN test tunnel.
pub(crate) fn tunnel_opener(engine: &Engine) -> impl Fn(&TestEnd) -> Result<Tunnel, String> {
    |end| {
        let link = engine.open_test_link(end).map_err(|error| error.to_string())?;
        let namespace = Namespace::open(link.namespace(), None).map_err(|error| error.to_string())?;
        let socket = namespace
            .run(|| Ok(socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)?))
            .map_err(|error| error.to_string())?;
        Ok(Tunnel { socket, guard: Box::new(link) })
    }
}

/// Returns the function through which the background checks contact other hosts.
pub(crate) fn background_query(membership: Arc<Membership>) -> PeerQuery {
    Box::new(move |host: &str, request: &[u8]| {
        membership.query_member(host, underlay_check::QUERY, request, BACKGROUND_QUERY_TIMEOUT)
    })
}

fn store_not_shared() -> ApiError {
    let message = "testing other hosts requires a shared store; hint: start the daemon with --store etcd://HOST:PORT \
                   or consul://HOST:PORT";
    ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message).with_code(ErrorCode::Unsupported)
}

/// Tests connectivity to every other host. Fails if the store is not shared.
pub(crate) fn peers(engine: &Engine, membership: Option<&Arc<Membership>>) -> Result<Vec<PeerCheck>, ApiError> {
    let hosts = engine.hosts();
    let membership = membership.ok_or_else(store_not_shared)?;
    let local = hosts.iter().find(|host| host.this).ok_or_else(store_not_shared)?;
    let vtep = local.vtep.ok_or_else(store_not_shared)?;

    // A small path MTU is no fault once every overlay fits it.
    let link_mtu = local.underlay_mtu.unwrap_or(DEFAULT_MTU);
    let mtu = engine.largest_overlay_packet(vtep.is_ipv6()).map_or(link_mtu, |size| size.min(link_mtu));
    let ports = &engine.vxlan_ports();

    let checks = thread::scope(|scope| {
        let mut running = Vec::new();
        for host in hosts.iter().filter(|host| !host.this) {
            if let Some((this, other)) = across_nat(engine, local, host) {
                running.push(scope.spawn(move || vec![check_across_nat(engine, membership, &this, &other, host)]));
            } else if host.vtep != Some(vtep) {
                // A previous installation may have left a record with this host's address.
                running.push(scope.spawn(move || check_host(engine, membership, vtep, mtu, ports, host)));
            }
        }
        running.into_iter().map(|thread| thread.join().unwrap_or_default()).collect::<Vec<_>>()
    });
    Ok(checks.into_iter().flatten().collect())
}

/// Returns the records of two hosts if there is NAT between them.
pub(crate) fn across_nat(engine: &Engine, local: &HostView, remote: &HostView) -> Option<(Host, Host)> {
    let local = engine.find_host(&|host| host.id == local.id)?;
    let remote = engine.find_host(&|host| host.id == remote.id)?;
    local.is_across_nat(&remote).then_some((local, remote))
}

/// Tests only the tunnels that are in use, because the tests of ports need both hosts to accept packets.
fn check_across_nat(
    engine: &Engine,
    membership: &Arc<Membership>,
    local: &Host,
    remote: &Host,
    host: &HostView,
) -> PeerCheck {
    let skipped = Problem::new(FindingCode::PeerTestSkipped, "skipped: the remote daemon is unreachable");
    if host.status != HostState::Alive || engine.has_tunnel(&remote.id) {
        let result = match engine.test_tunnel(&remote.id, &background_query(Arc::clone(membership))) {
            TunnelTest::Passed => Ok("full-size packets pass through NAT".into()),
            TunnelTest::Failed(found) => Err(Problem { code: found.code, reason: found.problem, hint: found.hint }),
            TunnelTest::Inconclusive => Err(skipped),
        };
        return to_peer_check(host, Outcome { check: "tunnel", result });
    }

    let can_connect = local.nat.is_none() || remote.nat.is_none();
    let message = if can_connect {
        "skipped: one host is behind NAT, so their tunnel can be tested only once they share an encrypted overlay"
    } else {
        "skipped: both hosts are behind NAT, and cannot reach each other without a forwarded port; hint: to test one, \
         start a container on each host, on the same encrypted overlay"
    };
    let result = Err(Problem::new(FindingCode::PeerTestSkipped, message));
    PeerCheck { ok: can_connect, ..to_peer_check(host, Outcome { check: "nat", result }) }
}

/// Tests one host through WireGuard if it is a peer, and directly unless all of its overlay traffic is encrypted.
fn check_host(
    engine: &Engine,
    membership: &Membership,
    local: IpAddr,
    mtu: u32,
    ports: &[u16],
    host: &HostView,
) -> Vec<PeerCheck> {
    let tunnel = engine.encryption().probe(&host.id, TUNNEL_TIMEOUT);
    let is_covered = tunnel.is_some() && ports.is_empty();

    let mut outcomes = if is_covered { Vec::new() } else { check_direct(engine, membership, local, mtu, ports, host) };
    if let Some(probed) = tunnel {
        outcomes.push(Outcome { check: "wireguard", result: probed.map(|()| "host responded".into()) });
    } else if let Some(port) = engine.encryption().port_of(&host.id) {
        let result = check_idle_wireguard(membership, local, port, host, &outcomes);
        outcomes.push(Outcome { check: "wireguard", result });
    }
    outcomes.into_iter().map(|outcome| to_peer_check(host, outcome)).collect()
}

/// Tests the WireGuard port of a host to which there is no tunnel yet. `earlier` has the result of the gossip test.
fn check_idle_wireguard(
    membership: &Membership,
    local: IpAddr,
    port: u16,
    host: &HostView,
    earlier: &[Outcome],
) -> Result<String, Problem> {
    let responds = earlier.iter().any(|outcome| outcome.check == "gossip-udp" && outcome.result.is_ok());
    let skipped = Problem::new(FindingCode::PeerTestSkipped, "skipped: the remote daemon is unreachable");
    if !responds {
        return Err(skipped);
    }
    let Some(vtep) = host.vtep else { return Err(skipped) };
    let Some(gossip) = host.gossip else { return Err(skipped) };

    let peer = Peer { vtep, gossip, mtu: DEFAULT_MTU, port };
    match underlay_check::check_port(local, &peer, |payload| query_host(membership, host, payload)).result {
        Err(problem) if problem.code == FindingCode::VxlanBlocked => Err(Problem {
            code: FindingCode::WireguardPeerUnreachable,
            reason: format!("packets do not reach {vtep} on UDP port {port}"),
            ..problem
        }),
        result => result,
    }
}

fn query_host(membership: &Membership, host: &HostView, payload: &[u8]) -> Option<Vec<u8>> {
    (0..QUERY_ATTEMPTS).find_map(|_| membership.query_member(&host.name, underlay_check::QUERY, payload, QUERY_TIMEOUT))
}

fn to_peer_check(host: &HostView, outcome: Outcome) -> PeerCheck {
    let (code, detail, hint) = match outcome.result {
        Ok(detail) => (None, detail, None),
        Err(Problem { code, reason, hint }) => (Some(code), reason, hint),
    };
    PeerCheck { host: host.name.clone(), check: outcome.check.into(), ok: code.is_none(), code, detail, hint }
}

/// Runs all checks against one host on the first VXLAN port, and only a reachability check on the remaining ports.
fn check_direct(
    engine: &Engine,
    membership: &Membership,
    local: IpAddr,
    mtu: u32,
    ports: &[u16],
    host: &HostView,
) -> Vec<Outcome> {
    let failure = |check, code, message: &str| vec![Outcome { check, result: Err(Problem::new(code, message)) }];
    let HostView { vtep: Some(vtep), gossip: Some(gossip), .. } = *host else {
        let message = "host has not registered an address; hint: check its daemon log";
        return failure("gossip-tcp", FindingCode::PeerAddressMissing, message);
    };

    if vtep.is_ipv4() != local.is_ipv4() {
        let message = format!(
            "this host ({local}) and its peer ({vtep}) use different address families; hint: use --advertise to select \
             the same family on both hosts"
        );
        return failure("vxlan", FindingCode::PeerAddressFamilyMismatch, &message);
    }

    let mtu = host.underlay_mtu.unwrap_or(DEFAULT_MTU).min(mtu);
    let query = |payload: &[u8]| query_host(membership, host, payload);
    let Some((port, extra_ports)) = ports.split_first() else {
        return underlay_check::check_gossip(&Peer { vtep, gossip, mtu, port: 0 }, query);
    };

    let peer = Peer { vtep, gossip, mtu, port: *port };
    let mut outcomes = underlay_check::check_peer(local, &peer, query, &tunnel_opener(engine));

    // Skip the remaining ports if the host does not respond to gossip, because that failure is already reported.
    if outcomes.iter().any(|outcome| outcome.check == "gossip-udp" && outcome.result.is_ok()) {
        for &port in extra_ports {
            outcomes.push(underlay_check::check_port(local, &Peer { port, ..peer.clone() }, query));
        }
    }
    outcomes
}
