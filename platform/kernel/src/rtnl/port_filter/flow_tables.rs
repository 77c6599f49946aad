//! Creates the flow tables of isolated ports, or takes them over from an earlier program. See bpf/flows.h.

use std::io;
use std::net::IpAddr;
use std::os::fd::AsRawFd;

use aya::maps::MapInfo;
use model::PortProtocol;
use plan::port_filter::Attachment;

use super::Failure;
use super::syscall::Map;
use crate::Connection;

/// The name of the map that has the tables.
pub(super) const NAME: &str = "flow_tables1";

/// The number of entries in a port's table of other flows, and in that of its established TCP connections. The kernel
/// allocates about 120 bytes for each in advance.
const CAPACITIES: [u32; 2] = [8192, 16384];
const OTHER_FLOWS: usize = 0;
const CONNECTIONS: usize = 1;

/// The sizes of `struct flow_key` and `struct flow`, in bytes.
const KEY_SIZE: usize = 40;
const VALUE_SIZE: usize = 12;

// The states and lifetimes of flows.h, and the directions of maps.h.
const HAS_REPLY: u16 = 1;
const ESTABLISHED: u16 = 3;
const STREAM_LIFETIME: u32 = 120;
const CONNECTION_LIFETIME: u32 = 5 * 24 * 3600;
const INGRESS: u16 = 0;
const EGRESS: u16 = 1;

fn slot(port: u16, table: usize) -> [u8; 4] {
    (u32::from(port) * CAPACITIES.len() as u32 + table as u32).to_ne_bytes()
}

fn insert(tables: &Map, port: u16, position: usize, table: &Map) -> io::Result<()> {
    tables.put(&slot(port, position), &table.descriptor().as_raw_fd().to_ne_bytes())
}

/// Gives `port` empty tables.
pub(super) fn create(tables: &Map, port: u16) -> io::Result<()> {
    // Allocate all tables first, because the caller does not delete those of a port for which this failed.
    let mut created = Vec::new();
    for capacity in CAPACITIES {
        created.push(Map::create_lru(KEY_SIZE, VALUE_SIZE, capacity)?);
    }

    for (position, table) in created.iter().enumerate() {
        insert(tables, port, position, table)?;
    }
    Ok(())
}

fn open(tables: &Map, port: u16, position: usize) -> io::Result<Map> {
    let id = u32::from_ne_bytes(tables.get(&slot(port, position))?);
    Map::open(&MapInfo::from_id(id).map_err(io::Error::other)?)
}

/// Adds or replaces the flows of `connections` in the tables of `port`.
pub(super) fn add(tables: &Map, port: u16, connections: &[Connection]) -> io::Result<()> {
    let established = open(tables, port, CONNECTIONS)?;
    let others = open(tables, port, OTHER_FLOWS)?;
    for connection in connections {
        if connection.protocol == PortProtocol::Tcp {
            established.put(&key(connection), &flow(connection, ESTABLISHED, CONNECTION_LIFETIME))?;
        } else {
            others.put(&key(connection), &flow(connection, HAS_REPLY, STREAM_LIFETIME))?;
        }
    }
    Ok(())
}

/// Encodes a `struct flow_key`.
fn key(Connection { protocol, own, peer, .. }: &Connection) -> Vec<u8> {
    let mut key = Vec::new();
    for end in [own, peer] {
        match end.ip() {
            IpAddr::V4(address) => key.extend(address.octets().into_iter().chain([0; 12])),
            IpAddr::V6(address) => key.extend(address.octets()),
        }
    }

    let version: u16 = if own.is_ipv4() { 4 } else { 6 };
    key.extend(own.port().to_be_bytes());
    key.extend(peer.port().to_be_bytes());
    key.extend(version.to_ne_bytes());
    key.extend(u16::from(protocol.number()).to_ne_bytes());
    key
}

/// Encodes a `struct flow`. Its next packet fills in the peer.
fn flow(connection: &Connection, state: u16, lifetime: u32) -> Vec<u8> {
    let expiry = current_time() + lifetime;
    let opened = if connection.is_inbound { INGRESS } else { EGRESS };
    [&expiry.to_ne_bytes()[..], &[0; 4], &opened.to_ne_bytes(), &state.to_ne_bytes()].concat()
}

/// Reads the program's clock, which counts units of 2^30 ns.
fn current_time() -> u32 {
    let mut now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the pointer is valid. The call cannot fail for this clock.
    unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC, &raw mut now) };
    ((now.tv_sec * 1_000_000_000 + now.tv_nsec) >> 30) as u32
}

/// Gives `port` the tables of its `predecessor`. Fails if that has none, or if their layout differs.
pub(super) fn inherit(tables: &Map, port: u16, predecessor: Attachment) -> Result<(), Failure> {
    let mut programs = aya::programs::loaded_programs().flatten();
    let program = programs.find(|program| program.id() == predecessor.program).ok_or("the program is gone")?;
    let earlier = super::open_maps(&program)?.remove(NAME).ok_or("the program has other flow tables")?;

    for position in 0..CAPACITIES.len() {
        insert(tables, port, position, &open(&earlier, predecessor.port, position)?)?;
    }
    Ok(())
}

/// Deletes the tables of `port`, unless another program shares them.
pub(super) fn delete(tables: &Map, port: u16) -> io::Result<()> {
    for position in 0..CAPACITIES.len() {
        tables.delete(&slot(port, position))?;
    }
    Ok(())
}
