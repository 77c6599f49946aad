//! An endpoint's links, whatever its driver: what they must be, how they are made, mended and removed. An operation
//! that depends on the driver asks for it here.

use crate::Error;
use crate::context::Context;
use crate::host::links::ADDRESS_IN_USE;
use crate::managers::overlay::links::{make_overlay_links, remove_overlay_links, remove_port};
use crate::managers::set::Managers;
use crate::persist::find_handoff;
use crate::place::place;
use kernel::{LinkRef, Netns, SandboxPath};
use model::{Endpoint, Handoff, Network};
use plan::{LinkTag, Op};
use std::time::Duration;

const PAUSE: Duration = Duration::from_millis(10);

/// Where an endpoint's link may be, besides the host's namespace.
pub(crate) fn whereabouts(cx: &Context, handoff: &Handoff) -> Vec<SandboxPath> {
    let known = handoff.attachment.iter().map(|a| SandboxPath { path: a.path.clone(), id: a.namespace.clone() });
    let named = handoff.sandbox.iter().filter_map(|path| {
        let id = cx.kernel.namespace(path).ok().filter(|id| *id != cx.this_host.namespace)?;
        Some(SandboxPath { path: path.clone(), id })
    });
    let mut all: Vec<_> = known.chain(named).collect();
    all.dedup();
    all
}

/// Deletes the link wherever it is.
fn remove_handoff_links(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    endpoint: &Endpoint,
    handoff: &Handoff,
) -> Result<(), kernel::Error> {
    let tag = LinkTag::of(endpoint.id.as_str());
    remove_port(&managers.overlay, cx, network, endpoint)?;
    for sandbox in whereabouts(cx, handoff) {
        cx.kernel.apply(&Netns::Sandbox(sandbox), tag, &[Op::DelLink])?;
    }
    cx.kernel.apply(&Netns::Host, tag, &[Op::DelLink]).map(drop)
}

/// Makes an endpoint's links. `claimed` returns when it may send from its addresses: before that, there is at most
/// a bare link. `patience`: how often a link is tried whose address another one has.
pub(crate) fn make_endpoint_links(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    endpoint: &Endpoint,
    patience: u32,
    claimed: impl FnOnce() -> Result<(), Error>,
) -> Result<Option<LinkRef>, Error> {
    if network.settings.driver.is_overlay() {
        return make_overlay_links(&managers.overlay, cx, network, endpoint, claimed);
    }
    claimed()?;
    make_link(cx, network, endpoint, patience)
}

fn make_link(cx: &Context, network: &Network, endpoint: &Endpoint, patience: u32) -> Result<Option<LinkRef>, Error> {
    let plan = plan::endpoint(network, endpoint);
    let (place, tag) = (place(&endpoint.attachment), plan.link.tag);
    let ops = plan::delta(&plan, None);
    let failed = |error| Error::kernel("attach to network", &network.name)(error);
    for attempt in 1.. {
        match cx.kernel.apply(&place, tag, &ops) {
            Err(error) if error.errno() == Some(ADDRESS_IN_USE) && attempt < patience => {
                cx.kernel.apply(&place, tag, &[Op::DelLink]).map_err(failed)?;
                std::thread::sleep(PAUSE);
            }
            made => return made.map_err(failed),
        }
    }
    Ok(None)
}

/// Removes an endpoint's links, wherever they are.
pub(crate) fn remove_endpoint_links(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    endpoint: &Endpoint,
) -> Result<(), Error> {
    managers.egress.release_ports(&endpoint.id);
    let failed = Error::kernel("detach endpoint", &endpoint.name);
    if let Some((_, endpoint, handoff)) = find_handoff(cx, &endpoint.id) {
        return remove_handoff_links(cx, managers, network, &endpoint, &handoff).map_err(failed);
    }
    if network.settings.driver.is_overlay() {
        return remove_overlay_links(cx, endpoint).map_err(failed);
    }
    let tag = LinkTag::of(endpoint.id.as_str());
    cx.kernel.apply(&place(&endpoint.attachment), tag, &[Op::DelLink]).map(drop).map_err(failed)
}

/// Whether an endpoint's path leads to a namespace of the right identity, and that has its link or is to have it.
pub(crate) fn has_its_link(cx: &Context, endpoint: &Endpoint) -> bool {
    // In this order, because an attach may end between the two.
    if cx.registry.lock().endpoints.is_changing(&endpoint.id) {
        return true;
    }
    let tag = plan::LinkTag::of(endpoint.id.as_str());
    match cx.kernel.observe(&place(&endpoint.attachment), Some(&[tag])) {
        Ok(seen) => !seen.is_empty(),
        // What can't be told is no end.
        Err(error) => !error.is_namespace_gone(),
    }
}
