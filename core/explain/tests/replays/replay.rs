//! An observer that answers from a recording.
//!
//! It finds an answer by its query and not by its position, so the code may reorder, repeat or omit queries. A query
//! that was recorded several times gets its answers in their order, and then the last one again.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};

use expose::view::{ExposeReport, ExposeRequest};
use model::view::Finding;
use model::{HostId, Installation, Timestamp};
use plan::nft::exposed::ExposedRules;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use trunkline_explain::observation::Flow;
use trunkline_explain::query::{Action, Answer, Membership, Query};
use trunkline_explain::{Observer, Report, explain};

use crate::recording::{Recording, parse};

/// The first of Linux's ephemeral ports, from which a probe's mark is drawn.
const FIRST_MARK: u16 = 32_768;

struct Replay<'a> {
    recording: &'a Recording,
    results: RefCell<BTreeMap<String, VecDeque<&'a Value>>>,
    keys: RefCell<Keys>,
}

impl Recording {
    /// Runs today's code on the recorded request.
    pub(crate) fn replay(&self) -> Report {
        let new_keys = || Keys { watches: BTreeMap::new(), is_exact: !self.is_varied };
        let mut keys = new_keys();
        let mut results: BTreeMap<_, VecDeque<_>> = BTreeMap::new();
        for (call, result) in &self.calls {
            results.entry(keys.of(call)).or_default().push_back(result);
        }

        let replay = Replay { recording: self, results: RefCell::new(results), keys: RefCell::new(new_keys()) };
        explain(&self.request, &self.inventory, &replay).unwrap_or_else(|error| panic!("{}: {error}", self.name))
    }
}

/// Turns calls into texts that do not depend on random numbers.
struct Keys {
    /// The latest watch on each host. What a host reports when it is collected depends on that.
    watches: BTreeMap<String, Value>,
    /// Whether the packets to trace and the neighbors to ask for must be the recorded ones.
    is_exact: bool,
}

impl Keys {
    fn of(&mut self, call: &Value) -> String {
        if call[0] != "ask" {
            return call.to_string();
        }

        let host = call[1].to_string();
        let mut query: Query = parse(&call[2]);
        match &mut query {
            Query::Watch { id, mark, traced, .. } => {
                *id = 0;
                *mark = 0;
                traced.truncate(if self.is_exact { usize::MAX } else { 1 });
                self.watches.insert(host.clone(), json!(query));
            }
            Query::Collect(_) => return format!("Collect {} on {host}", self.watches[&host]),
            Query::In(_, Action::Solicit { targets, .. }) if !self.is_exact => targets.clear(),
            Query::In(_, action) => remove_randomness(action),
            Query::Locate(_) | Query::Containers(_) => {}
        }
        format!("{} on {host}", json!(query))
    }
}

fn remove_randomness(action: &mut Action) {
    match action {
        Action::Probe { flow, .. }
        | Action::Simulate { flow, .. }
        | Action::Echo { flow, .. }
        | Action::Route { flow, .. }
        | Action::Rule { flow, .. } => remove_mark(flow),
        Action::Sample(flows) => {
            for flow in flows {
                remove_mark(flow);
            }
        }
        // The test for a wildcard record asks for an x and a random hexadecimal number.
        Action::Dns { name, .. } => {
            if let Some((label, domain)) = name.split_once('.')
                && label.strip_prefix('x').is_some_and(|number| u64::from_str_radix(number, 16).is_ok())
            {
                *name = format!("x.{domain}");
            }
        }
        _ => {}
    }
}

/// The flow of a reply has the service's port in place of a mark, and that does select a route.
fn remove_mark(flow: &mut Flow) {
    flow.mark = flow.mark.min(FIRST_MARK);
}

/// Returns the result of `call` on a host that has nothing to report.
fn nothing_known(call: &Value) -> Value {
    match call[0].as_str().unwrap() {
        "ask" => json!({"Ok": Answer::Failed("not recorded".into())}),
        "try_option" => json!({"Ok": null}),
        "membership" => json!("Connected"),
        "findings" => json!([]),
        "is_docker_stopped" => json!(false),
        "installation" => json!("Systemd"),
        _ => Value::Null,
    }
}

impl Replay<'_> {
    fn result<T: DeserializeOwned>(&self, call: &Value) -> T {
        let key = self.keys.borrow_mut().of(call);
        let mut results = self.results.borrow_mut();
        let Some(queue) = results.get_mut(&key) else {
            if self.recording.is_varied {
                return parse(&nothing_known(call));
            }
            let name = &self.recording.name;
            let test = name.split('/').next().unwrap().replace('.', "::");
            panic!("{name} has not recorded the call {key}; hint: run `cargo xtask record {test}`");
        };

        let result = queue[0];
        if queue.len() > 1 {
            queue.pop_front();
        }
        parse(result)
    }

    /// Returns the one of `variants` whose name was recorded.
    fn variant<T: std::fmt::Debug>(&self, call: &Value, variants: impl IntoIterator<Item = T>) -> T {
        let name: String = self.result(call);
        variants.into_iter().find(|variant| format!("{variant:?}") == name).unwrap()
    }
}

impl Observer for Replay<'_> {
    fn ask(&self, host: &HostId, query: &Query) -> Result<Answer, String> {
        self.result(&json!(["ask", host.short(), query]))
    }

    fn try_option(&self, network: &str, key: &str, value: &str) -> Result<(), String> {
        self.result(&json!(["try_option", network, key, value]))
    }

    fn membership(&self, host: &HostId) -> Membership {
        let variants = [Membership::Standalone, Membership::Connected, Membership::Disconnected];
        self.variant(&json!(["membership", host.short()]), variants)
    }

    fn findings(&self) -> Vec<Finding> {
        self.result(&json!(["findings"]))
    }

    fn is_docker_stopped(&self) -> bool {
        self.result(&json!(["is_docker_stopped"]))
    }

    fn exposed(&self) -> Option<ExposeReport> {
        self.result(&json!(["exposed"]))
    }

    fn exposed_rules(&self) -> Option<ExposedRules> {
        let (forwards, host_addresses) = self.result::<Option<_>>(&json!(["exposed_rules"]))?;
        Some(ExposedRules { forwards, host_addresses, ..ExposedRules::default() })
    }

    fn try_expose(&self, request: ExposeRequest) -> Result<ExposeReport, String> {
        self.result(&json!(["try_expose", request]))
    }

    fn installation(&self) -> Installation {
        let variants = [Installation::Systemd, Installation::OpenRc, Installation::Plugin, Installation::Manual];
        self.variant(&json!(["installation"]), variants)
    }

    fn random(&self) -> u64 {
        0
    }

    fn now(&self) -> Timestamp {
        self.result(&json!(["now"]))
    }
}
