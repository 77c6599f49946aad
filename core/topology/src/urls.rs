//! Derives the URLs of a LAN container from its name and its mapped ports.

use model::{DriverKind, PortMap, PortProtocol, PublishedPorts};

use crate::map::{Endpoint, Network};

/// The longest range that is taken for single ports. Adjacent mappings, such as 5000 and 5001, become one range.
const MAX_RANGE: u16 = 4;

/// Returns a URL for each mapping of `endpoint` that looks like a web server's, with its web port's first.
///
/// The host is the container's first `.local` name, or else its IPv4 address. Another host may have reported the name,
/// so it is used only if it cannot change the meaning of a URL.
pub(crate) fn of(endpoint: &Endpoint, network: &Network) -> Vec<String> {
    if !is_lan(network) {
        return Vec::new();
    }
    mapped(endpoint, |_| true)
}

/// Returns whether other devices can reach the containers of `network` at their own addresses.
pub(crate) fn is_lan(network: &Network) -> bool {
    network.driver != DriverKind::Overlay && !network.internal
}

/// Returns whether `url` consists of a web scheme, `host` and at most a port.
pub(crate) fn leads_to(url: &str, host: &str) -> bool {
    let Some(authority) = url.strip_prefix("http://").or(url.strip_prefix("https://")) else { return false };
    match authority.split_once(':') {
        Some((name, port)) => name == host && port.parse::<u16>().is_ok(),
        None => authority == host,
    }
}

/// Returns the URLs of an endpoint that is known to be on a LAN, for the container's ports that pass `is_served`.
pub(crate) fn mapped(endpoint: &Endpoint, is_served: impl Fn(u16) -> bool) -> Vec<String> {
    let Some(host) = host(endpoint) else { return Vec::new() };
    let web = endpoint.web_port;
    let singles = endpoint.published.iter().filter(|ports| ports.count <= MAX_RANGE).flat_map(|ports| ports.singles());
    let others = singles.filter(|ports| is_served(ports.endpoint) && web.is_none_or(|web| web.port != ports.endpoint));

    let mut urls: Vec<String> = others.filter_map(|ports| url(&host, &ports)).collect();
    urls.sort_by(|a, b| (a.len(), a).cmp(&(b.len(), b)));
    if let Some(web) = web.filter(|web| is_served(web.port)) {
        urls.insert(0, format!("{}://{host}", web.scheme));
    }
    urls.dedup();
    urls
}

/// Returns the URL of a TCP `port` on which the container listens, if that is usually a web server's, and no mapping
/// leads it elsewhere.
pub(crate) fn of_listener(endpoint: &Endpoint, port: u16) -> Option<String> {
    let url = format_url(web_scheme(port)?, &host(endpoint)?, port);
    (PortMap::new(&endpoint.published).target(PortProtocol::Tcp, port) == port).then_some(url)
}

fn host(endpoint: &Endpoint) -> Option<String> {
    let name = endpoint.mdns_names.iter().find(|name| is_local_name(name)).cloned();
    let address = endpoint.addresses.iter().map(ipnet::IpNet::addr).find(std::net::IpAddr::is_ipv4);
    name.or(address.map(|address| address.to_string()))
}

pub(crate) fn is_local_name(name: &str) -> bool {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    name.strip_suffix(".local").is_some_and(|labels| labels.split('.').all(is_label))
}

fn url(host: &str, ports: &PublishedPorts) -> Option<String> {
    if ports.protocol != PortProtocol::Tcp || ports.address.is_some() {
        return None;
    }

    // The container's port says most about the protocol. A system port that is not a web server's, such as 22, is
    // another protocol's whatever it is mapped to.
    let scheme = match web_scheme(ports.endpoint) {
        Some(scheme) => scheme,
        None if ports.endpoint < 1024 => return None,
        None => web_scheme(ports.host)?,
    };
    Some(format_url(scheme, host, ports.host))
}

fn format_url(scheme: &str, host: &str, port: u16) -> String {
    match (scheme, port) {
        ("http", 80) | ("https", 443) => format!("{scheme}://{host}"),
        _ => format!("{scheme}://{host}:{port}"),
    }
}

/// Returns the scheme that servers on a TCP port use by convention, or `None` if they are not usually web servers.
fn web_scheme(port: u16) -> Option<&'static str> {
    match port {
        443 | 8443 | 9443 => Some("https"),
        80 | 3000 | 5000 | 8000..=8199 | 8888 => Some("http"),
        _ => None,
    }
}
