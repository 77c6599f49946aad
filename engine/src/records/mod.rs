//! The storage behavior that differs between a single host and a cluster.
//!
//! Operations follow the same steps in both cases. The implementation of [`Records`] decides when a write counts:
//!
//! | | An endpoint owns its addresses | A restart finds the endpoint |
//! |---|---|---|
//! | single host | immediately, because the registry decides | after the local commit |
//! | cluster | after the shared store's commit | after the local copy's commit |
//! | cluster during an outage | immediately, but only those that this host holds | after the local copy's commit |
//!
//! [`local`] implements it for a single host, and [`crate::cluster::records`] for a cluster. [`intent`] makes
//! operations recoverable after a crash. [`crate::schema`] defines the keys and values, and [`crate::integrity`] keeps
//! invalid records out.

pub(crate) mod export;
pub(crate) mod intent;
pub(crate) mod local;

use std::borrow::Cow;
use std::time::Instant;

use model::view::{StoreEpoch, StoreState};
use model::{Endpoint, EndpointId, HostId, Network, NetworkId, ProvisionedLink, Timestamp, Vni};
use store::{Entry, Pending, Store};

use crate::Error;
use crate::error::outage::Outage;
use crate::system::Clock;

/// Detaches an endpoint whose lock the caller holds.
pub(crate) type Detach<'a> = &'a dyn Fn(&EndpointId) -> Result<(), Error>;

/// Reads and writes the records of networks and endpoints, on a single host or in a cluster.
///
/// The provided methods are those that a single host, as the only writer of its store, has no work for.
pub(crate) trait Records: Send + Sync {
    /// Returns why the store cannot be used, or `None` if it can.
    fn outage(&self) -> Option<Outage> {
        None
    }

    /// Returns the store's reachability for `status`.
    fn store_state(&self) -> StoreState;

    /// Returns the shared store's epoch, if this host has entered one.
    fn store_epoch(&self) -> Option<StoreEpoch> {
        None
    }

    /// Returns the hosts that have not rewritten their records since the shared store was restored.
    fn late_hosts(&self) -> Vec<HostId> {
        Vec::new()
    }

    /// Handles another host's authenticated announcement of the store's epoch.
    fn handle_announcement(&self, _payload: &[u8]) {}

    /// Makes sure that the store is listed again after `outage`, even if no operation fails during it.
    fn report_outage(&self, _outage: Outage) {}

    /// Returns why the store refused this host's credentials, unless it has accepted the host's registration since.
    fn refusal(&self) -> Option<Outage> {
        None
    }

    /// Starts an outage if `error` means that the store cannot be used.
    fn report_failure(&self, _error: &store::Error) {}

    /// Replaces an error caused by an outage with one that names `network` and suggests a retry.
    fn map_store_error(&self, _network: &str, error: Error) -> Error {
        error
    }

    /// Waits for a store that is starting, electing a leader or recovering from a restore. Returns whether an operation
    /// that began at `started` should be retried.
    fn await_store(&self, _started: Instant) -> bool {
        false
    }

