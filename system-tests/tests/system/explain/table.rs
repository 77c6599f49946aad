//! Runs a table of faults.

use super::{lab::Lab, service::Service, traffic::flows};
use crate::fixtures::testbed::Runtime;
use serde_json::Value;

/// A way to break a path, and the diagnosis that it must get.
pub(super) struct Fault {
    pub(super) name: &'static str,
    /// The arguments of `trunkline explain`.
    pub(super) path: &'static str,
    pub(super) inject: &'static [Change],
    pub(super) undo: &'static [Change],
    pub(super) expect: Diagnosis,
}

/// A change to the lab.
pub(super) enum Change {
    /// Runs a script in a place, as [`Lab::sh`] does.
    Sh(&'static str, &'static str),
    /// Restarts a container's web server on this address.
    Listen(&'static str, &'static str),
    /// Replaces a container's web server with one that does not accept its connections.
    Hang(&'static str),
}

/// A fault's effect on traffic.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    /// No traffic flows, so the first complete report must name the fault.
    Broken,
    /// Traffic flows only at times, so some report must name the fault, as a failure or a warning.
    Intermittent,
    /// Traffic still flows, but a report must eventually warn.
    Latent,
}

/// The step that must have the fault's cause.
pub(super) struct Diagnosis {
    effect: Effect,
    kind: &'static str,
    cause: &'static str,
    /// The step's container, or else its host.
    place: Option<&'static str>,
    direction: Option<&'static str>,
    /// Text in the step's summary, evidence or fix.
    texts: &'static [&'static str],
}

/// Expects the path to fail at a step of this `kind`.
pub(super) const fn fails(kind: &'static str, cause: &'static str) -> Diagnosis {
    Diagnosis { effect: Effect::Broken, kind, cause, place: None, direction: None, texts: &[] }
}

/// Expects the path to work, with a warning at a step of this `kind`.
pub(super) const fn warns(kind: &'static str, cause: &'static str) -> Diagnosis {
    Diagnosis { effect: Effect::Latent, ..fails(kind, cause) }
}

impl Diagnosis {
    pub(super) const fn at(self, place: &'static str) -> Self {
        Self { place: Some(place), ..self }
    }

    pub(super) const fn on_reply(self) -> Self {
        Self { direction: Some("reply"), ..self }
    }

    pub(super) const fn showing(self, texts: &'static [&'static str]) -> Self {
        Self { texts, ..self }
    }

    pub(super) const fn intermittently(self) -> Self {
        Self { effect: Effect::Intermittent, ..self }
    }

    /// Returns the first way in which `report` differs from the diagnosis.
    fn compare(&self, report: &Value) -> Result<(), String> {
        let ensure = |holds: bool, expected: &str| if holds { Ok(()) } else { Err(format!("expected {expected}")) };
        let (verdicts, statuses): (&[&str], &[&str]) = match self.effect {
            Effect::Broken => (&["unreachable"], &["failed"]),
            Effect::Intermittent => (&["unreachable", "reachable"], &["failed", "warning"]),
            Effect::Latent => (&["reachable"], &["warning"]),
        };
        ensure(verdicts.iter().any(|verdict| report["verdict"] == *verdict), verdicts[0])?;
        let is_marked = |step: &&Value| statuses.iter().any(|status| step["status"] == *status);
        let step = steps(report).filter(is_marked).find(|step| step["cause"] == self.cause);
        let step = step.ok_or_else(|| format!("expected a step with the cause {}", self.cause))?;
        ensure(self.effect != Effect::Broken || report["cause"] == self.cause, "the step's cause in the report")?;
        ensure(step["kind"] == self.kind, &format!("a {} step", self.kind))?;
        let place = step["container"].as_str().or(step["host"].as_str());
        // The name of a pod includes its namespace.
        let place = place.map(|place| place.trim_start_matches("default/"));
        ensure(self.place.is_none() || place == self.place, &format!("a step in {:?}, not {place:?}", self.place))?;
        ensure(self.direction.is_none_or(|direction| step["direction"] == direction), "a step of the reply")?;
        ensure(step["fix"].is_string(), "a fix")?;
        let text = format!("{} {} {}", step["summary"], step["evidence"], step["fix"]);
        self.texts.iter().try_for_each(|expected| ensure(text.contains(expected), &format!("{expected:?} in {text}")))
    }
}

