//! Describes the host interfaces that belong on a map.

use std::collections::BTreeSet;
use std::net::IpAddr;

use model::view::ParentView;
use plan::{LinkInfo, ObservedKind};
use topology::Interface;

use crate::app::App;

/// Lists the NICs, bonds and VLANs, and any other interface that carries a network or the host's address `vtep`.
pub(super) fn list(app: &App, vtep: Option<IpAddr>) -> Vec<Interface> {
    // If the kernel cannot be read, the host's findings say so.
    let parents = app.engine.parents().unwrap_or_default();
    let links = app.managed.as_ref().and_then(|managed| managed.kernel.host_links().ok()).unwrap_or_default();
    let underlay =
        vtep.and_then(|vtep| parents.iter().find(|parent| parent.subnets.iter().any(|subnet| subnet.contains(&vtep))));

    let mut interfaces = Vec::new();
    let mut shown = BTreeSet::new();
    for parent in &parents {
        let is_underlay = underlay.is_some_and(|underlay| underlay.name == parent.name);
        let interface = describe(parent, &links, is_underlay);

        let is_used = is_underlay || !parent.networks.is_empty() || !parent.gateways.is_empty();
        if is_used || links.iter().any(|link| link.name == parent.name && link.is_nic()) {
            shown.insert(interface.name.clone());
            if let Some(lower) = &interface.lower {
                shown.insert(lower.clone());
            }
            if let Some(master) = &interface.master {
                shown.insert(master.clone());
            }
        }
        interfaces.push(interface);
    }

    interfaces.retain(|interface| shown.contains(&interface.name));
    interfaces
}

fn describe(parent: &ParentView, links: &[LinkInfo], is_underlay: bool) -> Interface {
    let name_of = |index: u32| Some(links.iter().find(|link| link.index == index)?.name.clone());
    let link = links.iter().find(|link| link.name == parent.name);
    let vlan = match link.map(|link| &link.kind) {
        Some(ObservedKind::Vlan(tag)) => Some(u16::from(tag.id)),
        _ => None,
    };

    Interface {
        name: parent.name.clone(),
        kind: if vlan.is_some() { "vlan".to_owned() } else { parent.kind.clone() },
        vlan,
        lower: link.filter(|link| vlan.is_some() && !link.lower_elsewhere).and_then(|link| name_of(link.lower?)),
        master: link.and_then(|link| name_of(link.master?)),
        up: parent.up,
        carrier: parent.carrier,
        mtu: parent.mtu,
        subnets: parent.subnets.clone(),
        underlay: is_underlay,
        findings: Vec::new(),
    }
}
