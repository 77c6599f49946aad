//! The host's IP forwarding sysctls, which egress requires.
//!
//! The kernel treats any nonzero value as enabled, while Docker, CNI plugins, libvirt and administrators write 1 and
//! check for 1. Trunkline writes 2 to record that forwarding is enabled only for the egress bridge. In that state
//! `ruleset` blocks other forwarded traffic, and removing the bridge disables forwarding. A value of 1 is never
//! changed.

use crate::Error;
use ipnet::IpNet;
use plan::{LinkInfo, ObservedKind};
use std::{fs, path::Path};

const NET: &str = "/proc/sys/net";

/// The sysctl value that marks forwarding as enabled only for the egress bridge.
const EGRESS_ONLY: &str = "2";

/// The address families in which no other software has enabled forwarding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Guarded {
    pub(super) v4: bool,
    pub(super) v6: bool,
}

impl Guarded {
    /// Reads the forwarding sysctls of the calling thread's namespace.
    pub(super) fn current() -> Self {
        let egress_only = |key| matches!(read(key).as_str(), "0" | EGRESS_ONLY);
        Self { v4: egress_only(key(true)), v6: egress_only(key(false)) }
    }
}

fn key(v4: bool) -> &'static str {
    if v4 { "ipv4/ip_forward" } else { "ipv6/conf/all/forwarding" }
}

fn read(key: &str) -> String {
    fs::read_to_string(Path::new(NET).join(key)).unwrap_or_default().trim().to_owned()
}

fn families(prefixes: &[IpNet]) -> impl Iterator<Item = bool> {
    [true, false].into_iter().filter(|v4| prefixes.iter().any(|prefix| prefix.addr().is_ipv4() == *v4))
}

/// Describes the sysctls that [`enable`] would change.
pub(super) fn missing(prefixes: &[IpNet], links: &[LinkInfo]) -> impl Iterator<Item = String> {
    let off = families(prefixes).map(key).filter(|key| read(key) == "0");
    let off = off.map(|key| format!("IP forwarding setting (sysctl net.{})", key.replace('/', ".")));
    // Print the key with slashes, which sysctl(8) accepts, because VLAN names contain dots.
    let accept_ra_keys = accept_ra_keys(prefixes, links)
        .into_iter()
        .map(|key| format!("router advertisement setting (sysctl net/{key}=2)"));
    off.chain(accept_ra_keys)
}

/// Enables forwarding for the address families of `prefixes` in the calling thread's namespace.
pub(super) fn enable(prefixes: &[IpNet], links: &[LinkInfo], op: &str) -> Result<(), Error> {
    // Set `accept_ra` first so that no router advertisement is ignored.
    for key in accept_ra_keys(prefixes, links) {
        if let Err(error) = write(&key, "2", op) {
            // The link may have been deleted since it was listed.
            tracing::warn!(%error, "failed to set accept_ra; this host may ignore IPv6 router advertisements");
        }
    }
    families(prefixes).map(key).filter(|key| read(key) == "0").try_for_each(|key| write(key, EGRESS_ONLY, op))
}

/// Disables forwarding unless other software has also enabled it.
pub(super) fn restore(op: &str) -> Result<(), Error> {
    for key in [key(true), key(false)] {
        if read(key) == EGRESS_ONLY {
            write(key, "0", op)?;
        }
    }
    Ok(())
}

fn write(key: &str, value: &str, op: &str) -> Result<(), Error> {
    let name = key.replace('/', ".");
    let written = fs::write(Path::new(NET).join(key), value);
    written.map_err(|error| Error::io(format!("{op}: sysctl net.{name}={value}"), &error))?;
    tracing::info!("set net.{name}={value} to {op}");
    Ok(())
}

/// Returns the `accept_ra` sysctls that must change from 1 to 2.
///
/// With a value of 1, a forwarding host ignores router advertisements and loses its addresses and default route
/// (Documentation/networking/ip-sysctl.rst). Only NICs and links with an advertised default route are changed, because
/// on other links a container could become the host's router. The change needs no undoing: without forwarding, 2
/// behaves like 1. Nothing is changed if other software enabled forwarding.
fn accept_ra_keys(prefixes: &[IpNet], links: &[LinkInfo]) -> Vec<String> {
    if !families(prefixes).any(|v4| !v4) || read(key(false)) == "1" {
        return Vec::new();
    }
    let routes = fs::read_to_string("/proc/thread-self/net/ipv6_route").unwrap_or_default();
    let routed: Vec<&str> = advertised_routes(&routes).collect();
    let may_have_router = |link: &&LinkInfo| routed.contains(&link.name.as_str()) || leads_to_nic(link, links);
    let keys = links.iter().filter(may_have_router).map(|link| format!("ipv6/conf/{}/accept_ra", link.name));
    keys.filter(|key| read(key) == "1").collect()
}

