//! Store reachability.

use std::time::Instant;

/// The last known state of a backend, returned by [`Store::health`](crate::Store::health).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Health {
    /// Whether the last health check succeeded. Remote stores are probed every second.
    pub reachable: bool,
    /// The time at which `reachable` last changed.
    pub since: Instant,
    /// The connected server, all servers if none is reachable, or the path of the store file.
    pub endpoint: String,
    /// The reason the store is unreachable. `None` if it is reachable or the first attempt has not finished.
    pub error: Option<String>,
    /// The store's revision as of the latest response, or `None` if the backend does not track it.
    pub revision: Option<u64>,
}
