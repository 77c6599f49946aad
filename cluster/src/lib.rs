//! Forms and maintains a cluster whose store is an etcd that Trunkline runs.
//!
//! [`Cluster`] implements the `trunkline cluster` commands. Each module depends only on those below it:
//!
//! | Module | Responsibility |
//! |---|---|
//! | `commands` | `init`, `join`, `leave`, `recover` and `status`, and the switch between standalone and cluster mode |
//! | `agent` | Background threads that follow the store, reconcile its membership and serve other hosts |
//! | `admission`, `removal` | Add a host to the cluster, and revoke its access |
//! | `tokens` | Creates, lists and revokes join tokens |
//! | `health` | Explains why a member is down, and requests the rebuild of unusable data |
//! | `redundancy`, `relocation`, `upgrade` | Notice too few voters, new addresses and a new version of etcd |
//! | `node` | This host's part in the cluster, which it applies to etcd and the store client |
//! | `firewall` | Decides who may connect to this host's etcd |
//! | `backup`, `state`, `control` | The backup format, the state file and the protocols between hosts |
//! | `records`, `plan` | The cluster's records in the store, and the pure membership policy |
//! | `etcd`, `trust` | The etcd process, and certificates, signatures and join tokens |
//!
//! [`Queries`] lets hosts query each other on the same port, also if they use an external store.
//!
//! A *member* is a host that runs etcd, as a voter or a learner, and holds the CA keys. The other hosts
//! are *clients*, which use the store through a member. See `design/managed-cluster.md`.

#![forbid(unsafe_code)]

mod admission;
mod agent;
mod backup;
mod commands;
mod control;
mod error;
mod etcd;
mod expiry;
mod firewall;
mod health;
mod node;
mod plan;
mod records;
mod redundancy;
mod relocation;
mod removal;
mod state;
mod system;
mod tokens;
mod trust;
mod upgrade;

pub use commands::{Advertised, Cluster, ManagedStore, Settings};
#[cfg(feature = "fuzzing")]
pub use control::fuzzing;
pub use control::query::{Queries, Service, Sink};
pub use error::Error;
pub use etcd::repetitions::filter_store_log;
pub use state::is_configured;
pub use trust::token::Token;

/// TCP port on which every host accepts requests from other hosts.
pub const CLUSTER_PORT: u16 = 7947;
/// TCP port on which etcd accepts members. It is not 2379, which the distribution's own etcd service uses.
pub const STORE_PORT: u16 = 7948;
/// TCP port on which etcd accepts its peers.
pub const PEER_PORT: u16 = 7949;

/// All TCP ports that hosts open for each other. A hint must name them together: a firewall that blocks one usually
/// blocks all, and a voter that is left with some of them cannot take part in the quorum.
const PORTS: [u16; 3] = [CLUSTER_PORT, STORE_PORT, PEER_PORT];

/// Returns what to check if a running host does not respond, as a clause that follows "check that".
///
/// A path that drops large packets lets a connection open, and then stalls it just as a firewall would.
pub fn connection_requirements() -> String {
    let [first, second, third] = PORTS;
    format!("TCP ports {first}, {second} and {third} are open, on a path that carries the MTU of the hosts' interfaces")
}
