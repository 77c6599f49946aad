//! The hosts that share the store.

use crate::schema::Removal;
use model::{EndpointId, Host};
use std::time::Instant;

/// A host that shares the store.
#[derive(Debug, Clone)]
pub(crate) struct HostState {
    pub(crate) host: Host,
    /// Its lease is gone since then, as far as was seen; none: it lives.
    pub(crate) missing_since: Option<Instant>,
    /// Its endpoints are taken out of the tables here.
    pub(crate) withdrawn: bool,
}

/// Word of this host's removal, and what it had when it heard of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Removed {
    pub(crate) removal: Removal,
    /// The revision of the record.
    pub(crate) revision: u64,
    pub(crate) endpoints: Vec<EndpointId>,
}
