//! The board: the latest result of each test for each subject. See `design/diagnosis.md`.
//!
//! `check`, `status`, the map and the metrics all show its findings, and it emits the events about them.

mod causes;
pub(crate) mod outcome;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use model::view::Finding;
use model::{FindingCode, Network, Problem, Subject};
use parking_lot::{Condvar, Mutex};

use crate::Error;
use crate::context::Context;
use crate::context::events::EventKind;
use crate::managers::Manager;
use crate::managers::board::causes::Layout;
use crate::managers::board::outcome::{Fault, Outcome};

/// The names of the tests whose results or suspicions the engine records.
pub mod test_names {
    /// The audit of this host, whose subject is empty.
    pub const CONFIGURATION: &str = "configuration";
    /// The audit of the store's records, whose subject is empty.
    pub const RECORDS: &str = "records";
    /// The subject is a network ID.
    pub const DHCP_SERVER: &str = "DHCP server";
    /// The subject is an endpoint ID.
    pub const GATEWAY: &str = "gateway";
    /// The subject is an endpoint ID.
    pub const ROUTES: &str = "routes";
}

/// Number of consecutive failures after which a problem is reported.
const REQUIRED_FAILURES: u32 = 3;
/// Time for which a pass is remembered. It outlasts any test that started earlier.
const PASS_LIFETIME: Duration = Duration::from_secs(120);

