//! Decides when each test runs, on request and in the background, and records the outcomes.

use std::collections::BTreeSet;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::thread::{self, JoinHandle, ScopedJoinHandle};
use std::time::{Duration, Instant};

use engine::{Outcome, test_names};
use model::view::{Finding, StoreState};
use model::{FindingCode, Severity, Subject};
use parking_lot::Mutex;

use crate::app::App;
use crate::diagnosis::doctor::context::{RunContext, Scope};
use crate::diagnosis::doctor::suite;
use crate::diagnosis::doctor::suite::Test;

/// The unit of all background intervals.
pub(super) const TICK: Duration = Duration::from_secs(5);
/// Maximum number of subjects that a background run takes from a test's rotation.
const ROTATION_BATCH: usize = 2;
/// Maximum number of failed subjects that a background run tests again.
const SUSPECT_BATCH: usize = 4;
/// Maximum number of subjects that a background run considers in order to find applicable ones.
const MAX_CANDIDATES: usize = 64;
/// Maximum number of subjects for which a request runs one test at once.
const MAX_THREADS: usize = 32;
/// The age at which the audit of a host with a failing test is repeated.
const MAX_AUDIT_AGE: Duration = Duration::from_secs(30);
/// The warnings of probes that normally end without the user's help, and so without another `check`.
const TEMPORARY_WARNINGS: [FindingCode; 2] = [FindingCode::ContainerNotReady, FindingCode::PublicNamesUnresolved];

/// Runs the tests of the run's scope. The stages start in order, and the tests of a stage at once.
pub(super) fn run_now(cx: &RunContext<'_>) {
    let had_outage = has_outage(cx);
    thread::scope(|scope| {
        let (finished, results) = mpsc::channel();
        let mut running = 0;
        for stage in &suite::STAGES {
            // In an outage, the timeouts of all stages would otherwise add up.
            let latest = if cx.scope == Scope::Check { stage.latest_start } else { cx.scope.time_limit() };
            while running > 0 && results.recv_timeout(latest.saturating_sub(cx.started.elapsed())).is_ok() {
                running -= 1;
            }

            for &test in stage.tests.iter().filter(|test| test.scope <= cx.scope) {
                let finished = finished.clone();
                let job = move || {
                    run_all(cx, test);
                    // Nothing waits for the last stage here.
                    let _ = finished.send(());
                };
                running += 1;
                if thread::Builder::new().name("check".into()).spawn_scoped(scope, job.clone()).is_err() {
                    job();
                }
            }
        }
    });

    // The host's audit reports an outage, but may have ended before a read revealed it.
    if cx.scope == Scope::Check && !had_outage && has_outage(cx) {
        super::audit_host(cx.app);
    }
}

/// Repeats the audits beyond the run's scope that hold a warning, and drops the warnings of containers that are gone.
pub(super) fn review_warnings(cx: &RunContext<'_>) {
    let diagnosis = cx.diagnosis();
    // Only the runtime can tell whether such a container is unhealthy, or merely starting.
    let has_unready_container = cx.local_endpoints().any(|endpoint| endpoint.not_ready);
    for test in suite::all().filter(|test| test.scope > cx.scope) {
        if test.name == suite::containers::NAME && has_unready_container {
            run(cx, test, "");
            continue;
        }

        let mut subjects = diagnosis.suspects(test.name);
        subjects.push(String::new());
        for subject in subjects {
            let faults = diagnosis.faults_of(test.name, &subject);
            let has_warning = faults.iter().any(|fault| fault.finding.code.severity() == Severity::Warning);
            if has_warning && cx.endpoint(&subject).is_none() {
                run(cx, test, &subject);
            }
        }
    }
}

fn has_outage(cx: &RunContext<'_>) -> bool {
    matches!(cx.app.engine.store_state(), StoreState::Unreachable { .. })
}

