//! The managers of an engine, in the order in which their hooks run.

use std::sync::Arc;

use model::view::Finding;
use model::{Endpoint, Network};
use parking_lot::Mutex;

use crate::Error;
use crate::config::EngineConfig;
use crate::context::Context;
use crate::managers::bandwidth::BandwidthManager;
use crate::managers::board::Board;
use crate::managers::bonds::BondManager;
use crate::managers::dhcp::{DhcpManager, lease_keys};
use crate::managers::dns::DnsManager;
use crate::managers::egress::{EgressManager, subnets};
use crate::managers::exposed::ExposedManager;
use crate::managers::floating::FloatingManager;
use crate::managers::guard::GuardManager;
use crate::managers::host_access::HostAccessManager;
use crate::managers::mss_clamp::MssClampManager;
use crate::managers::multicast::MulticastManager;
use crate::managers::overlay::OverlayManager;
use crate::managers::overlay_access::OverlayAccessManager;
use crate::managers::policy::{PolicyManager, record};
use crate::managers::port_filter::PortFilterManager;
use crate::managers::ports::PortManager;
use crate::managers::probe::ProbeManager;
use crate::managers::route_export::RouteExportManager;
use crate::managers::routes::RouteManager;
use crate::managers::stats::StatsManager;
use crate::managers::wireguard::WireguardManager;
use crate::managers::wireguard::encrypted_underlay::WireguardUnderlay;
use crate::managers::{Manager, wireguard};

/// All managers. The named fields are for feature-specific calls, such as obtaining a DHCP lease.
pub(crate) struct Managers {
    pub(crate) board: Arc<Board>,
    pub(crate) bandwidth: Arc<BandwidthManager>,
    pub(crate) dhcp: Arc<DhcpManager>,
    pub(crate) probe: Arc<ProbeManager>,
    pub(crate) dns: Arc<DnsManager>,
    pub(crate) exposed: Arc<ExposedManager>,
    pub(crate) floating: Arc<FloatingManager>,
    pub(crate) guard: Arc<GuardManager>,
    pub(crate) host_access: Arc<HostAccessManager>,
    pub(crate) egress: Arc<EgressManager>,
    pub(crate) wireguard: Arc<WireguardManager>,
    pub(crate) overlay: Arc<OverlayManager>,
    pub(crate) overlay_access: Arc<OverlayAccessManager>,
    pub(crate) policy: Arc<PolicyManager>,
    pub(crate) multicast: Arc<MulticastManager>,
    pub(crate) stats: Arc<StatsManager>,
    ordered: Vec<Arc<dyn Manager>>,
    /// Held while changes are delivered, to keep them in order. Taken before the managers' locks and the registry.
    delivery: Mutex<()>,
}

