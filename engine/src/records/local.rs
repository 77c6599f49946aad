//! Records of a single host, which are all in its embedded store.

use crate::outage::Outage;
use crate::records::{Detach, EndpointRemoval, EndpointWrite, Records, removed_at, store_health};
use crate::registry::Registry;
use crate::registry::outbox::OutboxEntry;
use crate::schema::export::to_cluster_layout;
use crate::{Error, schema};
use model::view::{StoreEpoch, StoreState};
use model::{Endpoint, HostId, Network, NetworkId, ProvisionedLink, Vni};
use parking_lot::Mutex;
use std::borrow::Cow;
use std::sync::Arc;
use std::time::Instant;
use store::{Entry, Pending, Store};

/// The [`Records`] of a host that is the only writer of its store.
pub(crate) struct LocalRecords {
    store: Arc<dyn Store>,
    registry: Arc<Mutex<Registry>>,
    host: HostId,
}

impl LocalRecords {
    pub(crate) fn new(store: Arc<dyn Store>, registry: Arc<Mutex<Registry>>, host: HostId) -> Self {
        Self { store, registry, host }
    }
}

impl Records for LocalRecords {
    fn outage(&self) -> Option<Outage> {
        None
    }

    fn store_state(&self) -> StoreState {
        store_health(&*self.store)
    }

    fn store_epoch(&self) -> Option<StoreEpoch> {
        None
    }

    fn late_hosts(&self) -> Vec<HostId> {
        Vec::new()
    }

    fn handle_announcement(&self, _payload: &[u8]) {}

    fn report_outage(&self, _outage: Outage) {}

    fn report_failure(&self, _error: &store::Error) {}

    fn map_store_error(&self, _network: &str, error: Error) -> Error {
        error
    }

    fn await_store(&self, _started: Instant) -> bool {
        false
    }

    fn contended_key<'a>(&self, _error: &'a Error) -> Option<&'a str> {
        None
    }

    fn watched_revision(&self) -> Option<u64> {
        None
    }

    fn watch_network(&self, _network: &Network) -> Result<(), Error> {
        Ok(())
    }

    fn unwatched_endpoints(&self) -> Vec<Endpoint> {
        Vec::new()
    }

    fn untrusted_entries(&self) -> Result<Vec<Entry>, Error> {
        Ok(Vec::new())
    }

    fn prepare_export(&self, entries: &mut Vec<Entry>) {
        to_cluster_layout(entries, &self.host);
    }

    fn is_cleanup_leader(&self) -> bool {
        true
    }

    fn take_due_sweep(&self) -> bool {
        true
    }

    fn reregister(&self) {}

    fn scope(&self) -> &'static str {
        "local"
    }

    fn origin(&self) -> Option<&HostId> {
        None
    }

    fn first_vni(&self, network: &NetworkId) -> Vni {
        Vni::from_random(plan::LinkTag::of(network.as_str()).0)
    }

    fn provisions_on_first_use(&self) -> bool {
        false
    }

    fn submit_network(
        &self,
        network: &Network,
        parents: &[ProvisionedLink],
        _space: Option<u64>,
    ) -> Result<Pending, Error> {
        Ok(self.store.submit(schema::put_parents(schema::put_network(network, None), parents)))
    }

    fn confirm_network(&self, _network: &Network, _revision: u64) {}

    fn fence_network(&self, _network: &Network, _force: bool) -> Result<(), Error> {
        Ok(())
    }

    fn submit_network_removal(&self, network: &Network, parents: &[ProvisionedLink]) -> Pending {
        self.store.submit(schema::delete_parents(schema::delete_network(network), parents))
    }

    fn delete_local_records(&self, _network: &Network, _parents: &[ProvisionedLink]) -> Result<(), Error> {
        Ok(())
    }

    fn confirm_network_removal(&self, _registry: &mut Registry, _network: &NetworkId, _revision: u64) {}

    fn publish_holds(&self) -> Result<(), Error> {
        Ok(())
    }

    fn remote_hold(&self, _network: &Network) -> Result<Option<String>, Error> {
        Ok(None)
    }

    fn stored_form<'a>(&self, endpoint: &'a Endpoint) -> Cow<'a, Endpoint> {
        Cow::Borrowed(endpoint)
    }

    fn submit_endpoint(&self, network: &Network, endpoint: &Endpoint, _revision: Option<u64>) -> EndpointWrite {
        EndpointWrite { claims: None, local: Some(self.store.submit(schema::put_endpoint(network, endpoint, None))) }
    }

    fn save_local_copy(&self, _endpoint: &Endpoint) -> Result<(), store::Error> {
        Ok(())
    }

    fn delete_local_copy(&self, _endpoint: &Endpoint) -> Result<(), store::Error> {
        Ok(())
    }

    fn remove_endpoint(
        &self,
        removal: EndpointRemoval<'_>,
        unlink: &dyn Fn() -> Result<(), Error>,
    ) -> Result<(), Error> {
        // The registry protects the addresses, so the commit can overlap with the kernel's work.
        let pending = self.store.submit(removal.txn());
        let unlinked = unlink();
        let deleted = pending.wait();
        unlinked?;
        let revision = removed_at(deleted)
            .map_err(Error::store("delete the record of container", removal.endpoint.display_name()))?;
        removal.finish(&mut self.registry.lock(), revision);
        Ok(())
    }

    fn update_outbox(&self, _entry: &OutboxEntry) -> Result<(), Error> {
        Err(Error::Internal("a standalone host has no outbox".into()))
    }

    fn flush_outbox(&self, _detach: Detach<'_>) {}
}
