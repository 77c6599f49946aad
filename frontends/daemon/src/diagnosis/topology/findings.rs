//! Audits this host for the map, without making a request wait long for that.
//!
//! The audit enters the namespace of every endpoint and runs `nft`, which can take seconds on a busy host. Such a host
//! must not look unreachable, so the audit runs on its own thread.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use model::view::Finding;
use model::{FindingCode, Subject};

use crate::app::App;
use crate::app::topology_cache::{AuditState, Checks};
use crate::diagnosis::doctor;

/// Time that a request waits for the checks. It leaves a margin within the calling host's timeout.
const WAIT: Duration = Duration::from_millis(1200);

/// Age up to which the previous audit is good enough while another is still running.
const MAX_AGE: Duration = Duration::from_secs(90);

impl Checks {
    /// Returns the concerns on the board. Repeats the audit if it is older than `lifetime`, or an event may affect it.
    pub(super) fn findings(self: &Arc<Self>, app: &App, lifetime: Duration) -> Vec<Finding> {
        let counts = app.engine.event_counts().into_iter().filter(|((object, action), _)| !is_routine(object, action));
        let version = counts.map(|(_, count)| count).sum();

        let own = app.clone();
        let is_current = self.refresh(version, lifetime, move || {
            doctor::audit_host(&own);
            doctor::review_warnings(&own);
        });
        let mut findings = app.engine.diagnosis().concerns();
        if !is_current {
            // Without this, the host would appear to be healthy.
            let message = "the checks are still running; hint: try again, or run `trunkline check` on that host";
            findings.push(Finding::new(FindingCode::InspectionFailed, Subject::Check, "kernel", message));
        }
        findings
    }

    /// Starts `audit` if it is due, and waits briefly for it. Returns whether a recent one has finished.
    fn refresh(self: &Arc<Self>, version: u64, lifetime: Duration, audit: impl FnOnce() + Send + 'static) -> bool {
        let mut state = self.state.lock();
        if state.latest.is_none_or(|(seen, finished)| seen != version || finished.elapsed() >= lifetime) {
            if !state.is_running {
                let checks = Arc::clone(self);
                let thread = thread::Builder::new().name("checks".into());
                state.is_running = thread.spawn(move || checks.run(version, audit)).is_ok();
            }
            self.finished.wait_while_for(&mut state, |state| state.is_running, WAIT);
        }
        state.latest.is_some_and(|(_, finished)| finished.elapsed() < MAX_AGE)
    }

    fn run(&self, version: u64, audit: impl FnOnce()) {
        audit();
        *self.state.lock() = AuditState { latest: Some((version, Instant::now())), is_running: false };
        self.finished.notify_all();
    }
}

/// Returns whether an event comes from a container starting or stopping, which is frequent and rarely affects findings.
fn is_routine(object: &str, action: &str) -> bool {
    object == "sandbox" || matches!(action, "reserve" | "connect" | "disconnect")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_checks_are_reported_as_incomplete_and_then_shared() {
        let checks = Arc::new(Checks::default());
        let hour = Duration::from_hours(1);
        let (release, released) = std::sync::mpsc::channel();
        assert!(!checks.refresh(0, hour, move || released.recv().unwrap()));
        release.send(()).unwrap();

        let (audit, audits) = std::sync::mpsc::channel();
        let announce = |version| {
            let audit = audit.clone();
            move || audit.send(version).unwrap()
        };
        testkit::until!(checks.refresh(0, hour, announce(0)));
        checks.refresh(1, hour, announce(1));
        assert_eq!(audits.recv(), Ok(1));
    }
}
