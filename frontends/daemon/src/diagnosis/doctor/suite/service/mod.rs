//! Tests that a service accepts connections from the LAN on its mapped ports. [`super::mdns`] tests its name.
//!
//! A service is a container on a network with `.local` names that publishes a TCP port or listens on a web port.

mod exposed;
mod page;
mod ports;

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use engine::Outcome;
use explain::Family;
use model::view::{EndpointView, Finding};
use model::web::Scheme;
use model::{FindingCode, Runtime, Subject};
use probe::path::liveness;

use self::ports::{Closed, Mapping, WEB_PORTS};
use super::{Test, gateway};
use crate::diagnosis::doctor::container::{Container, FORBIDDEN};
use crate::diagnosis::doctor::context::RunContext;
use crate::diagnosis::doctor::sender::{SHORT_WAIT, Sender};

/// The time for which a new container that does not listen yet is only a warning.
const STARTUP_TIME: Duration = Duration::from_secs(60);
/// The most ports that are probed in one container, which can listen on a whole range.
const MAX_PORTS: usize = 16;
/// The number of times that a connection must fail, because a busy host can miss one deadline.
const ATTEMPTS: usize = 2;

pub(super) const TEST: Test = Test { subjects: super::endpoints, ..Test::of_containers("service", run) };

fn run(cx: &RunContext<'_>, id: &str) -> Outcome {
    let Some(container) = Container::open(cx, TEST.name, FindingCode::ServiceUnreachable, id) else {
        return Outcome::NotApplicable;
    };
    let Container { network, endpoint, .. } = container;
    if !network.settings.mdns || network.internal || endpoint.labels.compose().is_job() {
        return Outcome::NotApplicable;
    }
    let Some(address) = endpoint.ips().next() else { return Outcome::NotApplicable };
    let outcome = match &endpoint.exposed {
        Some(target) => exposed::run(&container, target, address),
        None => test_ports(&container, address),
    };

    // An application logs each request, so none is sent in the background.
    if !cx.is_background()
        && matches!(outcome, Outcome::Passed | Outcome::Skipped(_))
        && let Some(scheme) =
            endpoint.web_port.map(|web| web.scheme).or(endpoint.exposed.is_none().then_some(Scheme::Http))
        && let Some(problem) = page::problem(endpoint, address, scheme)
    {
        return report(&container, FindingCode::PageFailed, &problem);
    }
    outcome
}

fn test_ports(container: &Container<'_>, address: IpAddr) -> Outcome {
    let endpoint = container.endpoint;
    let Some(listeners) = listeners(container) else { return Outcome::NotApplicable };

    let mut mappings =
        match ports::served(&endpoint.published, endpoint.web_port.map(|web| web.port), &listeners, address) {
            Ok(mappings) => mappings,
            Err((mapping, closed)) => return report_closed(container, address, mapping, closed, container.age()),
        };
    if endpoint.published.is_empty() {
        let web = listeners.iter().filter(|bound| bound.ip().is_unspecified() && WEB_PORTS.contains(&bound.port()));
        mappings.extend(web.map(|bound| Mapping { public: bound.port(), own: bound.port() }));
    }
    if mappings.is_empty() {
        return Outcome::NotApplicable;
    }
    if endpoint.policy.as_ref().is_some_and(|policy| policy.ingress) {
        return Outcome::Skipped(FORBIDDEN.into());
    }

    let router = client(container, address);
    super::combine(mappings.into_iter().take(MAX_PORTS).map(|mapping| connect(container, router, address, mapping)))
}

/// Returns the router, which stands for the LAN's clients. The container replies only to one that answers ARP.
fn client(container: &Container<'_>, address: IpAddr) -> Option<IpAddr> {
    let (router, _) = gateway::find(container, Family::of(address))?;
    container.sender().finds(container.link, router, SHORT_WAIT).then_some(router)
}

/// Lists the TCP sockets that the container's program has for the LAN.
fn listeners(container: &Container<'_>) -> Option<Vec<SocketAddr>> {
    let mut sockets = liveness::tcp_listeners(&container.sender().open()?).ok()?;
    sockets.retain(|socket| !container.endpoint.is_private_tcp_port(socket.port()));
    Some(sockets)
}

