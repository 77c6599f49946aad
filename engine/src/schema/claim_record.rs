//! The record that grants an IP address to a host, in `claim/<subnet>/<address>/`.

use ledger::Recall;
use model::{HostId, NetworkId};
use serde::{Deserialize, Serialize};

/// Prefix of the ledger's records in the local store. The rest of a key is that of the claim.
pub(crate) const RECORDS: &str = "address/";
/// Prefix of the lists of the endpoints that use a client's claim. Only the review of its writes maintains them.
pub(crate) const USERS: &str = "claim-users/";

/// A host's right to an address. It does not change when containers stop and start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Claim {
    pub(crate) host: HostId,
    /// The network on which the host itself uses the address. Such a claim lives and dies with its host-access record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) host_access: Option<NetworkId>,
    /// Another host's request for the address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) recall: Option<Recall>,
    /// Whether the list under [`USERS`] is complete, because only the client itself has written the claim.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) reviewed: bool,
}

impl Claim {
    pub(crate) fn new(host: &HostId) -> Self {
        Self { host: host.clone(), host_access: None, recall: None, reviewed: false }
    }

    pub(crate) fn read(value: &[u8]) -> Option<Self> {
        serde_json::from_slice(value).ok()
    }

    pub(crate) fn value(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// Returns whether the ledger of `host` decides about the address.
    pub(crate) fn is_in_ledger_of(&self, host: &HostId) -> bool {
        self.host == *host && self.host_access.is_none()
    }
}

/// Returns whether `value` is a claim in the ledger of `host`.
pub(crate) fn belongs_to(value: &[u8], host: &HostId) -> bool {
    Claim::read(value).is_some_and(|claim| claim.is_in_ledger_of(host))
}

/// Returns the key of the ledger's record for the claim with the key `claim`.
pub(crate) fn record_key(claim: &str) -> String {
    format!("{RECORDS}{}", claim.split_once('/').map_or(claim, |(_, rest)| rest))
}

/// Returns the key of the list of the endpoints of `host` that use the claim with the key `claim`.
pub(crate) fn users_key(host: &HostId, claim: &str) -> String {
    format!("{USERS}{host}/{}", claim.split_once('/').map_or(claim, |(_, rest)| rest))
}
