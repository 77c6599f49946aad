//! Events delivered to the application.

use std::net::SocketAddr;

use crate::member::Member;

/// The type of a membership event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Change {
    /// The member joined or rejoined.
    Join,
    /// The member left gracefully or was forced to leave.
    Leave,
    /// The failure detector declared the member dead.
    Failed,
    /// The member's tags or address changed.
    Update,
    /// The member was removed from the member list.
    Reap,
}

/// An application-defined event that is broadcast to all members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UserEvent {
    /// Lamport time of the event.
    pub time: u64,
    /// Application-defined event name.
    pub name: String,
    /// Opaque application data.
    pub payload: Vec<u8>,
    /// Whether receivers may drop all but the latest event in a burst with the same name.
    pub coalesce: bool,
}

/// An event returned by [`crate::Serf::poll_event`].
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
    /// A join attempt succeeded or failed.
    Joined {
        /// Address of the contacted peer.
        address: SocketAddr,
        /// Outcome of the attempt, with an error message on failure.
        result: Result<(), String>,
    },
    /// Another member claims the local name. Emitted at most once per minute.
    NameTaken {
        /// Address of the conflicting member.
        address: SocketAddr,
    },
}
