//! Events delivered to the application.

use std::net::SocketAddr;

use serf::{Change, Member, UserEvent};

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
    /// Another member claims the local name.
    NameTaken {
        /// Address of the conflicting member.
        address: SocketAddr,
    },
    /// The channel overflowed and this many events were dropped. Call [`crate::Transport::members`] to resynchronize.
    Missed(u64),
}
