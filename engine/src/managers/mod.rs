//! One module per feature, each with private state, and the [`Manager`] trait through which operations call them.
//!
//! A manager never calls an operation. It returns a [`Repair`], or calls a manager that it was constructed with.
//! Unless a field says otherwise, a manager's mutexes are innermost: no other lock is taken while one is held.

pub(crate) mod bandwidth;
pub(crate) mod board;
pub(crate) mod bonds;
pub(crate) mod dhcp;
pub(crate) mod dns;
pub(crate) mod egress;
pub(crate) mod exposed;
pub(crate) mod floating;
pub(crate) mod guard;
pub(crate) mod host_access;
mod mss_clamp;
pub(crate) mod multicast;
pub(crate) mod overlay;
pub(crate) mod overlay_access;
pub(crate) mod policy;
pub(crate) mod port_filter;
pub(crate) mod ports;
pub(crate) mod probe;
pub(crate) mod route_export;
pub(crate) mod routes;
pub(crate) mod sandbox_setup;
pub(crate) mod set;
pub(crate) mod stats;
pub(crate) mod wireguard;

use std::sync::Arc;

use kernel::KernelEvent;
use model::view::{EndpointView, Finding, NetworkView};
use model::{Endpoint, EndpointId, HostId, Network, NetworkId};

use crate::Error;
use crate::context::Context;
use crate::interfaces::sandbox::SandboxLinks;
use crate::registry::Registry;
use crate::registry::change::Change;

/// An object that a manager asks the engine to reconcile.
pub(crate) enum Repair {
    Network(NetworkId),
    Endpoint(EndpointId),
}

/// The urgency of a manager's work in an endpoint's sandbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SandboxNeed {
    /// The manager has no work there.
    None,
    /// [`Manager::configure_sandbox`] must run as early as possible.
    Configure,
    /// No packet may pass a macvlan or ipvlan interface until [`Manager::configure_sandbox`] has succeeded.
    Hold,
}

/// The hooks of a feature. Each does nothing by default.
pub(crate) trait Manager: Send + Sync {
    /// Returns the store prefixes whose changes this manager receives as [`Change::Record`].
    fn subscription(&self) -> Option<Subscription> {
        None
    }

    /// Reads this manager's own records at startup, before the registry is loaded.
    fn load(&self, _cx: &Context) -> Result<(), Error> {
        Ok(())
    }

    /// Restores per-endpoint state at startup, after interrupted operations were rolled back.
    fn recover(&self, _cx: &Context) -> Result<(), Error> {
        Ok(())
    }

    /// Starts background threads with `cx.threads`.
    fn start(self: Arc<Self>, _cx: &Arc<Context>) -> Result<(), Error> {
        Ok(())
    }

    /// Wakes the background threads so that they exit.
    fn stop(&self) {}

    /// Adds this manager's allocations to a new endpoint. Runs under the registry lock, so it must not do I/O.
    fn reserve(&self, _registry: &Registry, _network: &Network, _endpoint: &mut Endpoint) -> Result<(), Error> {
        Ok(())
    }

    /// Runs before the endpoint's interface exists, for every runtime. An error rejects the attach.
    fn setup(&self, _cx: &Context, _network: &Network, _endpoint: &Endpoint) -> Result<(), Error> {
        Ok(())
    }

    /// Returns whether the endpoint needs [`Self::configure_sandbox`]. Must not do I/O.
    fn sandbox_need(&self, _cx: &Context, _network: &Network, _endpoint: &Endpoint) -> SandboxNeed {
        SandboxNeed::None
    }

    /// Configures the interfaces in an endpoint's sandbox, under the endpoint's lock. Must be idempotent.
    ///
    /// Runs for every runtime once the interface has its final namespace and name, again when Docker adds its egress
    /// interface, and in every reconciliation. An error rejects the attach, or marks the endpoint as degraded.
    fn configure_sandbox(
        &self,
        _cx: &Context,
        _network: &Network,
        _endpoint: &Endpoint,
        _links: &SandboxLinks,
    ) -> Result<(), Error> {
        Ok(())
    }

    /// Runs once the endpoint's record is durable. An error rejects the attach.
    fn activate(&self, _cx: &Context, _network: &Network, _endpoint: &Endpoint) -> Result<(), Error> {
        Ok(())
    }

    /// Runs when the attach can no longer fail.
    fn on_attached(&self, _cx: &Context, _network: &Network, _endpoint: &Endpoint) {}

    /// Undoes `setup` and `activate` after the endpoint has lost its interface and left the registry.
    ///
    /// Managers run in reverse order. This must be idempotent, and must succeed if `setup` never ran.
    fn teardown(&self, _cx: &Context, _network: &Network, _endpoint: &Endpoint) -> Result<(), Error> {
        Ok(())
    }

    /// Applies an update to what this manager set up for `previous`, an earlier version of `network`. Runs under the
    /// network's lock, before its endpoints are updated. Must be idempotent, because an error causes a retry.
    fn update_network(&self, _cx: &Context, _previous: &Network, _network: &Network) -> Result<(), Error> {
        Ok(())
    }

    /// Removes this manager's kernel objects for `network`, before its parent is removed. Must be idempotent.
    fn remove_network(&self, _cx: &Context, _network: &Network) -> Result<(), Error> {
        Ok(())
    }

    /// Receives every registry change once, in order. Must not take object locks or access a store.
    fn on_changes(&self, _cx: &Context, _changes: &[Change]) {}

    /// Does the blocking work that [`Self::on_changes`] deferred. Runs after each batch from the shared store.
    fn after_sync(&self, _cx: &Context) {}

    /// Handles a kernel notification, and returns the objects that need a full reconciliation.
    fn on_kernel_event(&self, _cx: &Context, _event: &KernelEvent) -> Vec<Repair> {
        Vec::new()
    }

    /// Repairs host-wide state, at startup and in every audit. Failures are logged.
    fn reconcile(&self, _cx: &Context) {}

    /// Repairs a network, whose parent may be down or missing. An error marks the network as degraded.
    fn reconcile_network(&self, _cx: &Context, _network: &Network, _parent_ready: bool) -> Result<(), Error> {
        Ok(())
    }

    /// Repairs an endpoint whose lock the caller holds. An error marks the endpoint as degraded.
    fn reconcile_endpoint(&self, _cx: &Context, _network: &Network, _endpoint: &Endpoint) -> Result<(), Error> {
        Ok(())
    }

    /// Reports host-wide problems without repairing them.
    fn check(&self, _cx: &Context) -> Result<Vec<Finding>, Error> {
        Ok(Vec::new())
    }

    /// Reports the problems of a network and its ready local `endpoints` without repairing them.
    fn check_network(&self, _cx: &Context, _network: &Network, _endpoints: &[Endpoint]) -> Result<Vec<Finding>, Error> {
        Ok(Vec::new())
    }

    /// Reports unused resources, and removes them unless `dry_run` is set.
    fn collect(&self, _cx: &Context, _dry_run: bool) -> Result<Vec<Finding>, Error> {
        Ok(Vec::new())
    }

    /// Fills in this manager's fields of a network's view. Runs under the registry lock.
    fn describe_network(&self, _network: &Network, _view: &mut NetworkView) {}

    /// Fills in this manager's fields of an endpoint's view. Runs under the registry lock.
    fn describe_endpoint(&self, _view: &mut EndpointView) {}
}

/// Returns the store prefix that a manager wants watched on the given host, if any.
///
/// It is called without a network for a cluster-wide prefix, and once for each network that the host uses.
pub(crate) type Subscription = fn(&HostId, Option<&Network>) -> Option<String>;
