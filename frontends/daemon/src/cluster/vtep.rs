//! Chooses this host's underlay (VTEP) address, and keeps that choice across reboots.
//!
//! The first choice comes from `--advertise` or from the route to the store, and is saved in the state directory. It
//! changes only when another address has taken its place. A missing address is no such evidence, because a VPN or a
//! DHCP server can be late, so the daemon then starts with the saved one.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::path::Path;
use std::{fs, io};

use kernel::file::{self, Options};
use kernel::{HostAddress, Kernel};
use serde::{Deserialize, Serialize};

use crate::config::{Advertise, Config, Setting};
use crate::{Error, config};

/// The file in the state directory that holds the [`Address`], together with its [`origin`].
const FILE: &str = "address.json";

/// Documentation addresses (RFC 5737, RFC 3849), used to look up the default routes.
const DEFAULT_ROUTE_PROBES: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1))];

/// The address and gateway that every VM gets from the NAT of VirtualBox and QEMU, and from that of Lima.
const SHARED_BY_VMS: [([u8; 4], [u8; 4]); 2] = [([10, 0, 2, 15], [10, 0, 2, 2]), ([192, 168, 5, 15], [192, 168, 5, 2])];

/// This host's place in the underlay.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Address {
    /// The address at which other hosts reach this host.
    pub(crate) advertised: IpAddr,
    /// The address on the interface. It differs from `advertised` only behind one-to-one NAT.
    pub(crate) local: IpAddr,
    link: String,
    /// The interface's MTU in bytes, or `None` for the loopback interface.
    pub(crate) mtu: Option<u32>,
}

impl Address {
    pub(crate) fn is_translated(&self) -> bool {
        self.advertised != self.local
    }

    /// Returns whether the advertised address comes from DHCP or SLAAC, and can therefore change.
    pub(crate) fn is_leased(&self, kernel: &dyn Kernel) -> bool {
        find(kernel, self.advertised).is_some_and(|found| found.leased)
    }

    /// Returns the address that was last used with the same settings.
    pub(crate) fn remembered(config: &Config) -> Option<Self> {
        let contents = fs::read(config.state_dir.join(FILE)).ok()?;
        let (saved, address): (String, Self) = serde_json::from_slice(&contents).ok()?;
        if origin(config) == Some(saved) { Some(address) } else { None }
    }

    /// Saves the address for the next start. A failure is only logged, because the disk may be full.
    pub(crate) fn remember(&self, config: &Config) {
        let Some(origin) = origin(config) else { return };
        if Self::remembered(config).as_ref() == Some(self) {
            return;
        }

        if let Err(error) = self.save(&config.state_dir, &origin) {
            let path = config.state_dir.join(FILE);
            tracing::warn!(%error, path = %path.display(), "failed to save this host's address");
        }
    }

    /// Replaces the saved address atomically and durably.
    fn save(&self, state_dir: &Path, origin: &str) -> io::Result<()> {
        file::replace(&state_dir.join(FILE), &serde_json::to_vec(&(origin, self))?, Options::PRIVATE)
    }

    /// Returns this address if it is still assigned, or else the one that replaced it on its interface.
    pub(crate) fn follow(&self, kernel: &dyn Kernel) -> Option<Self> {
        if let Some(found) = assigned(kernel, self.advertised) {
            return Some(found);
        }

        let found = assigned(kernel, self.local).or_else(|| on_link(kernel, &self.link, Some(self.local)))?;
        Some(if self.is_translated() { Self { advertised: self.advertised, ..found } } else { found })
    }
}

/// Describes the settings that a choice depends on. Returns `None` for a standalone host that only guesses.
fn origin(config: &Config) -> Option<String> {
    match config.advertise.as_ref().map(|advertise| &advertise.value) {
        Some(Advertise::Address(address)) => Some(format!("address {address}")),
        Some(Advertise::Link(link)) => Some(format!("interface {link}")),
        None if ::cluster::is_configured(&config.state_dir) => Some("managed cluster".to_owned()),
        None => config.is_shared().then(|| format!("store {}", config.store.address)),
    }
}

/// Returns the address with which the engine starts. If this host has never had one, returns an error with a shared
/// store and `None` otherwise.
pub(crate) fn at_startup(config: &Config, kernel: &dyn Kernel) -> Result<Option<Address>, Error> {
    if let Some(last) = Address::remembered(config) {
        return Ok(successor(config, kernel, &last).or(Some(last)));
    }

    if let Some(advertise) = &config.advertise {
        return resolve(advertise, kernel).map(Some);
    }

    let found = detect(kernel, &store_servers(config));
    if found.is_none() && config.is_shared() {
        let reason = "failed to detect this host's IP address: no route to the store and no default route; \
                      hint: add a route, or set --advertise to an interface or IP address";
        return Err(config::setting("advertise", "the defaults", reason.into()));
    }
    Ok(found)
}

