//! Classifies the host's interfaces for the forwarding rules.

use plan::egress::HostForwarding;
use plan::overlay::GATEWAY_BRIDGE;
use plan::{LinkInfo, ObservedKind};

use super::sysctls;
use crate::{HostAddress, HostRoute};

/// The start of the names of egress ports and host-access interfaces.
const OWN_PREFIX: &str = "tl-";

/// The host's interfaces, addresses and routes.
#[derive(Debug, Default)]
pub(crate) struct HostLinks {
    pub(crate) links: Vec<LinkInfo>,
    pub(crate) addresses: Vec<HostAddress>,
    pub(crate) routes: Vec<HostRoute>,
}

impl HostLinks {
    /// Classifies the interfaces, and reads the forwarding settings of the calling thread's namespace.
    pub(crate) fn forwarding(&self) -> HostForwarding {
        let (disabled, enabled_by_others) = sysctls::families();
        HostForwarding {
            disabled,
            enabled_by_others,
            uplinks: self.names(|link| self.is_uplink(link)).collect(),
            open_bridges: self
                .names(|link| self.is_bridge_with(link, |port| port.kind != ObservedKind::Veth))
                .collect(),
            routed: self.names(|link| self.is_uplink(link) && sysctls::is_enabled_individually(&link.name)).collect(),
            unconfigured: self.names(|link| !link.up && !self.has_address(link)).collect(),
        }
    }

    /// Returns the names of the matching links, other than the egress bridge and those that nothing is routed to.
    fn names(&self, matches: impl Fn(&LinkInfo) -> bool) -> impl Iterator<Item = String> {
        self.links
            .iter()
            .filter(move |link| link.name != GATEWAY_BRIDGE && !link.is_ifb() && matches(link))
            .map(|link| link.name.clone())
    }

    fn has_address(&self, link: &LinkInfo) -> bool {
        self.addresses.iter().any(|address| address.link == link.index)
    }

    fn is_bridge(&self, index: u32) -> bool {
        self.links.iter().any(|link| link.index == index && link.kind == ObservedKind::Bridge)
    }

    /// Returns whether `link` is an uplink. Excludes bridge ports, and container and VM bridges, whose runtime may
    /// start while the daemon is not running to update the rules.
    fn is_uplink(&self, link: &LinkInfo) -> bool {
        match link.kind {
            ObservedKind::Loopback => false,
            // Egress ports and interfaces on overlays have their own forwarding rules. They are created with their name
            // and group, but get their bridge or alias only later.
            ObservedKind::Veth if link.group != 0 && link.name.starts_with(OWN_PREFIX) => false,
            ObservedKind::Bridge => self.is_bridge_with(link, |port| !port.is_virtual()),
            _ => !link.master.is_some_and(|master| self.is_bridge(master)),
        }
    }

    /// Returns whether `link` is a bridge that has a default route, or a port for which `matches` returns `true`.
    fn is_bridge_with(&self, link: &LinkInfo, matches: impl Fn(&LinkInfo) -> bool) -> bool {
        if link.kind != ObservedKind::Bridge {
            return false;
        }

        let has_default_route =
            self.routes.iter().any(|route| route.link == link.index && route.route.destination.prefix_len() == 0);
        has_default_route || self.links.iter().any(|port| port.master == Some(link.index) && matches(port))
    }
}

#[cfg(test)]
mod tests {
    use plan::overlay::GATEWAY_PORT_PREFIX;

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
            link(9, GATEWAY_BRIDGE, ObservedKind::Bridge, None),
            link(10, "wg0", ObservedKind::Other("wireguard".into()), None),
            link(11, "br-nested", ObservedKind::Bridge, None),
            link(12, "eth2", ObservedKind::Veth, Some(11)),
            link(13, "tlrx-0123456789", ObservedKind::Other("ifb".into()), None),
            // These two are still being configured.
            LinkInfo { group: 7, ..link(14, &format!("{GATEWAY_PORT_PREFIX}0"), ObservedKind::Veth, None) },
            LinkInfo { group: 8, ..link(15, "tl-0123456789ab", ObservedKind::Veth, None) },
            link(16, "tl-foreign", ObservedKind::Veth, None),
        ];
        let route = plan::Route::new("0.0.0.0/0".parse().unwrap(), None);
        let host = HostLinks { links, addresses: Vec::new(), routes: vec![HostRoute { route, link: 11 }] };
        let HostForwarding { uplinks, open_bridges, .. } = host.forwarding();
        assert_eq!(Vec::from_iter(uplinks), ["br-lan", "br-nested", "eth0", "tl-foreign", "wg0"]);
        assert_eq!(Vec::from_iter(open_bridges), ["br-lan", "br-nested", "virbr0"]);
    }
}
