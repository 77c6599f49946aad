//! One namespace of the fake kernel.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use model::MacAddr;
use plan::{
    Advertised, LinkInfo, Neighbor, ObservedKind, ObservedLink, ObservedPort, PeerEntry, PeerKey, Route, Sysctl,
    SysctlFamily,
};

/// A link with its addresses, routes and settings.
#[derive(Debug, Clone)]
pub(super) struct FakeLink {
    pub(super) info: LinkInfo,
    /// The index of the lower link in the host namespace.
    pub(super) lower: Option<u32>,
    /// The namespace key and link index of the veth peer.
    pub(super) peer: Option<(u64, u32)>,
    /// Whether this bridge has ever had a port.
    pub(super) had_ports: bool,
    /// Whether this bridge's MTU was set explicitly.
    pub(super) fixed_mtu: bool,
    pub(super) addresses: Vec<IpNet>,
    pub(super) routes: Vec<Route>,
    pub(super) exported: BTreeSet<crate::ExportedRoute>,
    pub(super) sysctls: BTreeMap<String, String>,
    /// The port settings, if the link is a bridge port.
    pub(super) port: Option<ObservedPort>,
    /// The link's permanent neighbor entries.
    pub(super) neighbors: Vec<Neighbor>,
    pub(super) queues: plan::shaping::Queues,
    pub(super) advertised: Advertised,
    /// The configuration, if the link is a WireGuard interface.
    pub(super) wireguard: plan::wireguard::Device,
}

impl FakeLink {
    pub(super) fn new(info: LinkInfo, lower: Option<u32>) -> Self {
        Self {
            info,
            lower,
            peer: None,
            had_ports: false,
            fixed_mtu: false,
            addresses: Vec::new(),
            routes: Vec::new(),
            exported: BTreeSet::new(),
            sysctls: BTreeMap::new(),
            port: None,
            neighbors: Vec::new(),
            queues: plan::shaping::Queues::default(),
            advertised: Advertised::default(),
            wireguard: plan::wireguard::Device::default(),
        }
    }

    fn observed(&self, master: Option<String>) -> ObservedLink {
        let port = if master.is_some() { self.port.clone() } else { None };
        ObservedLink {
            info: self.info.clone(),
            master,
            port,
            neighbors: self.neighbors.clone(),
            sysctls: self.observed_sysctls(),
            addresses: self.addresses.clone(),
            routes: self.routes.clone(),
            advertised: self.advertised.clone(),
        }
    }

    /// Returns the bridge sysctls that `observe` reports, using Debian's defaults for those never written.
    fn observed_sysctls(&self) -> Vec<Sysctl> {
        const DEFAULTS: [(SysctlFamily, &str, &str); 7] = [
            (SysctlFamily::Ipv4, "accept_redirects", "1"),
            (SysctlFamily::Ipv4, "rp_filter", "2"),
            (SysctlFamily::Ipv4, "route_localnet", "0"),
            (SysctlFamily::Ipv6, "accept_ra", "1"),
            (SysctlFamily::Ipv6, "accept_redirects", "1"),
            (SysctlFamily::Ipv6, "autoconf", "1"),
            (SysctlFamily::Ipv6, "disable_ipv6", "0"),
        ];

        if self.info.kind != ObservedKind::Bridge {
            return Vec::new();
        }

        let mut sysctls = Vec::new();
        for (family, key, default) in DEFAULTS {
            // IPv6 requires an MTU of at least 1280 bytes (RFC 8200 section 5).
            if family == SysctlFamily::Ipv6 && self.info.mtu < 1280 {
                continue;
            }
            let value = self.sysctls.get(&format!("{family}/{key}")).map_or(default, String::as_str);
            sysctls.push(Sysctl { family, key: key.into(), value: value.to_owned() });
        }
        sysctls
    }

    /// Returns the IPv6 sysctls that have been written.
    pub(super) fn ipv6_sysctls(&self) -> model::Ipv6Sysctls {
        let written = |key| self.sysctls.get(&format!("ipv6/{key}"))?.parse().ok();
        model::Ipv6Sysctl::ALL.into_iter().filter_map(|sysctl| Some((sysctl, written(sysctl.key())?))).collect()
    }

