//! Overlays with `remote` or `group`, whose settings are typed on each host, and whose other end cannot be inspected.

use model::{Driver, Resolution};

use crate::capture::Leg;
use crate::report::{Cause, Step};

/// Replaces the advice for a LAN if `symptom` is the silence of an address beyond such a tunnel.
pub(super) fn instead_of(leg: &Leg<'_>, symptom: Step) -> Step {
    let is_silence = match symptom.cause {
        Some(Cause::NeighborUnreachable | Cause::GatewayUnreachable) => symptom.place.container.is_some(),
        Some(Cause::PacketLost) => symptom.place.host.is_none(),
        _ => false,
    };
    match advice(leg, &symptom) {
        Some((note, fix)) if is_silence => symptom.note(note).with_fix(fix),
        _ => symptom,
    }
}

/// Returns a note that describes the tunnel that the packet needs, and the settings on which both ends must agree.
fn advice(leg: &Leg<'_>, symptom: &Step) -> Option<(String, String)> {
    let destination = leg.flow.destination.ip();
    let endpoint = leg.from.endpoints.iter().find(|own| {
        symptom.place.endpoint_id.as_ref() == Some(&own.id)
            || own.addresses.iter().any(|address| address.contains(&destination))
    })?;
    if leg.to.endpoint().is_some_and(|other| other.host == endpoint.host) {
        return None;
    }

    let network = leg.cx.inventory.network(&endpoint.network_id)?;
    let Driver::Overlay { port, resolution, .. } = network.settings.driver else { return None };
    let (target, peer, path) = match resolution {
        Resolution::Store => return None,
        Resolution::Remote(remote) => (remote, "this host's address as its remote".to_owned(), "that port"),
        Resolution::Group(group) => (group, format!("group {group}"), "that port and multicast"),
    };
    let note = format!("Network {} sends it through a VXLAN tunnel to {target}", network.name);
    let fix = format!(
        "Check that the other end has VXLAN ID {} (vxlanid_list), UDP port {port}, {peer}, and the same subnet with \
         a different --ip-range. Then check that the address is in use there, and that the network in between passes \
         {path}",
        network.vni?
    );
    Some((note, fix))
}
