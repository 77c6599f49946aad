//! Manages the per-host NAT bridge that provides egress for overlays, similar to Docker's `docker_gwbridge`.

use std::collections::BTreeSet;

use ipnet::IpNet;
use kernel::Netns;
use model::{Endpoint, EndpointId};
use plan::egress::{EgressRules, HostForwarding};
use plan::{ObservedLink, Route};

use crate::Error;
use crate::context::Context;
use crate::context::locks::{Lock, LockGuard};
use crate::managers::egress::{EgressManager, endpoint_rules, published_ports};
use crate::nftables::Owner;
use crate::port_filter::Segment;
use crate::registry::Registry;
use crate::registry::index::Key;

/// Returns whether a registered local endpoint uses the egress bridge.
fn is_needed(registry: &Registry) -> bool {
    registry.endpoints.with(Key::Egress).next().is_some()
}

/// Returns whether a registered endpoint or an orphaned interface uses the egress bridge.
pub(super) fn is_used(registry: &Registry) -> bool {
    is_needed(registry) || registry.orphans.use_egress()
}

pub(super) fn observe_bridge(cx: &Context) -> Result<Option<ObservedLink>, Error> {
    let observed = cx.kernel.observe(&Netns::Host, Some(&[plan::overlay::GATEWAY_TAG]));
    let mut links = observed.map_err(Error::kernel("inspect", "the egress bridge"))?;
    Ok(links.pop())
}

impl EgressManager {
    /// Returns the subnets of the egress bridge, which are empty if this host has never needed it.
    pub(crate) fn prefixes(&self) -> Vec<IpNet> {
        self.pool.lock().subnets()
    }

    /// Creates or updates the egress bridge and its rules, or removes them if they are unused.
    ///
    /// Unless `force` is set, assumes that the kernel still has the most recently installed state.
    pub(super) fn ensure_bridge(&self, cx: &Context, force: bool) -> Result<(), Error> {
        let _guard = lock_egress_bridge(cx);
        if !is_used(&cx.registry.lock()) {
            return self.remove_bridge(cx);
        }
        if !is_egress_needed(cx) && self.firewall.lock().rules.is_none() {
            // Only orphaned interfaces use the bridge, so leave it unchanged.
            return Ok(());
        }

        self.update_rules(cx, force)
    }

    /// Updates the firewall rules, the bridge's entries and the tracked flows. The caller must hold the bridge lock.
    fn update_rules(&self, cx: &Context, force: bool) -> Result<(), Error> {
        let prefixes = self.prefixes();
        // An endpoint that is newer than `users` adds its own entries. If its attach failed before the next update,
        // nothing would remove entries that were added here.
        endpoint_rules::update_rules(cx, &mut self.firewall.lock(), prefixes, force, |users| {
            self.repair_bridge(cx, |id| users.contains(id))
        })
    }

    /// Repairs the bridge interface for the endpoints that are `included`, but not its firewall rules. The caller must
    /// hold the bridge lock.
    fn repair_bridge(&self, cx: &Context, included: impl Fn(&EndpointId) -> bool) -> Result<(), Error> {
        let Some((plan, ops)) = self.bridge_delta(cx, included)? else { return Ok(()) };
        cx.kernel.apply(&Netns::Host, plan.link.tag, &ops).map_err(Error::kernel("create", "the egress bridge"))?;
        Ok(())
    }

    /// Removes the bridge and its NAT rules. The caller must hold the bridge lock and have checked that it is unused.
    fn remove_bridge(&self, cx: &Context) -> Result<(), Error> {
        let prefixes = self.prefixes();
        if prefixes.is_empty() {
            return Ok(());
        }

        // Once the bridge is gone, other software may use its subnets, and the flows in them are no longer ours to
        // delete.
        let previous = std::mem::take(&mut *self.firewall.lock());
        let mut existed = previous.rules.is_some();
        if !existed {
            let bridge = observe_bridge(cx)?;
            existed = bridge.is_some();
        }

        let failed = Error::kernel("remove", "the egress bridge");
        cx.kernel.apply(&Netns::Host, plan::overlay::GATEWAY_TAG, &[plan::Op::DelLink]).map_err(&failed)?;
        cx.filters.forget_segment(&Segment::EgressBridge);

        // Disable forwarding before removing the rules that restrict it.
        cx.kernel.set_forwarding(&[]).map_err(&failed)?;
        let has_port_filter = false;
        let table = plan::nft::egress::table(&EgressRules::default(), &HostForwarding::default(), has_port_filter);
        cx.nftables.set(&Owner::Host, &Netns::Host, table.unneeded()).map_err(&failed)?;

        if existed {
            endpoint_rules::delete_stale_flows(
                cx,
                &EgressRules { prefixes, ..EgressRules::default() },
                &BTreeSet::new(),
            );
        }
        Ok(())
    }

    /// Updates the installed egress rules after the ports used by networks or hosts may have changed.
    pub(crate) fn refresh_rules(&self, cx: &Context) {
        if self.firewall.lock().rules.is_none() {
            return;
        }

        let force = false;
        if let Err(error) = self.ensure_bridge(cx, force) {
            tracing::warn!(%error, "failed to update egress rules");
        }
    }

