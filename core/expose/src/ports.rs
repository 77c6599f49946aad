//! Guesses which of a container's published ports serves its web page.

use std::ops::RangeInclusive;

use model::web::{Scheme, UrlSettings, WebPort};
use model::{PortProtocol, PublishedPorts};

use crate::Container;

/// The first port that is not assigned to a system service (RFC 6335 section 6).
const FIRST_USER_PORT: u16 = 1024;

/// The system ports that web servers use, apart from 443.
const SYSTEM_WEB_PORTS: [RangeInclusive<u16>; 3] = [80..=87, 631..=631, 943..=943];

/// The size from which a range of ports is assumed to serve peers, devices or media streams, and not a web page.
const MIN_POOL_SIZE: u16 = 8;

/// The TCP ports of well-known servers that have no page for a browser.
const OTHER_PROTOCOLS: &[&[u16]] = &[
    // Databases, caches and search engines
    &[1433, 1521, 2181, 2379, 2380, 3306, 3307, 5432, 5433, 6379, 6380, 6432, 7687, 9042, 9300, 11211, 26257, 27017],
    // Message brokers
    &[1883, 4222, 4369, 5222, 5269, 5671, 5672, 8883, 9092],
    // Shells, desktops and agents
    &[2022, 2222, 2375, 2376, 3389, 4822, 5900, 5901, 10050, 10051, 21115, 21116, 21117, 21118, 21119, 45876],
    // Mail, directories and file transfer
    &[1025, 1110, 1143, 2049, 2121, 2525, 3890, 4190, 6360],
    // DNS, proxies and tunnels
    &[1194, 3128, 3478, 5053, 5335, 5349, 5353, 8118, 8388, 9050, 51820],
    // Peers of BitTorrent and Syncthing
    &[6881, 22000, 51413, 58846],
    // Audio and video, including Plex's companions and Wyoming
    &[1704, 1705, 1935, 3483, 5060, 6600, 8324, 8554, 8555, 10200, 10300, 10400, 32469, 64738],
    // Logs and traces
    &[1514, 2003, 4317, 4318, 5044, 5140, 5514, 12201, 24224],
    // Games
    &[25565, 25575, 27015],
];

/// The ports that are a web server's elsewhere, but that these programs use for something else.
const SIDE_PORTS: [(&str, &[u16]); 8] = [
    ("crafty", &[8123]),
    ("gluetun", &[8000, 8888]),
    ("mosquitto", &[9001]),
    ("mqtt", &[9001]),
    ("omada", &[8843]),
    ("plex", &[3005]),
    ("portainer", &[8000]),
    ("unifi", &[6789, 8080, 8843, 8880]),
];

/// The images of proxies whose ports 80 and 443 serve only the names of other services.
pub(crate) const PROXIES: [&str; 2] = ["nginx-proxy-manager", "traefik"];

/// A port that may serve a web page. The least one is the most likely.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    scheme: Scheme,
    /// False if the host already publishes it as 80 or 443. Such a port is preferred, so that this number leads to the
    /// same page on the host's address and on the exposed one.
    needs_new_mapping: bool,
    port: u16,
}

/// Returns the likely web port among the `published` ports of a container. `programs` are that container and the
/// owner of its namespace.
pub(crate) fn guess(published: &[PublishedPorts], programs: &[&Container]) -> Option<WebPort> {
    guess_among(published, programs, |_| true)
}

/// Works like [`guess`], but only for the container's ports that `is_eligible` accepts.
pub(crate) fn guess_among(
    published: &[PublishedPorts],
    programs: &[&Container],
    is_eligible: impl Fn(u16) -> bool,
) -> Option<WebPort> {
    let mut candidates = Vec::new();
    for ports in published.iter().filter(|ports| ports.protocol == PortProtocol::Tcp && ports.count < MIN_POOL_SIZE) {
        for (host, port) in ports.host_ports().zip(ports.endpoint_ports()) {
            // Protocols for peers and logs listen on both TCP and UDP. So does HTTPS, with HTTP/3.
            let is_for_peers = port >= FIRST_USER_PORT
                && Scheme::of_port(port) == Scheme::Http
                && has_port(published, PortProtocol::Udp, port);
            if is_for_peers || is_something_else(port, programs) || !is_eligible(port) {
                continue;
            }
            let scheme = scheme_of(host, port);
            candidates.push(Candidate { scheme, needs_new_mapping: host != scheme.default_port(), port });
        }
    }
    candidates.into_iter().min().map(|Candidate { port, scheme, .. }| WebPort { port, scheme })
}

/// Finds the port that the user has named, which is one of the container's or else one of the host's.
pub(crate) fn find(published: &[PublishedPorts], wanted: u16) -> Option<WebPort> {
    let tcp = published.iter().filter(|ports| ports.protocol == PortProtocol::Tcp);
    let pairs: Vec<(u16, u16)> = tcp.flat_map(|ports| ports.host_ports().zip(ports.endpoint_ports())).collect();
    let by_own_port = pairs.iter().find(|(_, port)| *port == wanted);
    let &(host, port) = by_own_port.or_else(|| pairs.iter().find(|(host, _)| *host == wanted))?;
    Some(WebPort { port, scheme: scheme_of(host, port) })
}

/// Applies the scheme that the user has chosen, or that `container` is known to use against the convention.
pub(crate) fn with_scheme(web: WebPort, container: &Container, settings: &UrlSettings) -> WebPort {
    let known = (container.mentions("code-server") && web.port == 8443).then_some(Scheme::Http);
    WebPort { scheme: settings.scheme.or(known).unwrap_or(web.scheme), ..web }
}

fn scheme_of(host: u16, port: u16) -> Scheme {
    match (host, port) {
        (80, _) | (_, 80) => Scheme::Http,
        (443, _) => Scheme::Https,
        _ => Scheme::of_port(port),
    }
}

pub(crate) fn has_port(published: &[PublishedPorts], protocol: PortProtocol, port: u16) -> bool {
    published.iter().any(|ports| ports.protocol == protocol && ports.endpoint_ports().contains(&port))
}

/// Returns whether a TCP port is not known to belong to another protocol than HTTP or HTTPS.
pub fn may_serve_web(port: u16) -> bool {
    !is_something_else(port, &[])
}

fn is_something_else(port: u16, programs: &[&Container]) -> bool {
    if matches!(port, 80 | 443) {
        return programs.iter().any(|container| PROXIES.contains(&container.program()));
    }
    if port < FIRST_USER_PORT {
        return !SYSTEM_WEB_PORTS.iter().any(|ports| ports.contains(&port));
    }
    // A VPN container's side port, such as Gluetun's 8000, can also be the web port of an application behind it. If the
    // application's image declares the port, ignore the VPN container's entry in `SIDE_PORTS`.
    let is_declared = programs.first().is_some_and(|own| own.declared.contains(&(PortProtocol::Tcp, port)));
    let suspects = if is_declared { &programs[..1] } else { programs };
    let is_running = |name: &str| suspects.iter().any(|program| program.mentions(name));
    OTHER_PROTOCOLS.iter().any(|ports| ports.contains(&port))
        || SIDE_PORTS.iter().any(|(name, ports)| ports.contains(&port) && is_running(name))
}
