//! Creates and trims the flow tables of isolated ports, or takes them over from an earlier program. See bpf/flows.h.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::os::fd::AsRawFd;

use aya::maps::MapInfo;
use model::PortProtocol;
use plan::port_filter::Attachment;

use super::Failure;
use super::syscall::Map;
use crate::Connection;

/// The most entries in each of a port's two trees. An entry takes about 200 bytes while it exists.
const CAPACITY: u32 = 32768;
/// The entries of a port's spare table, which take 64 KiB in advance.
const SPARE_CAPACITY: u32 = 512;

/// The sizes of `struct flow_key` and `struct flow`, in bytes.
const KEY_SIZE: usize = 44;
const VALUE_SIZE: usize = 16;

// The states and lifetimes of flows.h, and the directions of maps.h.
const HAS_REPLY: u16 = 1;
const ESTABLISHED: u16 = 3;
const STREAM_LIFETIME: u32 = 120;
const CONNECTION_LIFETIME: u32 = 5 * 24 * 3600;
const INGRESS: u16 = 0;
const EGRESS: u16 = 1;

/// A program's maps, by name.
type Maps = BTreeMap<String, Map>;

/// One of the tables of a port.
#[derive(Clone, Copy)]
enum Table {
    Spare,
    OtherFlows,
    Connections,
}

impl Table {
    /// The program closes a port until it has both trees, so the spare table comes first.
    const ALL: [Self; 3] = [Self::Spare, Self::OtherFlows, Self::Connections];

    /// Returns the map of maps that has this table of `port`, and its key there.
    fn slot(self, maps: &Maps, port: u16) -> io::Result<(&Map, [u8; 4])> {
        let port = u32::from(port);
        let (name, key) = match self {
            Self::Spare => ("spare_tables2", port),
            Self::OtherFlows => ("flow_tables2", 2 * port),
            Self::Connections => ("flow_tables2", 2 * port + 1),
        };
        let tables = maps.get(name).ok_or_else(|| io::Error::other("the program has other flow tables"))?;
        Ok((tables, key.to_ne_bytes()))
    }

    fn create(self) -> io::Result<Map> {
        match self {
            Self::Spare => Map::create_lru(KEY_SIZE, VALUE_SIZE, SPARE_CAPACITY),
            Self::OtherFlows | Self::Connections => Map::create_tree(KEY_SIZE, VALUE_SIZE, CAPACITY),
        }
    }

    fn open(self, maps: &Maps, port: u16) -> io::Result<Map> {
        let (tables, key) = self.slot(maps, port)?;
        let id = u32::from_ne_bytes(tables.get(&key)?);
        Map::open(&MapInfo::from_id(id).map_err(io::Error::other)?)
    }
}

/// Gives `port` the tables that `provide` returns, or none if that fails.
fn install(maps: &Maps, port: u16, provide: impl Fn(Table) -> io::Result<Map>) -> io::Result<()> {
    let provided = Table::ALL.into_iter().map(provide).collect::<io::Result<Vec<Map>>>()?;
    for (table, map) in Table::ALL.into_iter().zip(&provided) {
        let (tables, key) = table.slot(maps, port)?;
        if let Err(error) = tables.put(&key, &map.descriptor().as_raw_fd().to_ne_bytes()) {
            delete(maps, port)?;
            return Err(error);
        }
    }
    Ok(())
}

/// Gives `port` empty tables.
pub(super) fn create(maps: &Maps, port: u16) -> io::Result<()> {
    install(maps, port, Table::create)
}

/// Gives `port` the tables of its `predecessor`. Fails if that has none, or if their layout differs.
pub(super) fn inherit(maps: &Maps, port: u16, predecessor: Attachment) -> Result<(), Failure> {
    let mut programs = aya::programs::loaded_programs().flatten();
    let program = programs.find(|program| program.id() == predecessor.program).ok_or("the program is gone")?;
    let earlier = super::open_maps(&program)?;
    Ok(install(maps, port, |table| table.open(&earlier, predecessor.port))?)
}

/// Deletes the tables of `port`, unless another program shares them.
pub(super) fn delete(maps: &Maps, port: u16) -> io::Result<()> {
    for table in Table::ALL {
        let (tables, key) = table.slot(maps, port)?;
        tables.delete(&key)?;
    }
    Ok(())
}

