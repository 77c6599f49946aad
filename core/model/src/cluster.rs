//! API types for a managed cluster, which is one that `trunkline cluster init` created.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::view::HostState;
use crate::{ErrorCode, FindingCode, HostId, Timestamp};

/// A request to create a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct InitRequest {
    /// IP address or interface at which other hosts reach this host. Detected if null.
    pub advertise: Option<String>,
    /// Lifetime of host certificates, in seconds. Defaults to 365 days.
    pub cert_expiry_seconds: Option<u64>,
    /// Whether new overlays are encrypted. If null, they are unless this host has turned that off.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encrypted: Option<bool>,
}

/// A request to join a cluster.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct JoinRequest {
    /// The join token.
    pub token: String,
    /// IP address or interface at which other hosts reach this host. Detected if null.
    #[serde(default)]
    pub advertise: Option<String>,
}

impl fmt::Debug for JoinRequest {
    /// Omits the token.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinRequest").field("advertise", &self.advertise).finish_non_exhaustive()
    }
}

/// A request to leave the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct LeaveRequest {
    /// Whether to leave even if the other hosts cannot be notified.
    pub force: bool,
}

/// A request to rebuild the store with this host as its only voter.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct RecoverRequest {
    /// Absolute path of a backup or snapshot. If null, this host's own copy of the store is used.
    pub backup: Option<PathBuf>,
    /// IP address or interface at which other hosts reach this host. Detected if null.
    pub advertise: Option<String>,
    /// Confirms that the other voters are powered off. Must be true.
    pub voters_are_off: bool,
}

/// A request for a join token.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct TokenRequest {
    /// Time until the token expires, in seconds. Defaults to 24 hours.
    pub ttl_seconds: Option<u64>,
    /// Whether the host must never run the store or hold the cluster's CA keys. Unless `member` is set, this also
    /// applies once three running hosts may.
    pub client_only: bool,
    /// Whether the host may run the store and hold the CA keys, even if three other hosts may.
    pub member: bool,
}

/// A token with which one host can join the cluster.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct JoinToken {
    /// ID with which the token can be revoked.
    pub id: String,
    /// The secret token.
    pub token: String,
    /// Time when the token expires.
    pub expires: Timestamp,
    /// Whether the host must never run the store or hold the cluster's CA keys.
    pub client_only: bool,
}

impl fmt::Debug for JoinToken {
    /// Omits the token.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinToken").field("id", &self.id).field("expires", &self.expires).finish_non_exhaustive()
    }
}

/// A join token, without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TokenView {
    /// The token's ID, which has 12 hexadecimal digits.
    pub id: String,
    /// Time when the token expires.
    pub expires: Timestamp,
    /// Whether the host must never run the store or hold the cluster's CA keys.
    pub client_only: bool,
}

/// The response to a request that changes the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Outcome {
    /// Consequences that the operator should know about.
    pub warnings: Vec<String>,
}

/// Where a host keeps its records.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum ClusterMode {
    /// In its embedded store.
    #[default]
    Standalone,
    /// In an etcd or Consul cluster that the operator runs.
    External,
    /// In an etcd cluster that Trunkline runs.
    Managed,
}

/// A host's part in running the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum StoreRole {
    /// Has a copy of the store and counts toward its quorum.
    Voter,
    /// Has a copy of the store, but does not count toward its quorum.
    Learner,
    /// Only uses the store.
    Client,
}

impl fmt::Display for StoreRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Voter => "voter",
            Self::Learner => "learner",
            Self::Client => "client",
        })
    }
}

/// The state of the cluster, as one host sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ClusterView {
    /// Where this host keeps its records.
    pub mode: ClusterMode,
    /// ID of a managed cluster: the start of the SHA-256 hash of its CA certificate.
    pub id: Option<String>,
    /// Address of the store.
    pub store: String,
    /// Whether this host reaches a store that accepts changes.
    pub quorum: bool,
    /// Number of additional voters that can fail without loss of quorum. Null unless the cluster is managed.
    pub failures_tolerated: Option<usize>,
    /// A description of the failures that the cluster survives, or of how to restore it.
    pub summary: String,
    /// Whether all hosts have their final roles.
    pub converged: bool,
    /// The hosts, sorted by name.
    pub hosts: Vec<ClusterHost>,
    /// Time when this host's certificate expires. It is renewed halfway through its lifetime.
    pub certificate_expires: Option<Timestamp>,
    /// Problems that need the operator's attention.
    pub warnings: Vec<String>,
    /// Whether the daemon is about to apply an `init`, `join`, `leave` or `recover` request.
    pub switching: bool,
    /// The reason that the last such request could not be applied, or null if it was.
    pub switch_error: Option<SwitchError>,
}

/// A failure to create, join, leave or recover a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SwitchError {
    /// A stable identifier for the cause.
    pub code: ErrorCode,
    /// A one-line description, which may end in a hint.
    pub message: String,
}

/// A host and its role in the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ClusterHost {
    /// Host ID.
    pub id: HostId,
    /// Host name.
    pub name: String,
    /// Whether this is the host that served the request.
    pub this: bool,
    /// The host's advertised address.
    pub address: Option<IpAddr>,
    /// The host's part in running the store.
    pub role: StoreRole,
    /// Liveness of the host's daemon. Null if the host has not finished joining, or the store is unreachable.
    pub status: Option<HostState>,
    /// The problems of the host that the serving daemon knows, except those of its etcd.
    #[serde(default)]
    pub problems: Vec<FindingCode>,
    /// Whether the host's etcd responds, and follows the leader if there is one. Null for a client.
    pub store_online: Option<bool>,
    /// The problem that the host's daemon reports about its etcd, which a warning describes. Null if there is none, or
    /// if the daemon does not respond.
    #[serde(default)]
    pub store_problem: Option<FindingCode>,
    /// The reason that a client cannot run the store.
    pub note: Option<String>,
}
