//! Compares a service's port mappings with its listening sockets.
//!
//! Compose files often publish optional ports, so a missing listener counts only for the port of the URL or, without
//! one, if no published port has a listener.

use std::net::{IpAddr, SocketAddr};

use model::{PortProtocol, PublishedPorts};

/// The ports that a URL implies.
pub(super) const WEB_PORTS: [u16; 2] = [80, 443];

/// A port on the LAN, and the container's port that it leads to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Mapping {
    pub(super) public: u16,
    pub(super) own: u16,
}

/// The reason why no socket serves a mapping.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Closed {
    /// The port is bound to this other address, such as 127.0.0.1.
    OtherAddress(SocketAddr),
    /// The program listens on this port instead, which is not published.
    OtherPort(u16),
    /// The program listens on this published port, to which an exposed URL could lead instead.
    OtherPublished(u16),
    NoListener,
}

/// Returns the mappings that have a listener on `address`. Fails with the one that must have one, but does not.
/// `web_port` is the container's port to which its URL leads.
pub(super) fn served(
    published: &[PublishedPorts],
    web_port: Option<u16>,
    listeners: &[SocketAddr],
    address: IpAddr,
) -> Result<Vec<Mapping>, (Mapping, Closed)> {
    let tcp = published.iter().filter(|ports| ports.protocol == PortProtocol::Tcp);
    let mut mappings = Vec::new();
    for ports in tcp.clone().filter(|ports| ports.address.is_none_or(|named| named == address)) {
        mappings.extend(ports.host_ports().zip(ports.endpoint_ports()).map(|(public, own)| Mapping { public, own }));
    }

    let reachable =
        listeners.iter().filter(|bound| bound.ip().is_unspecified() || bound.ip().to_canonical() == address);
    let open: Vec<u16> = reachable.map(SocketAddr::port).collect();
    let (served, unserved): (Vec<Mapping>, Vec<Mapping>) =
        mappings.iter().partition(|mapping| open.contains(&mapping.own));

    let web = mappings.iter().find(|mapping| WEB_PORTS.contains(&mapping.public) && Some(mapping.own) == web_port);
    let Some(&main) = web.or(served.first()).or(unserved.first()) else { return Ok(Vec::new()) };
    if served.contains(&main) {
        return Ok([main].into_iter().chain(served.into_iter().filter(|other| *other != main)).collect());
    }

    if let Some(bound) = listeners.iter().find(|bound| bound.port() == main.own) {
        return Err((main, Closed::OtherAddress(*bound)));
    }
    let unpublished = open.into_iter().find(|port| !tcp.clone().any(|ports| ports.endpoint_ports().contains(port)));
    Err((main, unpublished.map_or(Closed::NoListener, Closed::OtherPort)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_main_port_needs_a_listener() {
        for (mappings, sockets, expected) in [
            ("", "", Ok(vec![])),
            ("53:53/udp 127.0.0.1:80:80", "", Ok(vec![])),
            ("22:22 80:8096 8920:8920", "[::]:8096 0.0.0.0:22", Ok(vec![80, 22])),
            ("1883:1883 9001:9001", "192.168.1.5:9001", Ok(vec![9001])),
            ("1883:1883", "127.0.0.11:40000", Err(Closed::NoListener)),
            ("53:53 80:80", "0.0.0.0:53", Err(Closed::NoListener)),
            ("80:8080", "0.0.0.0:80", Err(Closed::OtherPort(80))),
            ("443:8443", "127.0.0.1:8443", Err(Closed::OtherAddress("127.0.0.1:8443".parse().unwrap()))),
        ] {
            let published: Vec<PublishedPorts> =
                mappings.split_whitespace().map(|text| text.parse().unwrap()).collect();
            let listeners: Vec<_> = sockets.split_whitespace().map(|text| text.parse().unwrap()).collect();
            let web_port = published.iter().find(|ports| WEB_PORTS.contains(&ports.host)).map(|ports| ports.endpoint);
            let found = served(&published, web_port, &listeners, [192, 168, 1, 5].into()).map_err(|(_, closed)| closed);
            let ports = found.map(|served| Vec::from_iter(served.iter().map(|mapping| mapping.public)));
            assert_eq!(ports, expected, "{mappings}");
        }
    }
}
