//! The metrics of the DNS server, which is a separate process that reports to the daemon.

use std::fmt;
use std::time::Duration;

use model::traffic::dns::{LATENCY_BUCKETS, Latency, Outcomes, Report};
use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;

use super::scrape;
use super::scrape::Scrape;

/// Adds the DNS metrics. `report` is `None` if the server is not running, and `listeners` is the number of
/// addresses that networks need it on.
pub(super) fn collect(scrape: &mut Scrape, report: Option<Report>, listeners: usize) {
    scrape.gauge(
        "trunkline_dns_listeners",
        "Number of addresses on which containers expect the DNS server.",
        listeners,
    );
    let help = "Whether the DNS server is connected to the daemon (1) or not (0).";
    scrape.gauge("trunkline_dns_up", help, u32::from(report.is_some()));

    let Some(report) = report else { return };
    let queries = [("local", report.local), ("upstream", report.forwarded)].into_iter().flat_map(|(source, counts)| {
        by_outcome(counts).map(|(outcome, count)| (scrape::labels([("source", source), ("outcome", outcome)]), count))
    });
    scrape.counters("trunkline_dns_queries_total", "DNS queries, by the source and type of the response.", queries);

    for (name, help, count) in [
        ("trunkline_dns_throttled_total", "DNS queries and connections that exceeded a quota.", report.throttled),
        ("trunkline_dns_upstream_queries_total", "Queries sent to upstream DNS servers.", report.upstream_queries),
        (
            "trunkline_dns_upstream_failures_total",
            "Upstream queries that got an error or no timely response.",
            report.upstream_failures,
        ),
    ] {
        scrape.counter(name, help, count);
    }

    let help = "Duration of forwarded DNS queries in seconds.";
    scrape.add("trunkline_dns_forward_seconds", help, Histogram(report.latency));
}

fn by_outcome(counts: Outcomes) -> [(&'static str, u64); 6] {
    let Outcomes { answer, nodata, nxdomain, truncated, failure, dropped } = counts;
    [
        ("answer", answer),
        ("nodata", nodata),
        ("nxdomain", nxdomain),
        ("truncated", truncated),
        ("failure", failure),
        ("dropped", dropped),
    ]
}

/// A histogram that was recorded in another process.
#[derive(Debug)]
struct Histogram(Latency);

impl EncodeMetric for Histogram {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        // The counts come from an unprivileged process, and their sum must not overflow.
        let counts = self.0.buckets.map(|count| count.min(u64::MAX / 16));
        let buckets: Vec<(f64, u64)> = LATENCY_BUCKETS.into_iter().chain([f64::INFINITY]).zip(counts).collect();
        let sum = Duration::from_micros(self.0.sum_micros).as_secs_f64();
        encoder.encode_histogram::<NoLabelSet>(sum, counts.iter().sum(), &buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}