impl Managers {
    /// Creates the built-in managers, followed by `extra`.
    pub(crate) fn new(config: &EngineConfig, extra: Vec<Arc<dyn Manager>>) -> Self {
        let started = config.clock.now();
        let probe = Arc::new(ProbeManager::default());
        let board = Arc::new(Board::default());
        let host_access = Arc::new(HostAccessManager::new(Arc::clone(&probe)));
        let dhcp =
            Arc::new(DhcpManager::new(Arc::clone(&probe), Arc::clone(&board), Arc::clone(&host_access), started));
        let dns = Arc::new(DnsManager::new(dhcp.clone(), config.dns_grace_period));
        let exposed = Arc::new(ExposedManager::new(Arc::clone(&host_access)));
        let floating = Arc::new(FloatingManager::default());
        let guard = Arc::new(GuardManager::new(dhcp.clone()));
        let egress = Arc::new(EgressManager::default());
        let wireguard = Arc::new(WireguardManager::default());
        let overlay = Arc::new(OverlayManager::new(Box::new(WireguardUnderlay), Arc::clone(&egress)));
        let policy = Arc::new(PolicyManager::new(Arc::clone(&dns)));
        let multicast = Arc::new(MulticastManager::new(Arc::clone(&overlay)));
        overlay.observe_peers(Arc::<MulticastManager>::downgrade(&multicast));
        let overlay_access = Arc::new(OverlayAccessManager::new(&host_access, &egress, &wireguard, &overlay));
        let bandwidth = Arc::new(BandwidthManager::new(Arc::clone(&overlay)));
        let stats = Arc::new(StatsManager::new(Arc::clone(&overlay), started));

        let mut ordered: Vec<Arc<dyn Manager>> = vec![
            // Teardown runs in reverse, so a DHCP lease is released only after everything else has stopped using it.
            dhcp.clone(),
            probe.clone(),
            dns.clone(),
            host_access.clone(),
            Arc::new(PortFilterManager::new(Arc::clone(&overlay))),
            // The policies of a guarded endpoint are in its guard.
            guard.clone(),
            // An encrypted overlay needs the tunnel's namespace.
            wireguard.clone(),
            // Policies must be in force before a path is restored.
            policy.clone(),
            Arc::new(PortManager::default()),
            exposed.clone(),
            egress.clone(),
            Arc::new(MssClampManager::default()),
            overlay.clone(),
            Arc::new(RouteManager::default()),
            multicast.clone(),
            overlay_access.clone(),
            floating.clone(),
            bandwidth.clone(),
            Arc::new(RouteExportManager::default()),
            Arc::new(BondManager),
            stats.clone(),
            board.clone(),
        ];
        ordered.extend(extra);

        Self {
            board,
            bandwidth,
            dhcp,
            probe,
            dns,
            exposed,
            floating,
            guard,
            host_access,
            egress,
            wireguard,
            overlay,
            overlay_access,
            policy,
            multicast,
            stats,
            ordered,
            delivery: Mutex::default(),
        }
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &Arc<dyn Manager>> {
        self.ordered.iter()
    }

    /// Calls `hook` on every manager, even after a failure, and returns the first error.
    pub(crate) fn run_all(&self, hook: impl Fn(&dyn Manager) -> Result<(), Error>) -> Result<(), Error> {
        let mut result = Ok(());
        for manager in &self.ordered {
            let outcome = hook(&**manager);
            result = result.and(outcome);
        }
        result
    }

    /// Concatenates the findings that `hook` returns for each manager.
    pub(crate) fn findings(
        &self,
        hook: impl Fn(&dyn Manager) -> Result<Vec<Finding>, Error>,
    ) -> Result<Vec<Finding>, Error> {
        let mut findings = Vec::new();
        for manager in &self.ordered {
            let found = hook(&**manager)?;
            findings.extend(found);
        }
        Ok(findings)
    }

    /// Runs [`Manager::teardown`] in reverse order and returns the first error. Every manager runs, so that one
    /// failure does not leave another feature's firewall rules or leases behind.
    pub(crate) fn teardown(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        let mut result = Ok(());
        for manager in self.iter().rev() {
            let outcome = manager.teardown(cx, network, endpoint);
            result = result.and(outcome);
        }
        result
    }

    /// Delivers all published changes to the managers. The caller must not hold the registry lock.
    pub(crate) fn deliver_changes(&self, cx: &Context) {
        let _delivery = self.delivery.lock();
        // Taking the registry lock keeps the changes of one update in one batch.
        let registry = cx.registry.lock();
        let changes = cx.changes.take_undelivered();
        drop(registry);

        if !changes.is_empty() {
            for manager in self.iter() {
                manager.on_changes(cx, &changes);
            }
        }
    }
}

/// Validates a record that belongs to a manager. Accepts keys that no manager owns.
pub(crate) fn validate_manager_record(key: &str, value: &[u8]) -> Result<(), Error> {
    lease_keys::validate_lease_record(key, value)?;
    wireguard::record::validate_encryption_record(key, value)?;
    record::validate_policy_record(key, value)?;
    subnets::validate_prefixes(key, value)
}