/// Returns whether `link` is a NIC without a master, or a bridge with a NIC as a port.
fn leads_to_nic(link: &LinkInfo, links: &[LinkInfo]) -> bool {
    match link.kind {
        ObservedKind::Bridge => links.iter().any(|port| port.master == Some(link.index) && port.is_nic()),
        _ => link.is_nic() && link.master.is_none(),
    }
}

/// Parses /proc/net/ipv6_route and returns the links with a default route from a router advertisement. The columns are
/// destination, prefix length, ..., flags and link (net/ipv6/route.c, `rt6_info_route`).
fn advertised_routes(table: &str) -> impl Iterator<Item = &str> {
    // RTF_DEFAULT and RTF_ADDRCONF of linux/ipv6_route.h.
    const ADVERTISED: u32 = 0x0001_0000 | 0x0004_0000;
    table.lines().filter_map(|line| {
        let fields: Vec<_> = line.split_whitespace().collect();
        let [_, "00", .., flags, link] = fields[..] else { return None };
        let flags = u32::from_str_radix(flags, 16).ok()?;
        (flags & ADVERTISED == ADVERTISED).then_some(link)
    })
}

/// Returns the sorted names of the links between which forwarding must stay blocked. Excludes bridge ports, and
/// container and VM bridges, whose runtime may start while the daemon is not running to update the rules.
pub(super) fn uplinks<'a>(links: &'a [LinkInfo], egress: &str) -> Vec<&'a str> {
    let mut names: Vec<_> = links.iter().filter(|link| is_uplink(link, links)).map(|link| link.name.as_str()).collect();
    names.retain(|name| *name != egress);
    names.sort_unstable();
    names
}

/// Returns whether `link` may lead to a container or a virtual machine.
fn is_virtual(link: &LinkInfo) -> bool {
    match &link.kind {
        ObservedKind::Veth => true,
        ObservedKind::Other(kind) => kind == "tun",
        _ => false,
    }
}

fn is_uplink(link: &LinkInfo, links: &[LinkInfo]) -> bool {
    let is_bridge = |index: u32| links.iter().any(|other| other.index == index && other.kind == ObservedKind::Bridge);
    match link.kind {
        ObservedKind::Loopback => false,
        ObservedKind::Bridge => links.iter().any(|port| port.master == Some(link.index) && !is_virtual(port)),
        _ => !link.master.is_some_and(is_bridge),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advertised_routes_lists_only_default_routes_from_ra() {
        let table = "\
00000000000000000000000000000000 00 00000000000000000000000000000000 00 fe800000000000000000000000000001 00000400 \
00000001 00000000 00450003     eth0
00000000000000000000000000000000 00 00000000000000000000000000000000 00 fe800000000000000000000000000001 00000400 \
00000001 00000000 00000003     eth1
fd560000000000000000000000000000 40 00000000000000000000000000000000 00 00000000000000000000000000000000 00000100 \
00000001 00000000 00440001     eth2
00000000000000000000000000000000 00 00000000000000000000000000000000 00 00000000000000000000000000000000 ffffffff \
00000001 00000000 00200200       lo
";
        assert_eq!(advertised_routes(table).collect::<Vec<_>>(), ["eth0"]);
    }

    #[test]
    fn uplinks_exclude_bridge_ports_and_container_bridges() {
        let link = |index, name: &str, kind, master| LinkInfo {
            index,
            name: name.into(),
            kind,
            lower: None,
            lower_elsewhere: false,
            master,
            mac: None,
            mtu: 1500,
            up: true,
            carrier: true,
            group: 0,
            alias: None,
        };
        let links = [
            link(1, "lo", ObservedKind::Loopback, None),
            link(2, "eth0", ObservedKind::Physical, None),
            link(3, "eth1", ObservedKind::Physical, Some(4)),
            link(4, "br-lan", ObservedKind::Bridge, None),
            link(5, "docker0", ObservedKind::Bridge, None),
            link(6, "veth7", ObservedKind::Veth, Some(5)),
            link(7, "virbr0", ObservedKind::Bridge, None),
            link(8, "vnet0", ObservedKind::Other("tun".into()), Some(7)),
            link(9, "gw", ObservedKind::Bridge, None),
            link(10, "wg0", ObservedKind::Other("wireguard".into()), None),
        ];
        assert_eq!(uplinks(&links, "gw"), ["br-lan", "eth0", "wg0"]);
        // These links may have a router that has not sent an advertisement yet.
        let routed: Vec<&str> = links.iter().filter(|l| leads_to_nic(l, &links)).map(|l| l.name.as_str()).collect();
        assert_eq!(routed, ["eth0", "br-lan"]);
    }
}
