//! The dependencies that operations and managers share.
//!
//! Start with [`Context`]. The files in this folder define the handles that belong to no topic, such as the object
//! [`locks`], the background [`threads`] and the log of [`events`], and the transports for [`gossip`] and [`queries`].

pub(crate) mod events;
pub(crate) mod gossip;
pub(crate) mod locks;
pub(crate) mod queries;
pub(crate) mod readings;
pub(crate) mod this_host;
pub(crate) mod threads;

use std::collections::BTreeSet;
use std::sync::Arc;

use kernel::Kernel;
use model::EndpointId;
use parking_lot::Mutex;
use store::Store;

use crate::config::EngineConfig;
use crate::context::events::EventLog;
use crate::context::gossip::GossipSlot;
use crate::context::locks::Locks;
use crate::context::queries::QuerySlot;
use crate::context::readings::Readings;
use crate::context::this_host::ThisHost;
use crate::context::threads::Threads;
use crate::findings::repairs::RepairLog;
use crate::findings::restarts::RestartLog;
use crate::nftables::Nftables;
use crate::port_filter::PortFilters;
use crate::records::Records;
use crate::records::intent::Intents;
use crate::registry::Registry;
use crate::registry::change::ChangeFeed;

/// Handles to the kernel, the stores and the registry. It has no methods, so that logic cannot accumulate here.
pub(crate) struct Context {
    /// The settings at startup. The current underlay address is in `this_host`.
    pub(crate) config: Arc<EngineConfig>,
    pub(crate) kernel: Arc<dyn Kernel>,
    pub(crate) nftables: Nftables,
    pub(crate) filters: PortFilters,
    pub(crate) readings: Readings,
    /// The store of networks, endpoints and claims. On a single host, this is the same store as `local`.
    pub(crate) store: Arc<dyn Store>,
    /// The embedded store, for records that only this host reads.
    pub(crate) local: Arc<dyn Store>,
    /// The embedded store without validation, for finding the invalid records that `local` omits.
    pub(crate) raw_local: Arc<dyn Store>,
    pub(crate) records: Arc<dyn Records>,
    /// The in-memory state. Never hold this lock across a call to the kernel or a store.
    pub(crate) registry: Arc<Mutex<Registry>>,
    pub(crate) changes: Arc<ChangeFeed>,
    pub(crate) this_host: Arc<ThisHost>,
    pub(crate) locks: Arc<Locks>,
    pub(crate) events: Arc<EventLog>,
    pub(crate) repairs: Arc<RepairLog>,
    pub(crate) restarts: RestartLog,
    /// The endpoints that were locked when they had to be reconciled. The `watch` thread tries them again.
    pub(crate) postponed_repairs: Mutex<BTreeSet<EndpointId>>,
    pub(crate) intents: Intents,
    pub(crate) gossip: GossipSlot,
    pub(crate) queries: QuerySlot,
    pub(crate) threads: Threads,
}
