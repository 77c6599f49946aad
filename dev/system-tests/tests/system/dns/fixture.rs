//! Upstream DNS servers with scripted faults, and a minimal client.

use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use testkit::Host;

/// How an upstream server behaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Behavior {
    Normal,
    /// Drops every query.
    Silent,
    /// Responds after this many milliseconds.
    Slow(u64),
    /// Responds to every query with this response code.
    Code(u8),
    /// Sets the TC bit in every UDP response.
    Truncates,
    /// Drops every UDP query.
    TcpOnly,
}

pub(super) const SERVFAIL: Behavior = Behavior::Code(2);
pub(super) const NXDOMAIN: Behavior = Behavior::Code(3);
pub(super) const REFUSED: Behavior = Behavior::Code(5);

/// The names that exist, in addition to everything below `wild.test`. Queries below `dead.test` are dropped.
const ZONE: [&str; 6] =
    ["www.example.test", "dc.local", "nas.home.test", "nas.internal", "tv.lan.internal", "db.corp.internal"];

/// An upstream server whose names resolve to 203.0.113.N and 2001:db8::N. It stops when dropped.
pub(crate) struct Upstream(Arc<State>);

struct State {
    number: u8,
    behavior: Mutex<Behavior>,
    /// The name and the source address of each query.
    queried: Mutex<Vec<(String, IpAddr)>>,
}

impl Upstream {
    /// Starts a server on port 53 of `address`, which can have a numeric zone ID.
    pub(crate) fn start(host: &Host, address: &str, number: u8, behavior: Behavior) -> Self {
        let at = if address.contains(':') { format!("[{address}]:53") } else { format!("{address}:53") };
        let at: SocketAddr = at.parse().unwrap();
        let (udp, tcp) = host.enter(|| (UdpSocket::bind(at).unwrap(), TcpListener::bind(at).unwrap())).unwrap();
        let state = Arc::new(State { number, behavior: Mutex::new(behavior), queried: Mutex::default() });
        let for_udp = Arc::downgrade(&state);
        let for_tcp = Arc::downgrade(&state);
        thread::spawn(move || serve_udp(Arc::new(udp), &for_udp));
        thread::spawn(move || {
            for (stream, state) in tcp.incoming().flatten().map_while(|stream| Some((stream, for_tcp.upgrade()?))) {
                thread::spawn(move || serve_connection(stream, &state));
            }
        });
        Self(state)
    }

    pub(super) fn set(&self, behavior: Behavior) {
        *self.0.behavior.lock() = behavior;
    }

    /// Returns the number of queries for names that contain `part`.
    pub(super) fn queries(&self, part: &str) -> usize {
        self.0.queried.lock().iter().filter(|(name, _)| name.contains(part)).count()
    }

    /// Returns the source address of the latest query for `name`.
    pub(super) fn client(&self, name: &str) -> Option<IpAddr> {
        self.0.queried.lock().iter().rfind(|(queried, _)| queried == name).map(|(_, from)| *from)
    }

    /// Returns the number of queries that arrived before the first one for `name`.
    pub(super) fn position(&self, name: &str) -> Option<usize> {
        self.0.queried.lock().iter().position(|(queried, _)| queried == name)
    }
}

fn serve_udp(socket: Arc<UdpSocket>, state: &Weak<State>) -> Option<()> {
    let mut buffer = [0; 1500];
    loop {
        let (length, from) = socket.recv_from(&mut buffer).ok()?;
        let Some((delay, response)) = state.upgrade()?.respond(&buffer[..length], from.ip(), false) else { continue };
        let socket = Arc::clone(&socket);
        thread::spawn(move || {
            thread::sleep(delay);
            socket.send_to(&response, from)
        });
    }
}

fn serve_connection(mut stream: TcpStream, state: &State) -> Option<()> {
    loop {
        let mut length = [0; 2];
        stream.read_exact(&mut length).ok()?;
        let mut query = vec![0; u16::from_be_bytes(length).into()];
        stream.read_exact(&mut query).ok()?;
        let (delay, response) = state.respond(&query, stream.peer_addr().ok()?.ip(), true)?;
        thread::sleep(delay);
        stream.write_all(&[&(response.len() as u16).to_be_bytes(), &response[..]].concat()).ok()?;
    }
}

impl State {
    /// Returns the response to `query`, and how long to delay it.
    fn respond(&self, query: &[u8], from: IpAddr, tcp: bool) -> Option<(Duration, Vec<u8>)> {
        let mut labels = Vec::new();
        let mut at = 12;
        while let length @ 1.. = usize::from(query[at]) {
            labels.push(String::from_utf8_lossy(&query[at + 1..=at + length]));
            at += 1 + length;
        }
        let name = labels.join(".");
        let kind = query[at + 2];
        // Do not record the background probes, which ask for the root.
        if !name.is_empty() {
            self.queried.lock().push((name.clone(), from));
        }
        let exists = ZONE.contains(&name.as_str()) || name.ends_with(".wild.test");
        let (behavior, mut flags) = (*self.behavior.lock(), [0x81, if exists { 0x80 } else { 0x83 }]);
        match behavior {
            _ if name.ends_with(".dead.test") => return None,
            Behavior::Silent => return None,
            Behavior::TcpOnly if !tcp => return None,
            Behavior::Truncates if !tcp => flags = [0x83, 0x80],
            Behavior::Code(code) => flags[1] = 0x80 | code,
            _ => {}
        }
        let data = match (flags, kind) {
            ([0x81, 0x80], 1) => vec![203, 0, 113, self.number],
            ([0x81, 0x80], 28) => [&[0x20, 1, 0xd, 0xb8][..], &[0; 11], &[self.number]].concat(),
            _ => Vec::new(),
        };
        let counts = [0, 1, 0, u8::from(!data.is_empty()), 0, 0, 0, 0];
        let mut response = [&query[..2], &flags, &counts, &query[12..at + 5]].concat();
        if !data.is_empty() {
            response.extend([0xc0, 12, 0, kind, 0, 1, 0, 0, 0, 5, 0, data.len() as u8].into_iter().chain(data));
        }
        Some((Duration::from_millis(if let Behavior::Slow(delay) = behavior { delay } else { 0 }), response))
    }
}

/// Encodes a query for the A records of `name`.
pub(super) fn query(name: &str) -> Vec<u8> {
    let labels = name.split('.').flat_map(|label| [label.len() as u8].into_iter().chain(label.bytes()));
    [0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0].into_iter().chain(labels).chain([0, 0, 1, 0, 1]).collect()
}

/// Returns the first address that `getent` printed, or an empty string.
pub(super) fn first_address(output: &testkit::Output) -> String {
    output.stdout.split_whitespace().next().unwrap_or_default().to_owned()
}
