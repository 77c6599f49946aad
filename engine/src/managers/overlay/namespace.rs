//! Creates an overlay's namespace for its first local endpoint or for host access, and removes it once it is unused.

use kernel::SandboxPath;
use model::{Endpoint, Network};
use plan::{LinkPlan, Neighbor, Op};

use crate::Error;
use crate::context::Context;
use crate::context::locks::Lock;
use crate::interfaces::{links, namespaces};
use crate::managers::overlay::{OverlayManager, OverlayNamespace, filters, vxlan_conflicts};

impl OverlayManager {
    /// Returns the overlay's configured MTU, or else the largest MTU that fits the underlay.
    pub(super) fn mtu(&self, cx: &Context, network: &Network) -> u32 {
        network.settings.mtu.unwrap_or_else(|| self.underlay.payload_mtu(cx, network))
    }

    /// Returns the desired state of an overlay's bridge and VXLAN interface.
    ///
    /// The VXLAN source address is unset if the host has no address yet, which cannot happen with a shared store.
    pub(super) fn segment_plans(&self, cx: &Context, network: &Network, mtu: u32) -> Result<[LinkPlan; 2], Error> {
        let source = self.underlay.local_address(cx, network);
        let origin = self.underlay.origin(cx, network);

        let registry = cx.registry.lock();
        // The caller's copy may predate an update.
        let network = registry.networks.get(&network.id).unwrap_or(network);
        let [mut bridge, vxlan] =
            plan::overlay::segment(network, source, origin, mtu, &registry.endpoints.on(&network.id))
                .ok_or_else(|| Error::Internal(format!("network {} has no VNI", network.name)))?;
        bridge.neighbors.extend(plan::overlay_access::neighbors(registry.host_addresses(&network.id)));
        Ok([bridge, vxlan])
    }

    /// Returns the overlay's registered namespace, unless it was deleted externally.
    pub(super) fn existing_namespace(&self, cx: &Context, network: &Network) -> Option<OverlayNamespace> {
        let overlay_ns = self.namespace(&network.id)?;
        namespace_exists(cx, &overlay_ns).then_some(overlay_ns)
    }

    /// Returns the overlay's namespace, creating it with its bridge, VXLAN interface and peers if needed.
    pub(super) fn ensure_namespace(&self, cx: &Context, network: &Network) -> Result<OverlayNamespace, Error> {
        if let Some(overlay_ns) = self.namespace(&network.id) {
            return Ok(overlay_ns);
        }

        let _guard = cx.locks.take([Lock::overlay_namespace(network)]);
        match self.namespace(&network.id) {
            Some(overlay_ns) => Ok(overlay_ns),
            None => self.create_namespace(cx, network),
        }
    }

    fn create_namespace(&self, cx: &Context, network: &Network) -> Result<OverlayNamespace, Error> {
        let path = namespaces::namespace_path(cx, network);
        let mtu = self.mtu(cx, network);
        // Fail on an invalid configuration before creating anything.
        self.segment_plans(cx, network, mtu)?;

        // A failed lookup does not prove that the namespace of running containers is gone.
        let is_found = cx.kernel.namespace(&path).is_ok();
        let existed = is_found || !cx.registry.lock().ready_endpoints(&network.id).is_empty();
        if !existed {
            self.require_usable_mtu(cx, network)?;
        }
        if !is_found {
            filters::forget(cx, network);
        }
        let forwards = true;
        let id = cx.kernel.create_namespace(&path, forwards).map_err(creation_failed(network))?;
        let overlay_ns = OverlayNamespace { namespace: SandboxPath { path, id }, mtu };

        self.guard_vxlan_ports(cx);
        if let Err(error) = self.populate_namespace(cx, network, &overlay_ns) {
            if existed {
                // Keep a preexisting namespace, because endpoints may be using it.
                return Err(error);
            }
            // The new namespace has no endpoints, so remove it and let the next attach start over.
            filters::forget(cx, network);
            if let Err(undo) = cx.kernel.remove_namespace(&overlay_ns.namespace.path) {
                tracing::error!(
                    network = %network.name, error = %undo,
                    "failed to remove a partially created namespace"
                );
            }
            return Err(error);
        }

        self.notify_observers(cx, &network.id);
        Ok(overlay_ns)
    }

    /// Gives a namespace its interfaces and peers, and registers it.
    fn populate_namespace(&self, cx: &Context, network: &Network, overlay_ns: &OverlayNamespace) -> Result<(), Error> {
        self.repair_segment(cx, network, overlay_ns)?;
        cx.kernel.watch_overlay(&overlay_ns.namespace).map_err(creation_failed(network))?;

        // Hold the lock until the namespace is registered, so that it misses no peer update.
        let tables = self.tables.lock();
        self.sync_peers(cx, &tables, network, overlay_ns)?;
        self.namespaces.lock().insert(network.id.clone(), overlay_ns.clone());
        Ok(())
    }

