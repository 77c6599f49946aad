//! Tests for the DHCPv6 client, using an in-memory server and malformed replies.

#![allow(clippy::unwrap_used, clippy::panic, reason = "tests fail by panicking")]

use std::net::Ipv6Addr;
use std::time::Duration;

use dhcproto::v6::MessageType as M;
use model::{Lease6, LeaseClient, MacAddr, Timestamp};
use proptest::collection;
use proptest::prelude::*;
use trunkline_dhcp::v6::fake::Server;
use trunkline_dhcp::v6::{Exchange, Goal, Outcome, Reply, release};
use trunkline_dhcp::{Action, StateMachine};

const XID: [u8; 3] = [1, 2, 3];

fn server() -> Server {
    Server::new((1..4).map(|last| Ipv6Addr::new(0xfd00, 1, 0, 0, 0, 0, 0, last)))
}

fn exchange(goal: Goal) -> Exchange {
    let mac = MacAddr([2, 0, 0, 0, 1, 1]);
    let client = LeaseClient { hostname: Some("web_1".into()), ..LeaseClient::new(mac, mac) };
    Exchange::new(client, goal, XID, Timestamp(1_000_000), Duration::from_secs(10))
}

/// Runs an exchange to completion in simulated time.
fn run(server: &mut Server, goal: Goal) -> Outcome {
    let mut exchange = exchange(goal);
    let mut now = Duration::ZERO;
    server.received.clear();
    loop {
        match exchange.poll(now) {
            Action::Send(frame) => {
                if let Some(answer) = server.respond(&frame) {
                    exchange.handle_frame(now, &answer);
                }
            }
            Action::Wait(until) => {
                assert!(until > now, "the deadline must be in the future");
                now = until;
            }
            Action::Done(outcome) => return outcome,
        }
    }
}

fn leased(outcome: Outcome) -> Lease6 {
    let Outcome::Lease(lease) = outcome else { panic!("{outcome:?}") };
    lease
}

#[test]
fn lease_is_obtained_renewed_and_released() {
    let mut server = server();
    let lease = leased(run(&mut server, Goal::Obtain));
    assert_eq!((lease.address, lease.seconds, lease.renew_after), (server.pool[0], 3600, 1800));
    assert_eq!(server.received, [M::Solicit, M::Request]);
    assert_eq!(leased(run(&mut server, Goal::Renew(lease.clone()))), lease);
    assert_eq!(server.received, [M::Renew]);
    assert_eq!(leased(run(&mut server, Goal::Rebind(lease.clone()))), lease);
    assert_eq!(server.received, [M::Rebind]);
    server.respond(&release(&lease, XID));
    assert!(server.leases.is_empty());
}

#[test]
fn renewal_solicits_new_address_when_server_lost_binding() {
    let mut server = server();
    let lease = leased(run(&mut server, Goal::Obtain));
    server.leases.clear();
    server.pool.remove(0);
    let other = leased(run(&mut server, Goal::Renew(lease)));
    assert_eq!((other.address, &server.received[..]), (server.pool[0], &[M::Renew, M::Solicit, M::Request][..]));
}

#[test]
fn only_the_leases_own_server_can_revoke_it() {
    for (is_own_server, expected) in [(true, Outcome::Revoked), (false, Outcome::TimedOut(None))] {
        let mut server = server();
        let mut lease = leased(run(&mut server, Goal::Obtain));
        if !is_own_server {
            lease.server.0.push(1);
        }
        server.pool.clear();
        assert_eq!(run(&mut server, Goal::Renew(lease)), expected);
    }
}

#[test]
fn other_server_cannot_revoke_a_lease_in_its_reply_to_a_rebind() {
    let mut server = server();
    let mut lease = leased(run(&mut server, Goal::Obtain));
    lease.server.0.push(1);
    server.pool.clear();
    assert!(matches!(run(&mut server, Goal::Rebind(lease)), Outcome::TimedOut(_)));
}

#[test]
fn outcome_includes_server_status_when_pool_is_empty() {
    let mut server = server();
    server.pool.clear();
    assert_eq!(run(&mut server, Goal::Obtain), Outcome::TimedOut(Some("no binding for this client".into())));
}

proptest! {
    #[test]
    fn random_reply_does_not_end_exchange(options in collection::vec(any::<u8>(), 0..200), kind in 0..9_u8) {
        let source = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);
        let message = [&[kind], &XID[..], &options].concat();
        let frame = packet::udp_multicast(MacAddr([2, 0, 0, 0, 0, 1]), source, source, [547, 546], &message);
        Reply::read(&frame);
        let mut exchange = exchange(Goal::Obtain);
        exchange.poll(Duration::ZERO);
        exchange.handle_frame(Duration::ZERO, &frame);
        let in_progress = !matches!(exchange.poll(Duration::ZERO), Action::Done(_));
        prop_assert!(in_progress);
    }
}
