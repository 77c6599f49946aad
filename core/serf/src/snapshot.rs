//! Snapshots, which preserve known members and Lamport clocks across restarts.

use std::net::SocketAddr;
use std::time::Duration;

use crate::error;
use crate::error::Result;
use crate::member::Status;
use crate::msgpack::{Reader, Writer};
use crate::serf::Serf;
use crate::wire::message;

/// Version of the snapshot format.
const VERSION: u64 = 1;

/// Maximum number of members in a snapshot. One reachable member is enough to rejoin.
const MAX_MEMBERS: usize = 1024;

/// The member addresses and clocks needed to rejoin after a restart.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Snapshot {
    /// Cluster ID, or empty if no secret is configured.
    pub(crate) cluster: String,
    pub(crate) incarnation: u32,
    pub(crate) time: u64,
    pub(crate) event_time: u64,
    /// Names and addresses of the alive and failed members.
    pub(crate) members: Vec<(String, SocketAddr)>,
}

impl Snapshot {
    /// Decodes a snapshot.
    ///
    /// # Errors
    /// Returns [`crate::Error::Malformed`] for corrupt data or an unknown version. It is safe to start without a
    /// snapshot in that case.
    pub fn decode(bytes: &[u8]) -> Result<Self> {
        let mut snapshot = Self::default();
        let mut version = 0;
        Reader(bytes).fields(|key, value| {
            match key {
                b"Version" => version = value.u64()?,
                b"Incarnation" => snapshot.incarnation = value.u32()?,
                b"Clock" => snapshot.time = value.u64()?,
                b"EventClock" => snapshot.event_time = value.u64()?,
                b"Cluster" => value.str()?.clone_into(&mut snapshot.cluster),
                b"Members" => {
                    for index in 0..value.array()? {
                        let member = read_member(value)?;
                        if index < MAX_MEMBERS {
                            snapshot.members.push(member);
                        }
                    }
                }
                _ => value.skip()?,
            }
            Ok(())
        })?;

        if version != VERSION {
            return error::malformed("snapshot: unknown version");
        }
        Ok(snapshot)
    }

    /// Encodes the snapshot as MessagePack.
    pub fn encode(&self) -> Vec<u8> {
        let mut writer = Writer::default();
        writer.map(6);
        writer.str("Cluster").str(&self.cluster);
        writer.str("Version").uint(VERSION);
        writer.str("Incarnation").uint(self.incarnation.into());
        writer.str("Clock").uint(self.time);
        writer.str("EventClock").uint(self.event_time);

        writer.str("Members").array(self.members.len());
        for (name, address) in &self.members {
            writer.map(3);
            writer.str("Name").str(name);
            writer.str("Addr");
            message::write_ip(&mut writer, address.ip());
            writer.str("Port").uint(address.port().into());
        }
        writer.0
    }

    /// Returns the name and address of each saved member.
    pub fn members(&self) -> impl Iterator<Item = (&str, SocketAddr)> {
        self.members.iter().map(|(name, address)| (name.as_str(), *address))
    }
}

fn read_member(value: &mut Reader<'_>) -> Result<(String, SocketAddr)> {
    let mut name = "";
    let mut address = &[][..];
    let mut port = 0;
    value.fields(|key, value| {
        match key {
            b"Name" => name = value.str()?,
            b"Addr" => address = value.raw()?,
            b"Port" => port = value.u16()?,
            _ => value.skip()?,
        }
        Ok(())
    })?;

    Ok((name.to_owned(), SocketAddr::new(message::ip(address)?, port)))
}

impl Serf {
    /// Returns the state to persist for the next start.
    pub fn snapshot(&self) -> Snapshot {
        let mut known: Vec<_> = self
            .members
            .iter()
            .filter(|(name, _)| **name != self.swim.name)
            .filter(|(_, record)| matches!(record.status, Status::Alive | Status::Failed))
            .collect();
        // List authenticated and alive members first, because they are the most likely to be reachable.
        known.sort_by_key(|(name, record)| (!self.is_host(name), record.status, (*name).clone()));
        known.truncate(MAX_MEMBERS);

        Snapshot {
            cluster: self.cluster(),
            incarnation: self.swim.incarnation(),
            time: self.clock.time(),
            event_time: self.event_clock.time(),
            members: known.into_iter().map(|(name, record)| (name.to_string(), record.address)).collect(),
        }
    }

    /// Returns a value that changes when the snapshot needs to be saved again.
    pub fn snapshot_revision(&self) -> (u64, u64, u32) {
        (self.revision, self.clock.time(), self.swim.incarnation())
    }

    fn cluster(&self) -> String {
        self.config.secret.as_ref().map(crate::Secret::cluster).unwrap_or_default()
    }

    /// Restores the clocks and starts rejoining. Ignores a snapshot from a different cluster.
    pub(crate) fn restore(&mut self, now: Duration, snapshot: &Snapshot) {
        if snapshot.cluster != self.cluster() {
            return;
        }

        self.clock.restore(snapshot.time);
        self.event_clock.restore(snapshot.event_time);

        // Do not redeliver events from before the restart.
        self.event_buffer.raise_min_time(snapshot.event_time.min(self.event_clock.time()));

        self.rejoin = snapshot
            .members
            .iter()
            .filter(|(name, address)| **name != *self.swim.name && *address != self.config.advertise)
            .map(|(_, address)| *address)
            .collect();
        self.rejoin_next(now);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn snapshot_round_trips(cluster: String, incarnation: u32, time: u64, event_time: u64,
            names: Vec<String>, v4: [u8; 4], v6: [u8; 16], port: u16) {
            let v6 = std::net::IpAddr::from(v6).to_canonical();
            let members = names
                .into_iter()
                .enumerate()
                .map(|(at, name)| (name, SocketAddr::new(if at % 2 == 0 { v4.into() } else { v6 }, port)))
                .collect();
            let snapshot = Snapshot { cluster, incarnation, time, event_time, members };
            prop_assert_eq!(Snapshot::decode(&snapshot.encode()), Ok(snapshot));
        }

        #[test]
        fn decode_never_panics_on_arbitrary_input(bytes: Vec<u8>) {
            let _ = Snapshot::decode(&bytes);
        }
    }
}
