//! Reports the Podman containers that keep exiting, without asking Podman, whose API may be unavailable.
//!
//! Podman attaches a container again for each restart, and the plugin says whether a restart policy or systemd has
//! caused that.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use model::request::{EndpointSpec, RestartingUnit};
use model::view::{EndpointView, Finding};
use model::{EndpointId, FindingCode, Subject};
use parking_lot::Mutex;

/// The number of automatic restarts that make a crash loop. Starting a container by hand resets its count.
pub const CRASH_LOOP_RESTARTS: u32 = 3;
/// The time for which a container must run to end a crash loop.
const RECOVERY_TIME: Duration = Duration::from_secs(60);
/// The time that Podman gets to attach a container again, after which it counts as stopped rather than as restarting.
const RESTART_TIME: Duration = Duration::from_secs(3);
/// The same for systemd, after its own delay. It has to remove the old container and create a new one.
const UNIT_RESTART_TIME: Duration = Duration::from_secs(10);

/// The recent automatic restarts of each container, by its name and network.
#[derive(Debug, Default)]
pub(crate) struct RestartLog(Mutex<BTreeMap<(String, String), Restarts>>);

#[derive(Debug)]
struct Restarts {
    endpoint: EndpointId,
    /// The instruction to read the container's log.
    read_log: String,
    count: u32,
    attached: Instant,
    detached: Option<Instant>,
    /// The longest time between a detach and the next restart.
    pause: Duration,
}

impl Restarts {
    /// Returns whether the container has neither recovered nor been detached for more than its pause and `slack`.
    fn continues(&self, now: Instant, slack: Duration) -> bool {
        let ended = self.detached.unwrap_or(now);
        ended.saturating_duration_since(self.attached) < RECOVERY_TIME
            && now.saturating_duration_since(ended) < self.pause + slack
    }

    fn is_crash_loop(&self, now: Instant) -> bool {
        self.count >= CRASH_LOOP_RESTARTS && self.continues(now, Duration::ZERO)
    }
}

impl RestartLog {
    /// Records that `endpoint` was attached at `now`. Its `spec` says whether that was an automatic restart.
    pub(crate) fn record(&self, endpoint: &EndpointView, spec: &EndpointSpec, now: Instant) {
        let mut all = self.0.lock();
        // A start can be slow, as when it waits for a DHCP server, so the count outlasts the pause.
        all.retain(|_, restarts| restarts.continues(now, RECOVERY_TIME));

        let key = (endpoint.name.clone(), endpoint.network.clone());
        let count = all.remove(&key).map_or(0, |earlier| earlier.count) + 1;
        if let Some((command, pause)) = log_and_pause(endpoint, spec) {
            let read_log = endpoint.container.instruction(&command);
            let endpoint = endpoint.id.clone();
            all.insert(key, Restarts { endpoint, read_log, count, attached: now, detached: None, pause });
        }
    }

    pub(crate) fn record_detach(&self, endpoint: &EndpointId, now: Instant) {
        if let Some(restarts) = self.0.lock().values_mut().find(|restarts| restarts.endpoint == *endpoint) {
            restarts.detached.get_or_insert(now);
        }
    }

    /// Returns the names of the containers that keep exiting.
    pub(crate) fn names(&self, now: Instant) -> BTreeSet<String> {
        self.findings(now).into_iter().map(|finding| finding.name).collect()
    }

    pub(crate) fn findings(&self, now: Instant) -> Vec<Finding> {
        let mut found = Vec::new();
        for ((name, _), restarts) in self.0.lock().iter().filter(|(_, restarts)| restarts.is_crash_loop(now)) {
            let message = format!("the container keeps exiting; hint: {}", restarts.read_log);
            found.push(Finding::new(FindingCode::ContainerNotReady, Subject::Container, name, message));
        }
        // A container can be on several networks.
        found.dedup();
        found
    }
}

/// Returns the command that shows the log of a container that was restarted automatically, and its longest pause.
fn log_and_pause(endpoint: &EndpointView, spec: &EndpointSpec) -> Option<(String, Duration)> {
    if spec.is_restart {
        return Some((format!("podman logs {}", endpoint.container.name.as_ref()?), RESTART_TIME));
    }

    // systemd removes the container after each exit, so only the journal has its log.
    let unit = spec.restarting_unit.as_ref().filter(|unit| has_plain_name(unit))?;
    let flag = if endpoint.container.rootless { "--user-unit" } else { "--unit" };
    Some((format!("journalctl {flag}={}", unit.name), unit.parsed_delay()? + UNIT_RESTART_TIME))
}

/// Returns whether the unit's name is safe in a command. A user without privileges can choose it.
fn has_plain_name(unit: &RestartingUnit) -> bool {
    unit.name.len() <= 255 && unit.name.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_.@:".contains(letter))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crash_loop_ends_when_the_container_recovers_or_stays_stopped() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        for (count, detached, now, expected) in [
            (2, None, 1, false),
            (3, None, 59, true),
            (3, None, 60, false),
            (3, Some(50), 74, true),
            (3, Some(50), 75, false),
            (3, Some(60), 61, false),
        ] {
            let restarts = Restarts {
                endpoint: EndpointId::from_entropy([1; 32]),
                read_log: String::new(),
                count,
                attached: start,
                detached: detached.map(at),
                pause: Duration::from_secs(25),
            };
            assert_eq!(restarts.is_crash_loop(at(now)), expected, "{restarts:?} after {now} s");
        }
    }
}
