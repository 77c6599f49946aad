//! Determines this host's underlay (VTEP) address from `--advertise` or from the route to the store.

use crate::Error;
use crate::config::{Advertise, Bind, Config, Setting, setting};
use kernel::Kernel;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};

/// Documentation addresses (RFC 5737, RFC 3849), used to look up the default routes.
const DEFAULT_ROUTE_PROBES: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1))];

/// Returns the address at which other hosts reach this host. If none can be detected, returns an error with a shared
/// store and `None` otherwise.
pub(crate) fn vtep(config: &Config, kernel: &dyn Kernel) -> Result<Option<IpAddr>, Error> {
    match &config.advertise {
        Some(advertise) => resolve_advertise(advertise, kernel).map(Some),
        None => match detect(&config.store.servers()) {
            None if config.is_shared() => {
                let reason = "failed to detect this host's IP address: no route to the store and no default route; \
                              hint: add a route, or set --advertise to an interface or IP address";
                Err(setting("advertise", "the defaults", reason.into()))
            }
            found => Ok(found),
        },
    }
}

pub(crate) fn resolve_advertise(advertise: &Setting<Advertise>, kernel: &dyn Kernel) -> Result<IpAddr, Error> {
    let invalid = |reason: String| setting("advertise", &advertise.place, reason);
    match &advertise.value {
        // Bind a socket to let the kernel verify that the address is local.
        Advertise::Address(address) => match UdpSocket::bind(SocketAddr::new(*address, 0)) {
            Ok(_) => Ok(*address),
            Err(error) => Err(invalid(format!(
                "{address} is not assigned to this host: {error}; hint: list addresses with `ip address`"
            ))),
        },
        Advertise::Link(link) => {
            let failed = |error: kernel::Error| invalid(error.to_string());
            let interface = kernel.host_link(link).map_err(failed)?;
            let interface = interface
                .ok_or_else(|| invalid(format!("interface {link} not found; hint: list interfaces with `ip link`")))?;
            let addresses = kernel.host_addresses(Some(interface.index)).map_err(failed)?;
            let mut addresses: Vec<IpAddr> = addresses.into_iter().map(|observed| observed.address.addr()).collect();
            addresses.retain(|address| is_routable(*address));
            addresses.sort_by_key(IpAddr::is_ipv6);
            let reason = || {
                format!("interface {link} has no routable IP address; hint: assign one, or use a different interface")
            };
            addresses.first().copied().ok_or_else(|| invalid(reason()))
        }
    }
}

/// Returns the source address of the route to the first routable server, falling back to the default route.
pub(crate) fn detect(servers: &[(String, u16)]) -> Option<IpAddr> {
    let servers = resolve_servers(servers);
    let probes = DEFAULT_ROUTE_PROBES.into_iter().map(|address| SocketAddr::new(address, 9));
    servers.chain(probes).find_map(source).filter(|address| is_routable(*address))
}

/// Returns the host's address if there is no doubt about it, for a host without a default route. Prefers IPv4, and
/// ignores the bridges of container runtimes and Trunkline's own interfaces.
pub(crate) fn only_address(kernel: &dyn Kernel) -> Result<IpAddr, Error> {
    const BRIDGES: [&str; 5] = ["docker", "br-", "podman", "cni", "virbr"];
    let mut links = kernel.host_links()?;
    links.retain(|link| link.up && !BRIDGES.iter().any(|prefix| link.name.starts_with(prefix)));
    links.retain(|link| !link.alias.as_ref().is_some_and(|alias| alias.starts_with("trunkline ")));
    let found =
        kernel.host_addresses(None)?.into_iter().filter(|found| links.iter().any(|link| link.index == found.link));
    let (v4, v6): (Vec<IpAddr>, _) =
        found.map(|found| found.address.addr()).filter(|a| is_routable(*a)).partition(IpAddr::is_ipv4);
    match (&v4[..], &v6[..]) {
        ([address], _) | ([], [address]) => Ok(*address),
        _ => {
            let reason = "this host has no default route, and several addresses or none; hint: pass --advertise with \
                          an interface or IP address";
            Err(setting("advertise", "the defaults", reason.into()))
        }
    }
}

