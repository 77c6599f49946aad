//! Describes the interfaces of the calling thread's namespace.

use std::io;

use explain::observation::{Link, Port, Space};
use ipnet::IpNet;
use kernel::{Namespace, inspect};
use model::{IpvlanFlag, MacvlanMode};
use plan::ObservedKind;

/// Lists the interfaces, without `lower` and the sysctls. `dropped` is the counters' total.
pub(crate) fn list() -> io::Result<Vec<Link>> {
    let addresses = inspect::addresses()?;
    Ok(inspect::links()?.iter().map(|link| describe(link, &addresses)).collect())
}

/// Like [`list`], but also resolves `lower` among the `watched` namespaces, of which this one is `own`.
pub(crate) fn list_connected(own: &Space, watched: &[(Space, Namespace)]) -> io::Result<Vec<Link>> {
    // The listing assigns the IDs, so it must come first.
    let links = inspect::links()?;
    let addresses = inspect::addresses()?;
    let mut spaces = vec![(None, own)];
    for (space, namespace) in watched {
        if let Some(id) = inspect::namespace_id(namespace)? {
            spaces.push((Some(id), space));
        }
    }

    let mut connected = Vec::new();
    for found in &links {
        let mut link = describe(found, &addresses);
        if matches!(link.kind.as_str(), "veth" | "vlan" | "macvlan" | "ipvlan" | "vxlan")
            && let Some(&(_, space)) = spaces.iter().find(|(id, _)| *id == found.lower_namespace)
        {
            link.lower = Some((space.clone(), found.info.lower.unwrap_or(0)));
        }
        connected.push(link);
    }
    Ok(connected)
}

fn describe(link: &inspect::Link, addresses: &[(u32, IpNet)]) -> Link {
    let info = &link.info;
    Link {
        index: info.index,
        name: info.name.clone(),
        kind: kind_name(&info.kind).to_owned(),
        up: info.up,
        carrier: info.carrier,
        no_arp: link.no_arp,
        xdp: link.xdp,
        mtu: info.mtu,
        mac: info.mac,
        addresses: addresses.iter().filter(|(index, _)| *index == info.index).map(|(_, own)| *own).collect(),
        master: info.master,
        port: link.port.as_ref().map(|port| Port { forwarding: !port.blocked, isolated: port.isolated }),
        vlan: if let ObservedKind::Vlan(tag) = &info.kind { Some(tag.id.get()) } else { None },
        vxlan: if let ObservedKind::Vxlan(vxlan) = &info.kind { Some((vxlan.vni.get(), vxlan.port)) } else { None },
        isolation: isolation(&info.kind).map(String::from),
        dropped: link.dropped,
        ..Link::default()
    }
}

fn kind_name(kind: &ObservedKind) -> &str {
    match kind {
        ObservedKind::Physical => "",
        ObservedKind::Loopback => "loopback",
        ObservedKind::Macvlan(_) => "macvlan",
        ObservedKind::Ipvlan(..) => "ipvlan",
        ObservedKind::Vlan(_) => "vlan",
        ObservedKind::Dummy => "dummy",
        ObservedKind::Bridge => "bridge",
        ObservedKind::Vxlan(_) => "vxlan",
        ObservedKind::Veth => "veth",
        ObservedKind::Other(name) => name,
    }
}

fn isolation(kind: &ObservedKind) -> Option<&'static str> {
    match kind {
        ObservedKind::Macvlan(MacvlanMode::Private) | ObservedKind::Ipvlan(_, IpvlanFlag::Private) => Some("private"),
        ObservedKind::Macvlan(MacvlanMode::Vepa) | ObservedKind::Ipvlan(_, IpvlanFlag::Vepa) => Some("vepa"),
        ObservedKind::Macvlan(MacvlanMode::Source) => Some("source"),
        _ => None,
    }
}
