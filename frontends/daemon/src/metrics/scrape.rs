//! Collects the values for one scrape in a `prometheus_client` registry.

use prometheus_client::encoding::{EncodeCounterValue, EncodeGaugeValue, text};
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::{Metric, Registry};
use std::fmt::{self, Debug};

/// Label names and values.
type Labels<const N: usize> = [(&'static str, &'static str); N];

/// The metrics of one response. The registry is rebuilt for each scrape because most values are read from the engine.
#[derive(Default)]
pub(super) struct Scrape(Registry);

impl Scrape {
    /// Adds a metric. `name` and `help` are given as they appear in the output.
    pub(super) fn add(&mut self, name: &str, help: &str, metric: impl Metric) {
        // The library appends both suffixes.
        self.0.register(name.trim_end_matches("_total"), help.trim_end_matches('.'), metric);
    }

    pub(super) fn gauge(
        &mut self,
        name: &str,
        help: &str,
        value: impl EncodeGaugeValue + Debug + Send + Sync + 'static,
    ) {
        self.add(name, help, ConstGauge::new(value));
    }

    pub(super) fn counter(
        &mut self,
        name: &str,
        help: &str,
        value: impl EncodeCounterValue + Debug + Send + Sync + 'static,
    ) {
        self.add(name, help, ConstCounter::new(value));
    }

    /// Returns the metrics in the OpenMetrics text format.
    pub(super) fn encode(&self) -> Result<String, fmt::Error> {
        let mut output = String::new();
        text::encode(&mut output, &self.0)?;
        Ok(output)
    }
}

/// Builds a gauge with one sample per label set.
pub(super) fn labeled_gauge<const N: usize>(
    samples: impl IntoIterator<Item = (Labels<N>, impl TryInto<i64>)>,
) -> Family<Labels<N>, Gauge> {
    let family = Family::<_, Gauge>::default();
    for (labels, value) in samples {
        family.get_or_create(&labels).set(value.try_into().unwrap_or(i64::MAX));
    }
    family
}

/// Builds a counter with one sample per label set.
pub(super) fn labeled_counter<const N: usize>(
    samples: impl IntoIterator<Item = (Labels<N>, u64)>,
) -> Family<Labels<N>, Counter> {
    let family = Family::<_, Counter>::default();
    for (labels, value) in samples {
        family.get_or_create(&labels).inc_by(value);
    }
    family
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::Latency;
    use std::time::Duration;

    #[test]
    fn encoding_keeps_sample_names_and_escapes_labels() {
        let mut scrape = Scrape::default();
        scrape.add("a_total", "Some.", labeled_counter([([("object", "a\"b\\c\nd"), ("x", "y")], 3)]));
        scrape.gauge("b", "Other.", 0.5);
        assert_eq!(
            scrape.encode().unwrap(),
            "# HELP a Some.\n# TYPE a counter\na_total{object=\"a\\\"b\\\\c\\nd\",x=\"y\"} 3\n\
             # HELP b Other.\n# TYPE b gauge\nb 0.5\n# EOF\n"
        );
    }

    #[test]
    fn latency_buckets_are_cumulative_and_in_seconds() {
        let latency = Latency::default();
        for millis in [1, 2, 30, 9000] {
            latency.observe(Duration::from_millis(millis));
        }
        let mut scrape = Scrape::default();
        scrape.add("h", "Duration.", latency.0);
        let text = scrape.encode().unwrap();
        for line in [
            "h_bucket{le=\"0.0005\"} 0\n",
            "h_bucket{le=\"0.001\"} 1\n",
            "h_bucket{le=\"0.0025\"} 2\n",
            "h_bucket{le=\"5.0\"} 3\n",
            "h_bucket{le=\"+Inf\"} 4\n",
            "h_sum 9.033\n",
            "h_count 4\n",
        ] {
            assert!(text.contains(line), "{line}{text}");
        }
    }
}