/// Runs `test` for all of its subjects, until the run's deadline.
fn run_all(cx: &RunContext<'_>, test: &Test) {
    let subjects = requested_subjects(cx, test);
    let next = AtomicUsize::new(0);
    let work = || {
        while !cx.time_left().is_zero() && !cx.diagnosis().is_stopping() {
            let Some(subject) = subjects.get(next.fetch_add(1, Ordering::Relaxed)) else { return };
            run(cx, test, subject);
        }
    };
    thread::scope(|scope| {
        for _ in 1..subjects.len().min(MAX_THREADS) {
            // Fewer threads only take longer.
            let _ = thread::Builder::new().name("check".into()).spawn_scoped(scope, work);
        }
        work();
    });

    if next.into_inner() >= subjects.len() {
        cx.finish(test.name);
    }
}

/// Returns the subjects with a finding, so that none outlives its problem, and then those that `test` chooses.
fn requested_subjects(cx: &RunContext<'_>, test: &Test) -> Vec<String> {
    let diagnosis = cx.diagnosis();
    let mut reported = diagnosis.suspects(test.name);
    reported.retain(|subject| !diagnosis.faults_of(test.name, subject).is_empty());

    let mut chosen = (test.subjects)(cx);
    chosen.retain(|subject| !reported.contains(subject));
    [reported, chosen].concat()
}

/// Tests one subject, and records the outcome. Returns whether the test applied to it.
fn run(cx: &RunContext<'_>, test: &Test, subject: &str) -> bool {
    let started = Instant::now();
    let outcome = catch_unwind(AssertUnwindSafe(|| (test.run)(cx, subject))).unwrap_or_else(|_| {
        let message = "internal error; hint: check the daemon log";
        Outcome::Audited(vec![Finding::new(FindingCode::InspectionFailed, Subject::Check, test.name, message)])
    });

    let is_applicable = outcome != Outcome::NotApplicable;
    cx.note(test, subject, &outcome);
    // An audit without a result, as when Docker hangs, is no evidence that its warnings have ended.
    let is_void = matches!(outcome, Outcome::Unknown(_))
        && subject.is_empty()
        && cx.diagnosis().faults_of(test.name, subject).iter().any(|fault| fault.finding.code.is_warning());
    // Shutdown cuts exchanges short, which looks like a failure.
    if !is_void && !cx.diagnosis().is_stopping() {
        cx.diagnosis().record(test.name, subject, started, outcome);
    }
    is_applicable
}

/// Starts the thread that runs the background tests until the engine stops.
pub(crate) fn start(app: App) -> io::Result<JoinHandle<()>> {
    thread::Builder::new().name("doctor".into()).spawn(move || run_periodically(&app))
}

/// Gives each test that is due a temporary thread, so that a silent DHCP server does not delay the others.
fn run_periodically(app: &App) {
    let tests: Vec<&Test> = suite::all().collect();
    // Starting at this host's ID keeps the hosts from all testing the same peer at once.
    let this = app.engine.cached_hosts().into_iter().find(|host| host.this).map(|host| host.id.to_string());
    let cursors: Vec<Mutex<String>> = tests.iter().map(|_| Mutex::new(this.clone().unwrap_or_default())).collect();

    thread::scope(|scope| {
        let mut running: Vec<Option<ScopedJoinHandle<'_, ()>>> = tests.iter().map(|_| None).collect();
        let mut tick = 0_u64;
        while app.engine.diagnosis().sleep(TICK) {
            tick += 1;
            for ((&test, cursor), thread) in tests.iter().zip(&cursors).zip(&mut running) {
                if thread.as_ref().is_some_and(|thread| !thread.is_finished()) {
                    continue;
                }
                if let Some(work) = Work::due(app, test, tick) {
                    let builder = thread::Builder::new().name("check".into());
                    *thread = builder.spawn_scoped(scope, move || work.run(app, test, &mut cursor.lock())).ok();
                }
            }
        }
    });
}

