//! Turns the results of background checks into findings and events.
//!
//! One lost packet proves nothing, so a problem is reported only after several failures in a row. One success clears
//! it. `ops::monitor` runs the checks.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use model::view::Finding;
use model::{Network, Problem};
use parking_lot::{Condvar, Mutex};

use crate::Error;
use crate::context::Context;
use crate::managers::Manager;
use crate::messages::events::EventKind;

/// Number of consecutive failures after which a problem is reported.
const REQUIRED_FAILURES: u32 = 3;

/// A background check. Each has its own kind of subject, which is identified by a string.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Check {
    /// The subject is a host ID.
    Tunnel,
    /// The subject is the name of a parent interface.
    MacFilter,
    /// The subject is a network ID.
    DhcpServer,
    /// The subject is the ID of a DHCP network.
    Gateway,
    /// The subject is a socket address.
    DnsUpstream,
}

/// The result of checking one subject once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Verdict {
    Passed,
    Failed(Finding),
    /// The failure is itself the result of repeated attempts, so it is reported immediately.
    Confirmed(Finding),
    /// The check could not tell, for example because the other daemon was busy.
    Inconclusive,
    /// The subject is not in use, or has a more basic problem that is reported elsewhere.
    NotApplicable,
}

/// Owns the state of the subjects that have failed since they last passed.
#[derive(Default)]
pub(crate) struct AlarmManager {
    suspects: Mutex<BTreeMap<(Check, String), Suspect>>,
    is_stopped: Mutex<bool>,
    stopped: Condvar,
}

struct Suspect {
    failures: u32,
    checked: Instant,
    reported: Option<Finding>,
}

impl AlarmManager {
    /// Records a verdict, and emits an event if it raises or clears a finding.
    pub(crate) fn record(&self, cx: &Context, check: Check, subject: &str, verdict: Verdict) {
        let key = (check, subject.to_owned());
        let mut suspects = self.suspects.lock();
        let (failures, before) = match suspects.remove(&key) {
            Some(known) => (known.failures, known.reported),
            None => (0, None),
        };
        let (failures, reported) = match verdict {
            Verdict::Passed | Verdict::NotApplicable => (0, None),
            // A finding that can no longer be verified expires.
            Verdict::Inconclusive if failures <= 1 => (0, None),
            Verdict::Inconclusive => (failures - 1, before.clone()),
            Verdict::Failed(_) if before.is_none() && failures + 1 < REQUIRED_FAILURES => (failures + 1, None),
            Verdict::Failed(finding) | Verdict::Confirmed(finding) => (REQUIRED_FAILURES, Some(finding)),
        };

        // Emit under the lock, so that the events of one subject stay in order.
        if before.as_ref().map(|finding| finding.code) != reported.as_ref().map(|finding| finding.code) {
            if let Some(finding) = &before {
                emit(cx, EventKind::FINDING_CLEAR, subject, finding);
            }
            if let Some(finding) = &reported {
                emit(cx, EventKind::FINDING_RAISE, subject, finding);
            }
        }

        if failures > 0 {
            suspects.insert(key, Suspect { failures, checked: Instant::now(), reported });
        }
    }

    /// Counts a failure that was noticed elsewhere, unless one is counted already, so that the next round checks it.
    pub(crate) fn suspect(&self, check: Check, subject: &str) {
        let key = (check, subject.to_owned());
        let mut suspects = self.suspects.lock();
        suspects.entry(key).or_insert_with(|| Suspect { failures: 1, checked: Instant::now(), reported: None });
    }

    /// Returns the subjects of `check` that have failed since they last passed, least recently checked first.
    pub(crate) fn suspects(&self, check: Check) -> Vec<String> {
        let suspects = self.suspects.lock();
        let mut own: Vec<_> = suspects.iter().filter(|((of, _), _)| *of == check).collect();
        own.sort_by_key(|(_, suspect)| suspect.checked);
        own.into_iter().map(|((_, subject), _)| subject.clone()).collect()
    }

    /// Sleeps for `time`. Returns `false` early if the engine stops.
    pub(crate) fn sleep(&self, time: Duration) -> bool {
        let mut is_stopped = self.is_stopped.lock();
        self.stopped.wait_while_for(&mut is_stopped, |is_stopped| !*is_stopped, time);
        !*is_stopped
    }
}

fn emit(cx: &Context, kind: EventKind, subject: &str, finding: &Finding) {
    let Finding { code, object, name, problem, hint } = finding.clone();
    let hint = if kind == EventKind::FINDING_RAISE { hint } else { None };
    let mut attributes: Vec<(&str, String)> = Problem { code, reason: problem, hint }.into_attributes();
    attributes.push((object.as_str(), name.clone()));
    cx.events.emit(kind, subject, &name, &attributes);
}

impl Manager for AlarmManager {
    fn stop(&self) {
        *self.is_stopped.lock() = true;
        self.stopped.notify_all();
    }

    fn remove_network(&self, cx: &Context, network: &Network) -> Result<(), Error> {
        self.record(cx, Check::DhcpServer, network.id.as_str(), Verdict::NotApplicable);
        Ok(())
    }

    fn check(&self, cx: &Context) -> Result<Vec<Finding>, Error> {
        let mut reported = Vec::new();
        for (key, suspect) in &*self.suspects.lock() {
            if let Some(finding) = &suspect.reported {
                reported.push((key.clone(), finding.clone()));
            }
        }

        let registry = cx.registry.lock();
        let mut findings = Vec::new();
        for ((check, subject), mut finding) in reported {
            // Docker's networks get their names only after they are created.
            if check == Check::DhcpServer
                && let Ok(network) = registry.network(&subject)
            {
                finding.name = network.name.to_string();
            }
            findings.push(finding);
        }
        Ok(findings)
    }
}

#[cfg(test)]
mod tests {
    use model::{FindingCode, Subject};

    use super::*;
    use crate::testing::context::TestContext;

    /// Each case has the verdicts by their initials, whether a finding exists after each, and the number of events.
    #[test]
    fn finding_needs_repeated_failures_and_clears_after_one_success() {
        for (verdicts, expected, events) in [
            ("FFFFP", "..##.", 2),
            ("FFPFFPFF", "........", 0),
            ("FIFIFIF", ".......", 0),
            ("CFN", "##.", 2),
            ("FFFIIFIII", "..######.", 2),
        ] {
            let fixture = TestContext::new();
            let alarms = AlarmManager::default();
            let finding = || Finding::new(FindingCode::VxlanBlocked, Subject::Host, "h1", "blocked");
            let step = |initial| {
                let verdict = match initial {
                    'P' => Verdict::Passed,
                    'F' => Verdict::Failed(finding()),
                    'C' => Verdict::Confirmed(finding()),
                    'I' => Verdict::Inconclusive,
                    _ => Verdict::NotApplicable,
                };
                alarms.record(&fixture.cx, Check::Tunnel, "id", verdict);
                if alarms.check(&fixture.cx).unwrap().is_empty() { '.' } else { '#' }
            };
            assert_eq!(verdicts.chars().map(step).collect::<String>(), expected, "{verdicts}");
            assert_eq!(fixture.cx.events.counts().values().sum::<u64>(), events, "{verdicts}");
        }
    }
}