    fn repair_segment(&self, cx: &Context, network: &Network, overlay_ns: &OverlayNamespace) -> Result<(), Error> {
        let tags = [plan::overlay::bridge_tag(network), plan::overlay::vxlan_tag(network)];
        let observed = cx
            .kernel
            .observe(&overlay_ns.netns(), Some(&tags))
            .map_err(Error::kernel("inspect", "the overlay namespace"))?;

        // Plan after observing, so that the entries of a concurrently attached endpoint are not deleted as stale.
        for plan in self.segment_plans(cx, network, overlay_ns.mtu)? {
            let ops = plan::delta(&plan, observed.iter().find(|link| link.info.has_tag(plan.link.tag)));
            if !ops.is_empty() {
                cx.kernel
                    .apply(&overlay_ns.netns(), plan.link.tag, &ops)
                    .map_err(|error| link_error(cx, &plan, error))?;
            }
        }

        self.filter_sources(cx, network, overlay_ns)?;
        filters::protect_tunnel(cx, network, overlay_ns).map_err(Error::kernel("protect network", &network.name))
    }

    /// Unregisters a namespace that was deleted externally, so that the next attach recreates it.
    pub(super) fn unregister_lost_namespace(&self, cx: &Context, network: &Network, lost: &OverlayNamespace) {
        let _guard = cx.locks.take([Lock::overlay_namespace(network)]);
        if !namespace_exists(cx, lost) && self.namespace(&network.id).as_ref() == Some(lost) {
            self.namespaces.lock().remove(&network.id);
        }
    }

    /// Removes a detached endpoint from the overlay bridge's entries and filter, if the namespace exists.
    pub(super) fn remove_entries(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        let _guard = cx.locks.take([Lock::overlay_namespace(network)]);
        let Some(overlay_ns) = self.existing_namespace(cx, network) else { return Ok(()) };
        let is_detached = true;
        self.update_sources(cx, network, endpoint, is_detached);

        let in_use = reused_neighbors(cx, endpoint);
        let stale = plan::overlay::neighbors(endpoint).filter(|entry| !in_use.contains(entry));
        update_bridge(cx, network, &overlay_ns, stale.map(Op::DelNeighbor))?;

        // An attach adds its entries without this lock, so restore those of any endpoint that has reused an address.
        let reused = reused_neighbors(cx, endpoint);
        update_bridge(cx, network, &overlay_ns, reused.into_iter().map(Op::PutNeighbor))?;

        if let Some(mac) = endpoint.ep_iface.mac {
            self.restore_shadowed_peer(cx, network, &overlay_ns, mac);
        }
        Ok(())
    }

    /// Removes an overlay's namespace when no endpoint of this host needs it.
    pub(crate) fn drop_idle_namespace(&self, cx: &Context, network: &Network) -> Result<(), Error> {
        let _guard = cx.locks.take([Lock::overlay_namespace(network)]);
        self.remove_idle_namespace(cx, network)?;
        Ok(())
    }

    /// Removes the overlay's namespace, or returns `false` if it is in use. The caller must hold the namespace's lock.
    fn remove_idle_namespace(&self, cx: &Context, network: &Network) -> Result<bool, Error> {
        // A container whose record was skipped would lose its interface along with the namespace.
        let has_unknown = cx.registry.lock().orphans.are_on(network.name.as_str());
        if has_unknown && namespaces::has_ports(cx, &namespaces::namespace_path(cx, network)) {
            return Ok(false);
        }

        {
            // Check and unregister atomically. A later attach then finds no namespace and waits for the lock to create
            // one.
            let registry = cx.registry.lock();
            if registry.is_on(&network.id) {
                return Ok(false);
            }
            self.namespaces.lock().remove(&network.id);
        }

        self.tables.lock().lazy.remove_network(&network.id);
        self.notify_observers(cx, &network.id);
        filters::forget(cx, network);

        let failed = Error::kernel("remove the namespace of overlay", &network.name);
        cx.kernel.remove_namespace(&namespaces::namespace_path(cx, network)).map_err(failed)?;
        if network.settings.driver.is_overlay() {
            self.guard_vxlan_ports(cx);
        }
        Ok(true)
    }

    /// Repairs the namespace, bridge, VXLAN interface and peer entries of an overlay that this host is on.
    pub(crate) fn reconcile_segment(&self, cx: &Context, network: &Network) -> Result<(), Error> {
        if !network.settings.driver.is_overlay() {
            return Ok(());
        }

        let _guard = cx.locks.take([Lock::overlay_namespace(network)]);
        if !cx.registry.lock().is_on(&network.id) {
            return Ok(());
        }
        let Some(overlay_ns) = self.existing_namespace(cx, network) else {
            self.create_namespace(cx, network)?;
            return Ok(());
        };

        self.repair_segment(cx, network, &overlay_ns)?;
        let synced = self.sync_peers(cx, &self.tables.lock(), network, &overlay_ns);
        self.notify_observers(cx, &network.id);
        synced
    }

