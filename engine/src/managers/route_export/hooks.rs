//! Implements [`Manager`] for route export.

use kernel::{ExportedRoute, KernelEvent};
use model::view::Finding;
use model::{Endpoint, FindingCode, Network, Subject};

use crate::context::Context;
use crate::findings::AUTO_REPAIR_HINT;
use crate::managers::route_export::{RouteExportManager, exporting_networks, missing_routes, oldest_endpoint};
use crate::managers::{Manager, Repair};
use crate::registry::change::Change;
use crate::{Error, findings};

impl Manager for RouteExportManager {
    fn on_attached(&self, cx: &Context, network: &Network, endpoint: &Endpoint) {
        self.try_update(cx, network, endpoint);
    }

    fn teardown(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        self.try_update(cx, network, endpoint);
        Ok(())
    }

    fn update_network(&self, cx: &Context, previous: &Network, network: &Network) -> Result<(), Error> {
        if previous.settings.export_routes {
            let dry_run = false;
            self.remove_stale(cx, dry_run)?;
        }

        let parent_ready = true;
        self.reconcile_network(cx, network, parent_ready)
    }

    fn remove_network(&self, _cx: &Context, network: &Network) -> Result<(), Error> {
        self.may_lack_routes.lock().remove(&network.id);
        Ok(())
    }

    /// Follows the readiness of endpoints.
    fn on_changes(&self, cx: &Context, changes: &[Change]) {
        for change in changes {
            let Change::LocalEndpoint(id) = change else { continue };
            let registry = cx.registry.lock();
            let network = registry.endpoints.get(id).and_then(|endpoint| registry.networks.get(&endpoint.network));
            if !network.is_some_and(|network| network.settings.export_routes) {
                continue;
            }
            let Some((network, endpoint)) = registry.endpoint_with_network(id) else { continue };
            drop(registry);

            self.try_update(cx, &network, &endpoint);
        }
    }

    /// Restores the routes that the kernel deletes when a parent goes down or loses its last IPv4 address.
    ///
    /// A brief flap is reported only as a change of a link that is up, and so is an attach. The kernel deletes all
    /// routes at once, so testing those of the oldest endpoint tells the two apart without listing the table.
    /// Another thread may have restored that endpoint's routes first, which counts as well.
    fn on_kernel_event(&self, cx: &Context, event: &KernelEvent) -> Vec<Repair> {
        let changed = match event {
            KernelEvent::LinkChanged(link) => Some(link.name.as_str()),
            KernelEvent::AddressesChanged => None,
            _ => return Vec::new(),
        };

        let mut repairs = Vec::new();
        for network in exporting_networks(cx) {
            if changed.is_some() && network.parent.as_ref().map(|name| name.as_str()) != changed {
                continue;
            }
            let Some(oldest) = oldest_endpoint(cx, &network) else { continue };
            self.try_update(cx, &network, &oldest);
            if self.may_lack_routes.lock().remove(&network.id) {
                repairs.push(Repair::Network(network.id));
            }
        }
        repairs
    }

    fn reconcile(&self, cx: &Context) {
        let dry_run = false;
        if let Err(error) = self.remove_stale(cx, dry_run) {
            tracing::warn!(%error, "failed to remove stale exported routes; will retry");
        }
    }

    fn reconcile_network(&self, cx: &Context, network: &Network, _parent_ready: bool) -> Result<(), Error> {
        let mut result = Ok(());
        for (endpoint, _) in missing_routes(cx, network)? {
            let updated = self.update(cx, network, &endpoint);
            result = result.and(updated);
        }
        result
    }

    /// Adds the routes of an interface that has just been found, after a restart or because Docker has moved it.
    fn reconcile_endpoint(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        self.update(cx, network, endpoint)
    }

    fn check(&self, cx: &Context) -> Result<Vec<Finding>, Error> {
        let dry_run = true;
        let stale = self.remove_stale(cx, dry_run)?;

        let mut found = Vec::new();
        for ExportedRoute { address, table, .. } in stale {
            let problem = format!("table {table} has a stale route to {address}; hint: {AUTO_REPAIR_HINT}");
            found.push(Finding::new(FindingCode::ConfigurationDrift, Subject::Host, &cx.this_host.name, problem));
        }
        Ok(found)
    }

    fn check_network(&self, cx: &Context, network: &Network, endpoints: &[Endpoint]) -> Result<Vec<Finding>, Error> {
        let mut found = Vec::new();
        for (endpoint, ExportedRoute { address, table, .. }) in missing_routes(cx, network)? {
            // An endpoint that attached during this check may be newer than the listing.
            if endpoints.contains(&endpoint) {
                let problem = format!("table {table} has no route to {address}; hint: {AUTO_REPAIR_HINT}");
                found.push(findings::endpoint_finding(FindingCode::ConfigurationDrift, &endpoint, problem));
            }
        }
        Ok(found)
    }
}
