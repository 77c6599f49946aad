//! Tracks the records in the embedded store that could not be loaded.
//!
//! Cleanup treats anything without a record as garbage. It checks the quarantine first, because a skipped record may
//! describe a running container.

use std::collections::{BTreeMap, BTreeSet};

use model::{EndpointId, NetworkId};

use crate::registry::networks::KnownNetworks;
use crate::{Error, schema};

/// The keys of skipped records.
#[derive(Debug, Clone, Default)]
pub(crate) struct Quarantine {
    /// All skipped records, as of the last scan.
    keys: BTreeSet<String>,
    /// Why loading rejected a record. A scan cannot detect conflicts between records, so the reasons are kept.
    rejected: BTreeMap<String, String>,
}

impl Quarantine {
    /// Logs and remembers a record that failed to load.
    pub(crate) fn reject(&mut self, key: &str, error: &Error) {
        if self.keys.insert(key.to_owned()) {
            tracing::error!(?key, %error, "skipping invalid record");
            self.rejected.insert(key.to_owned(), reason(error));
        }
    }

    /// Replaces the set of skipped records with the result of a scan.
    pub(crate) fn update(&mut self, keys: BTreeSet<String>) {
        self.rejected.retain(|key, _| keys.contains(key));
        self.keys = keys;
    }

    /// Returns why loading rejected a record that is valid in isolation.
    pub(crate) fn rejection(&self, key: &str) -> Option<String> {
        self.rejected.get(key).cloned()
    }

    /// Returns whether the key of a skipped record starts with `prefix`.
    pub(crate) fn contains(&self, prefix: &str) -> bool {
        self.keys.iter().any(|key| key.starts_with(prefix))
    }

    /// Returns whether the key of a skipped record names this network or endpoint ID.
    pub(crate) fn mentions(&self, id: &str) -> bool {
        self.keys.iter().any(|key| key.split('/').any(|segment| segment == id))
    }

    /// Returns whether an endpoint's handoff record was skipped. Loading the endpoint without it would detach it.
    pub(crate) fn has_handoff(&self, endpoint: &EndpointId) -> bool {
        self.contains(&format!("{}{endpoint}/", schema::HANDOFFS))
    }

    /// Returns whether a skipped record may describe a container, whose addresses are then unknown.
    pub(crate) fn may_hide_endpoints(&self) -> bool {
        self.keys.iter().any(|key| key.contains(schema::ENDPOINTS) || key.starts_with(schema::HANDOFFS))
    }

    /// Returns whether a skipped record may need a parent interface that otherwise looks unused.
    pub(crate) fn may_need_parents(&self, loaded: &KnownNetworks) -> bool {
        self.contains(schema::PARENTS)
            || self.keys.iter().filter_map(|key| network_id(key)).any(|id| !loaded.contains_key(&id))
    }
}

/// Parses the ID from the key of a network record, or of its cached copy.
fn network_id(key: &str) -> Option<NetworkId> {
    let (_, id) = key.split_once(schema::NETWORKS)?;
    id.trim_end_matches('/').parse().ok()
}

/// Returns the cause of a validation error, without the record's key.
pub(crate) fn reason(error: &Error) -> String {
    match error {
        Error::Record { reason, .. } => reason.clone(),
        other => other.to_string(),
    }
}
