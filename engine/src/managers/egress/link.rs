//! Creates and repairs the interface that connects an endpoint to the egress bridge.

use crate::Error;
use crate::context::Context;
use crate::managers::egress::EgressManager;
use crate::managers::egress::bridge::{ensure_egress_bridge, routes_inward};
use crate::place::place;
use kernel::{LinkRef, Netns};
use model::{Endpoint, Network};
use plan::{LinkPlan, ObservedLink, Op};
use std::net::IpAddr;

/// The least that IPv6 needs (RFC 8200 section 5).
const LEAST_MTU: u32 = 1280;

/// Makes an endpoint's second link what it must be, with its port on the gateway bridge.
pub(crate) fn repair_egress_link(
    manager: &EgressManager,
    cx: &Context,
    network: &Network,
    endpoint: &Endpoint,
) -> Result<(), Error> {
    if endpoint.egress.is_empty() {
        return Ok(());
    }
    ensure_egress_bridge(manager, cx, false)?;
    let here = place(&endpoint.attachment);
    let mut plan = plan::overlay::egress(network, endpoint, &endpoint.egress);
    let Some(port) = plan::overlay::egress_port(endpoint) else { return Ok(()) };
    let failed = || Error::kernel("set up egress for endpoint", &endpoint.name);
    let look = |place: &Netns, plan: &LinkPlan| {
        cx.kernel.observe(place, Some(&[plan.link.tag])).map(|mut seen| seen.pop()).map_err(failed())
    };
    let repair = |place: &Netns, plan: &LinkPlan, seen: Option<&ObservedLink>, ops: &[Op]| match ops {
        [] => Ok(seen.map(|link| LinkRef::from(&link.info))),
        ops => cx.kernel.apply(place, plan.link.tag, ops).map_err(failed()),
    };
    let seen = look(&here, &plan)?;
    if seen.is_none() {
        plan.link.mtu = egress_mtu(cx);
    }
    let link = repair(&here, &plan, seen.as_ref(), &plan::restore(&plan, seen.as_ref()))?;
    manager.links.lock().extend(link.map(|link| (endpoint.id.clone(), link)));
    // A port is as new as its link.
    let there = if seen.is_some() { look(&Netns::Host, &port)? } else { None };
    repair(&Netns::Host, &port, there.as_ref(), &plan::delta(&port, there.as_ref()))?;
    if seen.is_some() {
        return Ok(());
    }
    let inward: Vec<Op> = routes_inward(cx, endpoint).into_iter().map(Op::AddRoute).collect();
    cx.kernel.apply(&Netns::Host, plan::overlay::GATEWAY_TAG, &inward).map(drop).map_err(failed())
}

/// The largest packet that goes by the host's default route, in bytes.
fn egress_mtu(cx: &Context) -> Option<u32> {
    // Out of a block for documentation (RFC 5737): what the default route leads to.
    let anywhere = IpAddr::from([192, 0, 2, 1]);
    cx.kernel.route_to(anywhere).ok().flatten().map(|route| route.mtu).filter(|mtu| *mtu >= LEAST_MTU)
}
