//! Implements [`Records`] for a cluster.

use std::borrow::Cow;
use std::sync::atomic::Ordering;
use std::time::Instant;

use model::view::{StoreEpoch, StoreState};
use model::{Endpoint, HostId, Network, NetworkId, ProvisionedLink, Vni};
use store::{Entry, Pending, Txn};

use crate::cluster::outage::reachability::ConnectionState;
use crate::cluster::outage::{detection, local_copies};
use crate::cluster::records::{ClusterRecords, fence, holds};
use crate::cluster::sync::{listing, snapshot};
use crate::error::outage::{Cause, Outage};
use crate::records::{Records, store_health, timestamp_of};
use crate::registry::Registry;
use crate::schema::{access, origin};
use crate::{Error, schema};

impl Records for ClusterRecords {
    fn outage(&self) -> Option<Outage> {
        detection::store_outage(self)
    }

    fn store_state(&self) -> StoreState {
        match self.reachability.state() {
            ConnectionState::Unreachable { since, outage, .. } => outage.into_state(timestamp_of(since)),
            ConnectionState::Reachable { .. } => store_health(&*self.store),
        }
    }

    fn store_epoch(&self) -> Option<StoreEpoch> {
        let epoch = self.epoch.known()?.epoch;
        let restored = (epoch.number > 1).then_some(epoch.started);
        Some(StoreEpoch { number: epoch.number.into(), restored, late_hosts: self.late_hosts().len() })
    }

    fn late_hosts(&self) -> Vec<HostId> {
        let late = self.epoch.lock().late.clone();
        let registry = self.registry.lock();
        late.into_iter().filter(|host| registry.hosts.contains_key(host)).collect()
    }

    fn handle_announcement(&self, payload: &[u8]) {
        if !self.epoch.receive(payload) {
            return;
        }

        // The store watcher finds out whether the new epoch is in this host's store or in another one.
        detection::start_outage(
            self,
            Outage::new(Cause::Unreachable, "another host reports that the store was restored"),
        );
        if let Err(error) = self.epoch.save(&*self.local) {
            tracing::error!(%error, "failed to save the store's epoch; will retry");
        }
    }

    fn report_outage(&self, outage: Outage) {
        detection::start_outage(self, outage);
    }

    fn refusal(&self) -> Option<Outage> {
        self.reachability.refusal.lock().clone()
    }

    fn report_failure(&self, error: &store::Error) {
        detection::store_failed(self, error);
    }

    fn map_store_error(&self, network: &str, error: Error) -> Error {
        detection::map_store_error(self, network, error)
    }

    fn await_store(&self, started: Instant) -> bool {
        detection::await_store(self, started)
    }

    fn contended_key<'a>(&self, error: &'a Error) -> Option<&'a str> {
        error.conflicting_key()
    }

    fn watched_revision(&self) -> Option<u64> {
        Some(self.registry.lock().sync.revision)
    }

    fn watch_network(&self, network: &Network) -> Result<(), Error> {
        listing::watch_network(self, network)
    }

    fn unwatched_endpoints(&self) -> Vec<Endpoint> {
        listing::unwatched_endpoints(self)
    }

    fn untrusted_entries(&self) -> Result<Vec<Entry>, Error> {
        if self.outage().is_some() {
            return Ok(Vec::new());
        }
        let (entries, _) = self.store.list("").map_err(Error::store("list", "records"))?;
        Ok(entries)
    }

    fn prepare_export(&self, _entries: &mut Vec<Entry>) {}

    fn is_cleanup_leader(&self) -> bool {
        rank(&self.registry.lock(), &self.this_host.id) == 0
    }

    fn take_due_sweep(&self) -> bool {
        if self.outage().is_some() {
            return false;
        }

        let mut registry = self.registry.lock();
        let rank = rank(&registry, &self.this_host.id);
        registry.sweeps.take_due(rank)
    }

    fn reregister(&self) {
        self.reachability.unregistered.store(true, Ordering::SeqCst);
        self.signal.wake();
    }

    fn origin(&self) -> Option<&HostId> {
        Some(&self.this_host.id)
    }

    fn first_vni(&self, _network: &NetworkId) -> Vni {
        Vni::FIRST
    }

    fn submit_network(
        &self,
        network: &Network,
        parents: &[ProvisionedLink],
        space: Option<u64>,
    ) -> Result<Pending, Error> {
        let local = schema::put_parents(origin::put_origin_marker(Txn::new(), network), parents);
        if !local.changes.is_empty() {
            access::commit_to(&*self.local, "record network", &network.name, local)?;
        }
        Ok(self.store.submit(schema::put_network(network, Some(space))))
    }

    fn confirm_network(&self, network: &Network, revision: u64) {
        snapshot::cache_network(self, network);
        let mut registry = self.registry.lock();
        let known = registry.networks.revision(&network.id).unwrap_or_default();
        registry.networks.set_revision(&network.id, revision.max(known));
    }

    fn fence_network(&self, network: &Network, force: bool) -> Result<(), Error> {
        fence::fence_network(self, network, force)
    }

    fn submit_network_removal(&self, network: &Network, _parents: &[ProvisionedLink]) -> Pending {
        self.store.submit(schema::delete_network(network))
    }

    fn delete_local_records(&self, network: &Network, parents: &[ProvisionedLink]) -> Result<(), Error> {
        let txn = schema::delete_parents(origin::delete_origin_marker(Txn::new(), network), parents);
        if txn.changes.is_empty() {
            return Ok(());
        }
        access::commit_to(&*self.local, "delete the local records of network", &network.name, txn)
    }

    fn publish_holds(&self) -> Result<(), Error> {
        holds::sync(self)
    }

    fn remote_hold(&self, network: &Network) -> Result<Option<String>, Error> {
        holds::remote_hold(self, network)
    }

    fn stored_form<'a>(&self, endpoint: &'a Endpoint) -> Cow<'a, Endpoint> {
        local_copies::stored_endpoint(endpoint)
    }

    fn save_local_copy(&self, endpoint: &Endpoint) -> Result<(), store::Error> {
        local_copies::save_local_copy(self, endpoint).wait().map(drop)
    }

    fn local_copy_key(&self, endpoint: &Endpoint) -> Option<String> {
        Some(local_copies::local_copy_key(endpoint))
    }
}

/// Returns the number of registered hosts whose ID is lower than `host`.
fn rank(registry: &Registry, host: &HostId) -> usize {
    registry.hosts.values().filter(|other| other.missing_since.is_none() && other.host.id < *host).count()
}
