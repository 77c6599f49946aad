//! Applies link operations in the fake kernel, with the real kernel's validation and error codes.

use ipnet::IpNet;
use model::{IpvlanFlag, IpvlanMode, MacvlanMode};
use plan::{Link, LinkInfo, LinkKind, LinkNameSpec, LinkTag, ObservedKind, Op, Route};

use super::network::{self, FakeLink, Network};
use super::{HOST, State};
use crate::{Error, LinkRef, Netns, describe};

const DEFAULT_MTU: u32 = 1500;
const MIN_MTU: u32 = 68;
const MAX_MTU: u32 = 65_535;

// The encapsulation overhead in bytes (net/vxlan.h).
const VXLAN_HEADROOM: u32 = 50;
const VXLAN6_HEADROOM: u32 = 70;

/// An errno and an optional extended acknowledgment message.
pub(super) type Rejection = (i32, Option<&'static str>);

pub(super) const fn bare(errno: i32) -> Rejection {
    (errno, None)
}

pub(super) fn missing(kind: &str, op: String) -> Error {
    Error::MissingModule { op, kind: kind.into(), module: describe::module(kind).into() }
}

fn rejected(op: &Op, name: &str, (errno, extack): Rejection) -> Error {
    Error::Rejected { op: describe::op(op, name), errno, extack: extack.map(str::to_owned) }
}

fn removes(op: &Op) -> bool {
    matches!(op, Op::DelLink | Op::DelAddress(_) | Op::DelRoute(_) | Op::DelNamespaceRoute(_) | Op::DelNeighbor(_))
}

impl State {
    pub(super) fn apply(&mut self, netns: &Netns, tag: LinkTag, ops: &[Op]) -> Result<Option<LinkRef>, Error> {
        self.counts.applies += 1;
        let key = match self.netns(netns) {
            Err(error) if error.is_namespace_gone() && ops.iter().all(removes) && !ops.is_empty() => return Ok(None),
            key => key?,
        };
        if !matches!(ops.first(), Some(Op::AddLink(_))) && self.tagged(key, tag).is_none() {
            // Only a listing can show that no link has the tag.
            self.count_listing(key);
        }

        for (step, op) in ops.iter().enumerate() {
            self.counts.ops += 1;
            self.apply_op(key, tag, op)
                .map_err(|error| Error::Step { step, error: Box::new(error.with_limit_of(op)) })?;
        }

        Ok(self.tagged(key, tag).map(|link| LinkRef {
            index: link.info.index,
            name: link.info.name.clone(),
            mac: link.info.mac,
            mtu: link.info.mtu,
        }))
    }

    fn tagged(&self, key: u64, tag: LinkTag) -> Option<&FakeLink> {
        self.networks.get(&key)?.links.values().find(|link| link.info.has_tag(tag))
    }

    fn apply_op(&mut self, key: u64, tag: LinkTag, op: &Op) -> Result<(), Error> {
        if let Op::AddLink(link) = op {
            return self.add_link(key, link, op);
        }
        if let Op::SetNamespaceSysctl(_) = op {
            return Ok(());
        }
        if let Op::AddRule(rule) | Op::DelRule(rule) = op
            && let Some(network) = self.networks.get_mut(&key)
        {
            network.rules.remove(rule);
            if matches!(op, Op::AddRule(_)) {
                network.rules.insert(*rule);
            }
            return Ok(());
        }

        let Some(link) = self.tagged(key, tag) else {
            let name = format!("group {}", tag.0);
            return if removes(op) { Ok(()) } else { Err(Error::NoLink { op: describe::op(op, &name), tag }) };
        };
        let index = link.info.index;
        let name = link.info.name.clone();
        if let Op::DelLink = op {
            self.counts.links_deleted += 1;
            self.remove(key, index);
            return Ok(());
        }

        self.change(key, index, op).map_err(|rejection| rejected(op, &name, rejection))?;
        if key == HOST
            && let Some(link) = self.networks.get(&HOST).and_then(|host| host.links.get(&index))
        {
            self.publish(&crate::KernelEvent::LinkChanged(link.info.clone()));
        }
        Ok(())
    }

    fn add_link(&mut self, key: u64, link: &Link, op: &Op) -> Result<(), Error> {
        let refused = |rejection: Rejection| rejected(op, "", rejection);
        let kind = link.kind.as_str();
        if self.missing.contains(kind) {
            return Err(missing(kind, describe::op(op, "")));
        }

        if let Some((path, id)) = link.origin.clone() {
            self.sandbox(&crate::SandboxPath { path, id })?;
        }
        let lower = if let Some(name) = &link.lower
            && let Some(host) = self.networks.get(&HOST)
        {
            let found = host.named(name.as_str()).ok_or_else(|| refused(bare(libc::ENODEV)))?;
            Some(found.info.clone())
        } else {
            None
        };

        let uppers: Vec<_> = self.uppers(lower.as_ref().map(|lower| lower.index));
        check_lower(&link.kind, lower.as_ref(), &uppers, link.mtu).map_err(refused)?;
        self.check_vxlan(link, lower.as_ref().map(|lower| lower.index)).map_err(refused)?;
        let pair = self.check_pair(link, &refused)?;
        if let Some(existing) = self.tagged(key, link.tag) {
            let extack = Some(format!("interface already exists as {}", existing.info.name));
            return Err(Error::Rejected { op: describe::op(op, ""), errno: libc::EEXIST, extack });
        }

        let random = self.fresh_mac();
        let Some(network) = self.networks.get_mut(&key) else { return Err(refused(bare(libc::EINVAL))) };
        let name = match &link.name {
            LinkNameSpec::Numbered(prefix) => network.numbered(prefix),
            LinkNameSpec::Exact(name) if network.named(name.as_str()).is_some() => {
                return Err(refused(bare(libc::EEXIST)));
            }
            LinkNameSpec::Exact(name) => name.to_string(),
        };

        let info = new_info(network, link, lower.as_ref(), &name, random, key != HOST);
        let index = info.index;
        let mut created = FakeLink::new(info.clone(), lower.as_ref().map(|lower| lower.index));
        created.fixed_mtu = info.mtu != DEFAULT_MTU;
        network.links.insert(index, created);
        self.counts.links_added += 1;

        if let LinkKind::Ipvlan(mode, flag) = &link.kind
            && let Some(lower) = lower
        {
            self.switch_port(lower.index, *mode, *flag);
        }
        if let Some((elsewhere, peer)) = pair {
            self.add_peer((key, index), elsewhere, peer, info.mtu);
        }
        if key == HOST {
            self.publish(&crate::KernelEvent::LinkChanged(info));
        }
        Ok(())
    }

    /// Returns the upper links of `lower` in all namespaces.
    fn uppers(&self, lower: Option<u32>) -> Vec<FakeLink> {
        let Some(lower) = lower else { return Vec::new() };
        let all = self.networks.values().flat_map(|network| network.links.values());
        all.filter(|link| link.lower == Some(lower)).cloned().collect()
    }

    /// Sets the mode and flag of every ipvlan link on `lower`. The kernel stores them per lower link, so a new link
    /// silently reconfigures the existing ones (ipvlan_main.c, `ipvlan_set_port_mode`).
    fn switch_port(&mut self, lower: u32, mode: IpvlanMode, flag: IpvlanFlag) {
        let all = self.networks.values_mut().flat_map(|network| network.links.values_mut());
        for link in all.filter(|link| link.lower == Some(lower)) {
            if let ObservedKind::Ipvlan(..) = link.info.kind {
                link.info.kind = ObservedKind::Ipvlan(mode, flag);
            }
        }
    }

    fn change(&mut self, key: u64, index: u32, op: &Op) -> Result<(), Rejection> {
        let gone = bare(libc::ENODEV);
        if let Op::SetPort(port) = op {
            return self.set_port(key, index, port);
        }

        let link = self.networks.get(&key).and_then(|network| network.links.get(&index)).ok_or(gone)?;
        let siblings = self.uppers(link.lower);
        let host = self.networks.get(&HOST);
        let lower = host.zip(link.lower).and_then(|(host, index)| host.links.get(&index));
        let lower = lower.map(|link| link.info.clone());
        let network = self.networks.get_mut(&key).ok_or(gone)?;
        let taken: Vec<Route> = network.links.values().flat_map(FakeLink::all_routes).collect();
        let link = network.links.get_mut(&index).ok_or(gone)?;

        match op {
            Op::SetSysctl(setting) => {
                link.sysctls.insert(format!("{}/{}", setting.family, setting.key), setting.value.clone());
            }
            Op::SetMtu(mtu) => {
                set_mtu(link, *mtu, lower.as_ref())?;
                if let Some(bridge) = link.info.master {
                    network.refresh_mtu(bridge);
                }
            }
            Op::SetAlias(alias) => link.info.alias = Some(alias.clone()),
            // The fake has no other software to hide a link from.
            Op::Conceal(_) => {}
            Op::Hold => link.info.kind = ObservedKind::Macvlan(MacvlanMode::Source),
            Op::Release(mode) => link.info.kind = ObservedKind::Macvlan(*mode),
            Op::SetUp { alias } => set_up(link, alias, lower.as_ref(), &siblings)?,
            Op::AddAddress { address, .. } => add_address(link, *address, &siblings)?,
            Op::DelAddress(address) => delete_address(link, *address),
            Op::PutNeighbor(neighbor) => {
                link.neighbors.retain(|other| other.address != neighbor.address);
                link.neighbors.push(*neighbor);
            }
            Op::DelNeighbor(neighbor) => link.neighbors.retain(|other| other.address != neighbor.address),
            Op::AddRoute(route) if key != HOST && route.may_override() => add_route(link, route, &[])?,
            Op::AddRoute(route) => add_route(link, route, &taken)?,
            Op::DelRoute(route) => link.routes.retain(|other| other != route),
            // The fake keeps routes per link, and the `Kernel` trait has no way to observe other routes.
            Op::AddNamespaceRoute(_) | Op::DelNamespaceRoute(_) | Op::PutRoute(..) => {}
            // These operations were handled earlier.
            Op::AddLink(_)
            | Op::DelLink
            | Op::SetPort(_)
            | Op::SetNamespaceSysctl(_)
            | Op::AddRule(_)
            | Op::DelRule(_) => {}
        }

        self.refresh_carriers(key, index);
        Ok(())
    }
}

/// Checks whether the kernel driver would allow a new link of this kind on `lower`.
fn check_lower(
    kind: &LinkKind,
    lower: Option<&LinkInfo>,
    uppers: &[FakeLink],
    mtu: Option<u32>,
) -> Result<(), Rejection> {
    let Some(lower) = lower else {
        let alone = matches!(
            kind,
            LinkKind::Dummy | LinkKind::Bridge | LinkKind::Vxlan(_) | LinkKind::Veth(_) | LinkKind::Wireguard { .. }
        );
        return if alone { Ok(()) } else { Err(bare(libc::EINVAL)) };
    };

    let is_macvlan = |link: &FakeLink| matches!(link.info.kind, ObservedKind::Macvlan(_));
    let is_ipvlan = |link: &FakeLink| matches!(link.info.kind, ObservedKind::Ipvlan(..));
    let passthru = |link: &FakeLink| link.info.kind == ObservedKind::Macvlan(MacvlanMode::Passthru);
    // A bridge, bond or team port already has an rx_handler, and a link can have only one.
    let handled = lower.master.is_some();

    match kind {
        LinkKind::Macvlan(_) | LinkKind::Ipvlan(..) if lower.kind == ObservedKind::Loopback => Err(bare(libc::EINVAL)),
        LinkKind::Macvlan(_) if handled || uppers.iter().any(is_ipvlan) => Err(bare(libc::EBUSY)),
        LinkKind::Ipvlan(..) if handled || uppers.iter().any(is_macvlan) => Err(bare(libc::EBUSY)),
        // macvlan.c, macvlan_common_newlink: "Only 1 macvlan device can be created in passthru mode".
        LinkKind::Macvlan(_) if uppers.iter().any(passthru) => Err(bare(libc::EINVAL)),
        LinkKind::Macvlan(MacvlanMode::Passthru) if uppers.iter().any(is_macvlan) => Err(bare(libc::EINVAL)),
        LinkKind::Macvlan(_) | LinkKind::Vlan(_) if mtu.is_some_and(|mtu| mtu > lower.mtu) => Err(bare(libc::EINVAL)),
        LinkKind::Vlan(tag) if uppers.iter().any(|link| link.info.kind == ObservedKind::Vlan(*tag)) => {
            Err((libc::EEXIST, Some("VLAN device already exists")))
        }
        _ => Ok(()),
    }
}

fn new_info(
    network: &mut Network,
    link: &Link,
    lower: Option<&LinkInfo>,
    name: &str,
    random: model::MacAddr,
    elsewhere: bool,
) -> LinkInfo {
    let kind = match &link.kind {
        &LinkKind::Macvlan(mode) => ObservedKind::Macvlan(mode),
        &LinkKind::Ipvlan(mode, flag) => ObservedKind::Ipvlan(mode, flag),
        &LinkKind::Vlan(tag) => ObservedKind::Vlan(tag),
        LinkKind::Dummy => ObservedKind::Dummy,
        LinkKind::Bridge => ObservedKind::Bridge,
        &LinkKind::Vxlan(vxlan) => ObservedKind::Vxlan(vxlan),
        LinkKind::Veth(_) => ObservedKind::Veth,
        LinkKind::Wireguard { .. } => ObservedKind::Other(link.kind.as_str().into()),
    };

    let lowers_mac = lower.and_then(|lower| lower.mac);
    let mac = match link.kind {
        // An ipvlan link always uses its lower link's MAC address.
        LinkKind::Ipvlan(..) => lowers_mac,
        LinkKind::Vlan(_) | LinkKind::Macvlan(MacvlanMode::Passthru) => link.mac.or(lowers_mac),
        _ => link.mac,
    };

    let mut info = network::plain(network.free_index(), name, kind, mac.unwrap_or(random));
    let inherited_mtu = lower.map_or(DEFAULT_MTU, |lower| lower.mtu - overhead(&link.kind));
    info.mtu = link.mtu.unwrap_or(inherited_mtu);
    if matches!(link.kind, LinkKind::Vxlan(_)) {
        // VXLAN does not report its lower link in IFLA_LINK. Outside its socket's namespace it reports its own index.
        info.lower = elsewhere.then_some(info.index);
    } else {
        info.lower = lower.map(|lower| lower.index);
    }
    info.lower_elsewhere = elsewhere && info.lower.is_some();
    info.group = link.tag.0;
    info
}

/// Returns the encapsulation overhead in bytes.
fn overhead(kind: &LinkKind) -> u32 {
    match kind {
        LinkKind::Vxlan(vxlan) if vxlan.local.or(vxlan.remote).is_some_and(|a| a.is_ipv6()) => VXLAN6_HEADROOM,
        LinkKind::Vxlan(_) => VXLAN_HEADROOM,
        _ => 0,
    }
}

fn set_mtu(link: &mut FakeLink, mtu: u32, lower: Option<&LinkInfo>) -> Result<(), Rejection> {
    let reserved = if matches!(link.info.kind, ObservedKind::Vxlan(_)) { VXLAN_HEADROOM } else { 0 };
    let max_mtu = lower.map_or(MAX_MTU, |lower| lower.mtu - reserved);
    if !(MIN_MTU..=max_mtu).contains(&mtu) {
        return Err((libc::EINVAL, Some("mtu greater than device maximum")));
    }

    link.fixed_mtu |= link.info.mtu != mtu;
    link.info.mtu = mtu;
    Ok(())
}

fn set_up(link: &mut FakeLink, alias: &str, lower: Option<&LinkInfo>, siblings: &[FakeLink]) -> Result<(), Rejection> {
    // The alias stays even if the link then cannot come up (rtnetlink.c, do_setlink).
    link.info.alias = Some(alias.to_owned());

    match link.info.kind {
        // A VLAN cannot come up while its lower link is down (vlan_dev.c, `vlan_dev_open`).
        ObservedKind::Vlan(_) if lower.is_some_and(|lower| !lower.up) => return Err(bare(libc::ENETDOWN)),
        // The MAC address must differ from the parent's and from every active sibling's (macvlan.c, `macvlan_open`).
        ObservedKind::Macvlan(mode) if mode != MacvlanMode::Passthru && !link.info.up => {
            let is_taken = siblings.iter().any(|other| other.info.up && other.info.mac == link.info.mac);
            if is_taken || lower.is_some_and(|lower| lower.mac == link.info.mac) {
                return Err(bare(libc::EADDRINUSE));
            }
        }
        _ => {}
    }

    link.info.up = true;
    link.info.carrier = lower.is_none_or(|lower| lower.up && lower.carrier);
    Ok(())
}

fn add_address(link: &mut FakeLink, address: IpNet, siblings: &[FakeLink]) -> Result<(), Rejection> {
    if link.addresses.contains(&address) {
        return Ok(());
    }

    // An IPv6 address can be assigned to a link only once, regardless of prefix length (addrconf.c).
    if address.addr().is_ipv6() && link.addresses.iter().any(|other| other.addr() == address.addr()) {
        return Err((libc::EEXIST, Some("address already assigned")));
    }
    // Addresses must be unique among the ipvlan links of one parent (ipvlan_main.c).
    if matches!(link.info.kind, ObservedKind::Ipvlan(..))
        && siblings.iter().flat_map(|sibling| &sibling.addresses).any(|other| other.addr() == address.addr())
    {
        return Err((libc::EADDRINUSE, Some("Address already assigned to an ipvlan device")));
    }

    link.addresses.push(address);
    Ok(())
}

fn delete_address(link: &mut FakeLink, address: IpNet) {
    let Some(position) = link.addresses.iter().position(|other| *other == address) else { return };
    link.addresses.remove(position);
    if address.addr().is_ipv6() {
        return;
    }

    // Deleting a subnet's primary address also deletes its secondary addresses, unless `promote_secondaries` is set
    // (devinet.c, `__inet_del_ifa`).
    let in_subnet = |other: &IpNet| other.trunc() == address.trunc();
    let promotes = link.sysctls.get("ipv4/promote_secondaries").is_some_and(|value| value == "1");
    if !promotes && !link.addresses.iter().take(position).any(in_subnet) {
        link.addresses.retain(|other| !in_subnet(other));
    }

    // Deleting the last IPv4 address also deletes the link's IPv4 routes (fib_frontend.c, `fib_disable_ip`).
    if !link.addresses.iter().any(|other| other.addr().is_ipv4()) {
        link.routes.retain(|route| route.destination.addr().is_ipv6());
    }
}

fn add_route(link: &mut FakeLink, route: &Route, taken: &[Route]) -> Result<(), Rejection> {
    let exists = link.all_routes().any(|other| {
        other.destination == route.destination.trunc()
            && other.via == route.via
            && other.metric == route.metric
            && (route.source.is_none() || other.source == route.source)
    });
    if exists {
        return Ok(());
    }

    if let Some(via) = route.via {
        let reached = link.all_routes().any(|other| other.via.is_none() && other.destination.contains(&via));
        if !reached && via.is_ipv6() {
            return Err(bare(libc::EHOSTUNREACH));
        }
        if !reached {
            return Err((libc::ENETUNREACH, Some("Nexthop has invalid gateway")));
        }
    }
    if !link.info.up {
        return Err((libc::ENETDOWN, Some("Device for nexthop is not up")));
    }

    let is_taken =
        taken.iter().any(|other| other.destination == route.destination.trunc() && other.metric == route.metric);
    if route.destination.addr().is_ipv4() && route.settings.table.is_none() && is_taken {
        return Err(bare(libc::EEXIST));
    }
    if route.settings.table.is_none() {
        link.routes.push(Route { destination: route.destination.trunc(), ..route.clone() });
    }
    Ok(())
}
