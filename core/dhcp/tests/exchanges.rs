//! Tests for the DHCPv4 client, using in-memory servers and malformed replies.

#![allow(clippy::unwrap_used, clippy::panic, reason = "tests fail by panicking")]

use std::net::Ipv4Addr;
use std::time::Duration;

use dhcproto::v4::{DhcpOption, MessageType};
use ipnet::Ipv4Net;
use model::{Lease, LeaseClient, MacAddr, Timestamp};
use proptest::collection;
use proptest::prelude::*;
use trunkline_dhcp::fake::Server;
use trunkline_dhcp::{Action, Exchange, Goal, Outcome, Policy, Reply, StateMachine, Unusable, decline, release};

const START_TIME: Timestamp = Timestamp(1_000_000);
const TIMEOUT: Duration = Duration::from_secs(10);

fn client(last: u8) -> LeaseClient {
    let mac = MacAddr([2, 0, 0, 0, 1, last]);
    LeaseClient { hostname: Some("web_1".into()), ..LeaseClient::new(mac, mac) }
}

fn server(last: u8) -> Server {
    let source = Ipv4Net::new(Ipv4Addr::new(10, 0, 0, last), 24).unwrap();
    Server::new(source, (0..5).map(|n| Ipv4Addr::new(10, 0, 0, last * 10 + n)))
}

/// Runs an exchange against `servers` in simulated time. Returns the outcome and the elapsed time.
fn run(servers: &mut [Server], mut exchange: Exchange) -> (Outcome, Duration) {
    let mut now = Duration::ZERO;
    loop {
        match exchange.poll(now) {
            Action::Send(frame) => {
                now += Duration::from_millis(3);
                let replies: Vec<_> = servers.iter_mut().filter_map(|server| server.respond(&frame)).collect();
                for answer in &replies {
                    exchange.handle_frame(now, answer);
                }
            }
            Action::Wait(until) => {
                assert!(until > now, "the deadline must be in the future");
                now = until;
            }
            Action::Done(outcome) => return (outcome, now),
        }
    }
}

fn exchange(client: LeaseClient, goal: Goal) -> Exchange {
    Exchange::new(client, goal, 0x0102_0304, START_TIME, TIMEOUT)
}

/// Returns a policy that requires `subnet`, or only prefers it.
fn within(subnet: &str, allow_other_subnets: bool) -> Policy {
    Policy { subnets: vec![subnet.parse().unwrap()], allow_other_subnets, ..Policy::default() }
}

fn leased(outcome: Outcome) -> Lease {
    let Outcome::Lease(lease) = outcome else { panic!("{outcome:?}") };
    lease
}

#[test]
fn lease_is_obtained_renewed_and_released() {
    let mut servers = [server(1)];
    servers[0].options.push(DhcpOption::InterfaceMtu(1400));
    servers[0].options.push(DhcpOption::DomainNameServer(vec![[10, 0, 0, 53].into()]));
    servers[0].options.push(DhcpOption::DomainName("example.net".into()));
    let (outcome, after) = run(&mut servers, exchange(client(1), Goal::Obtain(None)));
    let lease = leased(outcome);
    assert_eq!((lease.address.to_string().as_str(), after.as_millis()), ("10.0.0.10/24", 6));
    assert_eq!((lease.gateway, lease.mtu), (Some([10, 0, 0, 1].into()), Some(1400)));
    assert_eq!(
        (lease.dns.as_slice(), lease.search.as_slice()),
        (&[[10, 0, 0, 53].into()][..], &["example.net".into()][..])
    );
    // The lease starts when the DHCPREQUEST is sent.
    assert_eq!((lease.since, lease.renew_at()), (Timestamp(1_000_003), Some(Timestamp(2_800_003))));

    let again = leased(run(&mut servers, exchange(client(1), Goal::Extend(lease.address.addr()))).0);
    assert_eq!(again.address, lease.address);
    assert_eq!(servers[0].received, [MessageType::Discover, MessageType::Request, MessageType::Request]);
    assert_eq!(servers[0].respond(&release(&lease, 7)), None);
    assert!(servers[0].leases.is_empty());
}

#[test]
fn discovery_alone_creates_no_lease() {
    let mut servers = [server(1)];
    assert_eq!(
        leased(run(&mut servers, exchange(client(1), Goal::Discover)).0).address.trunc().to_string(),
        "10.0.0.0/24"
    );
    assert!(servers[0].leases.is_empty());
}

