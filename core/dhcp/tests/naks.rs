//! Tests which DHCPNAKs the client accepts in each state. Any device on the LAN can send one, and a client that obeys
//! the wrong one gives up its container's address.

#![allow(clippy::unwrap_used, clippy::panic, reason = "tests fail by panicking")]

use std::net::Ipv4Addr;
use std::time::Duration;

use model::{LeaseClient, MacAddr, Timestamp};
use trunkline_dhcp::fake::{MessageType, Server};
use trunkline_dhcp::{Action, Exchange, Goal, Outcome, Policy, Refusal, StateMachine};

const START: Duration = Duration::ZERO;
const TIMEOUT: Duration = Duration::from_secs(20);
/// The last byte is 0, so retransmissions have no jitter.
const XID: u32 = 0x0100;
const MAC: MacAddr = MacAddr([2, 0, 0, 0, 1, 1]);
const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 10);
const SERVER: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);
const STRANGER: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 2);

#[derive(Debug, Clone, Copy)]
struct Nak {
    xid: u32,
    chaddr: MacAddr,
    server_id: Option<Ipv4Addr>,
    sender: Ipv4Addr,
}

const FROM_SERVER: Nak = Nak { xid: XID, chaddr: MAC, server_id: Some(SERVER), sender: SERVER };
const FROM_STRANGER: Nak = Nak { server_id: Some(STRANGER), sender: STRANGER, ..FROM_SERVER };

impl Nak {
    /// Encodes the message (RFC 2131 section 2).
    fn frame(self) -> Vec<u8> {
        let mut message = vec![2, 1, 6, 0];
        message.extend(self.xid.to_be_bytes());
        message.resize(28, 0);
        message.extend(self.chaddr.0);
        message.resize(236, 0);
        message.extend(dhcproto::v4::MAGIC);
        message.extend([53, 1, MessageType::Nak.into()]);
        if let Some(server) = self.server_id {
            message.extend([54, 4]);
            message.extend(server.octets());
        }
        message.push(255);
        packet::udp_broadcast(MacAddr([2; 6]), self.sender, [67, 68], &message)
    }
}

#[derive(Debug, Clone, Copy)]
enum State {
    Selecting,
    Requesting,
    Extending,
    Confirming,
    Reclaiming,
    ReclaimingAfterOffer,
    Bound,
}

const AWAITING_ACK: [State; 5] =
    [State::Requesting, State::Extending, State::Confirming, State::Reclaiming, State::ReclaimingAfterOffer];

fn server() -> Server {
    Server::new("10.0.0.1/24".parse().unwrap(), [ADDRESS])
}

/// Returns a client that has just sent the first message of `state`.
fn client(state: State) -> Exchange {
    let reclaim = Goal::Reclaim { address: ADDRESS, server: SERVER };
    let (goal, replies) = match state {
        State::Selecting => (Goal::Obtain(None), 0),
        State::Requesting => (Goal::Obtain(None), 1),
        State::Bound => (Goal::Obtain(None), 2),
        State::Extending => (Goal::Extend(ADDRESS), 0),
        State::Confirming => (Goal::Confirm { address: ADDRESS, server: SERVER }, 0),
        State::Reclaiming => (reclaim, 0),
        State::ReclaimingAfterOffer => (reclaim, 1),
    };

    let mut exchange = Exchange::new(LeaseClient::new(MAC, MAC), goal, XID, Timestamp(0), TIMEOUT);
    if matches!(state, State::ReclaimingAfterOffer) {
        exchange.poll(START);
        exchange.handle_frame(START, &FROM_SERVER.frame());
    }
    for _ in 0..replies {
        let Action::Send(frame) = exchange.poll(START) else { panic!("no message in {state:?}") };
        exchange.handle_frame(START, &server().respond(&frame).unwrap());
    }
    exchange.poll(START);
    exchange
}

fn after(nak: Nak, mut exchange: Exchange) -> Exchange {
    exchange.handle_frame(START, &nak.frame());
    exchange
}

/// What a client does if it receives nothing more. The times are in milliseconds.
#[derive(Debug, PartialEq)]
struct Behavior {
    sent: Vec<(u128, MessageType)>,
    ends_at: u128,
    outcome: Outcome,
}

fn behavior(mut exchange: Exchange) -> Behavior {
    let mut listener = server();
    let mut sent = Vec::new();
    let mut now = START;
    for _ in 0..100 {
        match exchange.poll(now) {
            Action::Send(frame) => {
                listener.respond(&frame);
                sent.push((now.as_millis(), listener.received.pop().unwrap()));
            }
            Action::Wait(until) => now = until,
            Action::Done(outcome) => return Behavior { sent, ends_at: now.as_millis(), outcome },
        }
    }
    panic!("the exchange does not end");
}

