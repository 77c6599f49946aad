//! Property tests: every message round-trips, and decoders never panic.

use std::net::{IpAddr, SocketAddr};

use proptest::collection::vec;
use proptest::prelude::*;

use crate::message::event::UserEventMessage;
use crate::message::intent::Intent;
use crate::message::state::{EventsAt, UserState};
use crate::wire::envelope::Envelope;
use crate::wire::framer::Framer;
use crate::wire::keyring::Keyring;
use crate::wire::message::{Alive, IndirectPing, Ping, Source, SuspectOrDead};
use crate::wire::push_pull::{PushPull, RemoteNode, State};
use crate::wire::{compound, framer, kind, message};
use crate::{Seeded, Snapshot};

fn name() -> impl Strategy<Value = String> {
    "[a-zA-Z0-9.éß-]{1,40}"
}

fn ip() -> impl Strategy<Value = IpAddr> {
    prop_oneof![
        any::<[u8; 4]>().prop_map(IpAddr::from),
        any::<[u8; 16]>().prop_map(|octets| IpAddr::from(octets).to_canonical())
    ]
}

fn address() -> impl Strategy<Value = SocketAddr> {
    (ip(), 1u16..).prop_map(|(ip, port)| SocketAddr::new(ip, port))
}

fn bytes() -> impl Strategy<Value = Vec<u8>> {
    vec(any::<u8>(), 0..300)
}

fn state() -> impl Strategy<Value = State> {
    prop_oneof![Just(State::Alive), Just(State::Suspect), Just(State::Dead), Just(State::Left)]
}

fn envelope() -> impl Strategy<Value = Envelope> {
    let keyring = proptest::option::of(prop_oneof![Just(16usize), Just(24), Just(32)]);
    ("[a-z]{0,12}", keyring, any::<bool>()).prop_map(|(label, key, compress)| Envelope {
        label,
        keyring: key.map(|length| Keyring::new(&vec![3; length]).unwrap()),
        compress,
    })
}