/// Connects to one port as `router` would, or else from the host.
fn connect(container: &Container<'_>, router: Option<IpAddr>, address: IpAddr, mapping: Mapping) -> Outcome {
    let socket = SocketAddr::new(address, mapping.public);
    for _ in 0..ATTEMPTS {
        match router.and_then(|router| container.sender().accepts(router, socket)) {
            Some(true) => return Outcome::Passed,
            Some(false) => {}
            None if container.network.settings.host_access && Sender::Host.connects(socket) => return Outcome::Passed,
            None => return Outcome::Skipped("the service listens, but only another device can test it".into()),
        }
    }

    let url = url(container.endpoint, address, mapping);
    if container.endpoint.exposed.is_some()
        && let Some(outcome) = exposed::diagnose(container, socket, &url)
    {
        return outcome;
    }
    let client = router.map(|router| router.to_string()).unwrap_or_default();
    let path = if url.contains("://") { url.clone() } else { format!("{client} {socket}") };
    let message = format!(
        "{url} does not accept connections from the LAN, although the service listens on port {}; hint: run \
         `trunkline explain {path}` to find the rule or route that stops them",
        mapping.own
    );
    report(container, container.code, &message)
}

/// Reports a mapping without a listener, in a container that has run for the time `age`.
fn report_closed(
    container: &Container<'_>,
    address: IpAddr,
    mapping: Mapping,
    closed: Closed,
    age: Duration,
) -> Outcome {
    let endpoint = container.endpoint;
    let url = url(endpoint, address, mapping);
    let port = mapping.own;
    let name = &endpoint.name;

    let cause = match (closed, endpoint.runtime()) {
        (Closed::OtherAddress(bound), ..) => {
            format!("the program listens only on {bound}; hint: configure it to listen on 0.0.0.0:{port}")
        }
        (Closed::OtherPublished(other), _) => format!(
            "nothing listens on port {port} in the container; hint: if its web page is on port {other}, run `trunkline \
             expose --port {other} {name}`"
        ),
        (Closed::OtherPort(other), ..) => {
            // A container that has moved from `expose` to the network keeps its web port without any label or mapping.
            // The user would find nothing to replace, so advise a new setting.
            let edit = if endpoint.exposed.is_none() && WEB_PORTS.contains(&mapping.public) {
                format!("give the container {}", endpoint.web_port_setting(other))
            } else if endpoint.exposed.is_none() && !endpoint.takes_url_labels() {
                format!("replace {port} with {other} in the container's ports")
            } else {
                format!("replace {port} with {other} in the container's ports or its trunkline.port label")
            };
            format!("it leads to port {port}, but the container listens on port {other}; hint: {edit}, and recreate it")
        }
        (.., Some(runtime @ (Runtime::Docker | Runtime::Podman))) => {
            let read_log = engine::runtime_instruction(runtime, "logs", &endpoint.container, name);
            format!("nothing listens on port {port} in the container; hint: check that number, and {read_log}")
        }
        _ if endpoint.exposed.is_some() => format!(
            "nothing listens on port {port} of the host; hint: start its program, or run \
             `trunkline expose --undo {name}`"
        ),
        _ => format!("nothing listens on port {port} in the container; hint: check that number, and read its log"),
    };

    // A program can open its ports in any order, but a wrong one is likelier in a file that was edited for the LAN.
    let may_be_starting = match closed {
        Closed::NoListener | Closed::OtherPublished(_) => true,
        Closed::OtherPort(_) => endpoint.not_ready || endpoint.exposed.is_some(),
        Closed::OtherAddress(_) => false,
    };
    if may_be_starting && age < STARTUP_TIME {
        // A container in a crash loop has always just started, so "may still be starting" would be misleading. The
        // audit or the `containers` test reports the loop.
        let is_listed = container.cx.listing().iter().flatten().any(|it| it.name() == name && it.is_restarting());
        if is_listed || container.cx.diagnosis().findings().iter().any(|it| explain::is_container_failing(it, name)) {
            return Outcome::NotApplicable;
        }
        let message = format!("the container may still be starting, but {url} does not open yet, because {cause}");
        return report(container, FindingCode::ContainerNotReady, &message);
    }
    report(container, container.code, &format!("{url} does not open, because {cause}"))
}

fn report(container: &Container<'_>, code: FindingCode, message: &str) -> Outcome {
    if container.has_stopped() {
        return Outcome::NotApplicable;
    }
    let fault = Finding::new(code, Subject::Endpoint, &container.endpoint.name, message).into();
    if code.is_warning() { Outcome::Warning(fault) } else { Outcome::Confirmed(fault) }
}

/// Returns the text that a user enters to reach a port.
fn url(endpoint: &EndpointView, address: IpAddr, mapping: Mapping) -> String {
    match (endpoint.mdns_names.first(), mapping.public) {
        (Some(name), 80) => format!("http://{name}"),
        (Some(name), 443) => format!("https://{name}"),
        (Some(name), port) => format!("{name}:{port}"),
        (None, port) => SocketAddr::new(address, port).to_string(),
    }
}