#[track_caller]
fn assert_ignored(nak: Nak, exchange: Exchange) {
    let refused = after(nak, exchange.clone());
    assert_eq!(refused.refusals(), exchange.refusals(), "{nak:?} in {exchange:?}");
    assert_eq!(behavior(refused), behavior(exchange.clone()), "{nak:?} in {exchange:?}");
}

#[test]
fn nak_for_another_transaction_or_client_is_ignored() {
    for state in AWAITING_ACK {
        assert_ignored(Nak { xid: XID + 1, ..FROM_SERVER }, client(state));
        assert_ignored(Nak { chaddr: MacAddr([2, 0, 0, 0, 1, 2]), ..FROM_SERVER }, client(state));
    }
}

#[test]
fn nak_before_the_request_or_after_the_ack_is_ignored() {
    for state in [State::Selecting, State::Bound] {
        for nak in [FROM_SERVER, FROM_STRANGER, Nak { server_id: None, ..FROM_SERVER }] {
            assert_ignored(nak, client(state));
        }
    }
}

#[test]
fn nak_from_a_server_outside_dhcp_servers_is_ignored() {
    for state in AWAITING_ACK {
        let exchange = client(state).with_policy(Policy { servers: vec![SERVER], ..Policy::default() });
        assert_ignored(FROM_STRANGER, exchange.clone());
        assert_ignored(Nak { server_id: None, ..FROM_STRANGER }, exchange);
    }
}

#[test]
fn nak_from_the_chosen_server_restarts_discovery() {
    // A server that refuses its own offer would cause a busy loop without the delay.
    for (state, delay) in
        [(State::Requesting, 500), (State::ReclaimingAfterOffer, 500), (State::Confirming, 0), (State::Reclaiming, 0)]
    {
        let refused = behavior(after(FROM_SERVER, client(state)));
        assert_eq!(refused.sent[0], (delay, MessageType::Discover), "{state:?}");
        assert_eq!(refused.outcome, Outcome::Rejected { server: SERVER, reason: None }, "{state:?}");
    }
}

#[test]
fn nak_from_another_server_is_reported_but_not_obeyed() {
    for state in [State::Requesting, State::Confirming, State::ReclaimingAfterOffer] {
        let refused = after(FROM_STRANGER, client(state));
        assert_eq!(refused.refusals().last(), Some(&Refusal { server: STRANGER, address: ADDRESS, reason: None }));
        assert_eq!(behavior(refused), behavior(client(state)), "{state:?}");
    }
}

#[test]
fn renewal_waits_two_seconds_for_an_ack_after_a_nak_from_any_server() {
    for nak in [FROM_SERVER, FROM_STRANGER] {
        let outcome = Outcome::Rejected { server: nak.sender, reason: None };
        let expected = Behavior { sent: vec![(1000, MessageType::Request)], ends_at: 2000, outcome };
        assert_eq!(behavior(after(nak, client(State::Extending))), expected);
    }
}

#[test]
fn nak_before_any_offer_does_not_change_an_address_in_use() {
    for nak in [FROM_SERVER, FROM_STRANGER] {
        // The container replies to the server's ping, so the server offers another address.
        let mut server = Server { pingable: vec![ADDRESS], ..server() };
        server.pool.push(Ipv4Addr::new(10, 0, 0, 11));
        let mut exchange = after(nak, client(State::Reclaiming));
        for _ in 0..2 {
            let Action::Send(frame) = exchange.poll(START) else { panic!("no message after {nak:?}") };
            exchange.handle_frame(START, &server.respond(&frame).unwrap());
        }
        assert_eq!(Vec::from_iter(server.leases.into_values()), [ADDRESS]);
    }
}

#[test]
fn server_is_known_by_its_identifier_or_else_by_its_source_address() {
    for state in AWAITING_ACK {
        for (nak, equivalent) in [
            (Nak { sender: STRANGER, ..FROM_SERVER }, FROM_SERVER),
            (Nak { sender: SERVER, ..FROM_STRANGER }, FROM_STRANGER),
            (Nak { server_id: None, ..FROM_SERVER }, FROM_SERVER),
            (Nak { server_id: None, ..FROM_STRANGER }, FROM_STRANGER),
        ] {
            let expected = behavior(after(equivalent, client(state)));
            assert_eq!(behavior(after(nak, client(state))), expected, "{nak:?} in {state:?}");
        }
    }
}

#[test]
fn flood_of_naks_records_only_the_first_sixteen_servers() {
    let servers = Vec::from_iter((100..200).map(|last| Ipv4Addr::new(10, 0, 0, last)));
    let mut exchange = client(State::Requesting);
    for &server in &servers {
        let nak = Nak { server_id: Some(server), ..FROM_STRANGER };
        exchange = after(nak, after(nak, exchange));
    }
    assert_eq!(Vec::from_iter(exchange.refusals().iter().map(|refusal| refusal.server)), servers[..16]);
}
