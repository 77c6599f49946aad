//! Collects the reports of all hosts in bounded time.

use std::sync::Arc;
use std::time::Duration;

use model::HostId;
use model::view::{HostState, HostView};
use topology::{Inventory, Reply, Sources, Topology};

use super::report::ReportQuery;
use super::{report, stored};
use crate::app::topology_cache::{Outcome, Replies};
use crate::app::{App, remote};

/// Time that a live host has to respond.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Time that a host without a store lease has to respond. It is probably down, but may have lost only the store.
const SUSPECT_TIMEOUT: Duration = Duration::from_millis(500);

impl Replies {
    /// Requests a new report from every host.
    pub(super) fn fresh(app: &App) -> Self {
        Self::collect(app, &ReportQuery::default(), &[], |this| Arc::new(stored::read(app, this)))
    }

    /// Requests the cached reports. Hosts do not resend those in `previous`.
    pub(super) fn cached(app: &App, previous: Option<&Self>) -> Self {
        let previous = previous.map(|previous| previous.hosts.as_slice()).unwrap_or_default();
        let known =
            previous.iter().filter_map(|(_, outcome)| outcome.as_ref().ok()).map(|report| report.digest).collect();

        Self::collect(app, &ReportQuery { cached: true, known }, previous, |this| {
            app.topology.stored.get(report::event_count(&app.engine), || {
                let stored = stored::read(app, this);
                let lifetime = report::inventory_lifetime(stored.endpoints.len());
                (Arc::new(stored), lifetime)
            })
        })
    }

    fn collect(
        app: &App,
        query: &ReportQuery,
        previous: &[(HostView, Outcome)],
        load_stored: impl FnOnce(&HostId) -> Arc<Inventory>,
    ) -> Self {
        let (live, suspect): (Vec<_>, Vec<_>) =
            app.engine.cached_hosts().into_iter().partition(|host| host.this || host.status == HostState::Alive);
        let mut responses = remote::call_each(app, live, query, TIMEOUT);
        responses.extend(remote::call_each(app, suspect, query, SUSPECT_TIMEOUT));
        responses.sort_by(|(a, _), (b, _)| (&a.name, &a.id).cmp(&(&b.name, &b.id)));

        let mut hosts = Vec::new();
        for (host, response) in responses {
            let outcome = match response {
                Ok(Some(report)) => Ok(Arc::new(report)),
                Ok(None) => previous_outcome(previous, &host.id),
                Err(error) => Err(error.message),
            };
            hosts.push((host, outcome));
        }

        let is_partial = hosts.iter().any(|(_, outcome)| outcome.is_err());
        let stored = if is_partial && let Some((this, _)) = hosts.iter().find(|(host, _)| host.this) {
            load_stored(&this.id)
        } else {
            Arc::default()
        };
        Self { hosts, store_state: app.engine.store_state(), stored }
    }

    /// Builds the unredacted topology.
    pub(super) fn assemble(&self, app: &App) -> Topology {
        let hosts = self.hosts.iter().map(|(host, outcome)| match outcome {
            Ok(versioned) => (host, Reply::Report(&versioned.report)),
            Err(_) if host.status == HostState::Stopped => (host, Reply::NotQueried),
            Err(reason) => (host, Reply::Failed(reason)),
        });
        let topology = Topology::assemble(&Sources {
            clustered: app.is_clustered(),
            redacted: false,
            store_name: app.engine.local_view().store_name().to_owned(),
            store_state: self.store_state.clone(),
            hosts: hosts.collect(),
            stored: &self.stored,
        });
        app.topology.last_known.remember(&topology);
        topology
    }
}

fn previous_outcome(previous: &[(HostView, Outcome)], id: &HostId) -> Outcome {
    match previous.iter().find(|(host, _)| host.id == *id) {
        Some((_, outcome)) => outcome.clone(),
        None => Err("the host sent no report".to_owned()),
    }
}