/// Returns `last` or the address that has replaced it. Returns `None` if neither is assigned.
pub(crate) fn successor(config: &Config, kernel: &dyn Kernel, last: &Address) -> Option<Address> {
    match config.advertise.as_ref().map(|advertise| &advertise.value) {
        Some(Advertise::Address(address)) => last.follow(kernel).filter(|found| found.advertised == *address),
        Some(Advertise::Link(link)) => {
            let kept = assigned(kernel, last.local).filter(|found| found.link == link.as_str());
            kept.or_else(|| on_link(kernel, link.as_str(), Some(last.local)))
        }
        None => {
            // Another interface takes over only if it is on the store's network. A default route proves nothing.
            let direct = store_servers(config).into_iter().find_map(|server| direct_source(kernel, server));

            let Some(kept) = last.follow(kernel) else { return direct };
            let has_better = direct.as_ref().is_some_and(|direct| direct.link != kept.link);
            // In a managed cluster, `last` may be the operator's choice.
            if has_better && !::cluster::is_configured(&config.state_dir) { direct } else { Some(kept) }
        }
    }
}

/// Returns the address from which this host reaches `server`, unless there is a router between them.
fn direct_source(kernel: &dyn Kernel, server: IpAddr) -> Option<Address> {
    let Ok(Some(route)) = kernel.route_to(server) else { return None };
    match route.source {
        Some(source) if route.via.is_none() => stable(kernel, source),
        _ => None,
    }
}

/// Resolves an `--advertise` setting. An address that lies beyond a router is taken for one-to-one NAT.
pub(crate) fn resolve(advertise: &Setting<Advertise>, kernel: &dyn Kernel) -> Result<Address, Error> {
    let invalid = |reason: String| config::setting("advertise", &advertise.place, reason);
    match &advertise.value {
        Advertise::Address(address) => {
            assigned(kernel, *address).or_else(|| translated(kernel, *address)).ok_or_else(|| {
                invalid(format!("{address} is not assigned to this host; hint: list addresses with `ip address`"))
            })
        }
        Advertise::Link(link) => on_link(kernel, link.as_str(), None).ok_or_else(|| {
            invalid(match kernel.host_link(link) {
                Ok(Some(_)) => format!(
                    "interface {link} has no routable IP address; hint: assign one, or use a different interface"
                ),
                Ok(None) => format!("interface {link} not found; hint: list interfaces with `ip link`"),
                Err(error) => error.to_string(),
            })
        }),
    }
}

/// Pairs an address that lies beyond a router with the local address that leads there.
fn translated(kernel: &dyn Kernel, advertised: IpAddr) -> Option<Address> {
    let route = kernel.route_to(advertised).ok().flatten().filter(|route| route.via.is_some())?;
    let source = route.source?;
    let local = stable(kernel, source)?;
    Some(Address { advertised, ..local })
}

/// Returns the address from which this host reaches the first routable peer, falling back to the default route.
pub(crate) fn detect(kernel: &dyn Kernel, peers: &[IpAddr]) -> Option<Address> {
    peers.iter().chain(&DEFAULT_ROUTE_PROBES).find_map(|peer| source_for(kernel, *peer))
}

/// Returns the address from which this host reaches `peer`. If all VMs share it, prefers that of another interface.
fn source_for(kernel: &dyn Kernel, peer: IpAddr) -> Option<Address> {
    let Ok(Some(route)) = kernel.route_to(peer) else { return None };
    let source = route.source?;
    let found = stable(kernel, source)?;
    let is_shared = SHARED_BY_VMS
        .iter()
        .any(|(address, gateway)| found.local == IpAddr::from(*address) && route.via == Some(IpAddr::from(*gateway)));
    if !is_shared {
        return Some(found);
    }

    let mut others = candidates(kernel).ok()?;
    others.retain(|other| other.link != found.link);
    Some(single(others).unwrap_or(found))
}

/// Returns the host's address if there is no doubt about it, for a host without a default route.
pub(crate) fn only_address(kernel: &dyn Kernel) -> Result<Address, Error> {
    let addresses = candidates(kernel)?;
    single(addresses).ok_or_else(|| {
        let reason = "this host has no default route, and several addresses or none; hint: pass --advertise with an \
                      interface or IP address";
        config::setting("advertise", "the defaults", reason.into())
    })
}

/// Returns the only IPv4 address among `addresses`, or the only IPv6 address if there is no IPv4 address.
fn single(addresses: Vec<Address>) -> Option<Address> {
    let (v4, v6): (Vec<_>, Vec<_>) = addresses.into_iter().partition(|address| address.local.is_ipv4());
    match (&v4[..], &v6[..]) {
        ([address], _) | ([], [address]) => Some(address.clone()),
        _ => None,
    }
}