#[test]
fn declined_address_is_not_offered_again() {
    let mut servers = [server(1)];
    let lease = leased(run(&mut servers, exchange(client(1), Goal::Obtain(None))).0);
    servers[0].respond(&decline(&lease, 7));
    let next = leased(run(&mut servers, exchange(client(1), Goal::Obtain(None))).0);
    assert_ne!(next.address, lease.address);
}

#[test]
fn renewal_prefers_ack_over_nak_from_other_server() {
    let mut servers = [server(1), server(2)];
    let lease = leased(run(&mut servers, exchange(client(1), Goal::Obtain(None))).0);
    assert_eq!(lease.server, Ipv4Addr::new(10, 0, 0, 1));
    assert!(servers[1].leases.is_empty());
    // The issuing server's ACK wins even if the other server's NAK arrives first.
    servers.reverse();
    assert_eq!(
        leased(run(&mut servers, exchange(client(1), Goal::Extend(lease.address.addr()))).0).server,
        lease.server
    );
    // If the issuing server is silent, the other server's NAK decides the outcome.
    servers[1].silent = true;
    let (outcome, _) = run(&mut servers, exchange(client(1), Goal::Extend(lease.address.addr())));
    assert!(matches!(outcome, Outcome::Rejected { server, .. } if server == Ipv4Addr::new(10, 0, 0, 2)), "{outcome:?}");
}

/// The client must follow a renumbered LAN but ignore a rogue server while the original subnet is still served.
#[test]
fn client_changes_subnet_only_when_old_subnet_is_not_offered() {
    let rogue = || Server::new("10.8.0.1/24".parse().unwrap(), [[10, 8, 0, 5].into()]);
    let obtain = || exchange(client(1), Goal::Obtain(None));
    let address = |outcome| leased(outcome).address.to_string();
    let (outcome, _) = run(&mut [rogue(), server(1)], obtain().with_policy(within("10.0.0.0/24", true)));
    assert_eq!(address(outcome), "10.0.0.10/24");
    let (outcome, spent) = run(&mut [rogue()], obtain().with_policy(within("10.0.0.0/24", true)));
    assert_eq!(address(outcome), "10.8.0.5/24");
    assert!((TIMEOUT / 2..TIMEOUT).contains(&spent), "{spent:?}");
    let (outcome, _) = run(&mut [rogue()], obtain().with_policy(within("10.0.0.0/24", false)));
    assert!(matches!(outcome, Outcome::TimedOut(Some(Unusable::OtherSubnet { .. }))), "{outcome:?}");
}

#[test]
fn unconfirmed_offer_in_preferred_subnet_prevents_fallback() {
    let mut rogue = Server::new("10.8.0.1/24".parse().unwrap(), [[10, 8, 0, 5].into()]);
    let mut exchange = exchange(client(1), Goal::Obtain(None)).with_policy(within("10.0.0.0/24", true));
    let Action::Send(discover) = exchange.poll(Duration::ZERO) else { panic!("no DISCOVER was sent") };
    exchange.handle_frame(Duration::ZERO, &rogue.respond(&discover).unwrap());
    exchange.handle_frame(Duration::ZERO, &server(2).respond(&discover).unwrap());
    let (outcome, _) = run(&mut [rogue, server(1)], exchange);
    assert_eq!(leased(outcome).address.to_string(), "10.0.0.10/24");
}

#[test]
fn implausible_offers_are_rejected() {
    let outcome = |server| run(&mut [server], exchange(client(1), Goal::Obtain(None))).0;
    for last in [0, 255] {
        let mut server = server(1);
        server.options = vec![DhcpOption::Router(vec![[10, 0, 0, last].into()])];
        assert!(matches!(outcome(server), Outcome::TimedOut(Some(Unusable::InvalidRouter { .. }))), "{last}");
    }
    let huge = Server::new("10.0.0.1/1".parse().unwrap(), [[10, 0, 0, 5].into()]);
    assert!(matches!(outcome(huge), Outcome::TimedOut(Some(Unusable::SubnetTooLarge { .. }))));
}

#[test]
fn exchange_times_out_without_offers() {
    let mut silent = server(1);
    silent.silent = true;
    let mut empty = server(1);
    empty.pool.clear();
    for server in [silent, empty] {
        let (outcome, after) = run(&mut [server.clone()], exchange(client(1), Goal::Obtain(None)));
        assert_eq!((outcome, after), (Outcome::TimedOut(None), TIMEOUT));
        assert_eq!(run(&mut [server], exchange(client(1), Goal::Discover)).0, Outcome::TimedOut(None));
    }
}

