//! Writes this host's records to a store that several hosts share. Start with [`backend`], which implements
//! [`crate::records::Records`].

mod backend;
mod fence;
mod holds;
pub(crate) mod locators;

use std::sync::Arc;

use kernel::Kernel;
use parking_lot::Mutex;
use store::Store;

use crate::cluster::epoch::remembered::EpochState;
use crate::cluster::outage::reachability::Reachability;
use crate::cluster::sync::ordering::NewerRecords;
use crate::config::EngineConfig;
use crate::context::events::EventLog;
use crate::context::locks::Locks;
use crate::context::this_host::ThisHost;
use crate::context::threads::Signal;
use crate::managers::Subscription;
use crate::registry::Registry;

/// The records of a cluster member.
pub(crate) struct ClusterRecords {
    pub(crate) config: Arc<EngineConfig>,
    pub(crate) store: Arc<dyn Store>,
    pub(crate) local: Arc<dyn Store>,
    pub(crate) kernel: Arc<dyn Kernel>,
    pub(crate) registry: Arc<Mutex<Registry>>,
    pub(crate) this_host: Arc<ThisHost>,
    pub(crate) locks: Arc<Locks>,
    pub(crate) events: Arc<EventLog>,
    /// Wakes the thread that keeps this host registered.
    pub(crate) signal: Arc<Signal>,
    pub(crate) newer: Arc<NewerRecords>,
    pub(crate) reachability: Reachability,
    pub(crate) epoch: Arc<EpochState>,
    /// The store prefixes that managers want watched.
    pub(crate) subscriptions: Vec<Subscription>,
}
