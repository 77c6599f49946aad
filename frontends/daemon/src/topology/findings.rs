//! Runs this host's checks on demand, without making a request wait long for them.
//!
//! The checks enter the namespace of every endpoint and run `nft`, which can take seconds on a busy host. Such a host
//! must not look unreachable, so they run on their own thread.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use engine::Engine;
use model::view::Finding;
use model::{FindingCode, Subject};
use parking_lot::{Condvar, Mutex};

/// Time that a request waits for the checks. It leaves a margin within the calling host's timeout.
const WAIT: Duration = Duration::from_millis(1200);

/// Age up to which the previous findings are returned while the checks are still running.
const MAX_AGE: Duration = Duration::from_secs(90);

/// The latest findings, and whether newer ones are being computed.
#[derive(Debug, Default)]
pub(super) struct Checks {
    state: Mutex<State>,
    finished: Condvar,
}

#[derive(Debug, Default)]
struct State {
    latest: Option<Run>,
    is_running: bool,
}

#[derive(Debug)]
struct Run {
    findings: Vec<Finding>,
    version: u64,
    finished: Instant,
}

impl Checks {
    /// Returns this host's findings. Repeats the checks if they are older than `lifetime`, or an event may affect them.
    pub(super) fn findings(self: &Arc<Self>, engine: &Arc<Engine>, lifetime: Duration) -> Vec<Finding> {
        let counts = engine.event_counts().into_iter().filter(|((object, action), _)| !is_routine(object, action));
        let version = counts.map(|(_, count)| count).sum();

        let engine = Arc::clone(engine);
        self.get(version, lifetime, move || engine.local_view().findings())
    }

    fn get(
        self: &Arc<Self>,
        version: u64,
        lifetime: Duration,
        check: impl FnOnce() -> Vec<Finding> + Send + 'static,
    ) -> Vec<Finding> {
        let mut state = self.state.lock();
        if state.latest.as_ref().is_none_or(|run| run.version != version || run.finished.elapsed() >= lifetime) {
            if !state.is_running {
                let checks = Arc::clone(self);
                let thread = thread::Builder::new().name("checks".into());
                state.is_running = thread.spawn(move || checks.run(version, check)).is_ok();
            }
            self.finished.wait_while_for(&mut state, |state| state.is_running, WAIT);
        }

        match &state.latest {
            Some(run) if run.finished.elapsed() < MAX_AGE => run.findings.clone(),
            _ => incomplete("the checks are still running"),
        }
    }

    fn run(&self, version: u64, check: impl FnOnce() -> Vec<Finding>) {
        let findings = catch_unwind(AssertUnwindSafe(check)).unwrap_or_else(|_| incomplete("the checks failed"));
        let latest = Some(Run { findings, version, finished: Instant::now() });
        *self.state.lock() = State { latest, is_running: false };
        self.finished.notify_all();
    }
}

/// Returns whether an event comes from a container starting or stopping, which is frequent and rarely affects findings.
fn is_routine(object: &str, action: &str) -> bool {
    object == "sandbox" || matches!(action, "reserve" | "connect" | "disconnect")
}

/// Reports that there is no result, so that the host does not appear to be healthy.
fn incomplete(reason: &str) -> Vec<Finding> {
    let message = format!("{reason}; hint: try again, or run `trunkline check` on that host");
    vec![Finding::new(FindingCode::InspectionFailed, Subject::Check, "kernel and store", message)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_checks_are_reported_as_incomplete_and_then_shared() {
        let checks = Arc::new(Checks::default());
        let hour = Duration::from_secs(3600);
        let (release, released) = std::sync::mpsc::channel();
        let slow = move || released.recv().unwrap();
        assert_eq!(checks.get(0, hour, slow)[0].code, FindingCode::InspectionFailed);
        release.send(Vec::new()).unwrap();
        testkit::until!(checks.get(0, hour, || incomplete("a second run")).is_empty());
        testkit::until!(!checks.get(1, hour, || incomplete("a new version")).is_empty());
    }
}
