//! Protocol metrics.

/// Protocol counters since startup, and current gauges.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stats {
    /// UDP datagrams received.
    pub datagrams_in: u64,
    /// Bytes received over UDP.
    pub bytes_in: u64,
    /// UDP datagrams queued for sending.
    pub datagrams_out: u64,
    /// Bytes queued for sending over UDP.
    pub bytes_out: u64,
    /// Bytes received over TCP.
    pub stream_bytes_in: u64,
    /// Bytes queued for sending over TCP.
    pub stream_bytes_out: u64,
    /// Successful push/pull exchanges.
    pub exchanges: u64,
    /// TCP streams that ended with an error.
    pub stream_failures: u64,
    /// Datagrams and messages rejected as malformed, undecryptable, unauthenticated or over a limit.
    pub rejected: u64,
    /// Number of times a member was marked as suspect.
    pub suspicions: u64,
    /// Number of times the local member refuted a message about itself.
    pub refutations: u64,
    /// Alive messages that claimed a name already in use at another address.
    pub conflicts: u64,
    /// User events delivered.
    pub events: u64,
    /// Lifeguard local health score, from 0 (healthy) to 7 by default.
    pub health: u32,
    /// Broadcasts currently queued.
    pub queued: usize,
    /// Number of alive members, including the local one.
    pub alive: usize,
    /// Number of failed members.
    pub failed: usize,
    /// Number of members that have left and are not yet reaped.
    pub left: usize,
}
