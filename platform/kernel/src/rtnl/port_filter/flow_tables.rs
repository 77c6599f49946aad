//! Creates the flow tables of isolated ports, or takes them over from an earlier program. See bpf/flows.h.

use std::io;
use std::os::fd::AsRawFd;

use aya::maps::MapInfo;
use plan::port_filter::Attachment;

use super::Failure;
use super::syscall::Map;

/// The name of the map that has the tables.
pub(super) const NAME: &str = "flow_tables1";

/// The number of entries in a port's table of other flows, and in that of its established TCP connections. The kernel
/// allocates about 120 bytes for each in advance.
const CAPACITIES: [u32; 2] = [8192, 16384];
const CONNECTIONS: usize = 1;

/// The sizes of `struct flow_key` and `struct flow`, in bytes.
const KEY_SIZE: usize = 40;
const VALUE_SIZE: usize = 12;

/// How long the program guesses the direction of connections that are older than their table, in seconds.
const GUESSING_TIME: u32 = 600;

fn slot(port: u16, table: usize) -> [u8; 4] {
    (u32::from(port) * CAPACITIES.len() as u32 + table as u32).to_ne_bytes()
}

fn insert(tables: &Map, port: u16, position: usize, table: &Map) -> io::Result<()> {
    tables.put(&slot(port, position), &table.descriptor().as_raw_fd().to_ne_bytes())
}

/// Gives `port` empty tables.
pub(super) fn create(tables: &Map, port: u16, has_connections: bool) -> io::Result<()> {
    // Allocate all tables first, because the caller does not delete those of a port for which this failed.
    let mut created = Vec::new();
    for (position, capacity) in CAPACITIES.into_iter().enumerate() {
        let table = Map::create_lru(KEY_SIZE, VALUE_SIZE, capacity)?;
        if has_connections && position == CONNECTIONS {
            // See `looks_like_old_reply`.
            let mut marker = [0; VALUE_SIZE];
            marker[..4].copy_from_slice(&(current_time() + GUESSING_TIME).to_ne_bytes());
            table.put(&[0; KEY_SIZE], &marker)?;
        }
        created.push(table);
    }

    for (position, table) in created.iter().enumerate() {
        insert(tables, port, position, table)?;
    }
    Ok(())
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
        let id = u32::from_ne_bytes(earlier.get(&slot(predecessor.port, position))?);
        insert(tables, port, position, &Map::open(&MapInfo::from_id(id)?)?)?;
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