/// The first server sends an offer and then ignores the DHCPREQUEST.
#[test]
fn client_tries_another_server_when_first_stops_responding() {
    let mut failed = server(1);
    let mut healthy = server(2);
    let mut exchange = exchange(client(1), Goal::Obtain(None));
    let Action::Send(request) = exchange.poll(Duration::ZERO) else { panic!("no DISCOVER was sent") };
    exchange.handle_frame(Duration::ZERO, &failed.respond(&request).unwrap());
    healthy.respond(&request);
    failed.silent = true;
    let mut now = Duration::from_millis(1);
    let lease = loop {
        match exchange.poll(now) {
            Action::Send(frame) => {
                for answer in [failed.respond(&frame), healthy.respond(&frame)].into_iter().flatten() {
                    exchange.handle_frame(now, &answer);
                }
            }
            Action::Wait(until) => now = until,
            Action::Done(outcome) => break leased(outcome),
        }
    };
    assert_eq!(lease.server, Ipv4Addr::new(10, 0, 0, 2));
}

#[test]
fn faster_server_that_never_confirms_does_not_block_lease() {
    let mut exchange = exchange(client(1), Goal::Obtain(None));
    let Action::Send(discover) = exchange.poll(Duration::ZERO) else { panic!("no DISCOVER was sent") };
    let mut healthy = [server(2)];
    exchange.handle_frame(Duration::ZERO, &server(1).respond(&discover).unwrap());
    exchange.handle_frame(Duration::ZERO, &healthy[0].respond(&discover).unwrap());
    leased(run(&mut healthy, exchange).0);
    assert_eq!(healthy[0].received.iter().filter(|kind| **kind == MessageType::Discover).count(), 1);
}

#[test]
fn unusable_offers_are_rejected_with_reason() {
    let rejection = |change: &dyn Fn(&mut Server)| {
        let mut server = server(1);
        change(&mut server);
        let outside = exchange(client(1), Goal::Obtain(None)).with_policy(within("10.0.0.0/16", false));
        match run(&mut [server], outside).0 {
            Outcome::TimedOut(Some(unusable)) => unusable.to_string(),
            outcome => panic!("{outcome:?}"),
        }
    };
    assert!(rejection(&|s| s.pool = vec![[10, 0, 0, 255].into()]).contains("not a valid host address in a /24"));
    assert!(rejection(&|s| s.pool = vec![[127, 0, 0, 5].into()]).contains("not a valid host address"));
    let elsewhere = |s: &mut Server| s.pool = vec![[10, 7, 0, 9].into()];
    assert!(rejection(&elsewhere).contains("10.7.0.9/24, which is outside the network's subnet 10.0.0.0/16"));
}

/// Runs an exchange for up to a minute. `delay` maps the time and contents of a request to the time of the reply, or
/// to `None` if it is lost.
fn run_delayed(server: &mut Server, mut delay: impl FnMut(Duration, &[u8]) -> Option<Duration>) -> Outcome {
    let mut exchange = Exchange::new(client(1), Goal::Obtain(None), 1, START_TIME, Duration::from_secs(60));
    let mut now = Duration::ZERO;
    let mut replies = std::collections::VecDeque::new();
    loop {
        match exchange.poll(now) {
            Action::Send(frame) => {
                replies.extend(delay(now, &frame).and_then(|at| Some((at, server.respond(&frame)?))))
            }
            Action::Wait(until) if replies.front().is_none_or(|(at, _)| *at > until) => now = until,
            Action::Wait(_) => {
                let (at, frame) = replies.pop_front().unwrap();
                now = at;
                exchange.handle_frame(now, &frame);
            }
            Action::Done(outcome) => return outcome,
        }
    }
}

#[test]
fn lease_is_obtained_from_slow_late_and_selective_servers() {
    let seconds = Duration::from_secs;
    // Spanning tree blocks the port for 50 seconds, and the server then needs three for each reply.
    leased(run_delayed(&mut server(1), |now, _| (now >= seconds(50)).then_some(now + seconds(3))));
    // Each reply arrives after the client has given up on its request.
    leased(run_delayed(&mut server(1), |now, _| Some(now + seconds(20))));
    // The server handles one message at a time, including retransmissions.
    let mut busy_until = Duration::ZERO;
    leased(run_delayed(&mut server(1), |now, _| {
        busy_until = busy_until.max(now) + seconds(6);
        Some(busy_until)
    }));
    // Only broadcast replies arrive, or only unicast ones.
    for flags in [0x80, 0] {
        leased(run_delayed(&mut server(1), |now, frame| (frame[42 + 10] == flags).then_some(now)));
    }
}

