//! Reports the Podman containers that keep exiting, without asking Podman, whose API may be unavailable.
//!
//! Podman attaches a container again for each restart, and the plugin says whether a restart policy has caused that.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use model::view::{EndpointView, Finding};
use model::{Container, EndpointId, FindingCode, Subject};
use parking_lot::Mutex;

/// The number of automatic restarts that make a crash loop. Starting a container by hand resets its count.
pub const CRASH_LOOP_RESTARTS: u32 = 3;
/// The time for which a container must run to end a crash loop.
const RECOVERY_TIME: Duration = Duration::from_secs(60);
/// The time after a restart for which a container without an endpoint counts as restarting, rather than as stopped.
const RESTART_TIME: Duration = Duration::from_secs(3);

/// The recent automatic restarts of each container, by its name and network.
#[derive(Debug, Default)]
pub(crate) struct RestartLog(Mutex<BTreeMap<(String, String), Restarts>>);

#[derive(Debug)]
struct Restarts {
    container: Container,
    endpoint: EndpointId,
    count: u32,
    last: Instant,
}

impl RestartLog {
    /// Records that `endpoint` was attached at `now`, and whether that was an automatic restart.
    pub(crate) fn record(&self, endpoint: &EndpointView, is_restart: bool, now: Instant) {
        let mut all = self.0.lock();
        all.retain(|_, restarts| now.saturating_duration_since(restarts.last) < RECOVERY_TIME);

        let key = (endpoint.name.clone(), endpoint.network.clone());
        let count = all.remove(&key).map_or(0, |earlier| earlier.count) + 1;
        if is_restart {
            let container = endpoint.container.clone();
            all.insert(key, Restarts { container, endpoint: endpoint.id.clone(), count, last: now });
        }
    }

    pub(crate) fn findings(&self, now: Instant, is_attached: impl Fn(&EndpointId) -> bool) -> Vec<Finding> {
        let mut found = Vec::new();
        for ((name, _), Restarts { container, endpoint, count, last }) in self.0.lock().iter() {
            let limit = if is_attached(endpoint) { RECOVERY_TIME } else { RESTART_TIME };
            if *count >= CRASH_LOOP_RESTARTS
                && now.saturating_duration_since(*last) < limit
                && let Some(own_name) = &container.name
            {
                let read_log = container.instruction(&format!("podman logs {own_name}"));
                let message = format!("the container keeps exiting; hint: {read_log}");
                found.push(Finding::new(FindingCode::ContainerNotReady, Subject::Container, name, message));
            }
        }
        // A container can be on several networks.
        found.dedup();
        found
    }
}
