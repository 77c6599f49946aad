//! The end that asks.

use crate::packet::{self, TRANSFER};
use crate::tunnel::{self, Open};
use crate::words::{Begin, Nonce, READY, Request, Seen, number, random, read_seen};
use model::{FindingCode, Problem};
use rustix::net::sockopt::{self, Ipv4PathMtuDiscovery, Ipv6PathMtuDiscovery};
use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::thread;
use std::time::{Duration, Instant};

/// How long a connection may take to come about.
const CONNECT: Duration = Duration::from_secs(2);

/// How long nothing may come by TCP.
const PATIENCE: Duration = Duration::from_secs(4);

/// How often each packet is sent: one may get lost on a good network, too.
const COPIES: usize = 3;

/// The time for packets to arrive.
const ARRIVAL: Duration = Duration::from_millis(100);

/// A packet that every network carries, in bytes (RFC 8200 section 5).
const SMALL: u16 = 576;

/// What a frame of an overlay has around it, in bytes, besides IP's header: UDP, VXLAN, Ethernet.
const OVERHEAD: u16 = 8 + 8 + 14;

/// MTUs that are met in the wild: Ethernet, PPPoE, GRE, VXLAN, WireGuard, IPsec, clouds, IPv6's least.
const MET: [u16; 16] = [8900, 8500, 4000, 2000, 1500, 1492, 1480, 1476, 1460, 1450, 1440, 1420, 1400, 1360, 1300, 1280];

/// A host to be tested.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// Its vtep.
    pub vtep: IpAddr,
    /// Where its gossip listens.
    pub gossip: SocketAddr,
    /// The largest packet that both hosts' links carry, in bytes.
    pub mtu: u32,
    /// VXLAN's UDP port.
    pub port: u16,
}

/// How a step went.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// gossip-tcp, gossip-udp, vxlan, path-mtu, transfer.
    pub check: &'static str,
    /// What was seen, or why it fails and what to do.
    pub result: Result<String, Problem>,
}

/// Tests the way to a peer from this host's vtep. `ask` sends a query to that host and waits for its answer; `open`
/// makes this end of a VXLAN link.
pub fn examine(
    here: IpAddr,
    peer: &Peer,
    mut ask: impl FnMut(&[u8]) -> Option<Vec<u8>>,
    open: Open<'_>,
) -> Vec<Outcome> {
    let mut outcomes = vec![Outcome { check: "gossip-tcp", result: gossip_tcp(peer) }];
    let asked = Instant::now();
    let Some(challenge) = challenge(&mut ask) else {
        outcomes.push(Outcome { check: "gossip-udp", result: Err(no_gossip_response(peer)) });
        let reason = skipped("the remote daemon is unreachable");
        return [outcomes, untested(&["vxlan", "path-mtu", "transfer"], &reason)].concat();
    };
    let took = asked.elapsed().as_millis();
    outcomes.push(Outcome { check: "gossip-udp", result: Ok(format!("{} responded in {took} ms", peer.gossip)) });
    let nonce = match begin(here, peer, challenge, &mut ask) {
        Ok(begun) => begun,
        Err(reason) => return [outcomes, untested(&["vxlan", "path-mtu", "transfer"], &reason)].concat(),
    };
    let (tested, passes) = vxlan(here, peer, nonce, &mut ask);
    outcomes.extend(tested);
    match passes {
        Some(size) => {
            let result = transfer(here, peer, size, nonce, &mut ask, open);
            outcomes.push(Outcome { check: "transfer", result });
        }
        None => outcomes.extend(untested(&["transfer"], &skipped("the VXLAN test failed"))),
    }
    outcomes
}

/// Tests whether VXLAN packets of another port arrive, too: `peer.port`, of a host that [`examine`] has found in order
/// otherwise.
pub fn examine_port(here: IpAddr, peer: &Peer, mut ask: impl FnMut(&[u8]) -> Option<Vec<u8>>) -> Outcome {
    let challenge = challenge(&mut ask).ok_or_else(|| no_gossip_response(peer));
    let tested = challenge.and_then(|challenge| begin(here, peer, challenge, &mut ask));
    let small = Peer { mtu: u32::from(SMALL), ..peer.clone() };
    let all = tested.map(|nonce| vxlan(here, &small, nonce, &mut ask).0);
    match all.map(|outcomes| outcomes.into_iter().next()) {
        Ok(Some(outcome)) => outcome,
        Ok(None) => Outcome { check: "vxlan", result: Err(test_error("the test returned no result")) },
        Err(problem) => {
            let reason = format!("UDP port {}: {}", peer.port, problem.reason);
            Outcome { check: "vxlan", result: Err(Problem { reason, ..problem }) }
        }
    }
}

