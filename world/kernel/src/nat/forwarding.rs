//! Forwarding on the host, without which nothing of a sandbox gets out.
//!
//! The kernel takes any value but 0 for on; all others who need forwarding (Docker, CNI's plugins, libvirt, people)
//! write 1, and look for a 1. So 2 says that it is on for the egress bridge alone: then nothing else is forwarded (see
//! `ruleset`), and it ends with the bridge. As soon as a 1 stands there it is another's decision.

use crate::Error;
use ipnet::IpNet;
use plan::{LinkInfo, SeenKind};
use std::{fs, path::Path};

const NET: &str = "/proc/sys/net";

/// What stands in the setting while forwarding is on for us alone.
const OURS: &str = "2";

/// For which families forwarding is on, or would be, for the egress bridge alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Guarded {
    pub(super) v4: bool,
    pub(super) v6: bool,
}

impl Guarded {
    /// As the calling thread's namespace has it.
    pub(super) fn look() -> Self {
        let ours = |key| matches!(read(key).as_str(), "0" | OURS);
        Self { v4: ours(key(true)), v6: ours(key(false)) }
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

/// What is not as [`switch_on`] leaves it.
pub(super) fn missing(prefixes: &[IpNet], links: &[LinkInfo]) -> impl Iterator<Item = String> {
    let off = families(prefixes).map(key).filter(|key| read(key) == "0");
    let off = off.map(|key| format!("IP forwarding setting (sysctl net.{})", key.replace('/', ".")));
    // sysctl(8) takes slashes, too: a VLAN's name has a dot.
    let deaf =
        deaf(prefixes, links).into_iter().map(|key| format!("router advertisement setting (sysctl net/{key}=2)"));
    off.chain(deaf)
}

/// Switches it on for the families of `prefixes`, in the calling thread's namespace, if it is off.
pub(super) fn switch_on(prefixes: &[IpNet], links: &[LinkInfo], op: &str) -> Result<(), Error> {
    // First: an advertisement may come at any moment.
    for key in deaf(prefixes, links) {
        if let Err(error) = write(&key, "2", op) {
            // The link may have gone meanwhile.
            tracing::warn!(%error, "failed to set accept_ra; this host may ignore IPv6 router advertisements");
        }
    }
    families(prefixes).map(key).filter(|key| read(key) == "0").try_for_each(|key| write(key, OURS, op))
}

/// Switches it off again where nobody else wants it.
pub(super) fn take_back(op: &str) -> Result<(), Error> {
    for key in [key(true), key(false)] {
        if read(key) == OURS {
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

/// A host that forwards takes no router advertisements (accept_ra 1), and so would lose its addresses and its default
/// route, or not get any after a boot; 2 means: even then (Documentation/networking/ip-sysctl.rst). These are the
/// settings to change for it: those of the host's own cards, and of links by which it has a default route now. On
/// others a container could make itself the host's router. When forwarding is off again, 2 is as good as 1; where it is
/// on for others, they have decided.
fn deaf(prefixes: &[IpNet], links: &[LinkInfo]) -> Vec<String> {
    if !families(prefixes).any(|v4| !v4) || read(key(false)) == "1" {
        return Vec::new();
    }
    let routes = fs::read_to_string("/proc/thread-self/net/ipv6_route").unwrap_or_default();
    let led: Vec<&str> = advertised_routes(&routes).collect();
    let is_led = |link: &&LinkInfo| led.contains(&link.name.as_str()) || leads_to_cards(link, links);
    let keys = links.iter().filter(is_led).map(|link| format!("ipv6/conf/{}/accept_ra", link.name));
    keys.filter(|key| read(key) == "1").collect()
}

/// Whether a link is a card of the host's that is no port, or a bridge that has one.
fn leads_to_cards(link: &LinkInfo, links: &[LinkInfo]) -> bool {
    match link.kind {
        SeenKind::Bridge => links.iter().any(|port| port.master == Some(link.index) && port.is_card()),
        _ => link.is_card() && link.master.is_none(),
    }
}

/// The links with a default route from a router advertisement, out of the kernel's table (net/ipv6/route.c,
/// `rt6_info_route`): destination, its length, …, flags, link.
fn advertised_routes(table: &str) -> impl Iterator<Item = &str> {
    // RTF_DEFAULT and RTF_ADDRCONF of linux/ipv6_route.h.
    const ADVERTISED: u32 = 0x0001_0000 | 0x0004_0000;
    table.lines().filter_map(|line| {
        let words: Vec<_> = line.split_whitespace().collect();
        let [_, "00", .., flags, link] = words[..] else { return None };
        let flags = u32::from_str_radix(flags, 16).ok()?;
        (flags & ADVERTISED == ADVERTISED).then_some(link)
    })
}

/// The host's links between which nothing was forwarded before: its own, not the ports of bridges, and not the bridges
/// of containers and virtual machines, whose owners may come back while nobody is here to make way for them.
pub(super) fn uplinks<'a>(links: &'a [LinkInfo], egress: &str) -> Vec<&'a str> {
    let mut names: Vec<_> = links.iter().filter(|link| is_uplink(link, links)).map(|link| link.name.as_str()).collect();
    names.retain(|name| *name != egress);
    names.sort_unstable();
    names
}

/// Whether a container or a virtual machine may be at the link's other end.
fn is_virtual(link: &LinkInfo) -> bool {
    match &link.kind {
        SeenKind::Veth => true,
        SeenKind::Other(kind) => kind == "tun",
        _ => false,
    }
}

fn is_uplink(link: &LinkInfo, links: &[LinkInfo]) -> bool {
    let is_bridge = |index: u32| links.iter().any(|other| other.index == index && other.kind == SeenKind::Bridge);
    match link.kind {
        SeenKind::Loopback => false,
        SeenKind::Bridge => links.iter().any(|port| port.master == Some(link.index) && !is_virtual(port)),
        _ => !link.master.is_some_and(is_bridge),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_with_an_advertised_default_route() {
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
    fn whose_links_are_uplinks() {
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
            link(1, "lo", SeenKind::Loopback, None),
            link(2, "eth0", SeenKind::Physical, None),
            link(3, "eth1", SeenKind::Physical, Some(4)),
            link(4, "br-lan", SeenKind::Bridge, None),
            link(5, "docker0", SeenKind::Bridge, None),
            link(6, "veth7", SeenKind::Veth, Some(5)),
            link(7, "virbr0", SeenKind::Bridge, None),
            link(8, "vnet0", SeenKind::Other("tun".into()), Some(7)),
            link(9, "gw", SeenKind::Bridge, None),
            link(10, "wg0", SeenKind::Other("wireguard".into()), None),
        ];
        assert_eq!(uplinks(&links, "gw"), ["br-lan", "eth0", "wg0"]);
        // Who may have a router there that has not spoken yet.
        let led: Vec<&str> = links.iter().filter(|l| leads_to_cards(l, &links)).map(|l| l.name.as_str()).collect();
        assert_eq!(led, ["eth0", "br-lan"]);
    }
}