pub(super) fn steps(report: &Value) -> impl Iterator<Item = &Value> {
    report["steps"].as_array().unwrap().iter()
}

/// Runs `faults` in one lab, and fails with a list of all misdiagnoses.
pub(super) fn run(runtime: Runtime, containers: &[&'static str], faults: &[&[Fault]]) {
    let filter = std::env::var("TRUNKLINE_FAULT").unwrap_or_default();
    let faults: Vec<_> = faults.iter().copied().flatten().filter(|fault| fault.name.contains(&filter)).collect();
    if faults.is_empty() {
        return;
    }
    Lab::run(runtime, containers, |lab| {
        let misses: Vec<String> = faults.iter().flat_map(|fault| fault.check(lab)).collect();
        assert!(misses.is_empty(), "{} misdiagnoses:\n\n{}", misses.len(), misses.join("\n\n"));
    });
}

impl Fault {
    /// Injects and undoes the fault, and returns what was wrong with the report for each state.
    fn check(&self, lab: &Lab<'_>) -> Vec<String> {
        let Self { name, path, .. } = self;
        println!("{name}");
        let wait_for_traffic = || testkit::until(&format!("traffic flows ({name})"), || flows(lab, path));
        let describe =
            |state: &str, miss: String| format!("{name}, {state}: {miss}\n{}", lab.explain_output("h1", path));
        // Real faults hit paths that were in use, whose neighbor and conntrack entries exist.
        flows(lab, path);
        self.inject.iter().for_each(|change| change.apply(lab));
        let diagnose = || self.expect.compare(&lab.explain("h1", path));
        let faulty = match self.expect.effect {
            Effect::Broken => {
                testkit::until(&format!("traffic stops ({name})"), || !flows(lab, path));
                let report = lab.explain("h1", path);
                let result = match self.expect.compare(&report) {
                    // A busy host can miss a query's deadline, which the report then states.
                    Err(_) if report["partial"] == true => retry(diagnose),
                    result => result,
                };
                assert!(!flows(lab, path), "{name}: the fault disappeared");
                result
            }
            effect => {
                let result = retry(diagnose);
                if effect == Effect::Latent {
                    wait_for_traffic();
                }
                result
            }
        };
        let faulty = faulty.map_err(|miss| describe("injected", miss));

        self.undo.iter().for_each(|change| change.apply(lab));
        wait_for_traffic();
        // The other end of the path must come to the same conclusion. It may first have to reconnect to h1.
        let healthy = retry(|| is_healthy(&lab.explain("h2", path)));
        let healthy = healthy.and_then(|()| is_healthy(&lab.explain("h1", path)));
        [faulty.err(), healthy.map_err(|miss| describe("undone", miss)).err()].into_iter().flatten().collect()
    }
}

/// Repeats `attempt` until it succeeds, and returns the last error if it has not done so after two minutes.
fn retry(mut attempt: impl FnMut() -> Result<(), String>) -> Result<(), String> {
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(120);
    loop {
        match attempt() {
            Err(_) if std::time::Instant::now() < deadline => std::thread::sleep(std::time::Duration::from_secs(1)),
            result => return result,
        }
    }
}

fn is_healthy(report: &Value) -> Result<(), String> {
    let has_problem = steps(report).any(|step| step["status"] == "failed" || step["status"] == "warning");
    match report["verdict"] == "reachable" && report["partial"] == false && !has_problem {
        true => Ok(()),
        false => Err(format!("expected a healthy path: {}", report["summary"])),
    }
}

impl Change {
    fn apply(&self, lab: &Lab<'_>) {
        let replace = |container: &'static str, start: &(dyn Fn() -> Service + Sync)| {
            let mut servers = lab.web_servers.borrow_mut();
            servers.remove(container);
            servers.insert(container, lab.enter(container, start));
        };
        match *self {
            Self::Sh(place, script) => drop(lab.sh(place, script)),
            Self::Listen(container, address) => replace(container, &|| Service::tcp(address)),
            Self::Hang(container) => replace(container, &Service::hung),
        }
    }
}
