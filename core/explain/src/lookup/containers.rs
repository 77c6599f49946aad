//! Finds containers through their runtimes.

use std::net::IpAddr;

use model::view::Finding;
use model::{FindingCode, HostId, Runtime, Subject};

use crate::context::RequestContext;
use crate::inventory::{Found, PathEnd, Site};
use crate::lookup::known;
use crate::observer::{Answer, Container, Query, RunState, Selector, Space};
use crate::report::{Cause, Place, Step, StepKind};

/// The most other hosts to ask for a name or an address that no record has.
pub(super) const MAX_SEARCHED_HOSTS: usize = 16;

/// Asks the runtimes of `host`. Running containers come first.
pub(crate) fn on_host(cx: &RequestContext<'_>, host: &HostId, selector: Selector) -> Vec<Found> {
    parse(cx, host, cx.ask(host, &Query::Containers(selector)))
}

fn parse(cx: &RequestContext<'_>, host: &HostId, answer: Option<Answer>) -> Vec<Found> {
    if let Some(Answer::RuntimeSilent(silence)) = answer {
        cx.record_silence(host, silence);
    }

    let Some(Answer::Containers(mut containers)) = answer else { return Vec::new() };
    containers.retain(Container::has_plain_names);
    containers.sort_by_key(|container| container.state != RunState::Running);
    containers.into_iter().map(|container| Found { host: host.clone(), container }).collect()
}

/// Returns the containers with `name` on the first host that has any, starting with `first`.
pub(crate) fn search(cx: &RequestContext<'_>, first: &HostId, name: &str) -> Vec<Found> {
    let selector = Selector::Name(name.to_owned());
    let found = on_host(cx, first, selector.clone());
    // A name with dots is far more likely to be a domain, for which asking every host would only add a delay.
    if !found.is_empty() || name.contains('.') {
        return found;
    }

    let inventory = cx.inventory;
    let query = Query::Containers(selector);
    let hosts = inventory.hosts.iter().map(|(id, ..)| id);
    let others = hosts.filter(|id| *id != first && !inventory.failed_hosts.contains(id) && cx.is_inspected(id));
    for host in others.take(MAX_SEARCHED_HOSTS) {
        // This host is not on the path, so its silence does not make the report partial.
        let found = parse(cx, host, cx.observer.ask(host, &query).ok());
        if !found.is_empty() {
            return found;
        }
    }
    Vec::new()
}

/// Returns the containers of the Compose project of `member`. Running ones come first.
pub(crate) fn of_project(cx: &RequestContext<'_>, member: &PathEnd<'_>) -> Vec<Found> {
    let by_runtime = member.runtime.as_ref().and_then(|found| found.container.project.as_deref());
    let by_labels = member.endpoints.iter().find_map(|endpoint| endpoint.labels.project());
    let Some(project) = by_runtime.or(by_labels) else { return Vec::new() };
    let Some(site) = &member.site else { return Vec::new() };

    // An older host rejects this query, but can still answer the others.
    let query = Query::Containers(Selector::Project(project.to_owned()));
    parse(cx, &site.host, cx.observer.ask(&site.host, &query).ok())
}

/// Returns the running container on `host` that has `address` on any of its interfaces.
pub(crate) fn locate<'a>(cx: &RequestContext<'a>, host: &HostId, address: IpAddr) -> Option<PathEnd<'a>> {
    if let Answer::Owner(Some(Space::Container(id))) = cx.ask(host, &Query::Locate(address))? {
        let endpoint = cx.inventory.endpoints().find(|endpoint| endpoint.id == id)?;
        return Some(PathEnd { located_at: Some(address), ..cx.inventory.unpinned_container(endpoint) });
    }

    let found = on_host(cx, host, Selector::Address(address));
    found.iter().find(|found| found.container.addresses.contains(&address)).map(|found| found.end(cx))
}

