//! The protocol on the cluster port.
//!
//! A TLS connection carries one request and one response. Each is a JSON value, preceded by its length as four
//! big-endian bytes. The response is a `Result` whose error is an [`Error`](crate::Error).
//! A client that negotiates the [`query`] protocol or that of the [`store::gateway`] uses that instead.
//! The requests of the [`relay`] keep their connection.

pub(crate) mod client;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
pub(crate) mod query;
pub(crate) mod relay;
pub(crate) mod server;
mod stream;

use std::net::IpAddr;

use model::HostId;
use serde::{Deserialize, Serialize};

use crate::etcd::Version;
use crate::trust::authority::{Authority, SigningRequest};
use crate::trust::signed::Unverified;
use crate::trust::token::Secret;

/// A request to another host. All except the first two require a host certificate.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    /// Asks a member whether it would admit the host, without using the token. Returns a [`Preview`].
    Preview(Application),
    /// Uses the token. Returns an [`Admission`].
    Join(Application),
    /// Returns the newest [`ClusterUpdate`] for the caller.
    Locate,
    /// Delivers [`ClusterUpdate`], and returns once the host has applied it.
    Update(ClusterUpdate),
    /// Asks a member for a new host certificate, which is returned in PEM format.
    Renew(SigningRequest),
    /// Uses a token to restore the caller's enrollment, which a recovery has lost.
    Readmit { secret: Secret, host: Unverified },
    /// Asks a member to remove the caller from the cluster. Returns warnings.
    Leave,
    /// Asks whether the host can run etcd together with the members. If so, it listens on etcd's ports for a moment,
    /// so that the caller can test them.
    Probe { directory: Unverified, etcd: Version },
    /// Asks a member to let the caller's source address connect to its etcd. The caller must be or become a member.
    Admit,
    /// Asks a member why its etcd is down. Returns a `Fault`, or null if it knows of none.
    Diagnose,
    /// Asks a member whether its etcd responds and has a leader. Returns a `Participation`.
    PingEtcd,
    /// Makes the host a member.
    AddMember { directory: Unverified, authority: Authority },
}

/// The part that a member's etcd currently takes in the store.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Participation {
    /// It does not respond.
    #[default]
    Silent,
    /// It responds, but knows no leader, so it neither receives changes nor counts toward a quorum.
    Leaderless,
    /// It is the leader, or follows it.
    Active,
}

/// A host's request to join.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Application {
    pub(crate) secret: Secret,
    pub(crate) id: HostId,
    pub(crate) name: String,
    pub(crate) address: IpAddr,
    /// The host's clock, as Unix time in seconds.
    pub(crate) time: u64,
    pub(crate) request: SigningRequest,
}

/// The facts that a host checks before it uses its token.
#[derive(Serialize, Deserialize)]
pub(crate) struct Preview {
    /// The keys and values of the cluster's networks, their claims on the LAN, and its settings.
    pub(crate) networks: Vec<(String, String)>,
    /// The addresses of the members. If `needs_etcd` is set, the one that responded admits the host to its etcd.
    pub(crate) members: Vec<IpAddr>,
    /// Whether the cluster would make the host a member.
    pub(crate) needs_etcd: bool,
}

/// The credentials of a new host.
#[derive(Serialize, Deserialize)]
pub(crate) struct Admission {
    pub(crate) ca: String,
    pub(crate) certificate: String,
    pub(crate) host: Unverified,
    pub(crate) directory: Unverified,
}

/// Signed records for a host that may be unable to read them from the store.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct ClusterUpdate {
    pub(crate) directory: Option<Unverified>,
    /// The enrollment of a host that was removed.
    pub(crate) revocation: Option<Unverified>,
}
