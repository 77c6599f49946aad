//! Computes the operations that bring a link from its observed state to its desired state.

use std::collections::BTreeSet;

use ipnet::IpNet;

use crate::object::{LinkKind, LinkPlan, Neighbor, Op, Port, Route};
use crate::observed::{ObservedKind, ObservedLink};

/// Returns the operations that make a link match `plan`, ordered so that every intermediate state is safe.
///
/// Sysctls are written before a new link comes up. Later changes to them are reverted only if the plan is exclusive.
pub fn delta(plan: &LinkPlan, observed: Option<&ObservedLink>) -> Vec<Op> {
    match observed {
        None => create(plan),
        Some(observed) if !same_kind(&plan.link.kind, &observed.info.kind) || has_wrong_mac(plan, observed) => {
            let mut ops = vec![Op::DelLink];
            ops.extend(create(plan));
            ops
        }
        Some(observed) => update(plan, observed),
    }
}

/// The temporary alias of a sandbox interface that is being re-created and is not yet fully configured.
const UNFINISHED: &str = "trunkline: unfinished";

/// Returns the operations that re-create a missing sandbox interface or finish an interrupted re-creation.
///
/// Preserves changes made by the container or by chained plugins, such as a new MAC address or a deleted route.
pub fn restore(plan: &LinkPlan, observed: Option<&ObservedLink>) -> Vec<Op> {
    if let Some(link) = observed
        && !is_unfinished(link)
    {
        // Lower the MTU if it exceeds the overlay's, because larger packets would be dropped.
        let is_veth = matches!(plan.link.kind, LinkKind::Veth(_));
        return match plan.link.mtu {
            Some(max_mtu) if is_veth && link.info.mtu > max_mtu => vec![Op::SetMtu(max_mtu)],
            _ => Vec::new(),
        };
    }

    let mut ops = delta(plan, observed);
    for op in &mut ops {
        if let Op::SetUp { alias } = op {
            UNFINISHED.clone_into(alias);
        }
    }
    ops.push(Op::SetUp { alias: plan.link.alias.clone() });
    ops
}

/// Returns whether the link's setup was interrupted. Until [`Op::SetUp`], a new link is down and has no alias.
pub fn is_unfinished(link: &ObservedLink) -> bool {
    match link.info.alias.as_deref() {
        None | Some("") => !link.info.up,
        Some(alias) => alias == UNFINISHED,
    }
}

fn create(plan: &LinkPlan) -> Vec<Op> {
    let mut ops = Vec::new();
    // A `Veth(None)` link is created together with its peer.
    if plan.link.kind != LinkKind::Veth(None) {
        ops.push(Op::AddLink(plan.link.clone()));
    }
    if let Some(port) = &plan.master {
        ops.push(Op::SetPort(port.clone()));
    }
    ops.extend(plan.sysctls.iter().cloned().map(Op::SetSysctl));

    add_addresses_and_up(plan, &plan.addresses, true, &mut ops);
    ops.extend(plan.neighbors.iter().copied().map(Op::PutNeighbor));
    ops.extend(plan.routes.iter().cloned().map(Op::AddRoute));
    ops
}

/// Adds IPv4 addresses before bringing the link up, and IPv6 addresses afterward.
///
/// The kernel activates IPv6 addresses from a work queue. If an `IFF_NOARP` link such as ipvlan L3 comes up while that
/// work is pending, activation is delayed by up to a second (`addrconf_dad_run` and `addrconf_dad_kick` in addrconf.c).
fn add_addresses_and_up(plan: &LinkPlan, addresses: &[IpNet], up: bool, ops: &mut Vec<Op>) {
    let add = |a: &IpNet| Op::AddAddress { address: *a, dad: plan.dad };
    ops.extend(addresses.iter().filter(|a| a.addr().is_ipv4()).map(add));
    if up {
        ops.extend(plan.concealment.map(Op::Conceal));
        ops.push(Op::SetUp { alias: plan.link.alias.clone() });
        ops.extend(dormant_link_local(plan).as_ref().map(add));
    }
    ops.extend(addresses.iter().filter(|a| a.addr().is_ipv6()).map(add));
}

/// Returns the IPv6 link-local address of a concealed link. Neighbor discovery needs one, but the kernel generates none
/// while a link is dormant (`addrconf_link_ready` in addrconf.c).
fn dormant_link_local(plan: &LinkPlan) -> Option<IpNet> {
    let has_ipv6 = plan.addresses.iter().any(|address| address.addr().is_ipv6());
    if plan.concealment.is_none() || !has_ipv6 {
        return None;
    }
    IpNet::new(crate::overlay::link_local(plan.link.mac?), 64).ok()
}