/// Adds or replaces the flows of `connections` in the tables of `port`, as far as they fit.
pub(super) fn add(maps: &Maps, port: u16, connections: &[Connection]) -> io::Result<()> {
    let established = Table::Connections.open(maps, port)?;
    let others = Table::OtherFlows.open(maps, port)?;
    for connection in connections {
        let added = if connection.protocol == PortProtocol::Tcp {
            established.put(&key(connection), &flow(connection, ESTABLISHED, CONNECTION_LIFETIME))
        } else {
            others.put(&key(connection), &flow(connection, HAS_REPLY, STREAM_LIFETIME))
        };
        match added {
            Err(error) if error.raw_os_error() == Some(libc::ENOSPC) => {}
            added => added?,
        }
    }
    Ok(())
}

/// Deletes the expired flows of `port`, and makes room for new ones. Returns the number of deleted flows.
pub(super) fn trim(maps: &Maps, port: u16) -> io::Result<usize> {
    let others = trim_tree(&Table::OtherFlows.open(maps, port)?, 8192)?;
    let connections = trim_tree(&Table::Connections.open(maps, port)?, 16384)?;
    Ok(others + connections)
}

/// Deletes the flows that have expired, and those that were idle for longer than the `kept` most recent ones.
fn trim_tree(tree: &Map, kept: usize) -> io::Result<usize> {
    let now = current_time();
    let flows = read_all(tree)?;
    let mut uses: Vec<u32> = flows.values().filter(|age| !age.has_expired(now)).map(|age| age.last_use).collect();
    uses.sort_unstable();
    let oldest_kept = uses.len().checked_sub(kept).and_then(|first| uses.get(first)).copied().unwrap_or(0);

    let is_stale = |age: Age| age.has_expired(now) || age.last_use < oldest_kept;
    let mut deleted = 0;
    for (key, age) in &flows {
        // A packet may have used the flow since it was read.
        if is_stale(*age) && read_age(tree, key)?.is_some_and(is_stale) {
            tree.delete(key)?;
            deleted += 1;
        }
    }
    Ok(deleted)
}

/// The first two fields of a `struct flow`.
#[derive(Clone, Copy)]
struct Age {
    last_use: u32,
    lifetime: u32,
}

impl Age {
    fn has_expired(self, now: u32) -> bool {
        self.last_use.saturating_add(self.lifetime) < now
    }
}

/// Reads the flows of a tree that the program may be changing, by key. The result can lack some of them.
fn read_all(tree: &Map) -> io::Result<BTreeMap<Vec<u8>, Age>> {
    let mut flows = BTreeMap::new();
    let mut previous: Option<Vec<u8>> = None;
    // The kernel starts over if the program deletes the previous key.
    for _ in 0..2 * CAPACITY {
        let Some(key) = tree.next_key(previous.as_deref())? else { break };
        if let Some(age) = read_age(tree, &key)? {
            flows.insert(key.clone(), age);
        }
        previous = Some(key);
    }
    Ok(flows)
}

fn read_age(tree: &Map, key: &[u8]) -> io::Result<Option<Age>> {
    let [a, b, c, d, e, f, g, h, ..] = match tree.get::<VALUE_SIZE>(key) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        value => value?,
    };
    Ok(Some(Age { last_use: u32::from_ne_bytes([a, b, c, d]), lifetime: u32::from_ne_bytes([e, f, g, h]) }))
}

/// Encodes a `struct flow_key`.
fn key(Connection { protocol, own, peer, .. }: &Connection) -> Vec<u8> {
    let bits = 8 * (KEY_SIZE - size_of::<u32>()) as u32;
    let version: u16 = if own.is_ipv4() { 4 } else { 6 };
    let mut key = bits.to_ne_bytes().to_vec();
    key.extend(own.port().to_be_bytes());
    key.extend(peer.port().to_be_bytes());
    key.extend(version.to_ne_bytes());
    key.extend(u16::from(protocol.number()).to_ne_bytes());

    for end in [own, peer] {
        match end.ip() {
            IpAddr::V4(address) => key.extend(address.octets().into_iter().chain([0; 12])),
            IpAddr::V6(address) => key.extend(address.octets()),
        }
    }
    key
}

/// Encodes a `struct flow`. Its next packet fills in the peer.
fn flow(connection: &Connection, state: u16, lifetime: u32) -> Vec<u8> {
    let opened = if connection.is_inbound { INGRESS } else { EGRESS };
    let words = [current_time(), lifetime, 0].map(u32::to_ne_bytes).concat();
    [&words[..], &opened.to_ne_bytes(), &state.to_ne_bytes()].concat()
}

/// Reads the program's clock, which counts units of 2^30 ns.
fn current_time() -> u32 {
    let mut now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the pointer is valid. The call cannot fail for this clock.
    unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC, &raw mut now) };
    ((now.tv_sec * 1_000_000_000 + now.tv_nsec) >> 30) as u32
}
