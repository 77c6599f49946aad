//! Events and query replies delivered to the application.

use serf::{Change, Member, Query, UserEvent};
use std::net::SocketAddr;
use std::sync::mpsc::Receiver;
use std::time::Duration;

/// A cluster event, received on the channel returned by [`crate::Transport::start`].
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum Event {
    /// The state of a member, possibly the local one, changed.
    Member {
        /// Type of the change.
        change: Change,
        /// State of the member after the change.
        member: Member,
    },
    /// A user event from any member, including the local one.
    User(UserEvent),
    /// A query for this member, possibly issued locally. Reply with [`crate::Transport::respond`].
    Query(Query),
    /// Another member claims the local name.
    NameTaken {
        /// Address of the conflicting member.
        address: SocketAddr,
    },
    /// The local member finished leaving the cluster.
    Left,
    /// The channel overflowed and this many events were dropped. Call [`crate::Transport::members`] to resynchronize.
    Missed(u64),
}

/// A member's reply to a query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The member acknowledged receipt of the query.
    Ack {
        /// Name of the acknowledging member.
        from: String,
    },
    /// The member responded to the query.
    Response {
        /// Name of the responding member.
        from: String,
        /// Response payload.
        payload: Vec<u8>,
    },
}

/// A blocking iterator over query replies that ends when the query times out. Dropping it discards further replies.
#[derive(Debug)]
pub struct Replies {
    pub(crate) receiver: Receiver<Reply>,
}

impl Replies {
    /// Waits for the next reply. Returns `None` if `timeout` elapses or the query has finished.
    pub fn next_within(&self, timeout: Duration) -> Option<Reply> {
        self.receiver.recv_timeout(timeout).ok()
    }
}

impl Iterator for Replies {
    type Item = Reply;

    fn next(&mut self) -> Option<Reply> {
        self.receiver.recv().ok()
    }
}
