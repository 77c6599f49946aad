//! What the tests of one run share: its scope, its sample of containers, and its budget for diagnoses.

use std::sync::OnceLock;

use engine::{Diagnosis, Outcome};
use explain::Inventory;
use model::view::{EndpointView, HostView, NetworkView};
use parking_lot::Mutex;

use crate::app::App;
use crate::doctor::coverage::Coverage;
use crate::doctor::suite::Test;

/// The most subjects that one check takes for a test.
const MAX_SUBJECTS: usize = 32;
/// The most endpoints that it takes from one network.
const MAX_PER_NETWORK: usize = 8;
/// The most paths that one stage diagnoses. Each takes one of the host's 16 watches.
const MAX_DIAGNOSES: usize = 12;
/// The most of those that one test gets, so that many containers with one fault do not displace another fault.
const MAX_DIAGNOSES_PER_TEST: usize = 8;

const NOT_SAMPLED: &str = "not in this run's sample";

/// The reason for a run. Each includes the tests of those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Scope {
    /// Nobody asked, so the run must be cheap and must not read the shared store.
    Background,
    /// The metrics or the map need this host's state.
    Host,
    /// `status` also needs that of the store.
    Store,
    /// `check` also sends traffic.
    Check,
    /// `check --peers` also tests the paths that are not in use.
    Peers,
}

/// One run of one or more tests.
pub(super) struct Round<'a> {
    pub(super) app: &'a App,
    pub(super) scope: Scope,
    hosts: OnceLock<Vec<HostView>>,
    inventory: OnceLock<Option<Inventory>>,
    local_networks: OnceLock<Vec<NetworkView>>,
    sample: OnceLock<Vec<String>>,
    /// The test of each diagnosis in the current stage.
    diagnoses: Mutex<Vec<&'static str>>,
    coverage: Mutex<Coverage>,
}

impl<'a> Round<'a> {
    pub(super) fn new(app: &'a App, scope: Scope) -> Self {
        Self {
            app,
            scope,
            hosts: OnceLock::new(),
            inventory: OnceLock::new(),
            local_networks: OnceLock::new(),
            sample: OnceLock::new(),
            diagnoses: Mutex::default(),
            coverage: Mutex::default(),
        }
    }

    pub(super) fn diagnosis(&self) -> Diagnosis<'a> {
        self.app.engine.diagnosis()
    }

    pub(super) fn is_background(&self) -> bool {
        self.scope == Scope::Background
    }

    pub(super) fn hosts(&self) -> &[HostView] {
        self.hosts.get_or_init(|| self.app.engine.cached_hosts())
    }

    /// Returns the records of the whole cluster, or `None` until this host has registered. May read the shared store.
    pub(super) fn inventory(&self) -> Option<&Inventory> {
        self.inventory.get_or_init(|| crate::explain::inventory(self.app, self.hosts()).ok()).as_ref()
    }

    /// Returns all networks, with at least this host's endpoints.
    pub(super) fn networks(&self) -> &[NetworkView] {
        if self.scope >= Scope::Check
            && let Some(inventory) = self.inventory()
        {
            return &inventory.networks;
        }
        self.local_networks.get_or_init(|| self.app.engine.local_view().networks())
    }

    pub(super) fn endpoint(&self, id: &str) -> Option<(&NetworkView, &EndpointView)> {
        self.networks()
            .iter()
            .find_map(|network| Some((network, network.endpoints.iter().find(|endpoint| endpoint.id.as_str() == id)?)))
    }

    /// Returns the IDs of the local endpoints to test, which are the same for all tests of the round.
    pub(super) fn containers(&self) -> Vec<String> {
        self.sample.get_or_init(|| self.choose_containers()).clone()
    }

    /// Takes endpoints from each network in turn.
    fn choose_containers(&self) -> Vec<String> {
        let Some(this) = self.hosts().iter().find(|host| host.this) else {
            self.coverage.lock().skip("containers".into(), "this host has not registered yet");
            return Vec::new();
        };

        let mut candidates = Vec::new();
        for network in rotated(self.networks().iter().collect()) {
            let local = network.endpoints.iter().filter(|endpoint| endpoint.host == this.id).collect();
            candidates.extend(rotated(local).into_iter().enumerate());
        }
        candidates.sort_by_key(|(turn, _)| *turn);

        let mut chosen = Vec::new();
        for (turn, endpoint) in candidates {
            if turn < MAX_PER_NETWORK && chosen.len() < MAX_SUBJECTS {
                chosen.push(endpoint.id.to_string());
            } else {
                self.coverage.lock().skip(endpoint.name.clone(), NOT_SAMPLED);
            }
        }
        chosen
    }

    /// Returns the IDs of as many of `hosts` as one run tests.
    pub(super) fn sample_hosts(&self, hosts: Vec<&HostView>) -> Vec<String> {
        let mut chosen = Vec::new();
        for host in rotated(hosts) {
            if chosen.len() < MAX_SUBJECTS || self.scope == Scope::Peers {
                chosen.push(host.id.to_string());
            } else {
                self.coverage.lock().skip(format!("host {}", host.name), NOT_SAMPLED);
            }
        }
        chosen
    }

    pub(super) fn begin_stage(&self) {
        self.diagnoses.lock().clear();
    }

    /// Returns whether `test` may diagnose another path, and counts it if so.
    pub(super) fn take_diagnosis(&self, test: &'static str) -> bool {
        let mut diagnoses = self.diagnoses.lock();
        let own = diagnoses.iter().filter(|other| **other == test).count();
        let is_allowed = diagnoses.len() < MAX_DIAGNOSES && own < MAX_DIAGNOSES_PER_TEST;
        if is_allowed {
            diagnoses.push(test);
        }
        is_allowed
    }

    /// Adds an outcome to the summary of what `check` has tested.
    pub(super) fn note(&self, test: &Test, subject: &str, outcome: &Outcome) {
        if self.scope < Scope::Check || subject.is_empty() {
            return;
        }

        let host = self.hosts().iter().find(|host| host.id.as_str() == subject);
        match outcome {
            Outcome::NotApplicable => {}
            Outcome::Skipped(reason) | Outcome::Unknown(reason) | Outcome::Doubtful { reason, .. } => {
                let what = match (host, self.endpoint(subject)) {
                    (Some(host), _) => format!("{} to {}", test.name, host.name),
                    (None, Some((_, endpoint))) => format!("{} of {}", test.name, endpoint.name),
                    (None, None) => test.name.to_owned(),
                };
                self.coverage.lock().skip(what, reason);
            }
            _ => self.coverage.lock().count(test.name, host.map(|host| host.name.clone())),
        }
    }

    pub(super) fn into_coverage(self) -> Coverage {
        self.coverage.into_inner()
    }
}

/// Starts `items` at a random position, so that repeated checks of a large host cover all of them.
fn rotated<T>(mut items: Vec<T>) -> Vec<T> {
    let start = getrandom::u32().unwrap_or_default() as usize % items.len().max(1);
    items.rotate_left(start);
    items
}
