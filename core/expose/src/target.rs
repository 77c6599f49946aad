//! The desired endpoint of a service, and the ports that its address accepts.

use std::net::IpAddr;

use model::web::WebPort;
use model::{Container, Endpoint, EndpointOptions, ExposedTarget, Forward, Labels, Name, PortProtocol, PublishedPorts};

use crate::{Service, host_ports};

/// The size of the largest published range that is also forwarded under the container's own port numbers. Each such
/// port takes a rule, so larger ranges are reachable only under the host's numbers.
const MAX_RENUMBERED: u16 = 16;

/// The parts of an endpoint's record that `trunkline expose` decides.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    /// The service and its ports.
    pub exposed: ExposedTarget,
    /// Its latest container. A port of the host has only a name.
    pub container: Container,
    /// Its names without `.local`, starting with the one in its URL.
    pub aliases: Vec<Name>,
    /// Its labels and its web port.
    pub options: EndpointOptions,
}

impl Target {
    /// Plans the endpoint of a container.
    pub fn of_service(service: &Service) -> Self {
        let container = &service.container;
        let forwards = forwards(&service.published, service.web);
        let labels = Labels::default().with_container_labels(&container.labels, |_| false).unwrap_or_default();
        Self {
            exposed: ExposedTarget { service: container.key(), runtime: Some(container.runtime), forwards },
            container: Container {
                id: Container::field(&container.id),
                name: Container::field(&container.name),
                ..Container::default()
            },
            aliases: service.names.iter().filter_map(|name| Container::field(name)).collect(),
            options: EndpointOptions { labels, ..options(service.web) },
        }
    }

    pub(crate) fn of_host_port(name: &str, name_on_lan: &str, web: WebPort) -> Self {
        let forwards = forwards(&[host_ports::single(PortProtocol::Tcp, web.port)], Some(web));
        Self {
            exposed: ExposedTarget { service: host_ports::key(name), runtime: None, forwards },
            container: Container { name: Container::field(name), ..Container::default() },
            aliases: Container::field(name_on_lan).into_iter().collect(),
            options: options(Some(web)),
        }
    }

    /// Returns what an endpoint has now, unless it is not exposed.
    pub fn of_endpoint(endpoint: &Endpoint) -> Option<Self> {
        let Endpoint { exposed, container, aliases, options, .. } = endpoint.clone();
        Some(Self { exposed: exposed?, container, aliases, options })
    }

    /// Returns the name of its container or its port.
    pub fn name(&self) -> &str {
        self.container.name.as_ref().map_or(&self.exposed.service, Name::as_str)
    }
}

fn options(web: Option<WebPort>) -> EndpointOptions {
    EndpointOptions { web_port: web.map(|it| it.port), web_scheme: web.map(|it| it.scheme), ..Default::default() }
}

/// Returns the ports that the exposed address accepts: 80 or 443 for the URL, then the host's port numbers, and then
/// the container's own, to which some applications redirect. If two need the same number, the first wins.
fn forwards(published: &[PublishedPorts], web: Option<WebPort>) -> Vec<Forward> {
    let mut singles: Vec<PublishedPorts> = published.iter().flat_map(|ports| ports.singles()).collect();
    let mut all = Vec::new();
    if let Some(WebPort { port, scheme }) = web {
        let default = scheme.default_port();
        let candidates = singles.iter().filter(|it| it.protocol == PortProtocol::Tcp && it.endpoint == port);
        all.extend(candidates.min_by_key(|it| it.host != default).map(|ports| forward(default, ports)));
        singles.retain(|it| it.protocol != PortProtocol::Tcp || it.host != default);
    }

    let by_host = PublishedPorts::merged(singles).into_iter().map(|ports| forward(ports.host, &ports));
    let small = published.iter().filter(|ports| ports.count <= MAX_RENUMBERED).flat_map(|ports| ports.singles());
    for next in by_host.chain(small.map(|ports| forward(ports.endpoint, &ports))) {
        if !all.iter().any(|earlier| earlier.on_own_address().overlaps(&next.on_own_address())) {
            all.push(next);
        }
    }
    all
}

fn forward(port: u16, ports: &PublishedPorts) -> Forward {
    let PublishedPorts { address, host, endpoint, count, protocol, .. } = *ports;
    let host_address = match address {
        Some(IpAddr::V4(address)) => Some(address),
        _ => None,
    };
    Forward { protocol, port, count, host_address, host_port: host, service_port: endpoint }
}
