//! Fuzzes the DHCP clients with server replies.

use std::time::Duration;

use ::dhcp::{Action, Exchange, Goal, Policy, Reply, StateMachine, v6};
use model::{LeaseClient, MacAddr, Timestamp};

use crate::message::check_message;

/// The client MAC address that the replies in the corpus are addressed to.
const CLIENT: MacAddr = MacAddr([2, 0, 0, 0, 1, 1]);
const TRANSACTION_ID: u32 = 0x0102_0304;

/// Feeds a UDP payload to the DHCPv4 client and validates any resulting lease.
pub(super) fn reply(input: &[u8]) {
    if input.len() > 1472 {
        return;
    }
    let frame = packet::udp_broadcast(MacAddr([2, 0, 0, 0, 0, 1]), [10, 0, 0, 1].into(), [67, 68], input);
    let client = LeaseClient::new(CLIENT, CLIENT);
    let mut exchange =
        Exchange::new(client.clone(), Goal::Obtain(None), TRANSACTION_ID, Timestamp(0), Duration::from_secs(9));
    // No reply may make the client busy-wait or run past its deadline.
    for _ in 0..2 {
        assert!(!matches!(exchange.poll(Duration::ZERO), Action::Wait(until) if until.is_zero()));
        exchange.handle_frame(Duration::ZERO, &frame);
        assert!(dhcp::describe(&frame).is_none_or(|line| !line.contains('\n')), "a server can forge lines of the log");
    }
    assert!(matches!(exchange.poll(Duration::from_secs(9)), Action::Done(_)));
    let Some(reply) = Reply::read(&frame) else { return };
    match reply.lease(&client, Timestamp(0), &Policy::default()) {
        Ok(lease) => {
            assert!(lease.seconds > 0);
            assert!(lease.renew_after <= lease.seconds);
            assert!(lease.search.iter().all(|domain| !domain.contains(|c: char| c.is_control() || c == ' ')));
        }
        Err(unusable) => check_message(&unusable),
    }
}

/// Feeds a UDP payload to the DHCPv6 client.
pub(super) fn reply6(input: &[u8]) {
    if input.len() > 1452 {
        return;
    }
    let server = std::net::Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);
    let frame = packet::udp_multicast(MacAddr([2, 0, 0, 0, 0, 1]), server, server, [547, 546], input);
    let client = LeaseClient::new(CLIENT, CLIENT);
    let mut exchange = v6::Exchange::new(client, v6::Goal::Obtain, [1, 2, 3], Timestamp(0), Duration::from_secs(9));
    for _ in 0..2 {
        assert!(!matches!(exchange.poll(Duration::ZERO), Action::Wait(until) if until.is_zero()));
        exchange.handle_frame(Duration::ZERO, &frame);
        assert!(dhcp::describe(&frame).is_none_or(|line| !line.contains('\n')), "a server can forge lines of the log");
    }
    assert!(matches!(exchange.poll(Duration::from_secs(9)), Action::Done(_)));
    v6::Reply::read(&frame);
}
