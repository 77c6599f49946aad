//! Fuzzes Serf with datagrams, streams, snapshots and keyring files.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use serf::{Config, Event, Keyring, Secret, Seeded, Serf, Snapshot, StreamAction, decode_tags, encode_tags};

use crate::message::{assert_one_line, check_message};

const fn host(n: u8) -> SocketAddr {
    SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::new(192, 168, 56, n)), 7946)
}

fn member(key: Option<Keyring>, snapshot: Option<&Snapshot>) -> Option<Serf> {
    let config = Config { keyring: key, max_members: 64, ..Config::new("host1", host(11)) };
    Serf::new(Duration::ZERO, config, Box::new(Seeded::new(1)), snapshot).ok()
}

/// Runs a member for up to one simulated minute and checks that its output and state stay bounded.
fn drain(serf: &mut Serf) {
    let mut now = Duration::ZERO;
    let mut sent = 0;
    for _ in 0..200 {
        while let Some(datagram) = serf.poll_transmit() {
            sent += 1;
            assert!(datagram.bytes.len() <= 1 << 16);
            assert!(datagram.to.port() != 0);
        }
        while let Some(action) = serf.poll_stream() {
            if let StreamAction::Connect { id, .. } = action {
                serf.handle_stream_closed(now, id, Some("connection refused"));
            }
        }
        while let Some(event) = serf.poll_event() {
            check_event(&event);
        }
        match serf.poll_timeout() {
            Some(next) if next <= Duration::from_secs(60) => now = now.max(next),
            _ => break,
        }
        serf.handle_timeout(now);
    }
    assert!(sent < 10_000, "too many datagrams sent: {sent}");
    assert!(serf.members().len() <= 128);
    let snapshot = serf.snapshot();
    assert_eq!(Snapshot::decode(&snapshot.encode()), Ok(snapshot));
}

fn check_event(event: &Event) {
    match event {
        Event::Member { member, .. } => {
            assert_one_line(&member.name);
        }
        Event::Joined { result: Err(reason), .. } => check_message(reason),
        _ => {}
    }
}

/// Delivers the input to a member as an unencrypted datagram.
pub(super) fn datagram(input: &[u8]) {
    let Some(mut serf) = member(None, None) else { return };
    serf.handle_datagram(Duration::ZERO, host(12), input);
    // A duplicate datagram must not add members.
    let members = serf.members();
    serf.handle_datagram(Duration::ZERO, host(12), input);
    assert_eq!(serf.members().len(), members.len());
    drain(&mut serf);
}

/// Checks that a member with encryption enabled ignores datagrams and streams sent without the key.
pub(super) fn encrypted(input: &[u8]) {
    let Some(mut serf) = Keyring::new(&[7; 16]).ok().and_then(|key| member(Some(key), None)) else { return };
    serf.handle_datagram(Duration::ZERO, host(12), input);
    let stats = serf.stats();
    assert!(stats.rejected == 1, "{stats:?}");
    assert!(stats.alive == 1, "{stats:?}");
    assert!(stats.datagrams_out == 0, "{stats:?}");
    if let Some(id) = serf.handle_stream_accepted(Duration::ZERO, host(12)) {
        serf.handle_stream_data(Duration::ZERO, id, input);
        assert_eq!((serf.members().len(), serf.stats().exchanges), (1, 0));
    }
    drain(&mut serf);
}

/// Two hosts that share a secret, connected by a simulated network.
struct Pair {
    hosts: [Serf; 2],
    now: Duration,
    received: [Vec<String>; 2],
}

impl Pair {
    fn new() -> Option<Self> {
        let start = |n: u8| {
            let secret = Some(Secret::new([9; 32]));
            let config = Config { secret, max_members: 64, ..Config::new(format!("host{n}"), host(10 + n)) };
            Serf::new(Duration::ZERO, config, Box::new(Seeded::new(n.into())), None).ok()
        };
        let mut pair = Self { hosts: [start(1)?, start(2)?], now: Duration::ZERO, received: Default::default() };
        pair.join();
        Some(pair)
    }

    /// Makes each host join the other, as the daemon does when a host is missing.
    fn join(&mut self) {
        for (n, other) in [(0, host(12)), (1, host(11))] {
            self.hosts[n].join(self.now, &[other]);
            self.run(Duration::from_millis(500));
        }
    }

