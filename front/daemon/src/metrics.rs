//! What Prometheus is told, at `/metrics` on the API's socket and on `--metrics`.

mod process;
mod text;
mod timed;

pub(crate) use text::Histogram;
pub(crate) use timed::{Measures, Timed};

use crate::gossip::Membership;
use engine::Engine;
use model::view::{HostState, StoreState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use text::Text;

/// What is measured at the API's edge and heard from the engine.
#[derive(Debug, Default)]
pub(crate) struct Metrics {
    /// Calls that attach: `network connect`, and `run` with all its networks.
    pub(crate) attach: Histogram,
    /// Calls that detach.
    pub(crate) detach: Histogram,
    /// Such calls that failed.
    pub(crate) failed: AtomicU64,
    /// The store's commits.
    pub(crate) store: Arc<Measures>,
}

impl Metrics {
    /// All of it.
    pub(crate) fn write(&self, engine: &Engine, membership: Option<&Membership>) -> String {
        let mut text = Text::default();
        text.family("trunkline_build_info", "gauge", "Trunkline build information. The value is always 1.");
        text.sample("trunkline_build_info", &[("version", env!("CARGO_PKG_VERSION"))], 1);
        self.state(engine, &mut text);
        self.calls(engine, &mut text);
        self.stored(engine, &mut text);
        if let Some(membership) = membership {
            gossip(membership, &mut text);
        }
        process::write(&mut text);
        text.finish()
    }

    fn state(&self, engine: &Engine, text: &mut Text) {
        let gauges = engine.gauges();
        text.gauge("trunkline_networks", "Number of networks.", gauges.networks);
        text.gauge("trunkline_endpoints", "Number of endpoints on this host.", gauges.endpoints);
        text.gauge("trunkline_remote_endpoints", "Number of endpoints on other hosts.", gauges.remote_endpoints);
        text.gauge(
            "trunkline_sandboxes_running",
            "Number of running `trunkline run` sandboxes.",
            gauges.sandboxes_running,
        );
        text.gauge("trunkline_degraded", "Number of `trunkline check` findings for this host.", gauges.degraded);
        text.gauge("trunkline_overlays", "Number of overlay networks active on this host.", gauges.overlays);
        text.gauge("trunkline_peers", "Number of remote endpoints in this host's active overlays.", gauges.peers);
        text.gauge("trunkline_unsettled", "Endpoint deletions not yet written to the store.", gauges.held);
        text.family("trunkline_hosts", "gauge", "Number of hosts that share the store, by status.");
        let hosts = engine.hosts();
        for (state, word) in
            [(HostState::Alive, "alive"), (HostState::Unknown, "unknown"), (HostState::Failed, "failed")]
        {
            text.sample("trunkline_hosts", &[("state", word)], hosts.iter().filter(|h| h.status == state).count());
        }
        let counters = engine.counters();
        let changes = "Overlay peer entries added to or deleted from the kernel.";
        text.counter("trunkline_peer_changes_total", changes, counters.peer_changes);
        let repaired = "Overlay peer entries repaired after an external change.";
        text.counter("trunkline_peer_repairs_total", repaired, counters.peer_repairs);
        text.counter(
            "trunkline_misses_total",
            "Address lookups (misses) on overlays with peers=lazy.",
            counters.misses,
        );
        let unanswered = "Address lookups on overlays with peers=lazy that found no endpoint.";
        text.counter("trunkline_misses_unanswered_total", unanswered, counters.misses_unanswered);
    }

    fn calls(&self, engine: &Engine, text: &mut Text) {
        text.histogram("trunkline_attach_seconds", "Duration of successful attach requests in seconds.", &self.attach);
        text.histogram("trunkline_detach_seconds", "Duration of successful detach requests in seconds.", &self.detach);
        let failed = self.failed.load(Ordering::Relaxed);
        text.counter("trunkline_attach_failures_total", "Failed attach and detach requests.", failed);
        text.family("trunkline_events_total", "counter", "Events emitted, as shown by `trunkline events`.");
        for ((object, action), count) in engine.event_counts() {
            text.sample("trunkline_events_total", &[("object", object), ("action", action)], count);
        }
    }

    fn stored(&self, engine: &Engine, text: &mut Text) {
        let reachable = matches!(engine.store_state(), StoreState::Reachable { .. });
        text.gauge("trunkline_store_reachable", "Whether the store is reachable (1) or not (0).", u8::from(reachable));
        text.histogram(
            "trunkline_store_commit_seconds",
            "Duration of store transactions in seconds, including failed ones.",
            &self.store.commits,
        );
        let conflicts = self.store.conflicts.load(Ordering::Relaxed);
        text.counter(
            "trunkline_store_conflicts_total",
            "Store transactions rejected because of a conflict.",
            conflicts,
        );
        let failures = self.store.failures.load(Ordering::Relaxed);
        text.counter("trunkline_store_failures_total", "Failed store transactions, excluding conflicts.", failures);
        if let Some(seen) = engine.seen_revision() {
            text.gauge("trunkline_store_seen_revision", "Latest store revision that this host has processed.", seen);
            let lag = self.store.lag(seen).as_secs_f64();
            let help = "Age in seconds of the oldest local write that the store watch has not yet delivered.";
            text.gauge("trunkline_store_watch_lag_seconds", help, lag);
        }
    }
}

fn gossip(membership: &Membership, text: &mut Text) {
    let stats = membership.stats();
    let serf = stats.serf;
    text.family("trunkline_gossip_members", "gauge", "Number of gossip members, by state.");
    for (state, count) in [("alive", serf.alive), ("failed", serf.failed), ("left", serf.left)] {
        text.sample("trunkline_gossip_members", &[("state", state)], count);
    }
    for (name, help, incoming, outgoing) in [
        (
            "trunkline_gossip_datagrams_total",
            "Gossip UDP datagrams, by direction.",
            serf.datagrams_in,
            serf.datagrams_out,
        ),
        ("trunkline_gossip_bytes_total", "Gossip UDP bytes, by direction.", serf.bytes_in, serf.bytes_out),
        (
            "trunkline_gossip_stream_bytes_total",
            "Gossip TCP bytes, by direction.",
            serf.stream_bytes_in,
            serf.stream_bytes_out,
        ),
    ] {
        text.family(name, "counter", help);
        text.sample(name, &[("direction", "in")], incoming);
        text.sample(name, &[("direction", "out")], outgoing);
    }
    for (name, help, count) in [
        ("trunkline_gossip_exchanges_total", "Full state syncs with other gossip members.", serf.exchanges),
        ("trunkline_gossip_stream_failures_total", "Failed gossip TCP connections.", serf.stream_failures),
        ("trunkline_gossip_send_failures_total", "Gossip datagrams that could not be sent.", stats.send_failures),
        ("trunkline_gossip_refused_total", "Gossip datagrams and messages rejected as invalid.", serf.refused),
        ("trunkline_gossip_suspicions_total", "Times this host marked a gossip member as suspect.", serf.suspicions),
        ("trunkline_gossip_refutations_total", "Times this host refuted a report that it was down.", serf.refutations),
        ("trunkline_gossip_conflicts_total", "Gossip member name conflicts.", serf.conflicts),
        ("trunkline_gossip_events_total", "Gossip user events received.", serf.events),
        ("trunkline_gossip_queries_total", "Gossip queries received.", serf.queries),
    ] {
        text.counter(name, help, count);
    }
    text.gauge("trunkline_gossip_health", "Local gossip health score, from 0 (healthy) to 7 (worst).", serf.health);
    text.gauge("trunkline_gossip_queued", "Number of queued gossip broadcasts.", serf.queued);
}
