//! Implements [`Multicast`] for the running kernel.

mod entries;
mod rules;
mod sockets;

pub(super) use sockets::SnoopSockets;

use super::Rtnl;
use super::socket::{NetlinkError, Socket};
use crate::{Error, Multicast, SandboxPath, Snooped};
use model::{NamespaceId, view::MulticastMode};
use plan::multicast::{Entry, EntryOp, OTHER_GROUPS, is_flooded};
use std::{collections::BTreeSet, net::IpAddr, time::Duration};

/// Returns the entries by which the overlay in the calling thread's namespace copies a packet to a broadcast or
/// multicast address (`vxlan_mdb_entry_skb_get` in drivers/net/vxlan/vxlan_mdb.c).
///
/// # Errors
/// Fails if the namespace has no VXLAN device, or if its tables cannot be read.
pub fn entries_for(destination: IpAddr) -> Result<Vec<Entry>, NetlinkError> {
    let groups = [destination, OTHER_GROUPS[usize::from(destination.is_ipv6())]];
    // The daemon updates the MDB before it ends a bypass, so reading in this order misses no member.
    let uses_mdb = destination.is_multicast() && !is_flooded(destination) && !rules::bypasses_any(groups);
    let all = entries::list(&mut Socket::open()?)?;
    let key = groups.into_iter().find(|group| uses_mdb && all.iter().any(|entry| entry.group == Some(*group)));
    Ok(all.into_iter().filter(|entry| entry.group == key).collect())
}

/// Runs `work`, which `op` describes, on a thread that is in the overlay's namespace.
fn inside<T>(
    rtnl: &Rtnl,
    overlay: &SandboxPath,
    op: &str,
    work: impl FnOnce() -> Result<T, NetlinkError>,
) -> Result<T, Error> {
    let namespace = rtnl.context.sandbox(overlay)?;
    let _guard = namespace.enter()?;
    work().map_err(|error| error.with_op(op))
}

impl Multicast for Rtnl {
    fn has_mdb(&self, overlay: &SandboxPath) -> Result<bool, Error> {
        self.in_overlay(overlay, |socket| entries::has_mdb(socket).map_err(|error| error.with_op("probe the MDB")))
    }

    fn entries(&self, overlay: &SandboxPath) -> Result<BTreeSet<Entry>, Error> {
        self.in_overlay(overlay, |socket| entries::list(socket).map_err(|e| e.with_op("list FDB and MDB entries")))
    }

    fn update_entries(&self, overlay: &SandboxPath, ops: &[EntryOp]) -> Result<(), Error> {
        if ops.is_empty() {
            return Ok(());
        }
        self.in_overlay(overlay, |socket| entries::update(socket, ops))
    }

    fn install_rules(&self, overlay: &SandboxPath, mode: Option<MulticastMode>) -> Result<bool, Error> {
        inside(self, overlay, "install multicast rules", || rules::install(mode))
    }

    fn has_rules(&self, overlay: &SandboxPath, mode: MulticastMode) -> Result<bool, Error> {
        inside(self, overlay, "list nftables rules", || rules::table(Some(mode)).is_installed())
    }

    fn bypass_mdb(&self, overlay: &SandboxPath) -> Result<(), Error> {
        inside(self, overlay, "bypass the MDB", rules::bypass_all)
    }

    fn resume_mdb(&self, overlay: &SandboxPath) -> Result<bool, Error> {
        inside(self, overlay, "resume using the MDB", rules::bypass_none)
    }

    fn start_snooping(&self, overlay: &SandboxPath) -> Result<bool, Error> {
        self.overlays.record(overlay);
        inside(self, overlay, "open packet socket", || self.snoopers.open(&overlay.id).map_err(NetlinkError::from))
    }

    fn stop_snooping(&self, overlay: &NamespaceId) {
        self.snoopers.close(overlay);
    }

    fn receive(&self, overlay: &NamespaceId) -> Result<Snooped, Error> {
        self.snoopers.receive(overlay).map_err(|error| Error::io("receive from packet socket", &error))
    }

    fn send(&self, overlay: &NamespaceId, frames: &[Vec<u8>]) {
        self.snoopers.send(overlay, frames);
    }

    fn wait(&self, timeout: Option<Duration>) -> Result<Vec<NamespaceId>, Error> {
        self.snoopers.wait(timeout).map_err(|error| Error::io("wait for IGMP and MLD messages", &error))
    }

    fn wake(&self) {
        self.snoopers.wake();
    }
}
