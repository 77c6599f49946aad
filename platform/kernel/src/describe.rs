//! Formats operations for error messages.

use std::fmt::Write;

use plan::{Link, LinkKind, Op, PeerEntry, PeerOp, Route};

fn link(link: &Link) -> String {
    let name = link.name.pattern();
    let kind = match &link.kind {
        LinkKind::Vxlan(vxlan) => format!("vxlan {} port {}", vxlan.vni, vxlan.port),
        LinkKind::Veth(Some(peer)) => format!("veth with peer {}", peer.name.pattern()),
        kind => kind.as_str().to_owned(),
    };

    match &link.lower {
        Some(lower) => format!("link add {name} ({kind} on {lower})"),
        None => format!("link add {name} ({kind})"),
    }
}

fn route(verb: &str, route: &Route, name: &str) -> String {
    let mut text = format!("route {verb} {}", route.destination);
    // Writing to a String cannot fail.
    if let Some(via) = route.via {
        let _ = write!(text, " via {via}");
    }
    let _ = write!(text, " dev {name}");
    if let Some(source) = route.source {
        let _ = write!(text, " src {source}");
    }
    text
}

/// Formats `op` on the link `name` in the syntax of ip(8).
pub(crate) fn op(op: &Op, name: &str) -> String {
    match op {
        Op::AddLink(new) => link(new),
        Op::SetSysctl(sysctl) => {
            format!("sysctl net.{}.{}.{name}.{}={}", sysctl.family, sysctl.table(), sysctl.key, sysctl.value)
        }
        Op::SetNamespaceSysctl(sysctl) => {
            format!("sysctl net.{}.conf.all.{}={}", sysctl.family, sysctl.key, sysctl.value)
        }
        Op::SetMtu(mtu) => format!("link set {name} mtu {mtu}"),
        Op::SetPort(port) => format!("link set {name} master {}", port.bridge),
        Op::PutNeighbor(n) => format!("neigh replace {} lladdr {} dev {name}", n.address, n.mac),
        Op::DelNeighbor(n) => format!("neigh del {} dev {name}", n.address),
        Op::SetAlias(alias) => format!("link set {name} alias '{alias}'"),
        Op::Conceal(_) => format!("link set {name} mode dormant"),
        Op::Hold => format!("link set {name} protodown on"),
        Op::Release(_) => format!("link set {name} protodown off"),
        Op::SetUp { .. } => format!("link set {name} up"),
        Op::AddAddress { address, .. } => format!("address add {address} dev {name}"),
        Op::DelAddress(address) => format!("address del {address} dev {name}"),
        Op::AddRoute(desired) => route("add", desired, name),
        Op::DelRoute(desired) => route("del", desired, name),
        Op::AddNamespaceRoute(route) => format!("route add {route}"),
        Op::DelNamespaceRoute(route) => format!("route del {route}"),
        Op::PutRoute(link, desired) => route("replace", desired, &format!("if{link}")),
        Op::AddRule(rule) => format!("rule add {rule}"),
        Op::DelRule(rule) => format!("rule del {rule}"),
        Op::DelLink => format!("link del {name}"),
    }
}

/// Formats a neighbor or FDB change in the syntax of ip(8) and bridge(8).
pub(crate) fn peer_op(op: &PeerOp) -> String {
    let (verb, entry) = match op {
        PeerOp::Put(entry) => ("replace", entry),
        PeerOp::Delete(entry) => ("del", entry),
    };

    match entry {
        PeerEntry::Neighbor { link, address, mac } => format!("neigh {verb} {address} lladdr {mac} dev {link}"),
        PeerEntry::Fdb { link, mac, vtep } => format!("fdb {verb} {mac} dev {link} dst {vtep}"),
    }
}

/// Returns the kernel module that provides a link kind (module alias `rtnl-link-KIND`).
pub(crate) fn module(kind: &str) -> &str {
    match kind {
        "vlan" => "8021q",
        "bond" => "bonding",
        other => other,
    }
}