/// Returns what the runtime now knows about `end`, if that is a container of Docker or Podman.
pub(crate) fn details(cx: &RequestContext<'_>, end: &PathEnd<'_>) -> Option<Found> {
    if let Some(Found { host, container }) = &end.runtime {
        return on_host(cx, host, Selector::Id(container.runtime, container.name.clone())).pop();
    }

    let endpoint = end.endpoint()?;
    let runtime = endpoint.runtime()?;
    let id = endpoint.container.id.as_ref()?;
    if runtime == Runtime::Cni || endpoint.container.rootless {
        return None;
    }
    on_host(cx, &endpoint.host, Selector::Id(runtime, id.to_string())).pop()
}

/// Reports that `end` has stopped or restarted since it was found, as a container in a crash loop does.
pub(crate) fn gone(cx: &RequestContext<'_>, end: &PathEnd<'_>, symptom: &Step) -> Option<Step> {
    let found = details(cx, end);
    if let Some(step) = found.as_ref().and_then(|found| found.stopped(cx)) {
        return Some(step);
    }

    // The daemon sees a crash loop even if it cannot ask Podman.
    if end.endpoint().is_some_and(|endpoint| endpoint.runtime() == Some(Runtime::Podman))
        && symptom.cause == Some(Cause::InterfaceMissing)
        && let Some(finding) = cx.observer.findings().iter().find(|finding| is_container_failing(finding, &end.name))
    {
        let summary = format!("{} restarted during the test", end.name);
        return Some(known::of_finding(cx, Cause::ContainerStopped, &summary, finding));
    }
    let found = found?;

    let restarts = found.container.restarts;
    if restarts == 0 || symptom.cause != Some(Cause::InterfaceMissing) || found.end(cx).site == end.site {
        return None;
    }
    let summary = format!("{} restarted during the test, and its restart count is {restarts}", end.name);
    let step = Step::failed(StepKind::Process, Cause::ContainerStopped, found.place(cx), summary);
    Some(step.with_fix(found.read_logs(cx)))
}

/// Returns whether `finding` says that the container `name` keeps exiting, or fails in another way.
pub fn is_container_failing(finding: &Finding, name: &str) -> bool {
    finding.code == FindingCode::ContainerNotReady && finding.object == Subject::Container && finding.name == name
}

/// Returns the short ID of a Podman pod, if `container` is the name of the one that holds its network.
pub fn pod_of_infra(container: &str) -> Option<&str> {
    let id = container.strip_suffix("-infra")?;
    (id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(id)
}

impl Found {
    pub(crate) fn is_running(&self) -> bool {
        self.container.state == RunState::Running
    }

    /// Returns the container as one end of a path. It may share its namespace with the host or with an endpoint.
    pub(crate) fn end<'a>(&self, cx: &RequestContext<'a>) -> PathEnd<'a> {
        let inventory = cx.inventory;
        let space = self.container.space.clone();
        let endpoint = inventory
            .endpoints()
            .find(|endpoint| endpoint.host == self.host && space == Some(Space::Container(endpoint.id.clone())));
        let end = match endpoint {
            Some(endpoint) => inventory.unpinned_container(endpoint),
            None => PathEnd { site: space.map(|space| Site { host: self.host.clone(), space }), ..PathEnd::default() },
        };
        PathEnd { name: self.container.name.clone(), runtime: Some(self.clone()), ..end }
    }

    pub(crate) fn place(&self, cx: &RequestContext<'_>) -> Place {
        Place { container: Some(self.container.name.clone()), ..cx.place(&Site::host(&self.host)) }
    }

    /// Returns the instruction to run a command of the runtime, such as `start`, for this container.
    pub(crate) fn run(&self, cx: &RequestContext<'_>, command: &str) -> String {
        let Container { runtime, name, .. } = &self.container;
        // A pod's infra container runs no application, so starting it or reading its log would not help.
        let line = match pod_of_infra(name) {
            Some(pod) if *runtime == Runtime::Podman && !command.starts_with("network") => {
                format!("podman pod {command} {pod}")
            }
            _ => format!("{runtime} {command} {name}"),
        };
        cx.run_in(&Site::host(&self.host), "", &line)
    }

    pub(crate) fn read_logs(&self, cx: &RequestContext<'_>) -> String {
        format!("Find out why in its log. {}", self.run(cx, "logs --tail 20"))
    }
}