#[test]
fn reclaim_keeps_address_unless_server_refuses_it() {
    let own = Ipv4Addr::new(10, 0, 0, 12);
    let other = Ipv4Addr::new(10, 0, 0, 10);
    // The server has forgotten the lease, and may have a new address too.
    for (known_server, is_reassigned, expected) in [(1, false, own), (2, false, own), (1, true, other)] {
        let mut server = server(1);
        server.pingable.push(own);
        server.leases.extend(is_reassigned.then(|| (vec![9], own)));
        let goal = Goal::Reclaim { address: own, server: Ipv4Addr::new(10, 0, 0, known_server) };
        assert_eq!(leased(run(&mut [server], exchange(client(1), goal)).0).address.addr(), expected);
    }
}

/// Builds a server reply with arbitrary raw options.
fn reply_with(options: &[u8]) -> Vec<u8> {
    let mut message = vec![2, 1, 6, 0, 1, 2, 3, 4];
    message.resize(28, 0);
    message[16..20].copy_from_slice(&[10, 0, 0, 9]);
    message.extend(client(1).mac.0);
    message.resize(236, 0);
    message.extend([99, 130, 83, 99]);
    message.extend(options);
    packet::udp_broadcast(MacAddr([2, 0, 0, 0, 0, 1]), [10, 0, 0, 1].into(), [67, 68], &message)
}

proptest! {
    #[test]
    fn exchange_never_panics_on_random_options(options in collection::vec(any::<u8>(), 0..600)) {
        let frame = reply_with(&options);
        let mut exchange = exchange(client(1), Goal::Obtain(None));
        exchange.poll(Duration::ZERO);
        exchange.handle_frame(Duration::ZERO, &frame);
        exchange.poll(Duration::ZERO);
        exchange.handle_frame(Duration::ZERO, &frame);
    }

    /// Generates options with valid codes but arbitrary lengths and contents.
    #[test]
    fn malformed_options_never_produce_invalid_lease(
        options in collection::vec((0_usize..15, any::<u8>(), collection::vec(any::<u8>(), 0..40)), 0..12),
        kind in 0_u8..9,
    ) {
        let codes = [53, 54, 1, 51, 58, 3, 121, 26, 6, 15, 119, 56, 81, 52, 249];
        let mut bytes = vec![53, 1, kind];
        for (code, length, value) in options {
            bytes.extend([codes[code], length.min(50)]);
            bytes.extend(value);
        }
        if let Some(reply) = Reply::read(&reply_with(&bytes)) {
            let usable = reply.lease(&client(1), START_TIME, &Policy::default());
            if let Ok(lease) = usable {
                prop_assert!(lease.renew_after <= lease.seconds && lease.seconds > 0);
                prop_assert!(lease.search.iter().all(|domain| !domain.contains(char::is_whitespace)));
            }
        }
    }

    #[test]
    fn parser_never_panics_on_random_frames(frame in collection::vec(any::<u8>(), 0..400)) {
        Reply::read(&frame);
    }
}

#[test]
fn reply_requires_six_byte_hardware_address() {
    for length in 0..=255 {
        let mut frame = reply_with(&[53, 1, 2]);
        frame[14 + 20 + 8 + 2] = length;
        assert_eq!(Reply::read(&frame).is_some(), length == 6);
    }
}

#[test]
fn returning_client_needs_one_request_unless_its_server_refuses_or_is_gone() {
    let mut servers = [server(2), server(1)];
    let first = leased(run(&mut servers[1..], exchange(client(1), Goal::Obtain(None))).0);
    let confirm = || exchange(client(1), Goal::Confirm { address: first.address.addr(), server: first.server });

    // The other server refuses first.
    servers[1].received.clear();
    assert_eq!(leased(run(&mut servers, confirm()).0).address, first.address);
    assert_eq!(servers[1].received, [MessageType::Request]);

    let identifier = servers[1].leases.keys().next().unwrap().clone();
    servers[1].reservations.insert(identifier, Ipv4Addr::new(10, 0, 0, 77));
    let (outcome, elapsed) = run(&mut servers[1..], confirm());
    assert_eq!(leased(outcome).address.addr(), Ipv4Addr::new(10, 0, 0, 77));
    assert!(elapsed < Duration::from_millis(100), "{elapsed:?}");

    // A client that expects silence still waits for the offer of a server that has refused it.
    let goal = Goal::Confirm { address: first.address.addr(), server: first.server };
    let hurried = Exchange::new(client(1), goal, 1, START_TIME, Duration::from_millis(100));
    assert_eq!(leased(run(&mut servers[..1], hurried).0).server, Ipv4Addr::new(10, 0, 0, 2));
    assert_eq!(run(&mut [], confirm()).0, Outcome::TimedOut(None));
}
