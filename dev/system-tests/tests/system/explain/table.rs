//! Runs a table of faults.
//!
//! Two rules apply to every fault, whatever its entry expects. If it breaks something that Trunkline has set up,
//! `trunkline check` must report it. And each command that `explain` or `check` suggests must run, and must repair the
//! path unless it only shows something.

use serde_json::Value;

use super::lab::Lab;
use super::service::Service;
use super::traffic::flows;
use crate::fixtures::advice::{self, Suggestion};
use crate::fixtures::testbed::Runtime;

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
    /// Some flows work, so the verdict must be `unreliable`.
    Partial,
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

    pub(super) const fn on_some_flows(self) -> Self {
        Self { effect: Effect::Partial, ..self }
    }

    /// Returns the fix in `report`, or the first way in which the report differs from the diagnosis.
    fn compare(&self, report: &Value) -> Result<String, String> {
        let ensure = |holds: bool, expected: &str| if holds { Ok(()) } else { Err(format!("expected {expected}")) };
        let (verdicts, statuses): (&[&str], &[&str]) = match self.effect {
            Effect::Broken => (&["unreachable"], &["failed"]),
            Effect::Partial => (&["unreliable"], &["failed"]),
            Effect::Intermittent => (&["unreachable", "unreliable", "reachable"], &["failed", "warning"]),
            Effect::Latent => (&["reachable"], &["warning"]),
        };
        ensure(verdicts.iter().any(|verdict| report["verdict"] == *verdict), verdicts[0])?;
        let is_marked = |step: &&Value| statuses.iter().any(|status| step["status"] == *status);
        let step = steps(report).filter(is_marked).find(|step| step["cause"] == self.cause);
        let step = step.ok_or_else(|| format!("expected the cause {}: {}", self.cause, report["summary"]))?;
        ensure(self.effect != Effect::Broken || report["cause"] == self.cause, "the step's cause in the report")?;
        ensure(step["kind"] == self.kind, &format!("a {} step", self.kind))?;
        let place = step["container"].as_str().or(step["host"].as_str());
        // The name of a pod includes its namespace.
        let place = place.map(|place| place.trim_start_matches("default/"));
        ensure(self.place.is_none() || place == self.place, &format!("a step in {:?}, not {place:?}", self.place))?;
        ensure(self.direction.is_none_or(|direction| step["direction"] == direction), "a step of the reply")?;
        let text = format!("{} {} {}", step["summary"], step["evidence"], step["fix"]);
        for expected in self.texts {
            ensure(text.contains(expected), &format!("{expected:?} in {text}"))?;
        }
        Ok(step["fix"].as_str().ok_or("expected a fix")?.to_owned())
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
    /// Injects, repairs and undoes the fault, and returns what was wrong with the diagnosis in each state.
    fn check(&self, lab: &Lab<'_>) -> Vec<String> {
        let Self { name, path, .. } = self;
        println!("{name}");
        let describe =
            |state: &str, miss: String| format!("{name}, {state}: {miss}\n{}", lab.explain_output("h1", path));
        // Real faults hit paths that were in use, whose neighbor and conntrack entries exist.
        flows(lab, path);
        let state = lab.managed_state();
        let findings = all_findings(lab);
        self.apply(lab);
        let mut misses = Vec::new();
        let diagnoses =
            [self.ask_check(lab, &state, &findings), self.diagnose(lab).map(|fix| Suggestion::in_text(&fix))];
        let advice = diagnoses.map(|found| found.map_err(|miss| misses.push(describe("injected", miss))));
        let (repairs, inspections): (Vec<_>, _) =
            advice.into_iter().flatten().flatten().partition(Suggestion::is_repair);
        for Suggestion { place, command } in inspections {
            // `check` fails if it finds a problem or is inconclusive.
            let tolerance = if command.starts_with("trunkline check") { " || echo $? | grep -qx '[13]'" } else { "" };
            lab.sh(place.as_deref().unwrap_or("h1"), &format!("{command}{tolerance}"));
        }
        if repairs.is_empty() {
            for change in self.undo {
                change.apply(lab, "");
            }
        }
        for (index, repair) in repairs.iter().enumerate() {
            if index > 0 {
                self.apply(lab);
            }
            misses.extend(self.repair(lab, repair).err());
        }

        testkit::until(&format!("traffic flows ({name})"), || flows(lab, path));
        // The other end of the path must come to the same conclusion. It may first have to reconnect to h1.
        let healthy = retry(|| is_healthy(&lab.explain("h2", path)));
        let healthy = healthy.and_then(|()| is_healthy(&lab.explain("h1", path)));
        misses.extend(healthy.map_err(|miss| describe("undone", miss)).err());
        misses
    }

    /// Injects the fault, and waits until it has its effect.
    fn apply(&self, lab: &Lab<'_>) {
        for change in self.inject {
            change.apply(lab, "");
        }
        if self.expect.effect == Effect::Broken {
            testkit::until(&format!("traffic stops ({})", self.name), || !flows(lab, self.path));
        }
    }

    /// Compares the report of `explain` with the expected diagnosis, and returns its fix.
    fn diagnose(&self, lab: &Lab<'_>) -> Result<String, String> {
        let Self { name, path, expect, .. } = self;
        let again = || expect.compare(&lab.explain("h1", path));
        if matches!(expect.effect, Effect::Intermittent | Effect::Latent) {
            let result = retry(again);
            testkit::until(&format!("traffic flows ({name})"), || expect.effect != Effect::Latent || flows(lab, path));
            return result;
        }
        let report = lab.explain("h1", path);
        // A busy host can miss a query's deadline, which the report then states. Also, all watched probes may pass.
        let is_incomplete = report["partial"] == true || report["verdict"] == "unreliable";
        let result = expect.compare(&report).or_else(|miss| if is_incomplete { retry(again) } else { Err(miss) });
        assert!(expect.effect == Effect::Partial || !flows(lab, path), "{name}: the fault disappeared");
        result
    }

    /// If the fault has removed something from `state`, requires a finding that is not `known`, and returns its advice.
    fn ask_check(&self, lab: &Lab<'_>, state: &[String], known: &[HostFinding]) -> Result<Vec<Suggestion>, String> {
        let is_setting = |change: &Change| matches!(change, Change::Sh(_, script) if script.starts_with("trunkline "));
        let now = lab.managed_state();
        let Some(lost) = state.iter().find(|fact| !now.contains(fact) && !self.inject.iter().any(is_setting)) else {
            return Ok(Vec::new());
        };
        let found = retry(|| {
            let new: Vec<_> = all_findings(lab).into_iter().filter(|finding| !known.contains(finding)).collect();
            if new.is_empty() { Err(format!("expected check to report the change of `{lost}`")) } else { Ok(new) }
        })?;
        let suggestions = |(host, finding): HostFinding| {
            let on_host = move |it: Suggestion| Suggestion { place: it.place.or(Some(host.into())), ..it };
            Suggestion::in_finding(&finding).into_iter().map(on_host)
        };
        Ok(found.into_iter().flat_map(suggestions).collect())
    }

    /// Runs a command that must repair the path, and then undoes the fault.
    fn repair(&self, lab: &Lab<'_>, Suggestion { place, command }: &Suggestion) -> Result<(), String> {
        let place = place.as_deref().unwrap_or("h1");
        println!("  on {place}: {command}");
        lab.sh(place, command);
        let result = retry(|| flows(lab, self.path).then_some(()).ok_or_else(String::new));
        let report = || lab.explain_output("h1", self.path);
        let result = result.map_err(|_| format!("{}: `{command}` does not repair it\n{}", self.name, report()));
        // An exception in a built-in chain would outlive the fault, and hide the next one.
        if command.contains("tables ") && command.contains(" -I ") {
            lab.sh(place, &command.replace(" -I ", " -D "));
        }
        // The repair may have undone a part of the fault already.
        for change in self.undo {
            change.apply(lab, "|| true");
        }
        result
    }
}

