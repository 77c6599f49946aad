//! Classifies the host's interfaces for the forwarding rules.

use super::forwarding;
use crate::{HostAddress, HostRoute};
use plan::{LinkInfo, ObservedKind, overlay_access::is_host_link};

/// The interfaces between which traffic is blocked while forwarding is enabled only for egress.
pub(super) const UPLINKS: &str = "uplinks";
/// The bridges that lead to a LAN or to virtual machines. All others are assumed to belong to a container runtime, so
/// that one created while the daemon is not running is isolated too.
pub(super) const OPEN_BRIDGES: &str = "open_bridges";
/// The interfaces on which other software has enabled IPv4 forwarding individually.
pub(super) const ROUTED: &str = "routed";

/// The host's interfaces, addresses and routes.
#[derive(Debug, Default)]
pub(crate) struct HostLinks {
    pub(crate) links: Vec<LinkInfo>,
    pub(crate) addresses: Vec<HostAddress>,
    pub(crate) routes: Vec<HostRoute>,
}

impl HostLinks {
    /// Returns the name and members of each nftables set of interfaces. `egress` is the egress bridge's name.
    pub(super) fn sets(&self, egress: &str) -> [(&'static str, Vec<&LinkInfo>); 3] {
        let select = |is_member: &dyn Fn(&LinkInfo) -> bool| {
            self.links.iter().filter(|link| link.name != egress && is_member(link)).collect()
        };
        [
            (UPLINKS, select(&|link| self.is_uplink(link))),
            (OPEN_BRIDGES, select(&|link| self.is_bridge_with(link, |port| port.kind != ObservedKind::Veth))),
            (ROUTED, select(&|link| self.is_uplink(link) && forwarding::is_enabled_individually(&link.name))),
        ]
    }

    /// Returns whether `link` is up or has an address. A container's veth has neither until it joins its bridge.
    pub(super) fn is_configured(&self, link: &LinkInfo) -> bool {
        link.up || self.addresses.iter().any(|address| address.link == link.index)
    }

    /// Returns whether `link` is an uplink. Excludes bridge ports, and container and VM bridges, whose runtime may
    /// start while the daemon is not running to update the rules.
    fn is_uplink(&self, link: &LinkInfo) -> bool {
        let is_bridge =
            |index| self.links.iter().any(|other| other.index == index && other.kind == ObservedKind::Bridge);
        match link.kind {
            ObservedKind::Loopback => false,
            // These devices come and go with bandwidth limits, and packets are never routed from or to them.
            ObservedKind::Other(_) if link.is_ifb() => false,
            // An interface on an overlay has its own forwarding rules.
            ObservedKind::Veth if is_host_link(link) => false,
            ObservedKind::Bridge => self.is_bridge_with(link, |port| !port.is_virtual()),
            _ => !link.master.is_some_and(is_bridge),
        }
    }

    /// Returns whether `link` is a bridge that has a default route, or a port for which `matches` returns `true`.
    fn is_bridge_with(&self, link: &LinkInfo, matches: impl Fn(&LinkInfo) -> bool) -> bool {
        let is_default = |route: &HostRoute| route.link == link.index && route.route.destination.prefix_len() == 0;
        link.kind == ObservedKind::Bridge
            && (self.routes.iter().any(is_default)
                || self.links.iter().any(|port| port.master == Some(link.index) && matches(port)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bridges_are_classified_by_their_ports_and_routes() {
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
        let links = vec![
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
            link(11, "br-nested", ObservedKind::Bridge, None),
            link(12, "eth2", ObservedKind::Veth, Some(11)),
            link(13, "tlrx-0123456789", ObservedKind::Other("ifb".into()), None),
        ];
        let route = plan::Route::new("0.0.0.0/0".parse().unwrap(), None);
        let host = HostLinks { links, addresses: Vec::new(), routes: vec![HostRoute { route, link: 11 }] };
        let [uplinks, open, _] =
            host.sets("gw").map(|(_, links)| Vec::from_iter(links.iter().map(|l| l.name.as_str())));
        assert_eq!(uplinks, ["eth0", "br-lan", "wg0", "br-nested"]);
        assert_eq!(open, ["br-lan", "virbr0", "br-nested"]);
    }
}
