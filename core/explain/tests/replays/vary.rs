//! Changes a recording into a situation that no system test stages.

use model::view::{EndpointView, Finding};
use serde_json::{Value, json};
use trunkline_explain::observation::{Link, Space, State};
use trunkline_explain::query::{Action, Answer, Query};
use trunkline_explain::runtime::Container;

use crate::recording::{Recording, parse};

impl Recording {
    pub(crate) fn vary(name: &str) -> Self {
        Self { is_varied: true, ..Self::load(name) }
    }

    /// Changes the answer to each query.
    pub(crate) fn answers(mut self, change: impl Fn(&Query, &mut Answer)) -> Self {
        for (call, result) in self.calls.iter_mut().filter(|(call, _)| call[0] == "ask") {
            if let Ok(mut answer) = parse::<Result<Answer, String>>(result) {
                change(&parse(&call[2]), &mut answer);
                *result = json!({"Ok": answer});
            }
        }
        self
    }

    /// Changes the state of each namespace in each capture.
    pub(crate) fn states(self, change: impl Fn(&Space, &mut State)) -> Self {
        self.answers(|_, answer| {
            let Answer::States(states) = answer else { return };
            for (space, state) in states {
                change(space, state);
            }
        })
    }

    /// Changes each interface in each capture.
    pub(crate) fn links(self, change: impl Fn(&Space, &mut Link)) -> Self {
        self.states(|space, state| {
            for link in &mut state.links {
                change(space, link);
            }
        })
    }

    /// Changes what the runtime says about each container.
    pub(crate) fn containers(self, change: impl Fn(&mut Container)) -> Self {
        self.answers(|_, answer| {
            let Answer::Containers(containers) = answer else { return };
            for container in containers {
                change(container);
            }
        })
    }

    /// Changes the record of each endpoint.
    pub(crate) fn endpoints(mut self, change: impl Fn(&mut EndpointView)) -> Self {
        for endpoint in self.inventory.networks.iter_mut().flat_map(|network| &mut network.endpoints) {
            change(endpoint);
        }
        self
    }

    /// Lets the namespace of the host that serves the request give `answer` to `action`.
    pub(crate) fn on_host(self, action: Action, answer: &Answer) -> Self {
        let call = json!(["ask", self.inventory.this.short(), Query::In(Space::Host, action)]);
        self.with_result(call, json!({"Ok": answer}))
    }

    pub(crate) fn with_findings(self, findings: &[Finding]) -> Self {
        self.with_result(json!(["findings"]), json!(findings))
    }

    /// Replaces all results of `call`.
    fn with_result(mut self, call: Value, result: Value) -> Self {
        self.calls.retain(|(other, _)| *other != call);
        self.calls.push((call, result));
        self
    }
}
