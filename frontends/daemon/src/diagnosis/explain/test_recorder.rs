//! Records what `explain` asks and is told, for the replays in `core/explain/tests/replays`. Only test builds have it.
//!
//! A recording has one JSON value on each line: the request, the inventory, each call with its result, and the report.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::{env, fs};

use explain::observation::{Link, State};
use explain::query::{Answer, Membership, Query};
use explain::{Error, Inventory, Observer, Report, Request};
use expose::view::{ExposeReport, ExposeRequest};
use model::view::Finding;
use model::{HostId, Installation, Timestamp};
use plan::nft::exposed::ExposedRules;
use serde_json::{Value, json};

/// The environment variable that names the directory for the recordings.
const DIRECTORY: &str = "TRUNKLINE_RECORDINGS";

/// Works like [`explain::explain`], and records the request if the environment asks for that.
pub(super) fn explain(request: &Request, inventory: &Inventory, observer: &dyn Observer) -> Result<Report, Error> {
    let Some(directory) = env::var_os(DIRECTORY) else { return explain::explain(request, inventory, observer) };

    let recorder = Recorder { observer, lines: RefCell::new(vec![json!(request), inventory_line(inventory)]) };
    let report = explain::explain(request, inventory, &recorder)?;

    let mut text = String::new();
    for line in recorder.lines.into_inner().into_iter().chain([without_nulls(json!(report))]) {
        text += &format!("{line}\n");
    }
    let path = choose_path(directory.as_ref(), request, &report);
    if let Err(error) = fs::write(&path, text) {
        tracing::warn!(path = %path.display(), %error, "failed to write a recording");
    }
    Ok(report)
}

fn inventory_line(inventory: &Inventory) -> Value {
    let policies: Vec<&str> = inventory.policies.policies().iter().map(|policy| policy.source.as_str()).collect();
    json!({
        "this": inventory.this,
        "hosts": inventory.hosts,
        "failed_hosts": inventory.failed_hosts,
        "nat": inventory.nat,
        "networks": inventory.networks,
        "policies": policies,
        "policy_subnets": inventory.policies.subnets(),
    })
}

/// Names a recording after its cause and its request, so that the next run of the same test chooses the same name.
///
/// A test that waits for a result repeats its request, and then only the last recording remains. Reports that have the
/// same cause but say something else get a number.
fn choose_path(directory: &Path, request: &Request, report: &Report) -> PathBuf {
    let cause = report.cause.or(report.steps.iter().find_map(|step| step.cause));
    let cause = if cause.is_some() { json!(cause) } else { json!(report.verdict) };
    let question = format!("{} {}", request.source, request.destination);
    let mut words: Vec<&str> = question.split(|c: char| !c.is_ascii_alphanumeric()).collect();
    // Addresses and IDs can differ between runs.
    let is_id = |word: &str| word.len() >= 12 && word.chars().all(|c| c.is_ascii_hexdigit());
    words.retain(|word| word.starts_with(char::is_alphabetic) && !is_id(word));
    words.insert(0, cause.as_str().unwrap_or_default());

    let mut path = directory.join(format!("{}.jsonl", words.join("-")));
    for number in 2.. {
        let Ok(text) = fs::read_to_string(&path) else { break };
        let earlier = serde_json::from_str(text.lines().last().unwrap_or_default());
        if earlier.is_ok_and(|earlier: Report| gist(&earlier) == gist(report)) {
            break;
        }
        path = directory.join(format!("{}-{number}.jsonl", words.join("-")));
    }
    path
}

/// Returns the words of a report's summary and fix, without the addresses, IDs and counts that vary.
fn gist(report: &Report) -> Vec<&str> {
    let words = report.summary.split(' ').chain(report.fix.iter().flat_map(|fix| fix.split(' ')));
    words.filter(|word| !word.contains(char::is_numeric)).collect()
}