/// Resolves the servers' host names, skipping any that fail to resolve.
pub(crate) fn resolve_servers(servers: &[(String, u16)]) -> impl Iterator<Item = SocketAddr> {
    servers.iter().filter_map(|(host, port)| (host.as_str(), *port).to_socket_addrs().ok()).flatten()
}

/// Returns the source address that the kernel selects for `address`. Connecting a UDP socket sends no packets.
fn source(address: SocketAddr) -> Option<IpAddr> {
    let any: SocketAddr = match address {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let socket = UdpSocket::bind(any).ok()?;
    socket.connect(address).ok()?;
    let source = socket.local_addr().ok()?.ip().to_canonical();
    // A store on this host may yield a loopback address, which other hosts cannot use.
    is_routable(source).then_some(source)
}

/// Returns whether `address` is a unicast address that other hosts can route to.
fn is_routable(address: IpAddr) -> bool {
    let link_local = match address {
        IpAddr::V4(v4) => v4.is_link_local(),
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    };
    !(address.is_unspecified() || address.is_loopback() || address.is_multicast() || link_local)
}

/// Returns the bind address and the advertised address for gossip.
pub(crate) fn gossip_addresses(bind: Option<Bind>, vtep: IpAddr) -> (SocketAddr, SocketAddr) {
    let listen = bind.map_or(vtep, |bind| bind.address);
    let port = bind.and_then(|bind| bind.port).unwrap_or(crate::config::GOSSIP_PORT);
    let advertised = if listen.is_unspecified() { vtep } else { listen };
    (SocketAddr::new(listen, port), SocketAddr::new(advertised, port))
}

#[cfg(test)]
mod tests {
    use super::*;
    use kernel::fake::FakeKernel;

    fn advertise(text: &str) -> Setting<Advertise> {
        Setting { value: crate::config::parse_advertise(text).unwrap(), place: "the command line".into() }
    }

    #[test]
    fn advertise_requires_local_address_or_configured_interface() {
        let kernel = FakeKernel::new();
        kernel.add_physical("eth0");
        assert_eq!(resolve_advertise(&advertise("127.0.0.1"), &kernel).unwrap(), IpAddr::from([127, 0, 0, 1]));
        let error = |text: &str| resolve_advertise(&advertise(text), &kernel).unwrap_err().to_string();
        assert!(error("192.0.2.77").contains("192.0.2.77 is not assigned to this host"), "{}", error("192.0.2.77"));
        assert!(error("eth0").contains("eth0 has no routable"), "{}", error("eth0"));
        assert!(error("eth7").contains("eth7 not found"), "{}", error("eth7"));
    }

    #[test]
    fn gossip_addresses_default_to_vtep() {
        let vtep = IpAddr::from([10, 0, 0, 1]);
        let text = |bind| {
            let (listen, advertised) = gossip_addresses(bind, vtep);
            (listen.to_string(), advertised.to_string())
        };
        assert_eq!(text(None), ("10.0.0.1:7946".into(), "10.0.0.1:7946".into()));
        let any = Bind { address: [0, 0, 0, 0].into(), port: Some(1) };
        assert_eq!(text(Some(any)), ("0.0.0.0:1".into(), "10.0.0.1:1".into()));
        let other = Bind { address: [10, 0, 0, 2].into(), port: None };
        assert_eq!(text(Some(other)), ("10.0.0.2:7946".into(), "10.0.0.2:7946".into()));
    }

    #[test]
    fn loopback_and_link_local_are_not_routable() {
        for (address, expected) in [("127.0.0.1", false), ("fe80::1", false), ("10.0.0.1", true), ("fd00::1", true)] {
            assert_eq!(is_routable(address.parse().unwrap()), expected, "{address}");
        }
    }
}
