//! The hosts that share the store.

use std::time::Instant;

use model::{EndpointId, Host};

use crate::registry::liveness::Liveness;
use crate::schema::Removal;

/// A host that shares the store.
#[derive(Debug, Clone)]
pub(crate) struct HostState {
    pub(crate) host: Host,
    /// When the host's lease was first observed missing, or `None` while the host is registered.
    pub(crate) missing_since: Option<Instant>,
    /// Changed only by [`Registry::judge_host`](crate::registry::Registry::judge_host).
    pub(crate) liveness: Liveness,
    /// Whether the host is a client that had no endpoints when it fell silent. Looked up once for each absence.
    pub(crate) is_idle: Option<bool>,
}

impl HostState {
    pub(crate) fn has_failed(&self) -> bool {
        self.liveness == Liveness::Failed
    }
}

/// This host's eviction from the cluster, and the local endpoints that it applies to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Eviction {
    pub(crate) removal: Removal,
    /// The store revision of the `removed-host/` record.
    pub(crate) revision: u64,
    pub(crate) endpoints: Vec<EndpointId>,
}