    /// Returns the key that another host wrote first, if that caused `error`.
    fn contended_key<'a>(&self, _error: &'a Error) -> Option<&'a str> {
        None
    }

    /// Returns the latest revision received from the store's watch, or `None` if nothing is watched.
    fn watched_revision(&self) -> Option<u64> {
        None
    }

    /// Loads the remote endpoints and claims of `network` into the registry and keeps them current.
    fn watch_network(&self, _network: &Network) -> Result<(), Error> {
        Ok(())
    }

    /// Reads the remote endpoints that the registry lacks because their network is not watched.
    fn unwatched_endpoints(&self) -> Vec<Endpoint> {
        Vec::new()
    }

    /// Lists the records that other hosts can write. Returns an empty list during an outage.
    fn untrusted_entries(&self) -> Result<Vec<Entry>, Error> {
        Ok(Vec::new())
    }

    /// Converts `entries` to the layout that a cluster can import.
    fn prepare_export(&self, entries: &mut Vec<Entry>);

    /// Returns whether this host cleans up the records that belong to no particular host.
    fn is_cleanup_leader(&self) -> bool {
        true
    }

    /// Returns whether the current audit should search the whole store for orphaned records. Call it once per audit.
    fn take_due_sweep(&self) -> bool {
        true
    }

    /// Requests that this host's record be written again.
    fn reregister(&self) {}

    /// Returns whether this host is outside any cluster.
    fn is_standalone(&self) -> bool {
        self.origin().is_none()
    }

    /// Returns the `scope` that networks report in the API.
    fn scope(&self) -> &'static str {
        if self.is_standalone() { "local" } else { "global" }
    }

    /// Returns the host to record as the creator of new subnets, if creators are recorded.
    fn origin(&self) -> Option<&HostId> {
        None
    }

    /// Returns the VNI at which the search for a free one starts.
    fn first_vni(&self, network: &NetworkId) -> Vni;

    /// Returns whether a network is vetted and its parent created on first use, because another host may define it.
    fn provisions_on_first_use(&self) -> bool {
        !self.is_standalone()
    }

    /// Starts writing a new network and its `parents`. `space` is the expected revision of `address-space/`.
    fn submit_network(
        &self,
        network: &Network,
        parents: &[ProvisionedLink],
        space: Option<u64>,
    ) -> Result<Pending, Error>;

    /// Records that `network` was committed at `revision`, on which later attaches are conditional.
    fn confirm_network(&self, _network: &Network, _revision: u64) {}

    /// Stops other hosts from attaching to `network`. Fails if one already has an endpoint on it or, unless `force` is
    /// set, a container runtime's network that uses it.
    fn fence_network(&self, _network: &Network, _force: bool) -> Result<(), Error> {
        Ok(())
    }

    /// Starts deleting a network's record. Call [`Self::delete_local_records`] after removing its interfaces.
    fn submit_network_removal(&self, network: &Network, parents: &[ProvisionedLink]) -> Pending;

    /// Deletes the host-specific records that remain after a network's removal.
    fn delete_local_records(&self, _network: &Network, _parents: &[ProvisionedLink]) -> Result<(), Error> {
        Ok(())
    }

    /// Publishes which networks this host's container runtimes use.
    fn publish_holds(&self) -> Result<(), Error> {
        Ok(())
    }

    /// Returns an error message if a container runtime on another host uses `network`.
    fn remote_hold(&self, _network: &Network) -> Result<Option<String>, Error> {
        Ok(None)
    }

    /// Returns `endpoint` as it is written to the store. A shared store never contains namespace paths.
    fn stored_form<'a>(&self, endpoint: &'a Endpoint) -> Cow<'a, Endpoint> {
        Cow::Borrowed(endpoint)
    }

    /// Saves the fields of `endpoint` that [`Self::stored_form`] omits.
    fn save_local_copy(&self, _endpoint: &Endpoint) -> Result<(), store::Error> {
        Ok(())
    }

    /// Returns the key that [`Self::save_local_copy`] writes, or `None` if the endpoint's record is local itself.
    fn local_copy_key(&self, _endpoint: &Endpoint) -> Option<String> {
        None
    }
}

/// Returns the reachability that the store's own client reports.
pub(crate) fn store_health(store: &dyn Store) -> StoreState {
    let health = store.health();
    let since = timestamp_of(health.since);
    if health.reachable {
        return StoreState::Reachable { since };
    }

    let reason = health.error.unwrap_or_else(|| format!("no response from {}", health.endpoint));
    StoreState::Unreachable { since, reason }
}

/// Converts `instant` for display. It measures real time, so it goes with the system's clock.
pub(crate) fn timestamp_of(instant: Instant) -> Timestamp {
    let elapsed_ms = u64::try_from(instant.elapsed().as_millis()).unwrap_or(u64::MAX);
    Timestamp(Clock::default().now().0.saturating_sub(elapsed_ms))
}

impl dyn Records {
    /// Like [`Error::store`], but also starts an outage if the error means that the store cannot be used.
    pub(crate) fn failed(&self, operation: &'static str, object: impl ToString) -> impl FnOnce(store::Error) -> Error {
        move |error| {
            self.report_failure(&error);
            Error::store(operation, object)(error)
        }
    }

    /// Fails during an outage, with an error that names `network`.
    pub(crate) fn require_store(&self, network: impl ToString) -> Result<(), Error> {
        match self.outage() {
            Some(reason) => Err(Error::StoreUnreachable { network: network.to_string(), reason }),
            None => Ok(()),
        }
    }
}
