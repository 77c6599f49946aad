//! The ports of the host that no runtime publishes: those of containers on the host's network, and those that the user
//! has named.

use std::collections::BTreeMap;

use model::web::WebPort;
use model::{PortProtocol, PublishedPorts};

use crate::{Choices, Container, Lan, Namespace, Service, Target};

/// The web ports of images that are meant for the host's network, and so may declare none.
const UNDECLARED: [(&str, u16); 5] =
    [("esphome", 6052), ("home-assistant", 8123), ("homeassistant", 8123), ("plex", 32400), ("pms-docker", 32400)];

/// A socket of the host that accepts requests from the LAN.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listener {
    /// Its protocol.
    pub protocol: PortProtocol,
    /// Its port.
    pub port: u16,
    /// The ID of the container on the host's network that has it.
    pub container: Option<String>,
    /// Whether it has only just appeared. A starting container binds its ports before its runtime lists it as running,
    /// so a new socket does not prove that another program has taken a stopped service's port.
    pub is_new: bool,
}

/// A port of the host to which the user has given a name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamedPort {
    /// Its endpoint, which accepts nothing while the port is refused.
    pub target: Target,
    /// The name of a container that was left out, and whose port this may be.
    pub refused_by: Option<String>,
}

/// Returns the service key of the port called `name`. It cannot collide with a container's key, which has no colon.
pub(crate) fn key(name: &str) -> String {
    format!(":{name}")
}

pub(crate) fn single(protocol: PortProtocol, port: u16) -> PublishedPorts {
    PublishedPorts { address: None, host: port, endpoint: port, count: 1, protocol, ipv4_wildcard: false }
}

impl Listener {
    pub(crate) fn is_among(&self, ports: &PublishedPorts) -> bool {
        self.protocol == ports.protocol && ports.host_ports().contains(&self.port)
    }
}

/// Returns the ports that the configuration of a container on the host's network names.
fn configured(container: &Container, choices: &Choices) -> Vec<PublishedPorts> {
    let known = UNDECLARED.iter().filter(|(image, _)| *image == container.program()).map(|(_, port)| *port);
    let web = known.chain(choices.port_of(container)).map(|port| (PortProtocol::Tcp, port));
    web.chain(container.declared.iter().copied()).map(|(protocol, port)| single(protocol, port)).collect()
}

/// Returns the ports of a `container` on the host's network. An image can declare any port, such as that of the host's
/// SSH server, which its URL would then open. Ports that another program or container uses are therefore omitted.
pub(crate) fn of_container(
    container: &Container,
    all: &[Container],
    choices: &Choices,
    lan: &Lan,
) -> Vec<PublishedPorts> {
    let mut published = Vec::new();
    let mut refused = Vec::new();
    for other in all.iter().filter(|other| other.key() != container.key()) {
        if other.namespace == Namespace::Host && choices.leaves_out(other, other) {
            refused.extend(configured(other, choices));
        } else if other.namespace == Namespace::Own && other.pid.is_some() {
            published.extend(other.published.iter().filter(|ports| lan.reaches(ports)));
        }
    }

    let mut own = Vec::new();
    for port in configured(container, choices) {
        let listeners: Vec<&Listener> = lan.listeners.iter().filter(|it| it.is_among(&port)).collect();
        let is_proven = listeners.iter().any(|it| it.container.as_ref() == Some(&container.id));
        let is_doubtful = refused.contains(&port) || (container.pid.is_some() && !listeners.is_empty());
        if lan.reaches(&port) && (is_proven || !is_doubtful) && !published.iter().any(|other| port.overlaps(other)) {
            own.push(port);
        }
    }
    PublishedPorts::merged(own)
}

/// Plans the ports of the host that the user has named.
pub fn named_ports(services: &[Service], choices: &Choices, lan: &Lan) -> Vec<NamedPort> {
    let mut named = Vec::new();
    for (name, &web) in &choices.ports {
        let refused_by = current_or_recorded_refusal(name, web, services, choices, lan);
        let mut target = Target::of_host_port(name, &choices.available_name(&key(name), name, lan), web);
        if refused_by.is_some() {
            target.exposed.forwards.clear();
        }
        named.push(NamedPort { target, refused_by });
    }
    named
}

impl Choices {
    /// Records which named ports are refused.
    pub(crate) fn remember_refusals(&mut self, services: &[Service], lan: &Lan) {
        let mut refused = BTreeMap::new();
        for (name, &web) in &self.ports {
            if let Some(container) = current_or_recorded_refusal(name, web, services, self, lan) {
                refused.insert(name.clone(), container);
            }
        }
        self.refused_ports = refused;
    }
}

/// Returns the container that was left out, and because of which the named port `name` must forward nothing.
///
/// That container can be missing from `services` because it is restarting or its runtime is slow. If the port reopened
/// then, it would expose the container on its return. The recorded refusal therefore applies until a permitted service
/// runs on that port.
fn current_or_recorded_refusal(
    name: &str,
    web: WebPort,
    services: &[Service],
    choices: &Choices,
    lan: &Lan,
) -> Option<String> {
    if is_permitted(web, services) {
        return None;
    }
    let current = refusal(web, services, lan).map(|service| &service.container.name);
    current.or(choices.refused_ports.get(name)).cloned()
}

/// Returns whether the host's port `web` leads to a running service that was not left out.
fn is_permitted(web: WebPort, services: &[Service]) -> bool {
    let permitted = services.iter().filter(|service| service.pid.is_some() && !service.is_left_out);
    permitted.flat_map(|service| &service.published).any(|ports| ports.overlaps(&single(PortProtocol::Tcp, web.port)))
}

/// Returns a running service that was left out, and that may be behind the host's port `web`.
pub(crate) fn refusal<'a>(web: WebPort, services: &'a [Service], lan: &Lan) -> Option<&'a Service> {
    let port = single(PortProtocol::Tcp, web.port);
    let has_port = |all: &[PublishedPorts]| all.iter().any(|ports| lan.reaches(ports) && ports.overlaps(&port));
    let running = || services.iter().filter(|service| service.pid.is_some());
    if is_permitted(web, services) {
        return None;
    }

    running().filter(|service| service.is_left_out).find(|Service { container, published, behind, .. }| {
        let owner = running().map(|it| &it.container).find(|it| Some(&it.name) == behind.as_ref()).unwrap_or(container);
        let mut sockets = lan.listeners.iter().filter(|it| it.container.as_ref() == Some(&container.id));
        has_port(published) || has_port(&owner.published) || sockets.any(|socket| socket.is_among(&port))
    })
}
