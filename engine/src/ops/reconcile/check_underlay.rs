//! Reports a host that is cut off from the others by its own interface.

use model::view::Finding;
use model::{FindingCode, Subject};
use plan::LinkInfo;

use crate::context::Context;

/// Reports that this host's underlay address is missing, or that its interface is down or has no carrier.
pub(super) fn disconnected(cx: &Context) -> Option<Finding> {
    let local = cx.this_host.address().local.filter(|local| !local.is_loopback())?;
    let addresses = cx.kernel.host_addresses(None).ok()?;
    let Some(address) = addresses.iter().find(|own| own.address.addr() == local) else {
        // A remembered MTU shows that the address was assigned before.
        cx.config.last_underlay_mtu?;
        let hint = "bring up its interface, or choose another address with the daemon's --advertise setting";
        let problem = format!("{local} is on no interface, so this host cannot reach other hosts; hint: {hint}");
        return Some(Finding::new(FindingCode::UnderlayDown, Subject::Host, &cx.this_host.name, problem));
    };

    let LinkInfo { name, up, carrier, .. } = cx.kernel.host_link_by_index(address.link).ok()??;
    let (state, hint) = if !up {
        ("is down", format!("run `ip link set {name} up`"))
    } else if !carrier {
        ("has no carrier", "check the cable and the switch port".to_owned())
    } else {
        return None;
    };
    let problem = format!("interface {name} {state}, so this host cannot reach other hosts; hint: {hint}");
    Some(Finding::new(FindingCode::UnderlayDown, Subject::Link, name, problem))
}
