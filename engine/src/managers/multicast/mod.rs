//! Carries broadcast and multicast on overlays (`-o multicast`). [`plan::multicast`] explains the design.
//!
//! This manager writes no records. It takes the hosts of a network from the overlay's peers, and the members of each
//! group from the IGMP and MLD reports that cross the overlay.

mod hooks;
mod segment;
mod snoop;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Instant;

use kernel::SandboxPath;
use model::NetworkId;
use parking_lot::Mutex;
use plan::multicast::{Entry, Snooper};

use crate::context::Context;
use crate::managers::overlay::OverlayManager;

/// Owns the flood entries, the MDB and the multicast rules of each overlay's namespace.
pub(crate) struct MulticastManager {
    overlay: Arc<OverlayManager>,
    /// Held while entries are computed and programmed. Taken before the overlay's peer tables and the registry lock.
    segments: Mutex<BTreeMap<NetworkId, Segment>>,
    /// The number of groups in the MDB of each segment, or `None` while it floods. Readable under the registry lock.
    groups: Mutex<BTreeMap<NetworkId, Option<usize>>>,
    /// This manager, from startup until a segment first needs the snooping thread.
    unstarted: Mutex<Option<Weak<Self>>>,
    context: Mutex<Weak<Context>>,
    /// The instant from which the snoopers' times are measured.
    epoch: Instant,
    reports: AtomicU64,
}

/// The state of one overlay that has multicast and a namespace on this host.
struct Segment {
    namespace: SandboxPath,
    /// The other hosts, as programmed into the FDB.
    hosts: BTreeSet<IpAddr>,
    /// `None` if the kernel cannot restrict groups to the hosts that have members.
    snooping: Option<Snooping>,
}

struct Snooping {
    snooper: Snooper,
    /// The entries in the MDB, or `None` while all groups bypass it.
    mdb: Option<BTreeSet<Entry>>,
    /// Whether groups may be bypassing the MDB although their reports have been read.
    may_bypass: bool,
}

/// Multicast statistics of this host.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MulticastStats {
    /// Number of overlays that send a group only to the hosts that have members.
    pub with_mdb: usize,
    /// Number of overlays that send all groups to all of their hosts.
    pub flooded: usize,
    /// Number of groups with members on other hosts, summed over the overlays that use the MDB.
    pub groups: usize,
    /// Number of IGMP and MLD reports received from other hosts since the daemon started.
    pub reports: u64,
}

impl MulticastManager {
    pub(crate) fn new(overlay: Arc<OverlayManager>) -> Self {
        Self {
            overlay,
            segments: Mutex::default(),
            groups: Mutex::default(),
            unstarted: Mutex::default(),
            context: Mutex::default(),
            epoch: Instant::now(),
            reports: AtomicU64::new(0),
        }
    }

    pub(crate) fn stats(&self) -> MulticastStats {
        let groups = self.groups.lock();
        let with_mdb = groups.values().flatten().count();
        MulticastStats {
            with_mdb,
            flooded: groups.len() - with_mdb,
            groups: groups.values().flatten().sum(),
            reports: self.reports.load(Ordering::Relaxed),
        }
    }
}
