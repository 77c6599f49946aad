//! Formats link operations as iproute2 and sysctl commands for `--dry-run`.

use std::fmt::Display;

use model::LinkName;

use crate::object::{Link, LinkKind, LinkNameSpec, Op, Port, Route, VethPeer, Vxlan};

/// Returns shell commands equivalent to `ops`. `sandbox` is the namespace name, or `None` for the host namespace.
pub fn commands(ops: &[Op], link: &Link, sandbox: Option<&str>) -> Vec<String> {
    let name = new_name(&link.name, None);
    ops.iter().map(|op| command(op, &name, sandbox)).collect()
}

/// Returns the command that applies `op` to the link called `name`.
fn command(op: &Op, name: &str, sandbox: Option<&str>) -> String {
    let ip = match sandbox {
        Some(sandbox) => format!("ip -n {sandbox}"),
        None => "ip".to_owned(),
    };

    match op {
        Op::AddLink(link) => add_link(link, &new_name(&link.name, sandbox), sandbox),
        Op::SetSysctl(sysctl) | Op::SetNamespaceSysctl(sysctl) => {
            let name = if matches!(op, Op::SetSysctl(_)) { name } else { "all" };
            let key = format!("net.{}.{}.{}.{}", sysctl.family, sysctl.table(), name.replace('.', "/"), sysctl.key);
            let setting = format!("sysctl -w {key}={}", sysctl.value);
            match sandbox {
                Some(sandbox) => format!("ip netns exec {sandbox} {setting}"),
                None => setting,
            }
        }
        Op::SetMtu(mtu) => format!("{ip} link set {name} mtu {mtu}"),
        Op::SetPort(port) => set_port(port, &ip, name),
        Op::PutNeighbor(n) => format!("{ip} neigh replace {} lladdr {} dev {name}", n.address, n.mac),
        Op::DelNeighbor(n) => format!("{ip} neigh del {} dev {name}", n.address),
        Op::SetAlias(alias) => format!("{ip} link set {name} alias '{alias}'"),
        Op::Conceal(crate::Concealment::Endpoint) => format!("# a tc filter blocks DHCP clients on {name}"),
        Op::Conceal(_) => format!("{ip} link set {name} mode dormant state dormant"),
        Op::Hold => format!("{ip} link set {name} protodown on type macvlan mode source"),
        Op::Release(mode) => format!("{ip} link set {name} protodown off type macvlan mode {mode}"),
        Op::SetUp { alias } => format!("{ip} link set {name} alias '{alias}' up"),
        Op::AddAddress { address, dad } => {
            let flags = if address.addr().is_ipv6() && !dad { " nodad" } else { "" };
            let broadcast = if address.addr().is_ipv4() && address.prefix_len() < 31 { " brd +" } else { "" };
            format!("{ip} addr add {address}{broadcast} dev {name}{flags}")
        }
        Op::DelAddress(address) => format!("{ip} addr del {address} dev {name}"),
        Op::AddRoute(route) => format!("{ip} route add {}", route_args(route, name)),
        Op::DelRoute(route) => format!("{ip} route del {}", route_args(route, name)),
        Op::AddNamespaceRoute(route) => format!("{ip} route add {route}"),
        Op::DelNamespaceRoute(route) => format!("{ip} route del {route}"),
        Op::PutRoute(link, route) => format!("{ip} route replace {}", route_args(route, &format!("if{link}"))),
        Op::AddRule(rule) => format!("{ip} rule add {rule}"),
        Op::DelRule(rule) => format!("{ip} rule del {rule}"),
        Op::DelLink => format!("{ip} link del {name}"),
    }
}

/// Returns the name to pass to `ip link add`.
///
/// Sandboxes use a `%d` pattern because kernels before about 6.15 reject `eth0` if the host also has one
/// (`__rtnl_newlink` in rtnetlink.c).
fn new_name(name: &LinkNameSpec, sandbox: Option<&str>) -> String {
    match (name, sandbox) {
        (LinkNameSpec::Exact(name), _) => name.to_string(),
        (LinkNameSpec::Numbered(prefix), Some(_)) => format!("{prefix}%d"),
        (LinkNameSpec::Numbered(prefix), None) => format!("{prefix}0"),
    }
}

