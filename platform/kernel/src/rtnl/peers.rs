//! Reads and programs the neighbor and FDB entries of VXLAN devices in overlay namespaces.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use model::{LinkName, MacAddr, NamespaceId};
use parking_lot::Mutex;
use plan::{ObservedKind, PeerEntry, PeerOp};

use super::neighbors::{Change, ObservedEntry, RTM_NEWNEIGH, Table};
use super::socket::{NetlinkError, Socket};
use super::{Rtnl, bridge_fdb, host, links, neighbors, observe};
use crate::namespace::Namespace;
use crate::{Error, Limit, SandboxPath, describe};

/// The number of messages per send, chosen by measurement. Smaller batches need more system calls, and larger ones need
/// larger kernel allocations.
pub(super) const BATCH_SIZE: usize = 128;

/// The maximum number of pooled sockets per overlay.
const MAX_IDLE_SOCKETS: usize = 2;

/// A pool of rtnetlink sockets for each overlay namespace.
#[derive(Default)]
pub(super) struct OverlaySockets {
    idle: Mutex<BTreeMap<NamespaceId, Vec<Socket>>>,
    /// The overlay last used at each path, so that its sockets can be closed when another overlay replaces it.
    paths: Mutex<BTreeMap<PathBuf, NamespaceId>>,
}

impl OverlaySockets {
    /// Closes an overlay's pooled sockets. Sockets in use are closed when they are returned.
    pub(super) fn close_sockets(&self, id: &NamespaceId) {
        let sockets = self.idle.lock().remove(id);
        // Close the sockets after releasing the lock.
        drop(sockets);
    }

    /// Records which overlay is mounted at a path.
    pub(super) fn record(&self, overlay: &SandboxPath) {
        let mut paths = self.paths.lock();
        if paths.get(&overlay.path) != Some(&overlay.id) {
            paths.insert(overlay.path.clone(), overlay.id.clone());
        }
    }

    /// Removes and returns the overlay recorded for `path`.
    pub(super) fn take_recorded(&self, path: &Path) -> Option<NamespaceId> {
        self.paths.lock().remove(path)
    }

    fn take(&self, namespace: &Namespace, id: &NamespaceId) -> Result<Socket, Error> {
        let pooled = self.idle.lock().entry(id.clone()).or_default().pop();
        if let Some(socket) = pooled {
            return Ok(socket);
        }
        let _guard = namespace.enter()?;
        host::open_socket()
    }

    fn release(&self, id: &NamespaceId, socket: Socket) {
        let mut idle = self.idle.lock();
        if let Some(pool) = idle.get_mut(id)
            && !socket.is_broken()
            && pool.len() < MAX_IDLE_SOCKETS
        {
            pool.push(socket);
        }
    }
}

impl Rtnl {
    /// Runs `work` with a socket in `overlay`. Fails if the path no longer refers to that namespace.
    pub(super) fn in_overlay<T>(
        &self,
        overlay: &SandboxPath,
        work: impl FnOnce(&mut Socket) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let namespace = match self.context.sandbox(overlay) {
            Err(error) if error.is_namespace_gone() => {
                // Another process unmounted the namespace. Open sockets would keep it and its VXLAN device alive.
                self.close_sockets(&overlay.id);
                return Err(error);
            }
            namespace => namespace?,
        };

        self.overlays.record(overlay);
        let mut socket = self.overlays.take(&namespace, &overlay.id)?;
        let result = work(&mut socket);
        self.overlays.release(&overlay.id, socket);
        result
    }
}

/// Returns the permanent entries of all VXLAN devices in the socket's namespace.
pub(super) fn entries(socket: &mut Socket) -> Result<BTreeSet<PeerEntry>, Error> {
    let mut found = BTreeSet::new();
    for (index, name) in devices(socket)? {
        for table in [Table::Neighbors4, Table::Neighbors6, Table::Fdb] {
            let entries = dump(socket, table, index, &name, |observed| entry(observed, index, &name))?;
            found.extend(entries);
        }
    }
    Ok(found)
}

/// Returns the idle time of each MAC address in the FDBs of all VXLAN devices.
pub(super) fn idle(socket: &mut Socket) -> Result<BTreeMap<MacAddr, Duration>, Error> {
    let mut found = BTreeMap::new();
    for (index, name) in devices(socket)? {
        let idle_times = dump(socket, Table::Fdb, index, &name, |observed| {
            let peer = entry(observed, index, &name)?;
            let idle = observed.idle?;
            Some((peer.mac(), idle))
        })?;
        found.extend(idle_times);
    }
    Ok(found)
}

pub(super) fn dump<T>(
    socket: &mut Socket,
    table: Table,
    link: u32,
    name: &LinkName,
    read: impl Fn(&ObservedEntry) -> Option<T>,
) -> Result<Vec<T>, Error> {
    socket
        .dump(neighbors::get_all(table, link), |kind, payload| match kind {
            RTM_NEWNEIGH => neighbors::read(payload).and_then(|observed| read(&observed)),
            _ => None,
        })
        .map_err(|error| error.with_op(format!("list neighbor and FDB entries of {name}")))
}

/// Returns the index and name of each VXLAN device.
pub(super) fn devices(socket: &mut Socket) -> Result<Vec<(u32, LinkName)>, Error> {
    let links = socket
        .dump(links::get_kind("vxlan"), observe::read_link)
        .map_err(|error| error.with_op("list VXLAN interfaces"))?;

    let mut devices = Vec::new();
    for link in links {
        // The kernel ignores the kind filter if the module is not loaded.
        if matches!(link.kind, ObservedKind::Vxlan(_))
            && let Ok(name) = link.name.parse()
        {
            devices.push((link.index, name));
        }
    }
    Ok(devices)
}