fn no_gossip_response(peer: &Peer) -> Problem {
    let (gossip, port) = (peer.gossip, peer.gossip.port());
    let hint = format!("check that the remote daemon is running and UDP port {port} is open in both directions");
    Problem::new(FindingCode::GossipUdpUnreachable, format!("no response from {gossip}; hint: {hint}"))
}

fn skipped(cause: &str) -> Problem {
    Problem::new(FindingCode::PeerTestSkipped, format!("skipped: {cause}"))
}

fn test_error(message: impl ToString) -> Problem {
    Problem::new(FindingCode::PeerTestError, message)
}

fn untested(checks: &[&'static str], reason: &Problem) -> Vec<Outcome> {
    checks.iter().map(|check| Outcome { check, result: Err(reason.clone()) }).collect()
}

/// What the other end wants a test to begin with.
fn challenge(ask: &mut impl FnMut(&[u8]) -> Option<Vec<u8>>) -> Option<u64> {
    number(std::str::from_utf8(&ask(Request::Challenge.to_string().as_bytes())?).ok()?)
}

/// Begins a test: what marks it.
fn begin(
    here: IpAddr,
    peer: &Peer,
    challenge: u64,
    ask: &mut impl FnMut(&[u8]) -> Option<Vec<u8>>,
) -> Result<Nonce, Problem> {
    let nonce = random().map_err(|error| test_error(format!("failed to generate a test ID: {error}")))?;
    let request = Request::Begin(Begin { challenge, nonce, from: here, port: peer.port }).to_string();
    match ask(request.as_bytes()) {
        Some(answer) if answer == READY => Ok(nonce),
        Some(_) => Err(Problem::new(
            FindingCode::PeerVersionMismatch,
            "incompatible test protocol; hint: run the same version of Trunkline on both hosts",
        )),
        None => Err(Problem::new(
            FindingCode::PeerBusy,
            "skipped: the remote daemon may be busy with other tests; hint: try again shortly, or check its log",
        )),
    }
}

fn gossip_tcp(peer: &Peer) -> Result<String, Problem> {
    match TcpStream::connect_timeout(&peer.gossip, CONNECT) {
        Ok(_) => Ok(format!("{} accepts connections", peer.gossip)),
        Err(error) => Err(Problem::new(
            FindingCode::GossipTcpUnreachable,
            format!(
                "failed to connect to {}: {error}; hint: check that the remote daemon is running and TCP port {} is \
                 open",
                peer.gossip,
                peer.gossip.port()
            ),
        )),
    }
}

/// Sends VXLAN packets, small and as large as can be, and asks which have come. Also the size of the largest, in
/// bytes, if any has.
fn vxlan(
    here: IpAddr,
    peer: &Peer,
    nonce: Nonce,
    ask: &mut impl FnMut(&[u8]) -> Option<Vec<u8>>,
) -> (Vec<Outcome>, Option<u16>) {
    let largest = u16::try_from(peer.mtu).unwrap_or(u16::MAX);
    let mut arrived = |sizes: &[u16]| -> Result<Vec<u16>, Problem> {
        send(here, peer, nonce, sizes)?;
        thread::sleep(ARRIVAL);
        let request = Request::Seen(nonce).to_string();
        let seen = ask(request.as_bytes()).and_then(|answer| read_seen(&answer));
        let seen = seen.ok_or_else(|| test_error("the remote daemon returned no results; hint: check its log"))?;
        Ok(seen.into_iter().map(|Seen { size }| size).collect())
    };
    let seen = match arrived(&[SMALL, largest]) {
        Ok(seen) => seen,
        Err(reason) => return (untested(&["vxlan", "path-mtu"], &reason), None),
    };
    let Peer { vtep, port, .. } = peer;
    if seen.is_empty() {
        let reason = format!(
            "VXLAN packets do not reach {vtep} on UDP port {port}; hint: open the port on both hosts and on any \
             firewall between them"
        );
        let closed = Outcome { check: "vxlan", result: Err(Problem::new(FindingCode::VxlanBlocked, reason)) };
        let rest = untested(&["path-mtu"], &skipped("the VXLAN test failed"));
        return ([vec![closed], rest].concat(), None);
    }
    let open = Outcome { check: "vxlan", result: Ok(format!("packets reach {vtep} on UDP port {port}")) };
    let (path, passes) = if seen.contains(&largest) {
        (Ok(format!("{largest}-byte packets arrive without fragmentation")), largest)
    } else {
        let below: Vec<u16> = MET.into_iter().filter(|size| *size < largest).collect();
        match arrived(&below).map(|seen| seen.into_iter().max().unwrap_or(SMALL)) {
            Ok(passes) => (Err(Problem::new(FindingCode::PathMtuTooSmall, too_narrow(*vtep, largest, passes))), passes),
            Err(reason) => (Err(reason), SMALL),
        }
    };
    (vec![open, Outcome { check: "path-mtu", result: path }], Some(passes))
}

fn too_narrow(vtep: IpAddr, largest: u16, passes: u16) -> String {
    let overhead = OVERHEAD + if vtep.is_ipv4() { 20 } else { 40 };
    format!(
        "{largest}-byte packets do not reach {vtep}, but {passes}-byte packets do; hint: raise the MTU between the \
         hosts, or create overlays with -o mtu={}",
        passes.saturating_sub(overhead)
    )
}

/// Sends packets of these sizes, none of which may be fragmented. One larger than the link carries is not sent.
fn send(here: IpAddr, peer: &Peer, nonce: Nonce, sizes: &[u16]) -> Result<(), Problem> {
    let failed = |error: io::Error| test_error(format!("failed to send from {here} to {}: {error}", peer.vtep));
    let socket = UdpSocket::bind(SocketAddr::new(here, 0)).map_err(failed)?;
    // "Probe": DF is set, and a path MTU that was learnt before is not believed (ip(7)).
    let set = match here {
        IpAddr::V4(_) => sockopt::set_ip_mtu_discover(&socket, Ipv4PathMtuDiscovery::PROBE),
        IpAddr::V6(_) => sockopt::set_ipv6_mtu_discover(&socket, Ipv6PathMtuDiscovery::PROBE),
    };
    set.map_err(|errno| failed(errno.into()))?;
    for _ in 0..COPIES {
        for size in sizes {
            let payload = packet::payload(nonce, peer.vtep, *size);
            match socket.send_to(&payload, SocketAddr::new(peer.vtep, peer.port)) {
                Ok(_) => {}
                Err(error) if error.raw_os_error() == Some(rustix::io::Errno::MSGSIZE.raw_os_error()) => {}
                // ICMP's answer to an earlier packet: there is no VXLAN device there, but it did arrive.
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {}
                Err(error) => return Err(failed(error)),
            }
        }
        thread::sleep(Duration::from_millis(5));
    }
    Ok(())
}

/// Sends bytes by TCP inside VXLAN, gets them back, and compares. `passes`: the largest packet that arrives, in bytes.
fn transfer(
    here: IpAddr,
    peer: &Peer,
    passes: u16,
    nonce: Nonce,
    ask: &mut impl FnMut(&[u8]) -> Option<Vec<u8>>,
    open: Open<'_>,
) -> Result<String, Problem> {
    let request = Request::Transfer(nonce).to_string();
    ask(request.as_bytes())
        .filter(|answer| answer == READY)
        .ok_or_else(|| test_error("the remote daemon failed to create a test tunnel; hint: check its log"))?;
    let end = tunnel::end(nonce, true, here, peer.vtep, peer.port, passes.into());
    let tunnel = open(&end.ok_or_else(|| test_error("failed to choose a VNI for the test"))?).map_err(test_error)?;
    let sent = packet::pattern(nonce, TRANSFER);
    let begun = Instant::now();
    let got = tunnel::inside(&tunnel.namespace, || {
        exchange(&mut TcpStream::connect_timeout(&tunnel::answering(), CONNECT)?, nonce, &sent)
    });
    let seen = match got {
        Ok(got) if got == sent => {
            let took = begun.elapsed().as_millis();
            return Ok(format!("{} KB echoed intact over TCP in {took} ms", TRANSFER / 1024));
        }
        Ok(_) => "returned corrupted data".to_owned(),
        Err(error) => format!("failed: {error}"),
    };
    let message = format!(
        "TCP transfer over VXLAN to {} {seen}; hint: check that this host's firewall allows inbound {}/udp; if it \
         does, NIC checksum offload may be corrupting VXLAN packets, so disable it on both hosts (`ethtool -K \
         INTERFACE tx off`) or use a different port (-o vxlan_port=PORT)",
        peer.vtep, peer.port
    );
    Err(Problem::new(FindingCode::VxlanTransferFailed, message))
}

fn exchange(stream: &mut TcpStream, nonce: Nonce, sent: &[u8]) -> io::Result<Vec<u8>> {
    stream.set_read_timeout(Some(PATIENCE))?;
    stream.set_write_timeout(Some(PATIENCE))?;
    stream.write_all(&nonce.to_be_bytes())?;
    stream.write_all(&u32::try_from(sent.len()).unwrap_or(0).to_be_bytes())?;
    // The other end sends nothing before it has all: there is no deadlock in this.
    stream.write_all(sent)?;
    let mut got = vec![0; sent.len()];
    stream.read_exact(&mut got)?;
    Ok(got)
}
