//! Key-value storage for networks, endpoints and address claims.
//!
//! The [`Store`] trait provides compare-and-set transactions, resumable watches and leases. The default backend is
//! [`Redb`], a file on the local host. Clusters use etcd or Consul. [`open`] selects the backend from an address, and
//! [`Capabilities`] describes how the backends differ.
//!
//! - **Keys** are slash-separated UTF-8 paths, relative to the store's prefix. A trailing `/` is part of the key.
//!   **Values** are arbitrary bytes.
//! - **Revisions** increase with each transaction. All keys changed by a transaction share its unique revision.
//! - **Transactions** are atomic. [`Store::submit`] returns before the transaction is durable, so the caller can do
//!   other work during the disk write. [`Pending::wait`] returns the result.
//! - **Watches** deliver the changes under a prefix, one transaction at a time. History is bounded: a watcher that
//!   falls too far behind gets [`Error::Compacted`] and must list again.
//! - **Leases** expire unless they are renewed. Their keys are then deleted.
//!
//! The features `fake` (fault injection), `conformance` (the test suite for backends) and `fuzzing` (entry points for
//! fuzz targets) each enable the module of the same name. They are for tests only.
//!
//! ```
//! use store::{Error, Redb, Store, Txn};
//!
//! let store = Redb::in_memory()?;
//! let claim = || Txn::new().absent("address/n1/192.0.2.7").put("address/n1/192.0.2.7", "e1");
//! let pending = store.submit(claim());
//! // ... work that need not wait for the disk ...
//! let revision = pending.wait()?.revision;
//! assert_eq!(store.get("address/n1/192.0.2.7")?.map(|e| e.revision), Some(revision));
//! assert!(matches!(store.commit(claim()), Err(Error::Conflict { .. })));
//! # Ok::<(), Error>(())
//! ```

#![forbid(unsafe_code)]

mod address;
mod backoff;
#[cfg(any(test, feature = "conformance"))]
pub mod conformance;
mod consul;
mod error;
mod etcd;
#[cfg(any(test, feature = "fake"))]
pub mod fake;
mod format;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod history;
mod layer;
mod lease;
mod open;
mod pending;
mod prefix;
pub mod redb;
mod remote;
mod store;
pub mod transfer;
mod txn;
mod watch;

pub use crate::address::{Address, Endpoint, ServerList, Servers};
pub use crate::backoff::jitter;
pub use crate::error::Error;
pub use crate::etcd::admin::{EtcdAdmin, EtcdMember, EtcdStatus};
pub use crate::etcd::database::read_etcd_database;
pub use crate::etcd::gateway;
pub use crate::format::{FORMAT, check_format};
pub use crate::layer::Layer;
pub use crate::lease::LeaseId;
pub use crate::open::{DEFAULT_PREFIX, DEFAULT_TIMEOUT, Options, open};
pub use crate::pending::{Pending, Responder};
pub use crate::redb::{Redb, Selection, Snapshots, damaged_files, open_or_recover};
pub use crate::remote::refusal::is_refusal;
pub use crate::store::{Capabilities, Health, Maintenance, Store};
pub use crate::txn::{Change, Commit, Condition, Entry, MAX_BYTES, MAX_KEY, MAX_OPERATIONS, Txn};
pub use crate::watch::{Batch, Event, EventKind, Feed, Scope, Watch};