/// Returns the addresses at which other hosts may reach this host, IPv4 first. Ignores the bridges of container
/// runtimes and Trunkline's own interfaces.
pub(crate) fn candidates(kernel: &dyn Kernel) -> Result<Vec<Address>, Error> {
    const BRIDGES: [&str; 5] = ["docker", "br-", "podman", "cni", "virbr"];

    let mut links = kernel.host_links()?;
    links.retain(|link| link.up && !BRIDGES.iter().any(|prefix| link.name.starts_with(prefix)));
    links.retain(|link| !link.alias.as_ref().is_some_and(|alias| alias.starts_with("trunkline ")));

    let mut found = kernel.host_addresses(None)?;
    found.retain(|found| is_usable(found) && links.iter().any(|link| link.index == found.link));
    found.sort_by_key(|found| found.address.addr().is_ipv6());
    Ok(found.iter().filter_map(|found| describe(kernel, found)).collect())
}

/// Resolves the servers' host names, skipping any that fail to resolve.
pub(crate) fn resolve_servers(servers: &[(String, u16)]) -> impl Iterator<Item = SocketAddr> {
    servers.iter().filter_map(|(host, port)| (host.as_str(), *port).to_socket_addrs().ok()).flatten()
}

fn store_servers(config: &Config) -> Vec<IpAddr> {
    resolve_servers(&config.store.servers()).map(|server| server.ip().to_canonical()).collect()
}

fn find(kernel: &dyn Kernel, address: IpAddr) -> Option<HostAddress> {
    let addresses = kernel.host_addresses(None).ok()?;
    addresses.into_iter().find(|found| found.address.addr() == address)
}

fn assigned(kernel: &dyn Kernel, address: IpAddr) -> Option<Address> {
    let found = find(kernel, address)?;
    describe(kernel, &found)
}

/// Returns `source` if it is usable. The kernel prefers temporary IPv6 sources, which are replaced with their peers.
fn stable(kernel: &dyn Kernel, source: IpAddr) -> Option<Address> {
    let source = find(kernel, source)?;
    let mut found =
        if source.temporary { kernel.host_addresses(Some(source.link)).ok()? } else { vec![source.clone()] };
    found.retain(|found| is_usable(found) && found.address.addr().is_ipv6() == source.address.addr().is_ipv6());
    let in_same_subnet = found.iter().find(|found| source.address.contains(&found.address.addr()));
    let best = in_same_subnet.or(found.first())?;
    describe(kernel, best)
}

/// Returns the first usable address of an interface in the family of `like`. Without `like`, prefers IPv4.
fn on_link(kernel: &dyn Kernel, link: &str, like: Option<IpAddr>) -> Option<Address> {
    let name = link.parse().ok()?;
    let Ok(Some(link)) = kernel.host_link(&name) else { return None };
    let mut found = kernel.host_addresses(Some(link.index)).ok()?;

    // At boot, SLAAC often finishes before DHCP. Following it would separate this host from its peers.
    if let Some(like) = like {
        found.retain(|found| found.address.addr().is_ipv6() == like.is_ipv6());
    }
    found.retain(is_usable);

    let best = found.iter().find(|found| found.address.addr().is_ipv4()).or(found.first())?;
    describe(kernel, best)
}

fn describe(kernel: &dyn Kernel, found: &HostAddress) -> Option<Address> {
    let Ok(Some(link)) = kernel.host_link_by_index(found.link) else { return None };
    let local = found.address.addr();
    Some(Address { advertised: local, local, mtu: (link.name != "lo").then_some(link.mtu), link: link.name })
}

/// Returns whether other hosts can route to an address, also after a reboot.
fn is_usable(found: &HostAddress) -> bool {
    let is_routable = match found.address.addr() {
        // 192.0.0.0/29 is the same on all hosts that use 464XLAT (RFC 7335).
        IpAddr::V4(v4) => !(v4.is_loopback() || v4.is_link_local() || matches!(v4.octets(), [192, 0, 0, 0..8])),
        IpAddr::V6(v6) => !(v6.is_loopback() || v6.is_unicast_link_local()),
    };
    is_routable && !found.temporary
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_stable_routable_addresses_are_usable() {
        for (address, temporary, expected) in [
            ("127.0.0.1/8", false, false),
            ("fe80::1/64", false, false),
            ("192.0.0.4/32", false, false),
            ("fd00::1/64", true, false),
            ("10.0.0.1/8", false, true),
            ("fd00::1/64", false, true),
        ] {
            let found =
                HostAddress { link: 1, address: address.parse().unwrap(), leased: false, temporary, tentative: false };
            assert_eq!(is_usable(&found), expected, "{address}");
        }
    }
}
