//! Tests the bytes and the timing of both clients' messages, and that they accept only the replies to those.

#![allow(clippy::unwrap_used, clippy::panic, reason = "tests fail by panicking")]

use std::fmt::Debug;
use std::net::Ipv4Addr;
use std::time::Duration;

use model::{LeaseClient, MacAddr, Timestamp};
use packet::UdpFrame;
use trunkline_dhcp::{Action, Exchange, Goal, StateMachine, fake, is_host, v6};

const TIMEOUT: Duration = Duration::from_secs(20);
const START: Duration = Duration::ZERO;

// The offsets of the last bytes of fields in a DHCPv4 message (RFC 2131 section 2).
const XID: usize = 7;
const YOUR_ADDRESS: usize = 19;
const CLIENT_MAC: usize = 33;

fn client(last: u8) -> LeaseClient {
    let mac = MacAddr([2, 0, 0, 0, 1, last]);
    LeaseClient { hostname: Some("web".into()), ..LeaseClient::new(mac, mac) }
}

fn server4() -> fake::Server {
    fake::Server::new("10.0.0.1/24".parse().unwrap(), [Ipv4Addr::new(10, 0, 0, 10)])
}

fn server6() -> v6::fake::Server {
    v6::fake::Server::new(["fd00::1".parse().unwrap()])
}

/// The last byte of the transaction ID is the jitter in milliseconds.
fn exchange4(jitter: u32) -> Exchange {
    Exchange::new(client(1), Goal::Obtain(None), 0x0100 + jitter, Timestamp(0), TIMEOUT)
}

fn exchange6(client: LeaseClient, jitter: u8) -> v6::Exchange {
    v6::Exchange::new(client, v6::Goal::Obtain, [1, 2, jitter], Timestamp(0), TIMEOUT)
}

fn send(exchange: &mut impl StateMachine<Outcome: Debug>) -> Vec<u8> {
    match exchange.poll(START) {
        Action::Send(frame) => frame,
        other => panic!("{other:?}"),
    }
}

/// Returns the messages that get no reply from the time `now` on, each with its time in milliseconds.
fn unanswered(mut exchange: impl StateMachine, mut now: Duration) -> Vec<(u128, Vec<u8>)> {
    let mut sent = Vec::new();
    loop {
        assert!(sent.len() < 100 && now <= TIMEOUT);
        match exchange.poll(now) {
            Action::Send(frame) => sent.push((now.as_millis(), UdpFrame::parse(&frame).unwrap().payload.to_vec())),
            Action::Wait(until) => now = until.max(now + Duration::from_millis(1)),
            Action::Done(_) => return sent,
        }
    }
}

fn with_changed_byte(frame: &[u8], offset: usize) -> Vec<u8> {
    let frame = UdpFrame::parse(frame).unwrap();
    let mut payload = frame.payload.to_vec();
    payload[offset] ^= 1;
    UdpFrame { payload: &payload, ..frame }.build()
}

/// Returns the value of an option in a DHCPv6 message.
fn option6(message: &[u8], code: u8) -> Option<&[u8]> {
    let mut rest = &message[4..];
    while let [0, found, 0, length, tail @ ..] = rest {
        let (value, next) = tail.split_at(usize::from(*length));
        if *found == code {
            return Some(value);
        }
        rest = next;
    }
    None
}

#[test]
fn v4_ignores_replies_for_another_client_transaction_or_address() {
    let mut server = server4();
    let mut exchange = exchange4(0);
    for fields in [&[XID, CLIENT_MAC][..], &[XID, CLIENT_MAC, YOUR_ADDRESS]] {
        let reply = server.respond(&send(&mut exchange)).unwrap();
        for &offset in fields {
            exchange.handle_frame(START, &with_changed_byte(&reply, offset));
            assert!(matches!(exchange.poll(START), Action::Wait(_)), "byte {offset}");
        }
        exchange.handle_frame(START, &reply);
    }
    assert!(matches!(exchange.poll(START), Action::Done(_)));
}

#[test]
fn v6_ignores_replies_for_another_client_or_transaction() {
    for (mut sender, is_own) in
        [(exchange6(client(2), 0), false), (exchange6(client(1), 9), false), (exchange6(client(1), 0), true)]
    {
        let mut exchange = exchange6(client(1), 0);
        send(&mut exchange);
        exchange.handle_frame(START, &server6().respond(&send(&mut sender)).unwrap());
        assert_eq!(matches!(exchange.poll(START), Action::Send(_)), is_own);
    }
}

#[test]
fn v4_backs_off_and_alternates_the_broadcast_flag() {
    let sent = unanswered(exchange4(10), START);
    // These bytes are the elapsed seconds and the flags.
    let seen: Vec<_> = sent.iter().map(|(at, message)| (*at, message[9], message[10])).collect();
    assert_eq!(seen[..5], [(0, 0, 0x80), (1010, 1, 0), (3020, 3, 0x80), (7030, 7, 0), (11040, 11, 0x80)]);
}

#[test]
fn v6_solicits_again_after_three_unanswered_requests() {
    let mut exchange = exchange6(client(1), 10);
    let advertisement = server6().respond(&send(&mut exchange)).unwrap();
    let now = Duration::from_millis(500);
    exchange.handle_frame(now, &advertisement);

    let elapsed = |message: &[u8]| u16::from_be_bytes(option6(message, 8).unwrap().try_into().unwrap());
    let seen: Vec<_> = unanswered(exchange, now).iter().map(|(at, it)| (*at, it[0], elapsed(it))).collect();
    let solicit = 1;
    let request = 3;
    assert_eq!(seen[..4], [(500, request, 0), (1510, request, 101), (3520, request, 302), (7530, solicit, 0)]);
}

#[test]
fn v6_client_is_known_by_its_mac_address_and_hostname() {
    let solicit = send(&mut exchange6(client(7), 0));
    let frame = UdpFrame::parse(&solicit).unwrap();
    assert_eq!(frame.source.to_string(), "[fe80::ff:fe00:107]:546");
    assert_eq!(option6(frame.payload, 1).unwrap(), [0, 3, 0, 1, 2, 0, 0, 0, 1, 7]);
    assert_eq!(option6(frame.payload, 3).unwrap()[..4], [0, 0, 1, 7]);
    assert_eq!(option6(frame.payload, 39).unwrap(), b"\0\x03web");
}

#[test]
fn reserved_addresses_are_not_those_of_hosts() {
    for address in ["10.0.0.0/24", "10.0.0.3/30", "127.0.0.2/8", "0.1.2.3/24", "224.0.0.9/24", "250.0.0.9/24"] {
        assert!(!is_host(address.parse().unwrap()), "{address}");
    }
    for address in ["10.0.0.0/31", "10.0.0.255/32", "10.0.0.255/23", "223.0.0.9/24"] {
        assert!(is_host(address.parse().unwrap()), "{address}");
    }
}