    /// Recreates an overlay's namespace if it was deleted. Unlike [`Self::reconcile_segment`], this is cheap if it
    /// exists.
    pub(crate) fn restore_lost_namespace(&self, cx: &Context, network: &Network) -> Result<(), Error> {
        if self.existing_namespace(cx, network).is_none() {
            self.reconcile_segment(cx, network)?;
        }
        Ok(())
    }

    /// Removes the namespaces that no endpoint uses. Failures are logged.
    pub(super) fn drop_stray_namespaces(&self, cx: &Context) {
        let found = match namespaces::orphaned_namespaces(cx) {
            Ok(found) => found,
            Err(error) => {
                tracing::warn!(%error, "failed to list overlay namespaces");
                return;
            }
        };

        for path in found {
            let Some(_guard) = cx.locks.try_take(Lock::namespace_file(&path)) else { continue };
            // Check again under the lock, because an endpoint may have been attached since the listing.
            let network = cx
                .registry
                .lock()
                .networks
                .values()
                .find(|network| namespaces::namespace_path(cx, network) == path)
                .cloned();
            let removed = match network {
                Some(network) => self.remove_idle_namespace(cx, &network),
                None => {
                    let failed = Error::kernel("remove namespace", path.display());
                    let removed = cx.kernel.remove_namespace(&path).map(|()| true).map_err(failed);
                    self.guard_vxlan_ports(cx);
                    removed
                }
            };

            match removed {
                Ok(true) => tracing::warn!(path = %path.display(), "removed unused namespace"),
                Ok(false) => {}
                Err(error) => tracing::error!(path = %path.display(), %error, "failed to remove unused namespace"),
            }
        }
    }
}

fn creation_failed(network: &Network) -> impl FnOnce(kernel::Error) -> Error {
    Error::kernel("create the namespace of overlay", &network.name)
}

/// Wraps a failure to apply `plan`, naming the owner of the UDP port or VNI if that is the cause.
fn link_error(cx: &Context, plan: &LinkPlan, error: kernel::Error) -> Error {
    if let Some(conflict) = vxlan_conflicts::port_in_use_error(cx, plan, &error) {
        return conflict;
    }
    if let Some(conflict) = vxlan_conflicts::vni_in_use_error(cx, plan, &error) {
        return conflict;
    }
    Error::kernel("create", &plan.link.alias)(error)
}

/// Returns the neighbor entries of the endpoints that have taken over an address of `endpoint`.
fn reused_neighbors(cx: &Context, endpoint: &Endpoint) -> Vec<Neighbor> {
    let registry = cx.registry.lock();
    links::successors(&registry, endpoint).flat_map(plan::overlay::neighbors).collect()
}

fn update_bridge(
    cx: &Context,
    network: &Network,
    overlay_ns: &OverlayNamespace,
    ops: impl Iterator<Item = Op>,
) -> Result<(), Error> {
    let ops: Vec<Op> = ops.collect();
    if !ops.is_empty() {
        let failed = Error::kernel("update the bridge of overlay", &network.name);
        cx.kernel.apply(&overlay_ns.netns(), plan::overlay::bridge_tag(network), &ops).map_err(failed)?;
    }
    Ok(())
}

pub(super) fn namespace_exists(cx: &Context, overlay_ns: &OverlayNamespace) -> bool {
    cx.kernel.namespace(&overlay_ns.namespace.path).is_ok_and(|id| id == overlay_ns.namespace.id)
}

#[cfg(test)]
mod tests {
    use crate::managers::overlay::endpoint_links::remove_overlay_links;
    use crate::testing::test_host::TestHost;

    /// Simulates an audit that runs after a detach unregisters the last endpoint, but before it removes the namespace.
    #[test]
    fn attach_recreates_namespace_removed_by_audit() {
        let host = TestHost::new();
        let network = host.network("overlay", "n", &[]);
        let endpoint = host.attach(&network, "a");
        host.engine.managers.overlay.drop_stray_namespaces(&host.engine.cx);
        assert_eq!(host.namespaces(), 1);
        // Unregister first, or the kernel watcher would recreate the interface.
        host.engine.cx.registry.lock().remove_endpoint(&endpoint.id);
        remove_overlay_links(&host.engine.cx, &endpoint).unwrap();
        // Retry, because the namespace is skipped while the kernel watcher holds its lock.
        let end = std::time::Instant::now() + std::time::Duration::from_secs(20);
        while host.namespaces() > 0 {
            assert!(std::time::Instant::now() < end, "the namespace is not removed");
            host.engine.managers.overlay.drop_stray_namespaces(&host.engine.cx);
        }
        host.attach(&network, "b");
        assert_eq!(host.namespaces(), 1);
    }
}