/// What one background run of a test has to do.
struct Work {
    /// The subjects that have failed and are due.
    repeated: Vec<String>,
    /// The other subjects, if it is time to advance the rotation.
    rotation: BTreeSet<String>,
}

impl Work {
    fn due(app: &App, test: &Test, tick: u64) -> Option<Self> {
        let diagnosis = app.engine.diagnosis();
        let mut suspects = diagnosis.suspects(test.name);
        // Most warnings can be permanent, so retesting them would keep an idle host busy. The next `check` does that.
        suspects.retain(|subject| {
            let code = diagnosis.faults_of(test.name, subject).first().map(|fault| fault.finding.code);
            code.is_none_or(|code| !code.is_warning() || TEMPORARY_WARNINGS.contains(&code))
        });
        let is_due = |subject: &&String| {
            // A test starts a moment after its tick, so half a tick of slack keeps it from missing the next.
            test.retry.is_some_and(|retry| diagnosis.age(test.name, subject).is_none_or(|age| age + TICK / 2 >= retry))
        };
        let repeated: Vec<String> = suspects.iter().filter(is_due).take(SUSPECT_BATCH).cloned().collect();

        let mut rotation = BTreeSet::new();
        if test.interval.is_some_and(|interval| tick.is_multiple_of(interval.as_secs() / TICK.as_secs())) {
            rotation.extend((test.subjects)(&RunContext::new(app, Scope::Background)));
            rotation.retain(|subject| !suspects.contains(subject));
        }
        (!repeated.is_empty() || !rotation.is_empty()).then_some(Self { repeated, rotation })
    }

    fn run(self, app: &App, test: &Test, cursor: &mut String) {
        let cx = RunContext::new(app, Scope::Background);
        let diagnosis = cx.diagnosis();
        for subject in &self.repeated {
            if diagnosis.is_stopping() {
                return;
            }

            // The host is audited only on demand, so it may have a cause that the board lacks, or no longer have one.
            let has_failed = !diagnosis.faults_of(test.name, subject).is_empty();
            let has_causes = !diagnosis.faults_of(test_names::CONFIGURATION, "").is_empty();
            let is_old = diagnosis.age(test_names::CONFIGURATION, "").is_none_or(|age| age > MAX_AUDIT_AGE);
            if is_old && (has_failed || has_causes) {
                super::audit_host_if_due(app);
            }
            run(&cx, test, subject);
        }
        rotate(&self.rotation, cursor, |subject| diagnosis.is_stopping() || run(&cx, test, subject));
    }
}

/// Calls `test` for the subjects that follow `cursor`, wrapping around, until it has returned `true` for a batch.
fn rotate(subjects: &BTreeSet<String>, cursor: &mut String, mut test: impl FnMut(&str) -> bool) {
    let (later, earlier): (Vec<&String>, Vec<&String>) = subjects.iter().partition(|subject| **subject > *cursor);
    let mut tested = 0;
    for subject in later.into_iter().chain(earlier).take(MAX_CANDIDATES) {
        cursor.clone_from(subject);
        if test(subject) {
            tested += 1;
        }
        if tested == ROTATION_BATCH {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rotation_reaches_every_subject_with_bounded_work_per_round() {
        let subjects: BTreeSet<String> = (0..1000).map(|n| format!("{n:04}")).collect();
        for suffix in ["", "00"] {
            let mut cursor = "0500".to_owned();
            let mut tested = BTreeSet::new();
            for _ in 0..500 {
                let mut considered = 0;
                let mut applicable = 0;
                rotate(&subjects, &mut cursor, |subject| {
                    considered += 1;
                    subject.ends_with(suffix) && {
                        applicable += 1;
                        tested.insert(subject.to_owned());
                        true
                    }
                });
                assert!(considered <= MAX_CANDIDATES);
                assert!(applicable <= ROTATION_BATCH);
            }
            assert_eq!(tested.len(), subjects.iter().filter(|subject| subject.ends_with(suffix)).count());
        }
    }
}
