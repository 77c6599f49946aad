//! The records that keep the addresses of a stopped container for its host. See [`crate::records::cluster::retention`].

use model::{Endpoint, HostId, Timestamp};
use serde::{Deserialize, Serialize};

/// Prefix of the [`StoppedContainer`] records in the local store, which are keyed by endpoint ID.
pub(crate) const PREFIX: &str = "retained/";

/// A removed endpoint whose claims this host has kept.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoppedContainer {
    pub(crate) endpoint: Endpoint,
    /// The store keys of the endpoint's claims.
    pub(crate) claims: Vec<String>,
    pub(crate) stopped: Timestamp,
}

impl StoppedContainer {
    pub(crate) fn key(&self) -> String {
        format!("{PREFIX}{}/", self.endpoint.id)
    }
}

/// The value of a claim that no endpoint uses: `retained <host ID>` or `recalled <host ID>`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RetainedClaim {
    pub(crate) host: HostId,
    /// Whether another host has asked `host` to release the claim.
    pub(crate) is_recalled: bool,
}

impl RetainedClaim {
    /// Parses the value of a claim. Returns `None` for other kinds of claim.
    pub(crate) fn read(value: &[u8]) -> Option<Self> {
        let (state @ ("retained" | "recalled"), host) = std::str::from_utf8(value).ok()?.split_once(' ')? else {
            return None;
        };
        Some(Self { host: host.parse().ok()?, is_recalled: state == "recalled" })
    }

    pub(crate) fn value(host: &HostId, is_recalled: bool) -> String {
        format!("{} {host}", if is_recalled { "recalled" } else { "retained" })
    }
}
