//! Finds containers through their runtimes, and explains why one cannot send or receive at all.

use std::net::IpAddr;

use model::view::Finding;
use model::web::Scheme;
use model::{FindingCode, HostId, PortProtocol, Runtime, Subject};

use crate::context::RequestContext;
use crate::inventory::{Found, PathEnd, Site};
use crate::lookup::{known, lan};
use crate::observer::{Answer, Container, NetworkMode, Query, RunState, Selector, Space};
use crate::report::{Cause, Place, Step, StepKind};

/// The most other hosts to ask for a name that no record has.
const MAX_SEARCHED_HOSTS: usize = 16;
/// The most published ports to check for a collision.
const MAX_COMPARED_PORTS: usize = 4;
/// The exit codes after `docker stop`: success, SIGKILL and SIGTERM.
const STOP_CODES: [i32; 3] = [0, 137, 143];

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

/// Returns the running container on `host` that has `address` on any of its interfaces.
pub(crate) fn locate<'a>(cx: &RequestContext<'a>, host: &HostId, address: IpAddr) -> Option<PathEnd<'a>> {
    if let Answer::Owner(Some(Space::Container(id))) = cx.ask(host, &Query::Locate(address))? {
        let endpoint = cx.inventory.endpoints().find(|endpoint| endpoint.id == id)?;
        return Some(cx.inventory.unpinned_container(endpoint));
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

    /// Reports a container that is not running or has no network.
    pub(crate) fn obstacle(&self, cx: &RequestContext<'_>) -> Option<Step> {
        self.stopped(cx).or_else(|| self.disconnected(cx))
    }

    pub(crate) fn stopped(&self, cx: &RequestContext<'_>) -> Option<Step> {
        let name = &self.container.name;
        let fail = |state: &str| {
            Step::failed(StepKind::Process, Cause::ContainerStopped, self.place(cx), format!("{name} {state}"))
        };

        let start = self.run(cx, "start");
        Some(match &self.container.state {
            RunState::Running => return None,
            RunState::Created => fail("was created, but never started").with_fix(start),
            RunState::Exited(code) if STOP_CODES.contains(code) => {
                fail(&format!("is stopped (exit code {code})")).with_fix(start)
            }
            RunState::Exited(code) => fail(&format!("has exited with code {code}")).with_fix(self.read_logs(cx)),
            RunState::Restarting(code) => {
                fail(&format!("keeps restarting, and last exited with code {code}")).with_fix(self.read_logs(cx))
            }
            RunState::OutOfMemory => {
                fail("was killed because it ran out of memory").with_fix("Raise its memory limit, and start it again")
            }
            RunState::FailedToStart(error) => match self.port_collision(cx) {
                Some((port, other)) => fail(&format!("failed to start, and {other} publishes its port {port}"))
                    .note(error)
                    .with_fix(self.avoid_collision(cx, port, &other)),
                None => fail("failed to start").note(error).with_fix("Correct that error, and start it again"),
            },
        })
    }

    /// Returns the fix for a `port` of the host that `other` has. On a LAN, the web port needs no mapping.
    fn avoid_collision(&self, cx: &RequestContext<'_>, port: u16, other: &str) -> String {
        let Container { name, networks, .. } = &self.container;
        let is_on_lan = lan::networks(cx).any(|network| networks.contains(&network.name));
        match self.container.target_of(PortProtocol::Tcp, port) {
            Some(target) if is_on_lan && port == Scheme::of_port(target).default_port() => {
                format!("Replace that mapping of {name} with the label trunkline.port={target}, and recreate it")
            }
            _ => format!("Recreate {name} with another port of the host, or stop {other}"),
        }
    }

    /// Returns a port of the host that this container needs, and the running container that has it.
    fn port_collision(&self, cx: &RequestContext<'_>) -> Option<(u16, String)> {
        for ports in self.container.published.iter().take(MAX_COMPARED_PORTS) {
            for other in on_host(cx, &self.host, Selector::Port(ports.protocol, ports.host)) {
                if other.is_running() && other.container.target_of(ports.protocol, ports.host).is_some() {
                    return Some((ports.host, other.container.name));
                }
            }
        }
        None
    }

    fn disconnected(&self, cx: &RequestContext<'_>) -> Option<Step> {
        let Container { name, space, addresses, networks, mode, .. } = &self.container;
        let is_connected = networks.iter().any(|network| network != "none");
        if !matches!(space, Some(Space::Unmanaged(..))) || !addresses.is_empty() || is_connected {
            return None;
        }

        let summary = format!("{name} is running, but is not connected to any network");
        let step = Step::failed(StepKind::Interface, Cause::ContainerDisconnected, self.place(cx), summary);
        // Connecting it by hand would lose the addresses and aliases that the migration has saved.
        if let NetworkMode::Network(network) = mode
            && known::finding(cx, FindingCode::MigrationUnfinished, network).is_some()
        {
            return Some(step.with_fix(format!("To finish the migration, run `trunkline network migrate {network}`")));
        }
        Some(match mode {
            NetworkMode::Network(network) => step
                .note(format!("It was created on network {network}"))
                .with_fix(self.run(cx, &format!("network connect {network}"))),
            NetworkMode::Shared => step
                .note("It shares the network of another container, which has stopped or restarted since")
                .with_fix(format!("Make sure that the other container is running. {}", self.run(cx, "restart"))),
            NetworkMode::Orphaned(command) => {
                let fix = command.as_ref().map(|command| cx.run_in(&Site::host(&self.host), "", command));
                step.note("It shares the network of a container that has been removed or recreated")
                    .with_fix(fix.unwrap_or_else(|| format!("Recreate {name}")))
            }
            NetworkMode::Host | NetworkMode::None => step.with_fix(format!("Recreate {name} with a network")),
        })
    }

    /// Reports that `source` cannot resolve `name`, which this container has, because they share no network.
    pub(crate) fn out_of_reach(&self, cx: &RequestContext<'_>, source: &PathEnd<'_>, name: &str) -> Option<Step> {
        // Without the store, this host cannot tell which networks a container of another host is on.
        if self.host != cx.inventory.this && known::lacks_store(cx, &cx.inventory.this) {
            return None;
        }

        let container = &self.container;
        let own = details(cx, source);
        let neighbor = own.filter(|own| own.host == self.host && own.container.runtime == container.runtime);
        if let Some(neighbor) = &neighbor
            && container.networks_with_names().any(|network| neighbor.container.networks.contains(network))
        {
            return None;
        }

        let host = cx.inventory.host_name(&self.host);
        let (note, fix) = match (&neighbor, container.networks_with_names().next()) {
            _ if container.mode == NetworkMode::Host => {
                (format!("uses the network of {host}"), format!("Connect to the address of {host} instead"))
            }
            _ if container.mode == NetworkMode::Shared => {
                ("shares the network of another container".into(), "Use the name of that container instead".into())
            }
            (Some(neighbor), Some(network)) => {
                (format!("is on network {network}"), neighbor.run(cx, &format!("network connect {network}")))
            }
            (Some(_), None) => (
                "is only on the default bridge, which has no names".into(),
                "Create a network, and connect both containers to it".into(),
            ),
            (None, _) => (
                format!("runs on {host}, and is on no Trunkline network"),
                "Connect both to one Trunkline network, or publish the port and use the host's address".into(),
            ),
        };

        let summary = format!("{} cannot resolve {name}, because they share no network with DNS", source.name);
        let step = Step::failed(StepKind::Dns, Cause::Isolated, cx.place(source.site.as_ref()?), summary);
        Some(step.note(format!("{} {note}", container.name)).with_fix(fix))
    }
}