/// Returns whether a host-access interface lacks the MAC address for which containers have permanent entries.
fn has_wrong_mac(plan: &LinkPlan, observed: &ObservedLink) -> bool {
    plan.concealment.is_some() && plan.link.mac.is_some() && observed.info.mac != plan.link.mac
}

fn update(plan: &LinkPlan, observed: &ObservedLink) -> Vec<Op> {
    let mut ops = Vec::new();
    if plan.exclusive {
        revert_unplanned(plan, observed, &mut ops);
    }

    if let Some(mtu) = plan.link.mtu
        && mtu != observed.info.mtu
    {
        ops.push(Op::SetMtu(mtu));
    }
    if let Some(port) = &plan.master
        && !port_matches(port, observed)
    {
        ops.push(Op::SetPort(port.clone()));
    }

    let missing: Vec<IpNet> = plan.addresses.iter().filter(|a| !observed.addresses.contains(a)).copied().collect();
    let down = !observed.info.up || observed.info.alias.as_deref() != Some(plan.link.alias.as_str());
    add_addresses_and_up(plan, &missing, down, &mut ops);

    let neighbors: BTreeSet<&Neighbor> = observed.neighbors.iter().collect();
    ops.extend(plan.neighbors.iter().filter(|n| !neighbors.contains(n)).copied().map(Op::PutNeighbor));

    // Add routes last because the kernel rejects a next hop that is not yet reachable.
    let routes: BTreeSet<&Route> = observed.routes.iter().collect();
    for route in &plan.routes {
        // Routes outside the main table are not observed, but a link that is down has none.
        let is_missing = if route.settings.table.is_some() { !observed.info.up } else { !routes.contains(route) };
        // Nobody asked for a LAN's multicast route, so a container or a chained CNI plugin such as `sbr` may remove it.
        let is_required = !crate::multicast::is_lan_route(route) || is_unfinished(observed);
        if is_missing && is_required {
            ops.push(Op::AddRoute(route.clone()));
        }
    }
    ops
}

/// Deletes the routes, addresses and neighbors that are not in the plan, and resets changed sysctls.
fn revert_unplanned(plan: &LinkPlan, observed: &ObservedLink, ops: &mut Vec<Op>) {
    let routes: BTreeSet<&Route> = plan.routes.iter().collect();
    for route in &observed.routes {
        if !routes.contains(route) {
            ops.push(Op::DelRoute(route.clone()));
        }
    }

    for address in &observed.addresses {
        // Neighbor discovery needs an IPv6 link-local address, and before Linux 5.18, nothing shows that the kernel
        // has generated it.
        if !plan.addresses.contains(address) && !crate::is_link_local(address) {
            ops.push(Op::DelAddress(*address));
        }
    }

    let neighbors: BTreeSet<_> = plan.neighbors.iter().map(|neighbor| neighbor.address).collect();
    for neighbor in &observed.neighbors {
        if !neighbors.contains(&neighbor.address) {
            ops.push(Op::DelNeighbor(*neighbor));
        }
    }

    for desired in &plan.sysctls {
        let current =
            observed.sysctls.iter().find(|sysctl| sysctl.family == desired.family && sysctl.key == desired.key);
        if current.is_some_and(|current| current.value != desired.value) {
            ops.push(Op::SetSysctl(desired.clone()));
        }
    }
}

fn port_matches(port: &Port, observed: &ObservedLink) -> bool {
    observed.master.as_deref() == Some(port.bridge.as_str())
        && observed.port.as_ref().is_some_and(|observed| observed.is(port))
}

/// Returns whether an existing link has the planned type and type-specific settings.
fn same_kind(plan: &LinkKind, observed: &ObservedKind) -> bool {
    match (plan, observed) {
        (LinkKind::Macvlan(a), ObservedKind::Macvlan(b)) => a == b,
        (LinkKind::Ipvlan(a, f), ObservedKind::Ipvlan(b, g)) => a == b && f == g,
        (LinkKind::Vlan(a), ObservedKind::Vlan(b)) => a == b,
        (LinkKind::Vxlan(a), ObservedKind::Vxlan(b)) => a == b,
        (LinkKind::Wireguard { .. }, ObservedKind::Other(kind)) => plan.as_str() == kind,
        (LinkKind::Dummy, ObservedKind::Dummy)
        | (LinkKind::Bridge, ObservedKind::Bridge)
        | (LinkKind::Veth(_), ObservedKind::Veth) => true,
        _ => false,
    }
}
