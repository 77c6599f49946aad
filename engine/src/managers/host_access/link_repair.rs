//! Finds and repairs the differences between the host-access interfaces and their desired state.

use model::view::Finding;
use model::{Network, NetworkId};

use crate::Error;
use crate::context::Context;
use crate::context::locks::Lock;
use crate::interfaces::drift::Drift;
use crate::interfaces::{drift, host_ip};
use crate::managers::host_access::{self, HostAccessManager, foreign_routes, lan_sources, link};

/// How the host-access interfaces differ from their desired state.
#[derive(Default)]
pub(super) struct Differences {
    pub(super) repairable: Vec<(Network, Drift)>,
    /// The findings about routes that other interfaces have taken.
    pub(super) foreign: Vec<Finding>,
}

impl HostAccessManager {
    /// Restores host access after its record disappeared from the store.
    ///
    /// The host keeps its addresses if they are still free and a local endpoint needs them.
    pub(super) fn restore_access(&self, cx: &Context, network: &NetworkId) {
        let Some(network) = cx.registry.lock().networks.get(network).cloned() else { return };
        if cx.records.outage().is_some() {
            // The resync after the outage detects the missing record again.
            return;
        }

        if let Err(error) = self.try_restore_access(cx, &network) {
            tracing::error!(network = %network.name, %error, "failed to restore host access");
        }
    }

    fn try_restore_access(&self, cx: &Context, network: &Network) -> Result<(), Error> {
        let guard = host_access::addresses::lock_host_access(cx, &network.id);
        let failed = Error::store("restore the host-access address of network", &network.name);
        let is_restored = self.restore_record(cx, network).map_err(failed)?;
        if !is_restored && self.has_record(&network.id) {
            link::remove_link(cx, network)?;
            self.set_nat(cx, network, &[]);
            self.clear_addresses(cx, network)?;
        }
        drop(guard);

        self.ensure_link(cx, network)
    }

    /// Takes or gives up the host's own addresses if its usual ones have changed, and deletes an interface that a crash
    /// has left. Failures are logged.
    pub(super) fn review_addresses(&self, cx: &Context, network: &Network) {
        let Ok(Some(lan)) = self.read_lan(cx, network) else { return };
        let has_wrong_addresses =
            self.takes_part(cx, network) && self.wanted_families(network, &lan) != lan_sources::families(&lan.own);
        let has_unused_link = !link::needs_link(cx, network) && link::has_link(cx, network).unwrap_or(false);
        if (has_wrong_addresses || has_unused_link)
            && let Err(error) = self.ensure_link(cx, network)
        {
            tracing::error!(network = %network.name, %error, "failed to update host access");
        }
    }

    /// Returns the host-access interfaces that differ from their desired state.
    pub(super) fn link_drift(&self, cx: &Context) -> Result<Differences, Error> {
        let networks = host_access::lan_networks(cx);
        if networks.iter().any(|network| network.settings.dhcp) {
            // No notification reports a new gateway.
            host_ip::refresh_host_addresses(cx)?;
        }
        self.compare_links(cx, networks)
    }

    fn compare_links(&self, cx: &Context, networks: Vec<Network>) -> Result<Differences, Error> {
        let mut plans = Vec::new();
        for network in networks {
            if let Some(plan) = self.link_plan(cx, &network)? {
                plans.push((network, plan));
            }
        }

        let mut differences = Differences::default();
        for (network, mut drift) in drift::host_drift(cx, plans)? {
            differences.foreign.extend(foreign_routes::extract(cx, &network, &mut drift)?);
            if !drift.ops.is_empty() {
                differences.repairable.push((network, drift));
            }
        }
        Ok(differences)
    }

    /// Reports the other interfaces that do the job of a host-access interface.
    pub(crate) fn warnings(&self, cx: &Context) -> Vec<Finding> {
        let foreign = self.link_drift(cx).unwrap_or_default().foreign;
        foreign.into_iter().filter(|finding| finding.code.is_warning()).collect()
    }

    /// Repairs all host-access interfaces, except those of networks that are being created or removed.
    pub(crate) fn repair_links(&self, cx: &Context) {
        let drifted = match self.link_drift(cx) {
            Ok(differences) => differences.repairable,
            Err(error) => {
                tracing::error!(%error, "failed to inspect host interfaces");
                return;
            }
        };

        for (network, drift) in drifted {
            let Some(_guard) = cx.locks.try_take(Lock::Network(network.id.clone())) else { continue };
            if !cx.registry.lock().networks.is_ready(&network.id) {
                continue;
            }

            let is_damaged = self.is_damaged(cx, &network.id);
            let outcome = self.ensure_link(cx, &network);
            if is_damaged || outcome.is_err() {
                drift::log_repair(cx, &drift, outcome);
            }
        }
    }

    /// Returns whether the interface differs from its plan although the daemon itself is not changing either.
    fn is_damaged(&self, cx: &Context, id: &NetworkId) -> bool {
        // An attach or detach that has changed the plan needs this lock to finish, so its endpoint stays locked.
        let _guard = host_access::addresses::lock_host_access(cx, id);
        let Some(network) = cx.registry.lock().networks.get(id).cloned() else { return false };
        let Ok(Some(lan)) = self.read_lan(cx, &network) else { return false };
        // The plan also follows the network's name and the host's addresses.
        let current = (network.name.clone(), lan.sources);
        if self.applied.lock().get(id).is_some_and(|applied| *applied != current) {
            return false;
        }
        let Ok(differences) = self.compare_links(cx, vec![network]) else { return false };

        let is_updating = cx.registry.lock().updates.get(id).is_some();
        !differences.repairable.is_empty() && !is_updating && !cx.locks.is_any_endpoint_locked()
    }
}