    /// Returns the subnet routes that the kernel derives from the addresses while the link is up.
    pub(super) fn connected(&self) -> impl Iterator<Item = Route> {
        let addresses = if self.info.up { self.addresses.as_slice() } else { &[] };
        addresses.iter().filter(|address| address.prefix_len() < address.max_prefix_len()).map(|address| Route {
            source: address.addr().is_ipv4().then(|| address.addr()),
            ..Route::new(address.trunc(), None)
        })
    }

    pub(super) fn all_routes(&self) -> impl Iterator<Item = Route> {
        self.connected().chain(self.routes.iter().cloned())
    }
}

/// The state of one network namespace.
#[derive(Debug, Clone)]
pub(super) struct Network {
    pub(super) links: BTreeMap<u32, FakeLink>,
    /// The permanent entries of the VXLAN devices.
    pub(super) peers: BTreeMap<PeerKey, PeerEntry>,
    pub(super) rules: BTreeSet<plan::replies::Rule>,
    last_index: u32,
}

impl Network {
    /// Creates a namespace that contains only `lo`, which is down.
    pub(super) fn fresh() -> Self {
        let mut lo = plain(1, "lo", ObservedKind::Loopback, MacAddr([0; 6]));
        lo.mtu = 65536;
        Self {
            links: BTreeMap::from([(1, FakeLink::new(lo, None))]),
            peers: BTreeMap::new(),
            rules: BTreeSet::new(),
            last_index: 1,
        }
    }

    /// Allocates a link index. Indexes are never reused within a namespace.
    pub(super) fn free_index(&mut self) -> u32 {
        self.last_index += 1;
        self.last_index
    }

    pub(super) fn named(&self, name: &str) -> Option<&FakeLink> {
        self.links.values().find(|link| link.info.name == name)
    }

    pub(super) fn named_mut(&mut self, name: &str) -> Option<&mut FakeLink> {
        self.links.values_mut().find(|link| link.info.name == name)
    }

    /// Converts `link` to the form that `observe` returns.
    pub(super) fn observed(&self, link: &FakeLink) -> ObservedLink {
        let master = link.info.master.and_then(|master| self.links.get(&master));
        link.observed(master.map(|master| master.info.name.clone()))
    }

    /// Updates bridge carriers. A bridge has carrier if any port does, or if it never had a port (br_stp.c,
    /// `br_port_state_selection`).
    pub(super) fn refresh_bridges(&mut self) {
        let live: Vec<_> = self.links.values().filter(|l| l.info.up && l.info.carrier).map(|l| l.info.master).collect();
        for link in self.links.values_mut().filter(|link| link.info.kind == ObservedKind::Bridge) {
            let carrier = !link.had_ports || live.contains(&Some(link.info.index));
            link.info.carrier = link.info.up && carrier;
        }
    }

    /// Sets a bridge's MTU to the smallest port MTU, unless it was set explicitly (br_if.c, `br_mtu_auto_adjust`).
    pub(super) fn refresh_mtu(&mut self, bridge: u32) {
        let least = self.links.values().filter(|link| link.info.master == Some(bridge)).map(|link| link.info.mtu).min();
        if let Some(bridge) = self.links.get_mut(&bridge)
            && bridge.info.kind == ObservedKind::Bridge
            && !bridge.fixed_mtu
        {
            bridge.info.mtu = least.unwrap_or(1500);
        }
    }

    /// Returns `prefix` followed by the lowest unused number (net/core/dev.c, `__dev_alloc_name`).
    pub(super) fn numbered(&self, prefix: &str) -> String {
        let mut number = 0_u32;
        while self.named(&format!("{prefix}{number}")).is_some() {
            number += 1;
        }
        format!("{prefix}{number}")
    }
}

pub(super) fn plain(index: u32, name: &str, kind: ObservedKind, mac: MacAddr) -> LinkInfo {
    LinkInfo {
        index,
        name: name.to_owned(),
        kind,
        lower: None,
        lower_elsewhere: false,
        master: None,
        mac: Some(mac),
        mtu: 1500,
        up: false,
        carrier: false,
        group: 0,
        alias: None,
    }
}