fn add_link(link: &Link, name: &str, sandbox: Option<&str>) -> String {
    let mut args = vec!["ip".to_owned()];
    if let Some((path, _)) = &link.origin
        && let Some(origin) = path.file_name()
    {
        args.push(format!("-n {}", origin.display()));
    }
    args.push("link add".into());

    // VXLAN specifies its underlying device with `dev` instead of `link`.
    if let Some(lower) = &link.lower
        && !matches!(link.kind, LinkKind::Vxlan(_))
    {
        args.push(format!("link {lower}"));
    }
    args.push(format!("name {name}"));
    push_optional(&mut args, "address", link.mac);
    push_optional(&mut args, "mtu", link.mtu);
    args.push(format!("group {}", link.tag.0));
    push_optional(&mut args, "netns", sandbox);

    args.push(format!("type {}", link.kind.as_str()));
    match &link.kind {
        LinkKind::Macvlan(mode) => args.push(format!("mode {mode}")),
        LinkKind::Ipvlan(mode, flag) => args.push(format!("mode {mode} {flag}")),
        LinkKind::Vlan(tag) => args.push(format!("protocol {} id {}", tag.protocol, tag.id)),
        LinkKind::Dummy | LinkKind::Bridge | LinkKind::Veth(None) | LinkKind::Wireguard { .. } => {}
        LinkKind::Vxlan(vxlan) => args.push(vxlan_args(vxlan, link.lower.as_ref())),
        LinkKind::Veth(Some(peer)) => args.push(peer_args(peer)),
    }

    let queue = link.broadcast_queue.unwrap_or_default();
    push_optional(&mut args, "bcqueuelen", queue.length);
    push_optional(&mut args, "bclim", queue.cutoff);
    args.join(" ")
}

fn vxlan_args(vxlan: &Vxlan, lower: Option<&LinkName>) -> String {
    let mut args = vec![format!("id {} dstport {}", vxlan.vni, vxlan.port)];
    push_optional(&mut args, "local", vxlan.local);
    if let Some(remote) = vxlan.remote {
        args.push(format!("{} {remote}", if remote.is_multicast() { "group" } else { "remote" }));
    }
    push_optional(&mut args, "dev", lower);

    args.push(if vxlan.learning { "learning".into() } else { "nolearning".into() });
    if vxlan.proxy {
        args.push("proxy".into());
    }
    if vxlan.misses {
        args.push("l2miss l3miss".into());
    }
    args.join(" ")
}

fn peer_args(peer: &VethPeer) -> String {
    let name = new_name(&peer.name, None);
    let mut args = vec![format!("peer name {name} group {}", peer.tag.0)];
    push_optional(&mut args, "netns", peer.netns.as_ref().map(|(path, _)| path.display()));
    args.join(" ")
}

fn set_port(port: &Port, ip: &str, name: &str) -> String {
    let set = format!("{ip} link set {name} master {}", port.bridge);
    let on_off = |on| if on { "on" } else { "off" };
    let flags = format!(
        "{ip} link set {name} type bridge_slave isolated {} learning {} flood {} locked {}",
        on_off(port.isolated),
        on_off(port.learns()),
        on_off(port.floods()),
        on_off(port.station.is_some())
    );

    let bridge = ip.replacen("ip", "bridge", 1);
    match port.station {
        Some(mac) => {
            let mut commands = vec![set, format!("{bridge} fdb replace {mac} dev {name} master static sticky")];
            for neighbor in port.neighbors() {
                commands.push(format!("{ip} neigh replace {} lladdr {mac} dev {}", neighbor.address, port.bridge));
            }
            commands.push(flags);
            commands.join(" && ")
        }
        None if port.multicast_router => format!("{set} && {flags} mcast_router 2"),
        None => format!("{set} && {flags}"),
    }
}

fn route_args(route: &Route, link: &str) -> String {
    let destination = if route.destination.prefix_len() > 0 {
        route.destination.to_string()
    } else if route.destination.addr().is_ipv6() {
        "::/0".into()
    } else {
        "default".into()
    };

    let mut args = vec![destination];
    push_optional(&mut args, "via", route.via);
    args.push(format!("dev {link}"));
    push_optional(&mut args, "src", route.source);
    push_optional(&mut args, "metric", route.metric);
    push_optional(&mut args, "table", route.settings.table);
    push_optional(&mut args, "mtu", route.settings.mtu);
    push_optional(&mut args, "advmss", route.settings.advmss);
    args.join(" ")
}

/// Appends a keyword and its value, if there is a value.
fn push_optional(args: &mut Vec<String>, keyword: &str, value: Option<impl Display>) {
    if let Some(value) = value {
        args.push(format!("{keyword} {value}"));
    }
}
