//! Serf-level member state.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::tags;
use crate::tags::Tags;

/// Membership status of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Status {
    /// The member is responsive, or suspected but not yet declared dead.
    Alive,
    /// The member announced its intent to leave.
    Leaving,
    /// The member left the cluster.
    Left,
    /// The failure detector declared the member dead.
    Failed,
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Status::Alive => "alive",
            Status::Leaving => "leaving",
            Status::Left => "left",
            Status::Failed => "failed",
        })
    }
}

/// A member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// Member name, unique in the cluster.
    pub name: String,
    /// Advertised gossip address.
    pub address: SocketAddr,
    /// Key-value metadata published by the member.
    pub tags: Tags,
    /// Current membership status.
    pub status: Status,
}

/// Internal state of a member (Serf's `memberState`).
#[derive(Debug, Clone)]
pub(crate) struct MemberState {
    pub(crate) address: SocketAddr,
    pub(crate) meta: Arc<[u8]>,
    /// Whether the member's metadata is signed with the cluster secret.
    pub(crate) is_host: bool,
    pub(crate) status: Status,
    /// Lamport time of the member's latest join or leave intent.
    pub(crate) status_time: u64,
    /// Time at which the member failed or left.
    pub(crate) gone_at: Duration,
    /// Whether to remove the member as soon as it has left, without a tombstone.
    pub(crate) prune: bool,
}

impl MemberState {
    pub(crate) fn to_member(&self, name: &str) -> Member {
        Member {
            name: name.to_owned(),
            address: self.address,
            tags: tags::decode_tags(&self.meta),
            status: self.status,
        }
    }
}
