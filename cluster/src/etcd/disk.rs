//! Reads from etcd's log whether its disk is slow. etcd warns of each sync that takes more than a second.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::Deserialize;

use crate::etcd::log::SLOW_SYNC;
use crate::system;

/// The seconds for which a warning counts.
const WINDOW: u64 = 60;
/// The total time of the slow syncs at which the disk counts as slow. Any disk has an occasional short stall.
const MIN_TOTAL: Duration = Duration::from_secs(2);
/// Lifetime of a result. Any host can request one, and reading the journal is expensive.
const CACHE_TIME: Duration = Duration::from_secs(3);

#[derive(Deserialize)]
struct Warning {
    /// The time in ISO 8601 format. etcd runs in UTC, so the text sorts by time.
    ts: String,
    msg: String,
    took: String,
}

/// The last result, and its time.
#[derive(Default)]
pub(super) struct SlowSyncs(Mutex<Option<(Instant, Option<Duration>)>>);

impl SlowSyncs {
    /// Returns the duration of the longest recent sync, if the disk is slow.
    pub(super) fn longest(&self, read_log: impl FnOnce() -> String) -> Option<Duration> {
        let mut cached = self.0.lock();
        if let Some((time, result)) = *cached
            && time.elapsed() < CACHE_TIME
        {
            return result;
        }

        let result = longest_in(&read_log(), system::now());
        *cached = Some((Instant::now(), result));
        result
    }
}

fn longest_in(log: &str, now: u64) -> Option<Duration> {
    let window = system::timestamp(now.saturating_sub(WINDOW)).to_string()..system::timestamp(now + 1).to_string();
    let syncs: Vec<Duration> = log
        .lines()
        .filter(|line| line.contains(SLOW_SYNC))
        .filter_map(|line| serde_json::from_str::<Warning>(line).ok())
        .filter(|warning| warning.msg == SLOW_SYNC && window.contains(&warning.ts))
        .filter_map(|warning| parse_duration(&warning.took))
        .collect();

    let total = syncs.iter().copied().fold(Duration::ZERO, Duration::saturating_add);
    if total < MIN_TOTAL { None } else { syncs.into_iter().max() }
}

/// Parses a Go duration from one second to one hour, such as `2.5s` or `1m3s`.
fn parse_duration(text: &str) -> Option<Duration> {
    let text = text.strip_suffix('s')?;
    let (minutes, seconds) = text.split_once('m').unwrap_or(("0", text));
    let total = minutes.parse::<f64>().ok()? * 60.0 + seconds.parse::<f64>().ok()?;
    Duration::try_from_secs_f64(total).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line((time, took): &(&str, &str)) -> String {
        format!(r#"{{"level":"warn","ts":"1970-01-01T00:{time}.123456Z","msg":"{SLOW_SYNC}","took":"{took}"}}"#)
    }

    #[test]
    fn only_recent_syncs_that_add_up_count() {
        for (syncs, expected) in [
            (&[("09:30", "2.5s")][..], Some(2500)),
            (&[("09:30", "1.5s")], None),
            (&[("09:30", "1.5s"), ("10:00", "1.25s")], Some(1500)),
            (&[("09:30", "1m3s")], Some(63_000)),
            (&[("08:59", "9s"), ("10:05", "9s")], None),
            (&[("09:30", "-9s"), ("09:31", "NaNs"), ("09:32", "900ms")], None),
        ] {
            let log = syncs.iter().map(line).collect::<Vec<_>>().join("\n");
            assert_eq!(longest_in(&log, 600), expected.map(Duration::from_millis), "{log}");
        }
    }
}
