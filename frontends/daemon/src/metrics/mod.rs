//! The Prometheus metrics served at `/metrics`. A system test compares them with `docs/reference/metrics.md`.

mod dns;
mod instrumented_store;
mod networks;
mod process;
mod scrape;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use engine::{Engine, Gauges};
pub(crate) use instrumented_store::{InstrumentedStore, StoreMetrics};
use model::FindingCode;
use model::view::{HostState, StoreState};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::histogram::Histogram;
pub(crate) use scrape::Format;
use scrape::Scrape;
use topology::ServiceState;

use crate::cluster::gossip::Membership;
use crate::dns_feed::Reports;

/// Upper bounds of the latency buckets, in seconds. The kernel's part of an attach takes 0.2 ms, and a commit to a
/// shared store takes several milliseconds.
const BUCKETS: [f64; 14] = [0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0];

/// A histogram of durations in seconds.
#[derive(Debug)]
pub(crate) struct Latency(Histogram);

impl Default for Latency {
    fn default() -> Self {
        Self(Histogram::new(BUCKETS))
    }
}

impl Latency {
    pub(crate) fn observe(&self, duration: Duration) {
        self.0.observe(duration.as_secs_f64());
    }
}

/// Metrics that the daemon records itself. All other values are read when a client requests them.
#[derive(Debug, Default)]
pub(crate) struct Metrics {
    /// Duration of successful attach requests. A `run` with several networks counts as one request.
    pub(crate) attach: Latency,
    /// Duration of successful detach requests.
    pub(crate) detach: Latency,
    /// Number of failed attach and detach requests.
    pub(crate) failed: Counter,
    /// Duration and outcome of store transactions.
    pub(crate) store: Arc<StoreMetrics>,
    /// The DNS server's counters.
    pub(crate) dns: Arc<Reports>,
    /// Maximum number of endpoints that get series of their own.
    pub(crate) max_endpoints: usize,
}

impl Metrics {
    /// Collects all metrics and encodes them. `services` has the state of each service on this host.
    pub(crate) fn encode(
        &self,
        engine: &Engine,
        membership: Option<&Membership>,
        services: &[ServiceState],
        format: Format,
    ) -> Result<String, fmt::Error> {
        let mut scrape = Scrape::default();
        let version = [(scrape::labels([("version", env!("CARGO_PKG_VERSION"))]), 1)];
        scrape.gauges("trunkline_build_info", "Trunkline build information. The value is always 1.", version);

        let gauges = engine.gauges();
        Self::collect_objects(&gauges, &mut scrape);
        collect_services(services, &mut scrape);
        Self::collect_overlays(&gauges, &mut scrape);
        Self::collect_cluster(engine, &gauges, &mut scrape);
        networks::collect(&mut scrape, &engine.traffic(), &gauges, self.max_endpoints, &|id| engine.limit_drops(id));
        dns::collect(&mut scrape, self.dns.latest(), engine.dns_listeners().len());
        self.collect_requests(engine, &mut scrape);
        self.collect_store(engine, &mut scrape);
        if let Some(membership) = membership {
            collect_gossip(membership, &mut scrape);
        }
        process::collect(&mut scrape);

        scrape.encode(format)
    }

    fn collect_objects(gauges: &Gauges, scrape: &mut Scrape) {
        scrape.gauge("trunkline_networks", "Number of networks.", gauges.networks);
        scrape.gauge("trunkline_endpoints", "Number of endpoints on this host.", gauges.endpoints);
        let limited = [
            ("in", gauges.limits.values().filter(|limits| limits.ingress.is_some()).count()),
            ("out", gauges.limits.values().filter(|limits| limits.egress.is_some()).count()),
        ];
        let limited = limited.map(|(direction, count)| (scrape::labels([("direction", direction)]), count));
        scrape.gauges("trunkline_limited_endpoints", "Number of endpoints with a bandwidth limit.", limited);
        scrape.gauge("trunkline_remote_endpoints", "Number of endpoints on other hosts.", gauges.remote_endpoints);
        scrape.gauge(
            "trunkline_sandboxes_running",
            "Number of running `trunkline run` sandboxes.",
            gauges.sandboxes_running,
        );

        scrape.gauge(
            "trunkline_degraded",
            "Number of `trunkline check` findings for this host.",
            gauges.findings.len(),
        );
        // Warnings are not counted, and a series that is always zero would invite a rule that never fires.
        let findings = FindingCode::ALL.iter().filter(|code| !code.is_warning()).map(|code| {
            let count = gauges.findings.iter().filter(|found| *found == code).count();
            (scrape::labels([("code", code.as_str())]), count)
        });
        scrape.gauges("trunkline_findings", "Number of findings for this host, by code.", findings);
    }

    fn collect_overlays(gauges: &Gauges, scrape: &mut Scrape) {
        scrape.gauge("trunkline_overlays", "Number of overlay networks active on this host.", gauges.overlays);
        let help = "Number of overlay networks on which this host has its own address.";
        scrape.gauge("trunkline_host_access_overlays", help, gauges.host_access_overlays);
        scrape.gauge("trunkline_peers", "Number of remote endpoints in this host's active overlays.", gauges.peers);

        let multicast = gauges.multicast;
        let by_mode = [("mdb", multicast.with_mdb), ("flood", multicast.flooded)];
        let by_mode = by_mode.map(|(mode, count)| (scrape::labels([("mode", mode)]), count));
        scrape.gauges("trunkline_multicast_overlays", "Number of active overlays with multicast, by mode.", by_mode);
        scrape.gauge("trunkline_multicast_groups", "Number of groups with members on other hosts.", multicast.groups);
        let reports = "IGMP and MLD reports received from other hosts.";
        scrape.counter("trunkline_multicast_reports_total", reports, multicast.reports);
    }