struct Recorder<'a> {
    observer: &'a dyn Observer,
    lines: RefCell<Vec<Value>>,
}

impl Recorder<'_> {
    fn record(&self, call: &Value, result: &Value) {
        let line = json!([call, result]);
        let is_query = call[0] == "ask";
        // The replay repeats the last result of a call.
        if is_query || !self.lines.borrow().contains(&line) {
            self.lines.borrow_mut().push(line);
        }
    }
}

impl Observer for Recorder<'_> {
    fn ask(&self, host: &HostId, query: &Query) -> Result<Answer, String> {
        let answer = self.observer.ask(host, query);
        let mut result = json!(answer);
        if let Some(Value::Array(states)) = result.pointer_mut("/Ok/States") {
            for pair in states {
                shorten_state(&mut pair[1]);
            }
        }
        self.record(&json!(["ask", host.short(), query]), &result);
        answer
    }

    fn try_option(&self, network: &str, key: &str, value: &str) -> Result<(), String> {
        let result = self.observer.try_option(network, key, value);
        self.record(&json!(["try_option", network, key, value]), &json!(result));
        result
    }

    fn membership(&self, host: &HostId) -> Membership {
        let membership = self.observer.membership(host);
        self.record(&json!(["membership", host.short()]), &json!(format!("{membership:?}")));
        membership
    }

    fn findings(&self) -> Vec<Finding> {
        let findings = self.observer.findings();
        self.record(&json!(["findings"]), &json!(findings));
        findings
    }

    fn is_docker_stopped(&self) -> bool {
        let is_stopped = self.observer.is_docker_stopped();
        self.record(&json!(["is_docker_stopped"]), &json!(is_stopped));
        is_stopped
    }

    fn exposed(&self) -> Option<ExposeReport> {
        let report = self.observer.exposed();
        self.record(&json!(["exposed"]), &json!(report));
        report
    }

    fn exposed_rules(&self) -> Option<ExposedRules> {
        let rules = self.observer.exposed_rules();
        // The other fields do not affect where a request leads.
        let targets = rules.as_ref().map(|rules| (&rules.forwards, &rules.host_addresses));
        self.record(&json!(["exposed_rules"]), &json!(targets));
        rules
    }

    fn try_expose(&self, request: ExposeRequest) -> Result<ExposeReport, String> {
        let call = json!(["try_expose", request]);
        let result = self.observer.try_expose(request);
        self.record(&call, &json!(result));
        result
    }

    fn installation(&self) -> Installation {
        let installation = self.observer.installation();
        self.record(&json!(["installation"]), &json!(format!("{installation:?}")));
        installation
    }

    fn random(&self) -> u64 {
        self.observer.random()
    }

    fn now(&self) -> Timestamp {
        let now = self.observer.now();
        self.record(&json!(["now"]), &json!(now));
        now
    }
}

/// Removes the fields of a [`State`] and of its interfaces that have their default values, which halves a recording.
fn shorten_state(state: &mut Value) {
    if let Some(Value::Array(links)) = state.get_mut("links") {
        for link in links {
            remove_defaults(link, &json!(Link::default()));
        }
    }
    if let Some(Value::Array(sightings)) = state.get_mut("sightings") {
        for sighting in sightings {
            remove_defaults(sighting, &json!({"mss": null, "tunnel": null}));
        }
    }
    remove_defaults(state, &json!(State::default()));
}

fn remove_defaults(object: &mut Value, defaults: &Value) {
    if let Value::Object(fields) = object {
        fields.retain(|name, value| defaults.get(name) != Some(value));
    }
}

fn without_nulls(value: Value) -> Value {
    match value {
        Value::Array(items) => items.into_iter().map(without_nulls).collect(),
        Value::Object(mut fields) => {
            fields.retain(|_, value| !value.is_null());
            fields.into_iter().map(|(name, value)| (name, without_nulls(value))).collect()
        }
        other => other,
    }
}