/// Converts a message to a permanent entry of the VXLAN device `link`. Returns `None` for other links' entries, the
/// default destination (all-zero MAC address), and entries without a VTEP.
pub(super) fn entry(observed: &ObservedEntry, link: u32, name: &LinkName) -> Option<PeerEntry> {
    let address = observed.address?;
    let mac = observed.mac?;
    if observed.link != link || !observed.permanent || mac.0 == [0; 6] {
        return None;
    }

    let link = name.clone();
    if !observed.bridge {
        Some(PeerEntry::Neighbor { link, address, mac })
    } else if observed.own {
        Some(PeerEntry::Fdb { link, mac, vtep: address })
    } else {
        None
    }
}

/// A pending change and the index of the operation that it came from.
struct Message {
    step: usize,
    change: Change,
}

/// The index and the error of the earliest operation that failed.
#[derive(Default)]
struct FirstFailure(Option<(usize, NetlinkError)>);

impl FirstFailure {
    fn record(&mut self, step: usize, error: NetlinkError) {
        if self.0.as_ref().is_none_or(|(earlier, _)| step < *earlier) {
            self.0 = Some((step, error));
        }
    }
}

/// The indexes of the links that have been looked up by name. `None` means that the link does not exist.
#[derive(Default)]
struct IndexCache<'a> {
    known: BTreeMap<&'a LinkName, Option<u32>>,
    /// The latest lookup, because consecutive operations usually target the same link.
    latest: Option<(&'a LinkName, Option<u32>)>,
}

impl<'a> IndexCache<'a> {
    fn resolve(&mut self, socket: &mut Socket, name: &'a LinkName) -> Result<Option<u32>, Error> {
        if let Some((latest, index)) = self.latest
            && latest == name
        {
            return Ok(index);
        }

        let index = match self.known.get(name) {
            Some(&index) => index,
            None => observe::by_name(socket, name.as_str())?.map(|link| link.index),
        };
        self.known.insert(name, index);
        self.latest = Some((name, index));
        Ok(index)
    }
}

/// Applies all `ops`, continuing after failures, and returns the error of the first one that failed.
pub(super) fn program(socket: &mut Socket, ops: &[PeerOp]) -> Result<(), Error> {
    let mut failure = FirstFailure::default();
    let mut indexes = IndexCache::default();
    let mut pending = Vec::with_capacity(BATCH_SIZE + 1);

    for (step, op) in ops.iter().enumerate() {
        let (PeerOp::Put(entry) | PeerOp::Delete(entry)) = op;
        let (PeerEntry::Neighbor { link, .. } | PeerEntry::Fdb { link, .. }) = entry;
        match indexes.resolve(socket, link)? {
            Some(index) => {
                let change = change(op, index);
                pending.push(Message { step, change });
                if let Some(change) = bridge_fdb::mirror(change) {
                    pending.push(Message { step, change });
                }
            }
            None if matches!(op, PeerOp::Delete(_)) => {}
            None => failure.record(step, NetlinkError::of(libc::ENODEV)),
        }
        if pending.len() >= BATCH_SIZE {
            flush(socket, &mut pending, ops, &mut failure)?;
        }
    }
    flush(socket, &mut pending, ops, &mut failure)?;

    match failure.0 {
        None => Ok(()),
        Some((step, error)) => {
            let op = ops.get(step).map(describe::peer_op).unwrap_or_default();
            Err(Error::Step { step, error: Box::new(error.with_op(op).limited_by(Limit::Neighbors)) })
        }
    }
}

fn change(op: &PeerOp, link: u32) -> Change {
    match *op {
        PeerOp::Put(PeerEntry::Neighbor { address, mac, .. }) => Change::PutNeighbor { link, address, mac },
        PeerOp::Put(PeerEntry::Fdb { mac, vtep, .. }) => Change::PutFdb { link, mac, vtep },
        PeerOp::Delete(PeerEntry::Neighbor { address, .. }) => Change::DeleteNeighbor { link, address },
        PeerOp::Delete(PeerEntry::Fdb { mac, vtep, .. }) => Change::DeleteFdb { link, mac, vtep },
    }
}

fn flush(
    socket: &mut Socket,
    pending: &mut Vec<Message>,
    ops: &[PeerOp],
    failure: &mut FirstFailure,
) -> Result<(), Error> {
    let sent = socket.batch(
        pending,
        |message, bytes| neighbors::write(&message.change, bytes),
        |index, error| {
            let Some(message) = pending.get(index) else { return };
            if !is_already_applied(&message.change, error.errno) {
                failure.record(message.step, error);
            }
        },
    );

    let first_op = pending.first().and_then(|message| ops.get(message.step));
    pending.clear();
    sent.map_err(|error| error.with_op(first_op.map(describe::peer_op).unwrap_or_default()))
}

/// Returns whether a change failed only because there was nothing to do.
pub(super) fn is_already_applied(change: &Change, errno: i32) -> bool {
    match change {
        // The entry (ENOENT) or its table (ESRCH) does not exist.
        Change::DeleteNeighbor { .. } | Change::DeleteFdb { .. } => matches!(errno, libc::ENOENT | libc::ESRCH),
        // EOPNOTSUPP and EINVAL mean that the device is not in a bridge.
        Change::AddStation { .. } => matches!(errno, libc::EEXIST | libc::EOPNOTSUPP | libc::EINVAL),
        Change::DeleteStation { .. } => matches!(errno, libc::ENOENT | libc::EOPNOTSUPP | libc::EINVAL),
        Change::PutNeighbor { .. } | Change::PutFdb { .. } | Change::PutStation { .. } => false,
    }
}
