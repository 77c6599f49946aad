//! The state that the tests of one run share: its scope, its deadline, and its turns for diagnoses.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use engine::{Diagnosis, Outcome};
use explain::Inventory;
use explain::runtime::Silence;
use model::view::{EndpointView, HostView, NetworkView};
use parking_lot::{Condvar, Mutex};

use crate::app::App;
use crate::diagnosis::doctor::coverage::Coverage;
use crate::diagnosis::doctor::suite::Test;
use crate::runtimes::docker::survey::Listed;

/// The most paths that are diagnosed at once. Each takes one of the host's 16 watches.
const MAX_DIAGNOSES: usize = 12;
/// The most of those that one test gets, so that many containers with one fault do not delay another fault.
const MAX_DIAGNOSES_PER_TEST: usize = 8;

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

impl Scope {
    /// Returns the time after which a run starts no more tests. That of `check` lets the command end within 15 seconds.
    pub(super) fn time_limit(self) -> Duration {
        Duration::from_secs(if self == Self::Check { 14 } else { 120 })
    }
}

/// The state that the tests of one run share.
pub(super) struct RunContext<'a> {
    pub(super) app: &'a App,
    pub(super) scope: Scope,
    pub(super) started: Instant,
    hosts: OnceLock<Vec<HostView>>,
    inventory: OnceLock<Option<Inventory>>,
    local_networks: OnceLock<Vec<NetworkView>>,
    listing: OnceLock<Result<Vec<Listed>, Silence>>,
    exposed: OnceLock<Option<expose::HostSnapshot>>,
    /// The test of each diagnosis that is running.
    diagnoses: Mutex<Vec<&'static str>>,
    diagnosed: Condvar,
    finished: Condvar,
    /// Pairs of a test and a group.
    concluded: Mutex<BTreeSet<(&'static str, String)>>,
    /// Shared with the request, which does not wait beyond the deadline.
    pub(super) coverage: Arc<Mutex<Coverage>>,
}

impl<'a> RunContext<'a> {
    pub(super) fn new(app: &'a App, scope: Scope) -> Self {
        Self {
            app,
            scope,
            started: Instant::now(),
            hosts: OnceLock::new(),
            inventory: OnceLock::new(),
            local_networks: OnceLock::new(),
            listing: OnceLock::new(),
            exposed: OnceLock::new(),
            diagnoses: Mutex::default(),
            diagnosed: Condvar::new(),
            finished: Condvar::new(),
            concluded: Mutex::default(),
            coverage: Arc::default(),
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
        self.inventory.get_or_init(|| crate::diagnosis::explain::inventory(self.app, self.hosts()).ok()).as_ref()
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

    pub(super) fn local_endpoints(&self) -> impl Iterator<Item = &EndpointView> {
        let this = self.hosts().iter().find(|host| host.this).map(|host| &host.id);
        let all = self.networks().iter().flat_map(|network| &network.endpoints);
        // Until this host has registered, the networks have only its own endpoints.
        all.filter(move |endpoint| this.is_none_or(|this| endpoint.host == *this))
    }

    /// Returns the containers of this host's runtimes, including stopped ones.
    pub(super) fn listing(&self) -> &Result<Vec<Listed>, Silence> {
        self.listing.get_or_init(|| self.app.containers(self.scope >= Scope::Check))
    }

    /// Returns what is known about the exposed services, if there are any.
    pub(super) fn exposed(&self) -> Option<&expose::HostSnapshot> {
        self.exposed.get_or_init(|| self.app.exposer.as_ref()?.known_snapshot()).as_ref()
    }

    pub(super) fn time_left(&self) -> Duration {
        self.scope.time_limit().saturating_sub(self.started.elapsed())
    }

    /// Waits until `test` has finished, or the run ends.
    pub(super) fn wait_for(&self, test: &str) {
        let is_running = |coverage: &mut Coverage| coverage.unfinished.contains(test);
        self.finished.wait_while_for(&mut self.coverage.lock(), is_running, self.time_left());
    }

    pub(super) fn finish(&self, test: &str) {
        self.coverage.lock().unfinished.remove(test);
        self.finished.notify_all();
    }

    /// Calls `diagnose` when it is the turn of `test`. Returns `None` if the run ends first.
    pub(super) fn in_turn<T>(&self, test: &'static str, diagnose: impl FnOnce() -> T) -> Option<T> {
        let is_full = |running: &mut Vec<&str>| {
            running.len() >= MAX_DIAGNOSES
                || running.iter().filter(|other| **other == test).count() >= MAX_DIAGNOSES_PER_TEST
        };
        let mut running = self.diagnoses.lock();
        if self.diagnosed.wait_while_for(&mut running, is_full, self.time_left()).timed_out() {
            return None;
        }
        running.push(test);
        drop(running);

        let result = diagnose();
        let mut running = self.diagnoses.lock();
        if let Some(own) = running.iter().position(|other| *other == test) {
            running.remove(own);
        }
        self.diagnosed.notify_all();
        Some(result)
    }

    /// Records that `test` has a finding for a `group` of containers, such as a network, which the others would repeat.
    pub(super) fn conclude(&self, test: &'static str, group: &str) {
        self.concluded.lock().insert((test, group.to_owned()));
    }

    pub(super) fn has_concluded(&self, test: &'static str, group: &str) -> bool {
        self.concluded.lock().contains(&(test, group.to_owned()))
    }

    /// Adds an outcome to the summary of what `check` has tested.
    pub(super) fn note(&self, test: &Test, subject: &str, outcome: &Outcome) {
        if self.scope < Scope::Check || (subject.is_empty() && !matches!(outcome, Outcome::Unknown(_))) {
            return;
        }

        let host = self.hosts().iter().find(|host| host.id.as_str() == subject);
        let what = match (host, self.endpoint(subject)) {
            (Some(host), _) => format!("{} to {}", test.name, host.name),
            (None, Some((_, endpoint))) => format!("{} of {}", test.name, endpoint.name),
            (None, None) => test.name.to_owned(),
        };
        let mut coverage = self.coverage.lock();
        match outcome {
            Outcome::NotApplicable => {}
            Outcome::Skipped(reason) if host.is_none() => coverage.skip(what, reason),
            Outcome::Skipped(reason) | Outcome::Unknown(reason) => coverage.miss(what, reason),
            _ => coverage.count(test.name, host.map(|host| host.name.clone())),
        }
    }
}
