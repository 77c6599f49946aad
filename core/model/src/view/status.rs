//! Views of the daemon, its store and the hosts of its cluster.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::check::{Finding, Health};
use crate::{FindingCode, HostId, Timestamp};

/// Version information for the daemon.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct VersionView {
    /// Trunkline version.
    pub version: String,
    /// Directory for runtime state, including sandbox logs. Null on the public socket.
    pub run_dir: Option<PathBuf>,
}

/// A summary of the daemon's state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Status {
    /// Trunkline version.
    pub version: String,
    /// Store type and location. The public socket reports only the type.
    pub store: String,
    /// Whether the store is reachable.
    pub store_state: StoreState,
    /// The shared store's epoch. `None` with the embedded store, and until the shared store first responds.
    #[serde(default)]
    pub store_epoch: Option<StoreEpoch>,
    /// This host's registration in the store.
    pub host: Option<HostView>,
    /// Gossip members. Empty unless the store is an external one.
    pub members: Vec<MemberView>,
    /// Number of networks.
    pub networks: usize,
    /// Number of endpoints.
    pub endpoints: usize,
    /// Number of running sandboxes.
    pub sandboxes_running: usize,
    /// Encryption of overlays.
    #[serde(default)]
    pub encryption: crate::encryption::EncryptionView,
    /// Kernel support for each interface type, keyed by module name.
    pub modules: BTreeMap<String, Health>,
    /// This host's problems, which are the findings of `check` without its warnings.
    pub degraded: Vec<Finding>,
}

/// The state of the connection to the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum StoreState {
    /// The store is reachable.
    Reachable {
        /// Time when the store became reachable.
        since: Timestamp,
    },
    /// The store is unreachable. Existing networks and endpoints keep working.
    Unreachable {
        /// Time when the store became unreachable.
        since: Timestamp,
        /// Most recent error.
        reason: String,
    },
    /// The store has reached its space quota. Existing networks and endpoints keep working.
    Full {
        /// Time when this host noticed.
        since: Timestamp,
        /// The store's error message.
        reason: String,
    },
    /// The store was restored. No new IP addresses are allocated until the hosts have rewritten their records.
    Recovering {
        /// Time when this host noticed.
        since: Timestamp,
        /// The step that is in progress.
        reason: String,
    },
    /// A restored copy has replaced the store, so this host neither reads nor changes it.
    Stale {
        /// Time when this host noticed.
        since: Timestamp,
        /// The epochs of both stores.
        reason: String,
    },
}

impl StoreState {
    /// All values of [`Self::name`].
    pub const NAMES: [&'static str; 5] = ["reachable", "unreachable", "full", "recovering", "stale"];

    /// Returns the state's name, as in the `state` field of the API.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Reachable { .. } => "reachable",
            Self::Unreachable { .. } => "unreachable",
            Self::Full { .. } => "full",
            Self::Recovering { .. } => "recovering",
            Self::Stale { .. } => "stale",
        }
    }
}

/// A period in the life of a shared store. Each restore starts a new epoch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct StoreEpoch {
    /// The epoch's number, starting at 1.
    pub number: u64,
    /// Time when the restore was detected, or `None` if the store was never restored.
    pub restored: Option<Timestamp>,
    /// Number of hosts that have not rewritten their records since the restore.
    pub late_hosts: usize,
}

/// A state change, as shown by `trunkline events`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Event {
    /// Time of the event.
    pub time: Timestamp,
    /// Object type, such as `network`, `endpoint`, `sandbox`, `host` or `store`.
    pub object: String,
    /// Action, such as `create`, `remove`, `connect`, `disconnect`, `start`, `exit`, `degraded` or `ready`.
    pub action: String,
    /// Object ID.
    pub id: String,
    /// Object name.
    pub name: String,
    /// Additional details, which depend on the action.
    pub attributes: BTreeMap<String, String>,
}

/// The liveness of a host, as seen from this host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum HostState {
    /// The host's store lease is current. During a store outage, the host is not known to be silent.
    Alive,
    /// The host's store lease has expired, or the host is silent during a store outage. Traffic is still forwarded to
    /// its endpoints.
    Unknown,
    /// The host's store lease has expired, and it does not respond to probes. Its endpoints are removed from the
    /// forwarding tables until it recovers.
    Failed,
    /// The host was shut down cleanly and nothing on this host depends on it, or it is a managed cluster's client that
    /// has no containers and does not respond.
    Stopped,
}

/// A host that shares the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct HostView {
    /// Host ID.
    pub id: HostId,
    /// Host name.
    pub name: String,
    /// Whether this is the host that served the request.
    pub this: bool,
    /// Liveness of the host.
    pub status: HostState,
    /// The problems of the host that the serving daemon knows. Only the list of hosts has them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<FindingCode>,
    /// VXLAN tunnel endpoint (VTEP) address.
    pub vtep: Option<IpAddr>,
    /// IP address and port used for gossip, if the store is an external one.
    pub gossip: Option<SocketAddr>,
    /// MTU of the underlay interface, in bytes.
    pub underlay_mtu: Option<u32>,
    /// Number of endpoints on the host.
    pub endpoints: usize,
    /// Trunkline version on the host.
    pub version: String,
}

/// A member of the gossip cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MemberView {
    /// Name of the Trunkline host or external Serf agent.
    pub name: String,
    /// Advertised IP address and port.
    pub address: SocketAddr,
    /// `alive`, `leaving`, `left` or `failed`.
    pub status: String,
    /// Serf tags.
    pub tags: BTreeMap<String, String>,
}
