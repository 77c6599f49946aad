//! Tests an exposed service, whose program is in another namespace than its address.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use engine::Outcome;
use explain::observation::Route;
use explain::{Cause, Request};
use kernel::Namespace;
use model::{ExposedTarget, FindingCode, PortProtocol, Runtime};
use probe::path::liveness;

use super::ports::{self, Closed, Mapping};
use crate::diagnosis::doctor::confirm;
use crate::diagnosis::doctor::confirm::clause;
use crate::diagnosis::doctor::container::{Container, FORBIDDEN};
use crate::diagnosis::doctor::sender::Sender;

/// Tests the port of the URL, or else one that has a listener. Peers and devices use the others on the host's address.
pub(super) fn run(container: &Container<'_>, target: &ExposedTarget, address: IpAddr) -> Outcome {
    let endpoint = container.endpoint;
    let Some(program) = Program::find(container, target) else { return Outcome::NotApplicable };
    let is_published = |port| {
        endpoint.published.iter().any(|it| it.protocol == PortProtocol::Tcp && it.endpoint_ports().contains(&port))
    };

    let mut listeners = program.listeners;
    listeners.retain(|bound| program.is_alone || is_published(bound.port()));
    // The runtime forwards to the container's own address.
    for bound in listeners.iter_mut().filter(|bound| !bound.ip().to_canonical().is_loopback()) {
        bound.set_ip(address);
    }

    let router = super::client(container, address);
    let connect = |mapping| {
        let fault = find_missing_rules(container, target, address, mapping);
        fault.unwrap_or_else(|| super::connect(container, router, address, mapping))
    };
    let accepts = |mapping: Mapping| container.sender().accepts(router?, SocketAddr::new(address, mapping.public));
    match ports::served(&endpoint.published, endpoint.web_port.map(|web| web.port), &listeners, address) {
        Ok(mappings) => mappings.first().copied().map_or(Outcome::NotApplicable, connect),
        // NAT rules can serve a port of the host without a socket.
        Err((mapping, _)) if target.runtime.is_none() && accepts(mapping) == Some(true) => Outcome::Passed,
        Err((mapping, mut closed)) => {
            if !matches!(closed, Closed::OtherAddress(_))
                && let Some(other) = listeners.iter().find(|bound| bound.ip() == address && is_published(bound.port()))
            {
                closed = Closed::OtherPublished(other.port());
            }
            super::report_closed(container, address, mapping, closed, program.age)
        }
    }
}

/// Returns the host's socket to which TCP `port` of the exposed `address` is forwarded.
pub(super) fn old_socket(target: &ExposedTarget, address: IpAddr, port: u16) -> Option<SocketAddr> {
    let forward = target.forward(PortProtocol::Tcp, port)?;
    let Route::Via { source, .. } = Sender::Host.route(address)? else { return None };
    Some(SocketAddr::new(forward.host_address.map(IpAddr::V4).or(source)?, forward.host_port))
}

/// Diagnoses a Podman container whose connections end on the host. Podman 5 reserves a published port with a socket
/// that nothing reads, so a handshake succeeds even after a firewall reload has deleted the rules for that port.
fn find_missing_rules(
    container: &Container<'_>,
    target: &ExposedTarget,
    address: IpAddr,
    mapping: Mapping,
) -> Option<Outcome> {
    if target.runtime != Some(Runtime::Podman) {
        return None;
    }
    let old = old_socket(target, address, mapping.public)?;
    if !liveness::ends_in_namespace(&Sender::Host.open()?, old).ok()? {
        return None;
    }
    diagnose(container, SocketAddr::new(address, mapping.public), &super::url(container.endpoint, address, mapping))
}

/// The running program behind an exposed address.
struct Program {
    /// The TCP sockets in its network namespace.
    listeners: Vec<SocketAddr>,
    /// Whether it has that namespace to itself.
    is_alone: bool,
    age: Duration,
}

impl Program {
    fn find(container: &Container<'_>, target: &ExposedTarget) -> Option<Self> {
        if target.runtime.is_none() {
            let listeners = liveness::tcp_listeners(&Sender::Host.open()?).ok()?;
            return Some(Self { listeners, is_alone: false, age: Duration::MAX });
        }

        let service = container.cx.exposed()?.representative(&target.service)?;
        let namespace = Namespace::open(Path::new(&format!("/proc/{}/ns/net", service.pid?)), None).ok()?;
        Some(Self {
            listeners: liveness::tcp_listeners(&namespace).ok()?,
            is_alone: service.container.namespace == expose::Namespace::Own,
            age: liveness::process_age(service.container.pid?)?,
        })
    }
}

/// Has `explain` find out whether a firewall or a policy stops the LAN's connections to `socket`. Either may be meant
/// to, because the router is only one of the clients.
pub(super) fn diagnose(container: &Container<'_>, socket: SocketAddr, url: &str) -> Option<Outcome> {
    let cx = container.cx;
    // A diagnosis traces firewalls, so it runs only on request.
    if cx.is_background() {
        let earlier = cx.diagnosis().faults_of(container.test, container.endpoint.id.as_str()).pop();
        return Some(earlier.map_or(Outcome::NotApplicable, |fault| {
            if fault.finding.code.is_warning() { Outcome::Warning(fault) } else { Outcome::Confirmed(fault) }
        }));
    }

    let request = Request { destination: format!("http://{socket}"), ..Request::default() };
    let step = confirm::failed_step(crate::diagnosis::explain::run(cx.app, &request, confirm::TIME_LIMIT).ok()?)?;
    let code = match step.cause? {
        Cause::PolicyDrop => return Some(Outcome::Skipped(FORBIDDEN.into())),
        Cause::FirewallDrop if step.place.container.is_none() => FindingCode::ExposeBlocked,
        _ => container.code,
    };

    let problem = format!("{url} does not open from the LAN, because {}", clause(&step.summary));
    let condition = if code.is_warning() { "if that is unintended, " } else { "" };
    let fix = step.fix.filter(|_| !step.defers_to_check)?;
    Some(super::report(container, code, &format!("{problem}; hint: {condition}{}", clause(&fix))))
}