    fn collect_cluster(engine: &Engine, gauges: &Gauges, scrape: &mut Scrape) {
        scrape.gauge("trunkline_pending_deletions", "Endpoint deletions not yet written to the store.", gauges.held);
        let hosts = engine.cached_hosts();
        let states = [
            (HostState::Alive, "alive"),
            (HostState::Unknown, "unknown"),
            (HostState::Failed, "failed"),
            (HostState::Stopped, "stopped"),
        ];
        let by_state = states.map(|(state, label)| {
            (scrape::labels([("state", label)]), hosts.iter().filter(|host| host.status == state).count())
        });
        scrape.gauges("trunkline_hosts", "Number of hosts that share the store, by status.", by_state);

        let drops = [("ingress", gauges.ingress_drops), ("egress", gauges.egress_drops)];
        let drops = drops.map(|(direction, packets)| (scrape::labels([("direction", direction)]), packets));
        scrape.counters("trunkline_policy_dropped_packets_total", "Packets that network policies dropped.", drops);
        let drops = gauges.filter_drops.iter().map(|(reason, frames)| (scrape::labels([("reason", *reason)]), *frames));
        scrape.counters("trunkline_filter_dropped_packets_total", "Invalid or forged packets of containers.", drops);

        let counters = engine.counters();
        let changes = "Overlay peer entries added to or deleted from the kernel.";
        scrape.counter("trunkline_peer_changes_total", changes, counters.peer_changes);
        let repaired = "Overlay peer entries repaired after an external change.";
        scrape.counter("trunkline_peer_repairs_total", repaired, counters.peer_repairs);
        scrape.counter(
            "trunkline_misses_total",
            "Address lookups (misses) on overlays with peers=lazy.",
            counters.misses,
        );
        let unanswered = "Address lookups on overlays with peers=lazy that found no endpoint.";
        scrape.counter("trunkline_misses_unanswered_total", unanswered, counters.misses_unanswered);
    }

    fn collect_requests(&self, engine: &Engine, scrape: &mut Scrape) {
        scrape.add(
            "trunkline_attach_seconds",
            "Duration of successful attach requests in seconds.",
            self.attach.0.clone(),
        );
        scrape.add(
            "trunkline_detach_seconds",
            "Duration of successful detach requests in seconds.",
            self.detach.0.clone(),
        );
        let failed = self.failed.get();
        scrape.counter("trunkline_attach_failures_total", "Failed attach and detach requests.", failed);

        let events = engine
            .event_counts()
            .into_iter()
            .map(|((object, action), count)| (scrape::labels([("object", object), ("action", action)]), count));
        scrape.counters("trunkline_events_total", "Events emitted, as shown by `trunkline events`.", events);
    }

    fn collect_store(&self, engine: &Engine, scrape: &mut Scrape) {
        let state = engine.store_state();
        let states = StoreState::NAMES.map(|name| (scrape::labels([("state", name)]), u32::from(name == state.name())));
        scrape.gauges("trunkline_store_state", "The store's current state (1) and all others (0).", states);

        if let Some(epoch) = engine.store_epoch() {
            scrape.gauge("trunkline_store_epoch", "The shared store's epoch. Each restore increases it.", epoch.number);
            let help = "Number of hosts that have not rewritten their records since the store was restored.";
            scrape.gauge("trunkline_store_late_hosts", help, epoch.late_hosts);
        }

        let reachable = matches!(state, StoreState::Reachable { .. });
        scrape.gauge(
            "trunkline_store_reachable",
            "Whether the store is reachable and usable (1) or not (0).",
            u32::from(reachable),
        );

        scrape.add(
            "trunkline_store_commit_seconds",
            "Duration of store transactions in seconds, including failed ones.",
            self.store.commits.0.clone(),
        );
        let conflicts = self.store.conflicts.get();
        scrape.counter(
            "trunkline_store_conflicts_total",
            "Store transactions rejected because of a conflict.",
            conflicts,
        );
        let failures = self.store.failures.get();
        scrape.counter("trunkline_store_failures_total", "Failed store transactions, excluding conflicts.", failures);

        if let Some(revision) = engine.watched_revision() {
            scrape.gauge(
                "trunkline_store_observed_revision",
                "Latest store revision that this host has processed.",
                revision,
            );
            let lag = self.store.lag(revision).as_secs_f64();
            let help = "Age in seconds of the oldest local write that the store watch has not yet delivered.";
            scrape.gauge("trunkline_store_watch_lag_seconds", help, lag);
        }
    }
}

fn collect_services(services: &[ServiceState], scrape: &mut Scrape) {
    use ServiceState::{
        Exited, NotReady, Paused, Problem, Restarting, Running, Stopped, Unhealthy, Unknown, Unnamed, Warning,
    };
    let states =
        [Running, NotReady, Unnamed, Stopped, Exited, Restarting, Paused, Unhealthy, Unknown, Warning, Problem];
    let counts = states.map(|state| {
        let count = services.iter().filter(|service| **service == state).count();
        (scrape::labels([("state", serde_json::json!(state).as_str().unwrap_or_default())]), count)
    });
    scrape.gauges("trunkline_services", "Number of services on this host, by state.", counts);
}

fn collect_gossip(membership: &Membership, scrape: &mut Scrape) {
    let members = membership.members();
    let count = |state| members.iter().filter(|member| member.status == state).count();
    let counts = ["alive", "failed", "left"].map(|state| (scrape::labels([("state", state)]), count(state)));
    scrape.gauges("trunkline_gossip_members", "Number of gossip members, by state.", counts);
}
