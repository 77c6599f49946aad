//! Tracks what Podman's API has yet to reveal about its containers, for the DNS server and for `check`.

use std::collections::BTreeSet;
use std::time::Duration;

use model::dns::Awaited;
use model::view::Finding;
use model::{Endpoint, EndpointId, FindingCode, Subject};

use crate::context::Context;
use crate::managers::dns::{DnsManager, podman};

/// How long Podman may take to describe a container before that is reported.
const GRACE: Duration = Duration::from_secs(5);

impl DnsManager {
    /// Records the endpoints that Podman is not about to describe, so that their queries do not wait for it.
    pub(crate) fn set_unanswered(&self, cx: &Context, ids: &BTreeSet<EndpointId>) {
        let previous = self.unanswered.lock().replace(ids.clone()).unwrap_or_default();
        let registry = cx.registry.lock();
        for id in previous.symmetric_difference(ids).filter(|id| registry.endpoints.contains_key(id)) {
            registry.endpoints.republish(id);
        }
    }

    /// Keeps the queries of an endpoint waiting during `describe`, because its policies follow its labels only after
    /// those have been recorded.
    pub(crate) fn hold_queries<T>(&self, cx: &Context, id: &EndpointId, describe: impl FnOnce() -> T) -> T {
        self.describing.lock().insert(id.clone());
        let result = describe();
        self.describing.lock().remove(id);

        let registry = cx.registry.lock();
        if registry.endpoints.get(id).is_some_and(podman::is_roots) {
            registry.endpoints.republish(id);
        }
        result
    }

    /// Returns what the queries of a local endpoint should wait for.
    pub(super) fn awaited(&self, endpoint: &Endpoint) -> Awaited {
        let is_asked = self.unanswered.lock().as_ref().is_some_and(|ids| !ids.contains(&endpoint.id));
        if !is_asked || !podman::is_roots(endpoint) {
            Awaited::Nothing
        } else if endpoint.container.dns_servers.is_none() || self.describing.lock().contains(&endpoint.id) {
            Awaited::Flags
        } else if endpoint.options.labels.project().is_some() && endpoint.container.project_names.is_none() {
            Awaited::ProjectNames
        } else {
            Awaited::Nothing
        }
    }

    /// Reports the containers that Podman has not described.
    pub(super) fn check_podman_api(&self, cx: &Context) -> Option<Finding> {
        // The configuration can turn Podman's API off.
        if self.unanswered.lock().is_none() {
            return None;
        }

        let mut names = BTreeSet::new();
        for endpoint in cx.registry.lock().endpoints.values() {
            let is_overdue = cx.config.clock.now().0.saturating_sub(endpoint.created.0) > GRACE.as_millis() as u64;
            let is_unknown = podman::is_roots(endpoint) && endpoint.container.dns_servers.is_none();
            if is_unknown && (is_overdue || self.awaited(endpoint) == Awaited::Nothing) {
                names.insert(endpoint.display_name());
            }
        }

        let first = names.pop_first()?;
        let containers = if names.is_empty() { first } else { format!("{first} and {} more", names.len()) };
        let message = format!(
            "Podman's API has not described container {containers}, so labels and Compose projects are ignored, and so \
             is --dns except on a bridge; hint: check that podman.socket is not masked or stopped, and that Podman \
             responds"
        );
        Some(Finding::new(FindingCode::PodmanApiUnavailable, Subject::Host, &cx.this_host.name, message))
    }

    /// Returns the local endpoints of Podman's containers that are in a Compose project, each with that project and
    /// with whether its names are known.
    pub(crate) fn podman_project_members(cx: &Context) -> Vec<(String, EndpointId, bool)> {
        let mut members = Vec::new();
        for endpoint in cx.registry.lock().endpoints.values().filter(|endpoint| podman::is_roots(endpoint)) {
            if let Some(project) = endpoint.options.labels.project() {
                members.push((project.to_owned(), endpoint.id.clone(), endpoint.container.project_names.is_some()));
            }
        }
        members
    }
}