/// A finding of `trunkline check`, with the host that reports it.
type HostFinding = (&'static str, Value);

fn all_findings(lab: &Lab<'_>) -> Vec<HostFinding> {
    let of = |host| advice::findings(lab.daemon(host)).into_iter().map(move |finding| (host, finding));
    ["h1", "h2"].into_iter().flat_map(of).collect()
}

/// Repeats `attempt` until it succeeds, and returns the last error if it has not done so after two minutes.
fn retry<T>(mut attempt: impl FnMut() -> Result<T, String>) -> Result<T, String> {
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
    if report["verdict"] == "reachable" && report["partial"] == false && !has_problem {
        Ok(())
    } else {
        Err(format!("expected a healthy path: {}", report["summary"]))
    }
}

impl Change {
    /// Makes the change. `suffix` follows a script as a whole.
    fn apply(&self, lab: &Lab<'_>, suffix: &str) {
        let replace = |container: &'static str, start: &(dyn Fn() -> Service + Sync)| {
            let mut servers = lab.web_servers.borrow_mut();
            servers.remove(container);
            servers.insert(container, lab.enter(container, start));
        };
        match *self {
            Self::Sh(place, script) => drop(lab.sh(place, &format!("{{ {script}\n}} {suffix}"))),
            Self::Listen(container, address) => replace(container, &|| Service::tcp(address)),
            Self::Hang(container) => replace(container, &Service::hung),
        }
    }
}
