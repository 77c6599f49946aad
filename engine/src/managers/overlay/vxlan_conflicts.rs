//! Explains why the kernel rejected an overlay's VXLAN interface.

use model::ErrorCode;
use plan::{LinkInfo, LinkKind, LinkPlan, ObservedKind, Vxlan};

use crate::Error;
use crate::context::Context;

/// Converts `EADDRINUSE` on a VXLAN interface into an error that names the likely owner of the UDP port.
pub(super) fn port_in_use_error(cx: &Context, plan: &LinkPlan, error: &kernel::Error) -> Option<Error> {
    let LinkKind::Vxlan(vxlan) = &plan.link.kind else { return None };
    if !error.is_address_in_use() {
        return None;
    }

    let links = cx.kernel.host_links().unwrap_or_default();
    let names: Vec<&str> =
        links.iter().filter(|link| may_use_port(link, vxlan.port)).map(|link| link.name.as_str()).collect();
    let owner = if names.is_empty() {
        format!("another process (see `ss -lunp 'sport = {}'`)", vxlan.port)
    } else {
        format!("another VXLAN interface ({})", names.join(", "))
    };

    Some(Error::Conflict(
        ErrorCode::PortInUse,
        format!(
            "VXLAN port {port}/udp is already in use by {owner}; hint: create the network with a different port, \
             for example -o vxlan_port={}",
            vxlan.port.wrapping_add(1).max(1024),
            port = vxlan.port,
        ),
    ))
}

/// Returns an error that names the host interface which already has the overlay's VNI and port, if there is one.
pub(super) fn vni_in_use_error(cx: &Context, plan: &LinkPlan, error: &kernel::Error) -> Option<Error> {
    let LinkKind::Vxlan(vxlan) = &plan.link.kind else { return None };
    if !error.is_busy() {
        return None;
    }

    let links = cx.kernel.host_links().ok()?;
    let name = &links.iter().find(|link| has_same_vni_and_port(link, vxlan))?.name;
    Some(Error::Conflict(
        ErrorCode::VniInUse,
        format!(
            "VNI {} is already in use by interface {name}; hint: remove that interface, or create the network with a \
             different VNI (-o vxlanid_list=VNI)",
            vxlan.vni
        ),
    ))
}

fn may_use_port(link: &LinkInfo, port: u16) -> bool {
    match &link.kind {
        ObservedKind::Vxlan(other) => other.port == port,
        ObservedKind::Other(kind) => kind == "vxlan" || kind == "geneve",
        _ => false,
    }
}

fn has_same_vni_and_port(link: &LinkInfo, vxlan: &Vxlan) -> bool {
    matches!(&link.kind, ObservedKind::Vxlan(other) if other.vni == vxlan.vni && other.port == vxlan.port)
}