/// A test's name and a subject's ID.
type Key = (&'static str, String);

/// Owns the results.
#[derive(Default)]
pub(crate) struct Board {
    entries: Mutex<BTreeMap<Key, Entry>>,
    is_stopped: Mutex<bool>,
    stopped: Condvar,
}

#[derive(Clone, Default)]
struct Entry {
    /// When the latest test started, or `None` if the subject is only suspected.
    tested: Option<Instant>,
    /// The number of failures since the last pass, up to [`REQUIRED_FAILURES`].
    failures: u32,
    faults: Vec<Fault>,
    is_audit: bool,
    /// The finding for which an event was raised, and has not been cleared.
    announced: Option<Finding>,
}

impl Entry {
    fn age(&self) -> Option<Duration> {
        self.tested.map(|time| time.elapsed())
    }

    fn apply(&mut self, outcome: Outcome) {
        self.is_audit = matches!(outcome, Outcome::Audited(_));
        match outcome {
            Outcome::Audited(findings) => {
                self.failures = findings.iter().any(|finding| !finding.code.is_warning()).into();
                self.faults = findings.into_iter().map(Fault::from).collect();
            }
            Outcome::Failed(_) if self.faults.is_empty() && self.failures + 1 < REQUIRED_FAILURES => self.failures += 1,
            Outcome::Failed(fault) | Outcome::Confirmed(fault) => {
                self.failures = REQUIRED_FAILURES;
                self.faults = vec![fault];
            }
            Outcome::Warning(warning) => {
                self.failures = 1;
                self.faults = vec![warning];
            }
            // A finding that can no longer be verified expires.
            Outcome::Unknown(_) if self.failures > 1 => self.failures -= 1,
            Outcome::Passed | Outcome::Unknown(_) | Outcome::Skipped(_) | Outcome::NotApplicable => {
                self.failures = 0;
                self.faults.clear();
            }
        }
    }

    fn needs_announcement(&self) -> bool {
        !self.is_audit && self.announced.is_none() && self.faults.iter().any(|fault| fault.finding.code.is_fault())
    }
}

impl Board {
    /// Records the outcome of a test that began at `started`, unless a later one has finished first. Emits an event if
    /// that raises or clears a finding. The caller must not hold the registry lock.
    pub(crate) fn record(&self, cx: &Context, test: &'static str, subject: &str, started: Instant, outcome: Outcome) {
        let mut entries = self.entries.lock();
        entries.retain(|_, entry| entry.failures > 0 || entry.is_audit || entry.age() < Some(PASS_LIFETIME));
        let entry = entries.entry((test, subject.to_owned())).or_default();
        // A diagnosis takes seconds, in which a quicker probe may have failed too.
        let is_confirmation = entry.failures > 0 && matches!(outcome, Outcome::Confirmed(_));
        if Some(started) < entry.tested && !is_confirmation {
            return;
        }
        entry.tested = entry.tested.max(Some(started));
        entry.apply(outcome);

        // Emit under the lock, so that the events of one subject stay in order.
        let current = entry.faults.first().map(|fault| fault.finding.code);
        if let Some(finding) = entry.announced.take_if(|finding| Some(finding.code) != current) {
            emit(cx, EventKind::FINDING_CLEAR, subject, Finding { hint: None, ..finding });
        }

        let has_news = entry.needs_announcement();
        drop(entries);
        if has_news {
            self.announce(cx);
        }
    }

    /// Raises an event for each new finding that has no known cause.
    fn announce(&self, cx: &Context) {
        let layout = Layout::read(cx);
        let mut entries = self.entries.lock();
        let selected = layout.select(&faults(&entries));
        let shown: Vec<(Key, Finding)> =
            selected.into_iter().map(|(key, fault)| (key.clone(), fault.finding.clone())).collect();

        for (key, finding) in shown {
            if let Some(entry) = entries.get_mut(&key)
                && entry.needs_announcement()
            {
                entry.announced = Some(finding.clone());
                emit(cx, EventKind::FINDING_RAISE, &key.1, finding);
            }
        }
    }

    /// Counts a failure that was noticed elsewhere, unless one is counted already, so that the subject is tested soon.
    pub(crate) fn suspect(&self, test: &'static str, subject: &str) {
        let mut entries = self.entries.lock();
        let entry = entries.entry((test, subject.to_owned())).or_default();
        entry.failures = entry.failures.max(1);
    }

    /// Returns the subjects of `test` that have failed since they last passed, least recently tested first.
    pub(crate) fn suspects(&self, test: &str) -> Vec<String> {
        let entries = self.entries.lock();
        let mut own: Vec<_> = entries.iter().filter(|((of, _), entry)| *of == test && entry.failures > 0).collect();
        own.sort_by_key(|(_, entry)| entry.tested);
        own.into_iter().map(|((_, subject), _)| subject.clone()).collect()
    }

    /// Returns the faults that `test` has reported for `subject`, whether or not they have a known cause.
    pub(crate) fn faults_of(&self, test: &'static str, subject: &str) -> Vec<Fault> {
        self.entries.lock().get(&(test, subject.to_owned())).map(|entry| entry.faults.clone()).unwrap_or_default()
    }

    /// Returns the time since the latest `test` of `subject` began.
    pub(crate) fn age(&self, test: &'static str, subject: &str) -> Option<Duration> {
        self.entries.lock().get(&(test, subject.to_owned()))?.age()
    }

    /// Returns one finding for each cause, including warnings.
    pub(crate) fn findings(&self, cx: &Context) -> Vec<Finding> {
        let mut entries = self.reported();
        if entries.is_empty() {
            return Vec::new();
        }

        // Docker's networks get their names only after they are created.
        for ((test, subject), entry) in &mut entries {
            if *test == test_names::DHCP_SERVER
                && let Ok(network) = cx.registry.lock().network(subject)
                && let Some(fault) = entry.faults.first_mut()
            {
                fault.finding.name = network.name.to_string();
            }
        }
        Layout::read(cx).select(&faults(&entries)).into_iter().map(|(_, fault)| fault.finding.clone()).collect()
    }

    /// Returns whether a fault from a test other than `test` would explain a finding with `code` about the given
    /// object. A test that has diagnosed such a cause itself must go on, or it would clear its own finding.
    pub(crate) fn explains(&self, cx: &Context, test: &str, code: FindingCode, object: Subject, name: &str) -> bool {
        let entries = self.reported();
        if entries.is_empty() {
            return false;
        }

        let layout = Layout::read(cx);
        let symptom = Finding::new(code, object, name, "").into();
        faults(&entries).iter().any(|((other, _), cause)| *other != test && layout.explains(cause, &symptom))
    }

    /// Returns whether a test other than `test` has reported the problem of `finding`.
    pub(crate) fn is_known(&self, cx: &Context, test: &str, finding: &Finding) -> bool {
        let entries = self.reported();
        let layout = Layout::read(cx);
        faults(&entries).iter().any(|((other, _), fault)| *other != test && layout.includes(&fault.finding, finding))
    }

    /// Returns whether any result has a finding that `cause` would explain.
    pub(crate) fn has_symptom_of(&self, cause: FindingCode) -> bool {
        let entries = self.entries.lock();
        entries.values().flat_map(|entry| &entry.faults).any(|fault| fault.finding.code.is_caused_by(cause))
    }

    /// Copies the entries that have faults.
    fn reported(&self) -> BTreeMap<Key, Entry> {
        let entries = self.entries.lock();
        let reported = entries.iter().filter(|(_, entry)| !entry.faults.is_empty());
        reported.map(|(key, entry)| (key.clone(), entry.clone())).collect()
    }

    /// Sleeps for `time`. Returns `false` early if the engine stops.
    pub(crate) fn sleep(&self, time: Duration) -> bool {
        let mut is_stopped = self.is_stopped.lock();
        self.stopped.wait_while_for(&mut is_stopped, |is_stopped| !*is_stopped, time);
        !*is_stopped
    }
}

/// Lists all faults, starting with those of audits, which know more about a problem than a probe does. Of the others,
/// those with an event come first, so that a second witness does not raise another.
fn faults(entries: &BTreeMap<Key, Entry>) -> Vec<(&Key, &Fault)> {
    let mut ordered: Vec<_> = entries.iter().collect();
    ordered.sort_by_key(|(_, entry)| (!entry.is_audit, entry.announced.is_none()));
    ordered.into_iter().flat_map(|(key, entry)| entry.faults.iter().map(move |fault| (key, fault))).collect()
}

fn emit(cx: &Context, kind: EventKind, subject: &str, finding: Finding) {
    let Finding { code, object, name, problem, hint } = finding;
    let mut attributes = Problem { code, reason: problem, hint }.into_attributes();
    attributes.push((object.as_str(), name.clone()));
    cx.events.emit(kind, subject, &name, &attributes);
}

impl Manager for Board {
    fn stop(&self) {
        *self.is_stopped.lock() = true;
        self.stopped.notify_all();
    }

    fn remove_network(&self, cx: &Context, network: &Network) -> Result<(), Error> {
        self.record(cx, test_names::DHCP_SERVER, network.id.as_str(), Instant::now(), Outcome::NotApplicable);
        cx.repairs.excuse();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::test_context::TestContext;

    fn blocked() -> Fault {
        Finding::new(FindingCode::VxlanBlocked, Subject::Host, "h1", "blocked").into()
    }

    /// Each case has the outcomes by their initials, whether a finding exists after each, and the number of events.
    #[test]
    fn finding_needs_repeated_failures_and_clears_after_one_success() {
        for (outcomes, expected, events) in [
            ("FFFFP", "..##.", 2),
            ("FFPFFPFF", "........", 0),
            ("FUFUFUF", ".......", 0),
            ("CFN", "##.", 2),
            ("FFFUUFUUU", "..######.", 2),
        ] {
            let fixture = TestContext::new();
            let board = Board::default();
            let step = |initial| {
                let outcome = match initial {
                    'P' => Outcome::Passed,
                    'F' => Outcome::Failed(blocked()),
                    'C' => Outcome::Confirmed(blocked()),
                    'U' => Outcome::Unknown(String::new()),
                    _ => Outcome::NotApplicable,
                };
                board.record(&fixture.cx, "tunnel", "id", Instant::now(), outcome);
                if board.findings(&fixture.cx).is_empty() { '.' } else { '#' }
            };
            assert_eq!(outcomes.chars().map(step).collect::<String>(), expected, "{outcomes}");
            assert_eq!(fixture.cx.events.counts().values().sum::<u64>(), events, "{outcomes}");
        }
    }

    #[test]
    fn slow_test_does_not_undo_the_result_of_a_later_one() {
        let fixture = TestContext::new();
        let board = Board::default();
        let earlier = Instant::now();
        board.record(&fixture.cx, "tunnel", "id", earlier + Duration::from_secs(1), Outcome::Passed);
        board.record(&fixture.cx, "tunnel", "id", earlier, Outcome::Confirmed(blocked()));
        assert_eq!(board.findings(&fixture.cx), []);
    }

    #[test]
    fn diagnosed_cause_excuses_only_the_other_tests() {
        let fixture = TestContext::new();
        let board = Board::default();
        let cause = Finding::new(FindingCode::MacAddressFiltered, Subject::Network, "lan", "filtered");
        board.record(&fixture.cx, test_names::GATEWAY, "id", Instant::now(), Outcome::Confirmed(cause.into()));

        let code = FindingCode::GatewayUnreachable;
        assert!(!board.explains(&fixture.cx, test_names::GATEWAY, code, Subject::Network, "lan"));
        assert!(board.explains(&fixture.cx, test_names::ROUTES, code, Subject::Network, "lan"));
    }

    #[test]
    fn second_witness_raises_no_event() {
        let fixture = TestContext::new();
        let board = Board::default();
        for subject in ["b", "a"] {
            board.record(&fixture.cx, "tunnel", subject, Instant::now(), Outcome::Confirmed(blocked()));
        }
        assert_eq!(fixture.cx.events.counts().values().sum::<u64>(), 1);
    }

    #[test]
    fn symptom_raises_no_event() {
        let fixture = TestContext::new();
        let board = Board::default();
        let cause = Finding::new(FindingCode::HostDaemonUnreachable, Subject::Host, "h1", "down");
        board.record(&fixture.cx, test_names::CONFIGURATION, "", Instant::now(), Outcome::Audited(vec![cause.clone()]));
        board.record(&fixture.cx, "tunnel", "id", Instant::now(), Outcome::Confirmed(blocked()));
        assert_eq!(board.findings(&fixture.cx), [cause]);
        assert!(fixture.cx.events.counts().is_empty());
    }
}
