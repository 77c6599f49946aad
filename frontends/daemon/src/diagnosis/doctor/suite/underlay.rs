//! Tests everything that overlays need of the path to another host, whether or not one uses it yet: the UDP ports,
//! the path MTU without fragmentation, and TCP inside VXLAN.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use engine::Outcome;
use model::view::{Finding, HostState, HostView};
use model::{FindingCode, Host, Problem, Subject};
use probe::underlay::{Error, Fragmentation, SMALL_PROBE_BYTES, Session, TestEnd};

use super::{Test, every};
use crate::diagnosis::doctor::context::{RunContext, Scope};
use crate::diagnosis::doctor::peer;

/// Time to wait for a reply through the WireGuard tunnel, which allows for one repeated handshake.
const WIREGUARD_TIMEOUT: Duration = Duration::from_secs(6);
/// The bytes that VXLAN adds besides the outer IP header: UDP, VXLAN and inner Ethernet headers.
const VXLAN_HEADERS: u32 = 8 + 8 + 14;

pub(super) const TEST: Test =
    Test { name: "underlay", scope: Scope::Check, interval: None, retry: every(60), subjects, run };

fn subjects(cx: &RunContext<'_>) -> Vec<String> {
    if cx.scope != Scope::Peers {
        return Vec::new();
    }
    cx.hosts().iter().filter(|host| !host.this).map(|host| host.id.to_string()).collect()
}

fn run(cx: &RunContext<'_>, id: &str) -> Outcome {
    let Some(path) = Path::find(cx, id) else { return Outcome::NotApplicable };
    let Path { local, remote, host, .. } = &path;
    let is_used = cx.diagnosis().tunnels_to(&remote.id).is_some();

    // A closed port that nothing uses is no fault of this host. If it is used, the tunnel's test finds it.
    let known = cx.diagnosis().faults_of(TEST.name, id);
    let breaks_traffic = is_used && known.iter().any(|fault| fault.finding.code == FindingCode::VxlanTransferFailed);
    if cx.scope != Scope::Peers && !breaks_traffic {
        return Outcome::NotApplicable;
    }

    if host.status != HostState::Alive {
        return Outcome::Skipped("its daemon is not running".into());
    }
    if local.is_across_nat(remote) {
        return if is_used { Outcome::NotApplicable } else { path.idle_across_nat() };
    }
    // A previous installation may have left a record with this host's address.
    if local.vtep == remote.vtep {
        return Outcome::NotApplicable;
    }

    Outcome::Audited(path.test().unwrap_or_else(|reason| {
        let hint = format!("check that its daemon is running, and that {}", cluster::connection_requirements());
        vec![path.finding(FindingCode::PeerQueryFailed, &format!("{reason}; hint: {hint}"))]
    }))
}

/// The way to another host.
struct Path<'a> {
    cx: &'a RunContext<'a>,
    host: &'a HostView,
    local: Host,
    remote: Host,
}

impl<'a> Path<'a> {
    fn find(cx: &'a RunContext<'a>, id: &str) -> Option<Self> {
        let this = cx.hosts().iter().find(|host| host.this)?;
        let host = cx.hosts().iter().find(|host| host.id.as_str() == id)?;
        let local = cx.app.engine.find_host(&|record| record.id == this.id)?;
        let remote = cx.app.engine.find_host(&|record| record.id == host.id)?;
        Some(Self { cx, host, local, remote })
    }

    fn finding(&self, code: FindingCode, message: &str) -> Finding {
        Finding::new(code, Subject::Host, &self.remote.name, message)
    }

    /// The tests of ports need both hosts to accept packets, so only a real tunnel can be tested across NAT.
    fn idle_across_nat(&self) -> Outcome {
        if self.local.nat.is_none() || self.remote.nat.is_none() {
            return Outcome::Skipped("one host is behind NAT, and they share no encrypted overlay yet".into());
        }

        let message = "both hosts are behind NAT, and cannot reach each other without a forwarded port; hint: to test \
                       one, start a container on each host, on the same encrypted overlay";
        Outcome::Audited(vec![self.finding(FindingCode::CheckInconclusive, message)])
    }

