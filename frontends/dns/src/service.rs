//! State shared by all DNS listeners.

use crate::config::Flags;
use crate::listeners::Listeners;
use crate::quota::Quota;
use crate::upstream::Upstream;
use dns_core::{Client, Domain, Reply, Table};
use model::dns::{DnsEndpoint, DnsListener};
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::net::IpAddr;
use std::sync::Arc;
use tokio::sync::Notify;

/// Limits on concurrent upstream queries, as (total, per client). Each query holds a 64 KiB buffer.
const FORWARD_LIMITS: (usize, usize) = (256, 32);

/// Limits on open TCP connections, as (total, per client).
const CONNECTION_LIMITS: (usize, usize) = (256, 16);

/// The DNS server's shared state.
pub(crate) struct Service {
    pub(crate) domain: Domain,
    table: RwLock<Table>,
    /// Wakes the cache writer when the table changes.
    pub(crate) changed: Notify,
    pub(crate) upstream: Upstream,
    pub(crate) forwarded_queries: Arc<Quota>,
    pub(crate) connections: Arc<Quota>,
    pub(crate) listeners: Listeners,
}

impl Service {
    /// Creates the service with an initial set of endpoints.
    pub(crate) fn new(flags: &Flags, known: Vec<DnsEndpoint>) -> Self {
        let mut table = Table::default();
        known.into_iter().for_each(|endpoint| table.put(endpoint));
        Self {
            domain: flags.domain.clone(),
            table: RwLock::new(table),
            changed: Notify::new(),
            upstream: Upstream::new(&flags.server),
            forwarded_queries: Quota::new(FORWARD_LIMITS.0, FORWARD_LIMITS.1),
            connections: Quota::new(CONNECTION_LIMITS.0, CONNECTION_LIMITS.1),
            listeners: Listeners::default(),
        }
    }

    pub(crate) fn table(&self) -> RwLockReadGuard<'_, Table> {
        self.table.read()
    }

    /// Locks the table for writing and schedules a cache update.
    pub(crate) fn table_mut(&self) -> RwLockWriteGuard<'_, Table> {
        self.changed.notify_one();
        self.table.write()
    }

    /// Decides how to respond to a query received on `listener`.
    pub(crate) fn reply(&self, query: &[u8], listener: &DnsListener, from: IpAddr, tcp: bool) -> Reply {
        let client = match &listener.network {
            Some(network) => Client::Endpoint { network, address: from.to_canonical(), internal: listener.internal },
            None => Client::External,
        };
        dns_core::reply(&self.table(), &self.domain, query, client, tcp)
    }
}
