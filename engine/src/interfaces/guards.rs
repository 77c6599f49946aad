//! Finds and updates the [guard](plan::guard) of an endpoint.

use std::net::IpAddr;
use std::path::PathBuf;

use kernel::{Netns, SandboxPath};
use model::{Endpoint, EndpointId, Network};
use plan::LinkPlan;
use plan::guard::pairs;

use crate::Error;
use crate::context::Context;
use crate::port_filter::Segment;

/// Returns the mount path of an endpoint's guard, whether or not it has one.
pub(crate) fn guard_path(cx: &Context, endpoint: &EndpointId) -> PathBuf {
    cx.intents.path().join("netns").join(plan::guard::namespace_name(endpoint))
}

/// Returns the namespace of an endpoint's guard. Fails if it does not exist.
pub(crate) fn guard_netns(cx: &Context, endpoint: &EndpointId) -> Result<Netns, kernel::Error> {
    let path = guard_path(cx, endpoint);
    Ok(Netns::Overlay(SandboxPath { id: cx.kernel.namespace(&path)?, path }))
}

/// Returns the desired state of a guarded endpoint's interface, which cannot be created if the guard is missing.
pub(crate) fn guarded_plan(cx: &Context, network: &Network, endpoint: &Endpoint) -> LinkPlan {
    let path = guard_path(cx, &endpoint.id);
    let id = cx.kernel.namespace(&path).unwrap_or_default();
    plan::guard::endpoint(network, endpoint, (path, id), parent_mtu(cx, network))
}

/// Returns the desired state of a guard's uplink and port, or `None` if the endpoint has no guard.
pub(crate) fn guard_links(cx: &Context, network: &Network, endpoint: &Endpoint) -> Option<[LinkPlan; 2]> {
    if !endpoint.is_guarded(network) {
        return None;
    }
    plan::guard::links(network, endpoint, parent_mtu(cx, network))
}

fn parent_mtu(cx: &Context, network: &Network) -> Option<u32> {
    let parent = network.parent.as_ref()?;
    let link = cx.kernel.host_link(parent).ok()??;
    Some(link.mtu)
}

/// Lets an endpoint use the leased address `new` instead of `old`. Does nothing if it has no guard.
pub(crate) fn follow_leased_address(
    cx: &Context,
    endpoint: &Endpoint,
    old: Option<IpAddr>,
    new: Option<IpAddr>,
) -> Result<(), Error> {
    cx.filters
        .update_sources(&Segment::Guard(endpoint.id.clone()), pairs(endpoint, old), pairs(endpoint, new))
        .map_err(Error::kernel("update the guard of container", endpoint.display_name()))
}