    /// Returns the problems of the path. Fails if the other daemon does not take part.
    fn test(&self) -> Result<Vec<Finding>, String> {
        let Self { local, remote, .. } = self;
        let engine = &self.cx.app.engine;
        let ports = engine.vxlan_ports();
        let tunnel = engine.encryption().probe(&remote.id, WIREGUARD_TIMEOUT);

        let mut found = Vec::new();
        // WireGuard can have endpoints of its own.
        if let Some(problem) = family_mismatch(local.vtep, remote.vtep)
            && (tunnel.is_none() || !ports.is_empty())
        {
            return Ok(vec![problem.into_finding(Subject::Host, &remote.name)]);
        }

        if let Some((first, others)) = ports.split_first() {
            found.extend(self.test_vxlan(*first)?);
            for &port in others {
                if !self.is_open(port)? {
                    found.push(peer::vxlan_blocked(local, remote, port));
                }
            }
        }

        if let Some(result) = tunnel {
            found.extend(result.err().map(|problem| problem.into_finding(Subject::Host, &remote.name)));
        } else if let Some(port) = engine.encryption().port_of(&remote.id)
            && !self.is_open(port)?
        {
            let message = format!(
                "packets do not reach {} on UDP port {port}; hint: open the port on both hosts and on any firewall \
                 between them",
                remote.vtep
            );
            found.push(self.finding(FindingCode::WireguardPeerUnreachable, &message));
        }
        Ok(found)
    }

    fn is_open(&self, port: u16) -> Result<bool, String> {
        let query = |request| peer::query(self.cx, self.host, request);
        let session = Session::start(self.local.vtep, SocketAddr::new(self.remote.vtep, port), &query)?;
        Ok(session.largest_arrival(SMALL_PROBE_BYTES, Fragmentation::Forbidden)?.is_some())
    }

    /// Measures the path MTU to `port`, and then sends data through a real tunnel.
    fn test_vxlan(&self, port: u16) -> Result<Vec<Finding>, String> {
        let Self { local, remote, .. } = self;
        let engine = &self.cx.app.engine;
        let query = |request| peer::query(self.cx, self.host, request);
        let session = Session::start(local.vtep, SocketAddr::new(remote.vtep, port), &query)?;

        // A small path MTU is no fault once every overlay fits it.
        let needed = engine.largest_overlay_packet(local.vtep.is_ipv6()).unwrap_or(u32::MAX);
        let full = u16::try_from(needed.min(local.underlay_mtu).min(remote.underlay_mtu)).unwrap_or(u16::MAX);
        let Some(path_mtu) = session.largest_arrival(full, Fragmentation::Forbidden)? else {
            return Ok(vec![peer::vxlan_blocked(local, remote, port)]);
        };

        let mut found = Vec::new();
        if path_mtu < full {
            let overhead = VXLAN_HEADERS + if local.vtep.is_ipv4() { 20 } else { 40 };
            found.push(peer::small_mtu(remote, full.into(), path_mtu.into(), overhead, "NETWORK"));
        }

        match session.transfer(path_mtu, &|end: &TestEnd| peer::open_tunnel(engine, end)) {
            Ok(()) => {}
            Err(Error::Setup(reason)) => found.push(self.finding(FindingCode::InspectionFailed, &reason)),
            Err(Error::Transfer(failure)) => {
                let message = format!(
                    "TCP transfer over VXLAN to {} {failure}; hint: check that this host's firewall allows inbound \
                     {port}/udp; if it does, NIC checksum offload may be corrupting VXLAN packets, so disable it on \
                     both hosts (`ethtool -K INTERFACE tx off`) or use a different port (-o vxlan_port=PORT)",
                    remote.vtep
                );
                found.push(self.finding(FindingCode::VxlanTransferFailed, &message));
            }
        }
        Ok(found)
    }
}

fn family_mismatch(local: IpAddr, remote: IpAddr) -> Option<Problem> {
    if local.is_ipv4() == remote.is_ipv4() {
        return None;
    }

    let message = format!(
        "this host ({local}) and its peer ({remote}) use different address families; hint: use --advertise to select \
         the same family on both hosts"
    );
    Some(Problem::new(FindingCode::PeerAddressFamilyMismatch, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_need_the_same_address_family() {
        let [one, two, ipv6] = ["192.0.2.1", "192.0.2.2", "fd00::1"].map(|text| text.parse().unwrap());
        assert_eq!(family_mismatch(one, two), None);
        assert_eq!(family_mismatch(one, ipv6).unwrap().code, FindingCode::PeerAddressFamilyMismatch);
    }
}