    /// Updates the routes and rules for local containers after this host joined or left their overlay.
    pub(crate) fn follow_host_access(&self, cx: &Context) -> Result<(), Error> {
        if is_egress_needed(cx) {
            let force = true;
            self.ensure_bridge(cx, force)?;
        }
        Ok(())
    }

    /// Returns the bridge's desired state and the operations to reach it, or `None` if it is up to date.
    fn bridge_delta(
        &self,
        cx: &Context,
        included: impl Fn(&EndpointId) -> bool,
    ) -> Result<Option<(plan::LinkPlan, Vec<plan::Op>)>, Error> {
        let observed = observe_bridge(cx)?;

        // Plan after observing, so that the entries of a concurrently attached endpoint are not deleted as stale.
        let registry = cx.registry.lock();
        let endpoints: Vec<Endpoint> =
            registry.endpoints.with(Key::Egress).filter(|endpoint| included(&endpoint.id)).cloned().collect();
        let known = endpoints.iter().flat_map(plan::overlay::gateway_neighbors);
        let neighbors = known.chain(registry.orphans.egress_neighbors()).collect();
        let publishes = !published_ports::publications(&registry).is_empty();
        drop(registry);

        let Some(mut plan) = plan::overlay::gateway_bridge(&self.prefixes(), neighbors, publishes) else {
            return Ok(None);
        };

        plan.routes = endpoints.iter().flat_map(|endpoint| inbound_routes(cx, endpoint)).collect();
        plan.routes.extend(cx.registry.lock().orphans.gateway_routes());

        let ops = plan::delta(&plan, observed.as_ref());
        if ops.is_empty() { Ok(None) } else { Ok(Some((plan, ops))) }
    }

    /// Returns the repairs that the bridge needs, or `None` if it is up to date or no endpoint uses it.
    pub(super) fn bridge_drift(&self, cx: &Context) -> Result<Option<(plan::LinkPlan, Vec<plan::Op>)>, Error> {
        if !is_egress_needed(cx) {
            return Ok(None);
        }
        self.bridge_delta(cx, |_| true)
    }

    /// Reapplies the egress bridge and its rules, or removes them if they are unused. Failures are logged.
    pub(super) fn reconcile_bridge(&self, cx: &Context) {
        let force = true;
        if let Err(error) = self.ensure_bridge(cx, force) {
            tracing::warn!(%error, "failed to repair overlay egress");
        }
    }

    /// Reconciles egress if the bridge interface has drifted from its desired state.
    pub(super) fn reconcile_if_drifted(&self, cx: &Context) {
        if matches!(self.bridge_drift(cx), Ok(Some(_))) {
            self.reconcile_bridge(cx);
        }
    }

    /// Removes a detached endpoint's rules and entries from the bridge, or the whole bridge if it is now unused.
    pub(super) fn drop_idle_bridge(&self, cx: &Context) -> Result<(), Error> {
        let _guard = lock_egress_bridge(cx);
        if !is_used(&cx.registry.lock()) {
            return self.remove_bridge(cx);
        }

        let has_rules = self.firewall.lock().rules.is_some();
        let force = false;
        if has_rules { self.update_rules(cx, force) } else { self.repair_bridge(cx, |_| true) }
    }
}

/// Takes the lock required to create, change or remove the egress bridge.
///
/// Check whether the bridge is needed only after locking, because the last endpoint may be detached during the wait.
pub(super) fn lock_egress_bridge(cx: &Context) -> LockGuard<'_> {
    cx.locks.take([Lock::EgressBridge])
}

/// Returns the host routes to an endpoint's overlay addresses, which its published ports need.
///
/// Skips addresses that are local to the host or on another directly connected network, including the overlay itself.
pub(super) fn inbound_routes(cx: &Context, endpoint: &Endpoint) -> Vec<Route> {
    if !cx.registry.lock().host_addresses(&endpoint.network).is_empty() {
        return Vec::new();
    }

    let mut routes = Vec::new();
    for route in plan::overlay::gateway_routes(endpoint) {
        if !is_on_link(cx, &route) {
            routes.push(route);
        }
    }
    routes
}

/// Returns whether the destination of `route` is local, or directly connected through another interface.
fn is_on_link(cx: &Context, route: &Route) -> bool {
    let Ok(Some(existing)) = cx.kernel.route_to(route.destination.addr()) else { return false };
    existing.is_local || (existing.via.is_none() && existing.name != plan::overlay::GATEWAY_BRIDGE)
}

pub(super) fn is_egress_needed(cx: &Context) -> bool {
    is_needed(&cx.registry.lock())
}

/// Returns whether the egress bridge exists but is unused.
pub(super) fn is_idle(cx: &Context) -> Result<bool, Error> {
    let exists = observe_bridge(cx)?.is_some();
    Ok(exists && !is_used(&cx.registry.lock()))
}
