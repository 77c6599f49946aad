//! Explains a closed port with what the runtime knows. "Start the service" is the advice only if it knows nothing.

pub(crate) mod on_lan;

use std::net::IpAddr;

use model::{HostId, PortProtocol};

use crate::context::RequestContext;
use crate::inventory::{Found, PathEnd};
use crate::lookup::containers::{details, on_host};
use crate::lookup::lan;
use crate::observer::{Health, NetworkMode, RunState, Selector};
use crate::report::{Cause, Step, step};

/// A port on which nothing listens.
pub(crate) struct Closed {
    pub(crate) address: IpAddr,
    pub(crate) protocol: PortProtocol,
    pub(crate) port: u16,
    /// Whether the request was for a published port that leads here.
    pub(crate) is_forwarded: bool,
    /// The ports on which something listens, other than on a loopback address.
    pub(crate) open: Vec<u16>,
}

impl Closed {
    /// Adds the evidence and the fix for a port of a container to `step`.
    pub(crate) fn in_container(&self, cx: &RequestContext<'_>, end: &PathEnd<'_>, step: Step) -> Step {
        let Self { protocol, port, .. } = *self;
        let name = &end.name;
        if let Some(fix) = on_lan::reversed(cx, end, self) {
            return step.with_fix(fix);
        }

        let verb = if self.is_forwarded { "Publish" } else { "Connect to" };
        let other_port = |ports: &[u16], reason: &str| {
            format!("{verb} port {} instead, {reason}, or make the service listen on port {port}", either(ports))
        };
        let listening = format!("on which {name} listens");
        let for_url = on_lan::fix_for_url(cx, end, self);

        let Some(found) = details(cx, end) else {
            if self.open.is_empty() {
                return step.with_fix("Start the service and check its port number");
            }
            return step.with_fix(for_url.unwrap_or_else(|| other_port(&self.open, &listening)));
        };
        if let Some(sidecar) = found.obstacle(cx).or_else(|| on_lan::missing_sidecar(cx, end, self)) {
            return sidecar.note(step.summary);
        }

        let container = &found.container;
        let exposed: Vec<u16> =
            container.exposed.iter().filter(|(own, _)| *own == protocol).map(|(_, port)| *port).collect();
        let target = container.target_of(protocol, port).filter(|target| *target != port && !self.is_forwarded);
        if let Some(target) = target {
            step.with_fix(format!("Connect to port {target} instead. Port {port} is published only on the host"))
        } else if container.health == Some(Health::Starting) {
            step.note(format!("The health check of {name} has not passed yet")).with_fix("Wait until it has started")
        } else if let Some(fix) = for_url {
            step.with_fix(fix)
        } else if !self.open.is_empty() && !exposed.contains(&port) {
            step.with_fix(other_port(&self.open, &listening))
        } else if !exposed.is_empty() && !exposed.contains(&port) {
            step.with_fix(other_port(&exposed, &format!("which {name} exposes")))
        } else if !self.open.is_empty() && container.health != Some(Health::Unhealthy) {
            step.with_fix(other_port(&self.open, &listening))
        } else {
            let state = match container.restarts {
                0 => format!("{name} is running, but has not opened the port"),
                restarts => format!("{name} is running, but its restart count is {restarts}"),
            };
            step.note(state).with_fix(found.read_logs(cx))
        }
    }

    /// Completes `step` for a port of a host, if a container explains why it is closed to `client`.
    pub(crate) fn on_host(
        &self,
        cx: &RequestContext<'_>,
        client: &PathEnd<'_>,
        host: &HostId,
        step: &Step,
    ) -> Option<Step> {
        let Self { protocol, port, .. } = *self;
        let all = on_host(cx, host, Selector::Port(protocol, port));
        if let Some((endpoint, url)) = on_lan::moved_to_lan(cx, &all, port) {
            let note = format!("{} publishes its ports on its own address, not on the host's", endpoint.name);
            let fix = lan::advise(cx, client, (endpoint.ips().next()?, port).into(), format!("Open {url} instead"));
            return Some(step.clone().note(note).with_fix(fix));
        }
        if let Some(found) = all.iter().find(|found| found.container.target_of(protocol, port).is_some()) {
            let name = &found.container.name;
            return Some(found.obstacle(cx)?.note(format!("{name} publishes port {port}, on which nothing listens")));
        }

        // Such a container needs no `-p`, and its runtime ignores that option.
        if let Some(found) = all.iter().find(|found| found.is_running() && found.container.mode == NetworkMode::Host) {
            let note = format!("{} uses the host's network, but has not opened the port", found.container.name);
            return Some(step.clone().note(note).with_fix(found.read_logs(cx)));
        }

        let found = all.iter().find(|found| found.is_running() && publishes_on_host(cx, found))?;
        let name = &found.container.name;
        let fix = match found.container.published_as(protocol, port) {
            Some(published) => {
                format!("Connect to port {published} instead, as which {name} publishes its port {port}")
            }
            None => format!("{name} exposes port {port}, but does not publish it. Recreate it with -p {port}:{port}"),
        };
        Some(step.clone().with_fix(fix))
    }
}

/// Returns the fix for a port of a host that a container publishes on other addresses only.
pub(crate) fn publish_everywhere(
    cx: &RequestContext<'_>,
    host: &HostId,
    protocol: PortProtocol,
    port: u16,
) -> Option<String> {
    let all = on_host(cx, host, Selector::Port(protocol, port));
    let found = all.iter().find(|found| found.is_running() && found.container.target_of(protocol, port).is_some())?;
    Some(format!("Recreate {}, and publish port {port} on this address too", found.container.name))
}

/// Warns if a port of a host works, but a container that should have it failed to start.
pub(crate) fn displaced(cx: &RequestContext<'_>, host: &HostId, protocol: PortProtocol, port: u16) -> Option<Step> {
    let all = on_host(cx, host, Selector::Port(protocol, port));
    let found = all.iter().find(|found| {
        matches!(found.container.state, RunState::FailedToStart(_))
            && found.container.target_of(protocol, port).is_some()
    })?;
    let summary = format!("{} failed to start, so something else answers on port {port}", found.container.name);
    Some(Step { summary, ..found.stopped(cx)? }.warn(Cause::ContainerStopped))
}

/// Returns whether `-p` would open a port of the host. A macvlan or ipvlan container publishes its ports on its own
/// address instead, and one without a network of its own cannot publish any.
fn publishes_on_host(cx: &RequestContext<'_>, found: &Found) -> bool {
    matches!(found.container.mode, NetworkMode::Network(_))
        && found.end(cx).endpoints.iter().all(|endpoint| cx.inventory.is_overlay(&endpoint.network_id))
}

/// Formats ports as `80, 443 or 8080`.
fn either(ports: &[u16]) -> String {
    match ports {
        [first @ .., last] if !first.is_empty() => format!("{} or {last}", step::list(first)),
        _ => step::list(ports),
    }
}
