//! Serf messages, which are carried in memberlist user messages and push/pull user state.

pub(crate) mod event;
pub(crate) mod intent;
pub(crate) mod state;

/// Message type bytes (Serf's `messages.go`).
pub(crate) mod kind {
    pub(crate) const LEAVE: u8 = 0;
    pub(crate) const JOIN: u8 = 1;
    pub(crate) const PUSH_PULL: u8 = 2;
    pub(crate) const USER_EVENT: u8 = 3;
    pub(crate) const QUERY: u8 = 4;
    pub(crate) const QUERY_RESPONSE: u8 = 5;
    pub(crate) const RELAY: u8 = 9;
}