proptest! {
    #[test]
    fn probe_messages_round_trip(
        sequence: u32,
        node in name(),
        from in proptest::option::of((address(), name())),
        target in ip(),
        port: u16,
        nack: bool,
    ) {
        let source = from.as_ref().map(|(address, name)| Source { address: *address, name });
        let ping = Ping { sequence, node: &node, source };
        let encoded = ping.encode();
        prop_assert_eq!(Ping::decode(&encoded[1..]), Ok(ping.clone()));
        let request = IndirectPing { sequence, target, port, node: &node, nack, source };
        let encoded = request.encode();
        prop_assert_eq!(IndirectPing::decode(&encoded[1..]), Ok(request.clone()));
        prop_assert_eq!(message::decode_sequence(&message::encode_ack(sequence)[1..]), Ok(sequence));
        prop_assert_eq!(message::decode_sequence(&message::encode_nack(sequence)[1..]), Ok(sequence));
    }

    #[test]
    fn alive_and_dead_messages_round_trip(
        incarnation: u32,
        node in name(),
        from in name(),
        address in ip(),
        port: u16,
        meta in bytes(),
        versions: Option<[u8; 6]>,
    ) {
        let message = SuspectOrDead { incarnation, node: &node, from: &from };
        let encoded = message.encode(kind::DEAD);
        prop_assert_eq!(SuspectOrDead::decode(&encoded[1..]), Ok(message.clone()));
        let alive = Alive { incarnation, node: &node, address, port, meta: &meta, versions };
        let encoded = alive.encode();
        prop_assert_eq!(Alive::decode(&encoded[1..]), Ok(alive.clone()));
    }

    #[test]
    fn intents_and_events_round_trip(
        leave: bool,
        time: u64,
        node in name(),
        prune: bool,
        payload in bytes(),
        coalesce: bool,
    ) {
        let intent = Intent { leave, time, node: &node, prune: prune && leave };
        let encoded = intent.encode();
        prop_assert_eq!(Intent::decode(leave, &encoded[1..]), Ok(intent));
        let event = UserEventMessage { time, name: &node, payload: &payload, coalesce };
        let encoded = event.encode();
        prop_assert_eq!(UserEventMessage::decode(&encoded[1..]), Ok(event));
        let error = message::encode_error(&node);
        prop_assert_eq!(message::decode_error(&error[1..]), Ok(node));
    }

    #[test]
    fn push_pull_round_trips(
        join: bool,
        nodes in vec((name(), ip(), any::<u16>(), bytes(), any::<u32>(), state(),
        any::<Option<[u8; 6]>>()), 0..8),
        times: [u64; 2],
        events in vec((any::<u64>(), vec((name(), bytes()), 0..3)), 0..4),
        envelope in envelope(),
        chunk_size in 1usize..97,
    ) {
        let nodes: Vec<_> = nodes.iter().map(|(name, address, port, meta, incarnation, state, versions)| RemoteNode {
            name, address: *address, port: *port, meta, incarnation: *incarnation, state: *state, versions: *versions,
        }).collect();
        let state = UserState {
            time: times[0],
            status_times: nodes.iter().map(|node| (node.name, times[0])).collect(),
            left: nodes.iter().map(|node| node.name).collect(),
            event_time: times[1],
            events: events.iter().map(|(time, events)| EventsAt {
                time: *time,
                events: events.iter().map(|(name, payload)| (name.as_str(), payload.as_slice())).collect(),
            }).collect(),
        };
        let user_state = state.encode();
        prop_assert_eq!(UserState::decode(&user_state), Ok(state.clone()));
        let exchange = PushPull { join, nodes, user_state: &user_state };
        let message = exchange.encode();
        prop_assert_eq!(PushPull::decode(&message[1..]), Ok(exchange.clone()));
        // The message survives stream framing with any envelope and chunk size.
        let sealed = envelope.seal_stream(&mut Seeded::new(1), message.clone());
        let mut framer = Framer::new();
        let mut got = None;
        for chunk in sealed.chunks(chunk_size) {
            prop_assert!(got.is_none());
            got = framer.feed(&envelope, chunk).unwrap();
        }
        prop_assert_eq!(got, Some(message));
    }

    #[test]
    fn datagrams_round_trip(
        messages in vec(vec(any::<u8>(), 1..200), 1..9),
        envelope in envelope(),
        checksum: bool,
        flip: prop::sample::Index,
    ) {
        // Restrict the type byte to exclude container types such as compound and compressed messages.
        let messages: Vec<Vec<u8>> = messages.into_iter().map(|mut message| { message[0] %= 6; message }).collect();
        let sealed = envelope.seal_datagram(&mut Seeded::new(1), compound::join(&messages), checksum);
        let mut got = Vec::new();
        let opened = envelope.open_datagram(&sealed).unwrap();
        compound::for_each(&opened, &mut |message| got.push(message.to_vec())).unwrap();
        prop_assert_eq!(got, messages);
        if envelope.keyring.is_some() {
            // The encryption version byte after the label is the only unauthenticated byte (memberlist's
            // `security.go`). Flipping it goes undetected if the plaintext happens to end in valid padding.
            let mut changed = sealed.clone();
            let at = flip.index(sealed.len());
            let version = if envelope.label.is_empty() { 0 } else { 2 + envelope.label.len() };
            changed[at] ^= 1;
            prop_assert!(at == version || envelope.open_datagram(&changed).is_err());
        }
    }

    #[test]
    fn decoders_never_panic_on_arbitrary_input(input in vec(any::<u8>(), 0..600)) {
        let _ = Ping::decode(&input);
        let _ = IndirectPing::decode(&input);
        let _ = SuspectOrDead::decode(&input);
        let _ = Alive::decode(&input);
        let _ = PushPull::decode(&input);
        let _ = UserState::decode(&[&[2], &input[..]].concat());
        let _ = Snapshot::decode(&input);
        let _ = framer::user_message(&input);
        let _ = compound::for_each(&input, &mut |_| ());
    }
}