    /// Advances the simulation by `time`, delivering datagrams and stream data instantly.
    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            for n in 0..2 {
                self.deliver(n);
            }
            let next = self.hosts.iter().filter_map(Serf::poll_timeout).min();
            match next.filter(|next| *next <= end) {
                Some(next) => self.now = self.now.max(next),
                None => break,
            }
            let now = self.now;
            for serf in &mut self.hosts {
                serf.handle_timeout(now);
            }
        }
        self.now = end;
    }

    fn deliver(&mut self, n: usize) {
        let addresses = [host(11), host(12)];
        let now = self.now;
        while let Some(datagram) = self.hosts[n].poll_transmit() {
            if datagram.to == addresses[1 - n] {
                self.hosts[1 - n].handle_datagram(now, addresses[n], &datagram.bytes);
            }
        }
        while let Some(event) = self.hosts[n].poll_event() {
            if let Event::User(event) = event {
                self.received[n].push(event.name);
            }
        }
        while let Some(action) = self.hosts[n].poll_stream() {
            let StreamAction::Connect { id, to } = action else { continue };
            if to != addresses[1 - n] {
                self.hosts[n].handle_stream_closed(now, id, Some("connection refused"));
                continue;
            }
            self.hosts[n].handle_stream_connected(now, id);
            let Some(StreamAction::Send { bytes, .. }) = self.hosts[n].poll_stream() else { continue };
            let Some(theirs) = self.hosts[1 - n].handle_stream_accepted(now, addresses[n]) else { continue };
            self.hosts[1 - n].handle_stream_data(now, theirs, &bytes);
            while let Some(answer) = self.hosts[1 - n].poll_stream() {
                if let StreamAction::Send { id: on, bytes } = answer
                    && on == theirs
                {
                    self.hosts[n].handle_stream_data(now, id, &bytes);
                }
            }
        }
    }
}

/// Checks that a datagram forged without the secret cannot break membership or event delivery between two hosts.
pub(super) fn forged(input: &[u8]) {
    let Some(mut pair) = Pair::new() else { return };
    let members = |pair: &Pair| pair.hosts[0].is_host("host2") && pair.hosts[1].is_host("host1");
    assert!(members(&pair), "{:?}", pair.hosts[0].members());
    let now = pair.now;
    pair.hosts[0].handle_datagram(now, host(66), input);
    assert!(members(&pair), "wrong membership immediately after the input: {:?}", pair.hosts[0].members());
    pair.run(Duration::from_secs(2));
    pair.join();
    for n in 0..2 {
        let name = format!("authentic event from {n}");
        let now = pair.now;
        assert!(pair.hosts[n].user_event(now, &name, b"", false).is_ok());
        pair.run(Duration::from_secs(1));
        assert!(pair.received[1 - n].contains(&name), "event from host {n} was not received");
    }
    assert!(members(&pair), "wrong final membership: {:?}", pair.hosts[0].members());
}

/// Delivers the input on a stream. The first byte selects the connection's direction and the chunk size.
pub(super) fn stream(input: &[u8]) {
    let Some((&first, bytes)) = input.split_first() else { return };
    let Some(mut serf) = member(None, None) else { return };
    let id = if first & 1 == 0 {
        serf.handle_stream_accepted(Duration::ZERO, host(12))
    } else {
        serf.join(Duration::ZERO, &[host(12)]);
        let id = serf.poll_stream().and_then(|action| match action {
            StreamAction::Connect { id, .. } => Some(id),
            _ => None,
        });
        id.inspect(|id| serf.handle_stream_connected(Duration::ZERO, *id))
    };
    let Some(id) = id else { return };
    for piece in bytes.chunks(usize::from(first >> 2) * 16 + 1) {
        serf.handle_stream_data(Duration::ZERO, id, piece);
    }
    serf.handle_stream_closed(Duration::ZERO, id, None);
    drain(&mut serf);
}

/// Checks that a valid snapshot round-trips and that a member can run from it.
pub(super) fn snapshot(input: &[u8]) {
    match Snapshot::decode(input) {
        Err(error) => check_message(error),
        Ok(snapshot) => {
            assert_eq!(Snapshot::decode(&snapshot.encode()).as_ref(), Ok(&snapshot));
            if let Some(mut serf) = member(None, Some(&snapshot)) {
                drain(&mut serf);
            }
        }
    }
}

/// Checks that a member's tags round-trip.
pub(super) fn tags(input: &[u8]) {
    let tags = decode_tags(input);
    match encode_tags(&tags) {
        Ok(meta) => assert_eq!(decode_tags(&meta), tags),
        Err(error) => check_message(error),
    }
}

/// Checks that a member can start with any valid keyring file.
pub(super) fn keyring(input: &[u8]) {
    match ::serf_net::fuzzing::keyring(input) {
        Err(error) => check_message(error),
        Ok(None) => {}
        Ok(Some(keyring)) => {
            assert!(member(Some(keyring), None).is_some());
        }
    }
}
