//! Wire compatibility tests against traffic captured from Docker daemons and a `serf agent`.

use std::collections::BTreeMap;

use crate::message::event::UserEventMessage;
use crate::message::intent::Intent;
use crate::message::kind as inner;
use crate::message::state::UserState;
use crate::tags;
use crate::wire::envelope::Envelope;
use crate::wire::framer::Framer;
use crate::wire::message::{Alive, IndirectPing, Ping, SuspectOrDead};
use crate::wire::push_pull::{PushPull, State};
use crate::wire::{compound, kind, lzw, message};

const PLAIN: Envelope = Envelope { label: String::new(), keyring: None, compress: false };

fn lines(text: &str, protocol: &str) -> Vec<Vec<u8>> {
    let lines = text.lines().filter_map(|line| line.strip_prefix(protocol)?.split_whitespace().nth(2));
    lines
        .map(|hex| (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect())
        .collect()
}

const GOSSIP: &str = include_str!("../tests/golden/gossip.txt");
const LATE_JOIN: &str = include_str!("../tests/golden/latejoin.txt");
const L3MISS: &str = include_str!("../tests/golden/l3miss.txt");

/// Decodes and re-encodes a message. Returns `None` for message types that do not round-trip byte for byte.
fn reencode(message: &[u8]) -> Option<Vec<u8>> {
    let body = &message[1..];
    match message[0] {
        // These do not round-trip: older peers omit the ping source, and Serf's acks carry a network coordinate.
        kind::PING => drop(Ping::decode(body).unwrap()),
        kind::INDIRECT_PING => drop(IndirectPing::decode(body).unwrap()),
        kind::ACK => drop(message::decode_sequence(body).unwrap()),
        kind::NACK => return Some(message::encode_nack(message::decode_sequence(body).unwrap())),
        kind::SUSPECT | kind::DEAD => return Some(SuspectOrDead::decode(body).unwrap().encode(message[0])),
        kind::ALIVE => {
            let alive = Alive::decode(body).unwrap();
            assert!(alive.versions.is_some());
            assert!(alive.port == 7946);
            return Some(alive.encode());
        }
        kind::USER => return Some([&[kind::USER], &reencode_serf_message(body)[..]].concat()),
        other => panic!("message type {other}"),
    }
    None
}

fn reencode_serf_message(message: &[u8]) -> Vec<u8> {
    let body = &message[1..];
    match message[0] {
        inner::LEAVE | inner::JOIN => Intent::decode(message[0] == inner::LEAVE, body).unwrap().encode(),
        inner::USER_EVENT => UserEventMessage::decode(body).unwrap().encode(),
        inner::QUERY | inner::QUERY_RESPONSE | inner::RELAY => message.to_vec(),
        other => panic!("Serf message type {other}"),
    }
}

/// Calls `each` for every UDP message in a capture and returns the message count by type.
fn messages(text: &str, each: &mut dyn FnMut(&[u8])) -> BTreeMap<u8, usize> {
    let mut count = BTreeMap::new();
    for datagram in lines(text, "udp") {
        let message = PLAIN.open_datagram(&datagram).unwrap();
        compound::for_each(&message, &mut |message| {
            *count.entry(message[0]).or_default() += 1;
            each(message);
        })
        .unwrap();
    }
    count
}

#[test]
fn captured_datagrams_reencode_identically() {
    let mut total = BTreeMap::new();
    for text in [GOSSIP, LATE_JOIN, L3MISS] {
        let count = messages(text, &mut |message| {
            if let Some(written) = reencode(message) {
                assert_eq!(
                    written,
                    message,
                    "{:?} {:?}",
                    String::from_utf8_lossy(&written),
                    String::from_utf8_lossy(message)
                );
            }
        });
        for (kind, n) in count {
            *total.entry(kind).or_insert(0) += n;
        }
    }
    for kind in [kind::PING, kind::INDIRECT_PING, kind::ACK, kind::ALIVE, kind::USER, kind::NACK] {
        assert!(total.get(&kind).is_some_and(|n| *n > 0), "no message of type {kind}: {total:?}");
    }
}

#[test]
fn captured_docker_events_decode() {
    let mut events = Vec::new();
    for text in [GOSSIP, L3MISS] {
        messages(text, &mut |message| {
            if let [kind::USER, inner::USER_EVENT, body @ ..] = message {
                let event = UserEventMessage::decode(body).unwrap();
                assert!(event.coalesce);
                events.push((event.name.to_owned(), String::from_utf8(event.payload.to_vec()).unwrap()));
            }
        });
    }
    let (name, payload) = events.iter().find(|(_, payload)| payload.starts_with("join 192.168.0.100 ")).unwrap();
    assert!(name.starts_with("jl 192.168.56.11 "), "{name}");
    assert!(name.split(' ').count() == 4, "{name}");
    assert_eq!(payload, "join 192.168.0.100 255.255.255.0 02:42:c0:a8:00:64");
    assert!(events.iter().any(|(_, payload)| payload.starts_with("leave ")));
}

#[test]
fn captured_push_pulls_round_trip() {
    let mut names = std::collections::BTreeSet::new();
    for text in [GOSSIP, LATE_JOIN] {
        for stream in lines(text, "tcp") {
            let mut framer = Framer::new();
            let mut message = None;
            for chunk in stream.chunks(7) {
                assert!(message.is_none());
                message = framer.feed(&PLAIN, chunk).unwrap();
            }
            let message = message.unwrap();
            if message[0] != kind::PUSH_PULL {
                assert!([kind::PING, kind::ACK].contains(&message[0]));
                continue;
            }
            let exchange = PushPull::decode(&message[1..]).unwrap();
            let state = UserState::decode(exchange.user_state).unwrap();
            assert!(exchange.nodes.iter().any(|node| node.state == State::Alive));
            assert_eq!(PushPull::decode(&exchange.encode()[1..]), Ok(exchange.clone()));
            assert_eq!(UserState::decode(&state.encode()), Ok(state.clone()));
            for node in &exchange.nodes {
                assert!(state.status_times.iter().any(|(name, _)| *name == node.name));
                let tags = tags::decode_tags(node.meta);
                assert!(tags.len() < 8);
                names.insert(node.name.to_owned());
            }
            // The captured message also round-trips through the local LZW encoder.
            assert_eq!(lzw::decompress(&lzw::compress(&message).unwrap()[1..], 1 << 20), Ok(message.clone()));
        }
    }
    assert!(names.len() >= 3, "{names:?}");
}
