//! Creates, finds and removes an endpoint's links, hiding the differences between drivers.

use std::time::Duration;

use kernel::{LinkRef, Netns, SandboxPath};
use model::{Endpoint, Handoff, Network};
use plan::{LinkNameSpec, LinkTag, Op};

use crate::context::Context;
use crate::interfaces::links::ADDRESS_IN_USE;
use crate::interfaces::{guards, links, namespaces, sandbox};
use crate::managers::set::Managers;
use crate::managers::{overlay, sandbox_setup};
use crate::{Error, persist};

const RETRY_DELAY: Duration = Duration::from_millis(10);

/// Deletes a handoff's link from the host and from every sandbox that may contain it.
fn remove_handoff_links(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    endpoint: &Endpoint,
    handoff: &Handoff,
) -> Result<(), kernel::Error> {
    let tag = LinkTag::of(endpoint.id.as_str());
    managers.overlay.remove_port(cx, network, endpoint)?;
    if !endpoint.egress.is_empty() {
        cx.kernel.apply(&Netns::Host, plan::overlay::egress_tag(endpoint), &[Op::DelLink])?;
    }
    for sandbox in sandbox::candidate_sandboxes(cx, handoff) {
        cx.kernel.apply(&Netns::Sandbox(sandbox), tag, &[Op::DelLink])?;
    }

    // Searching by tag would list every host interface, and the runtime restores the name when it returns the link.
    if links::staged_link(cx, &endpoint.id)?.is_some() {
        cx.kernel.apply(&Netns::Host, tag, &[Op::DelLink])?;
    }
    Ok(())
}

/// Creates an endpoint's links.
///
/// `await_claims` must block until the address claims are committed. No link can send before it returns. `max_attempts`
/// limits the attempts while the kernel reports that the address is in use.
pub(crate) fn create_endpoint_links(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    endpoint: &Endpoint,
    max_attempts: u32,
    await_claims: impl FnOnce() -> Result<(), Error>,
) -> Result<Option<LinkRef>, Error> {
    if network.settings.driver.is_overlay() {
        let link = managers.overlay.create_links(cx, network, endpoint, await_claims)?;
        sandbox_setup::configure_sandbox(cx, managers, network, endpoint)?;
        return Ok(link);
    }

    await_claims()?;
    create_link(cx, managers, network, endpoint, max_attempts)
}

fn create_link(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    endpoint: &Endpoint,
    max_attempts: u32,
) -> Result<Option<LinkRef>, Error> {
    let plan = overlay::endpoint_links::endpoint_plan(cx, network, endpoint, None);
    let netns = namespaces::netns_of(&endpoint.attachment);
    let tag = plan.link.tag;
    let mut ops = plan::delta(&plan, None);
    let total = ops.len();
    let failed = Error::kernel("attach to network", &network.name);

    if endpoint.is_guarded(network) && !ops.is_empty() {
        // The veth pair has no carrier until its peer is up.
        cx.kernel.apply(&netns, tag, &[ops.remove(0)]).map_err(&failed)?;
        managers.guard.converge(cx, network, endpoint)?;
    }

    let pause = sandbox_setup::ops_before_configuration(cx, managers, network, endpoint, &ops);
    let (first, rest) = ops.split_at(pause.unwrap_or(ops.len()));
    for attempt in 1.. {
        // The caller finds the failed operation by its position in the whole plan.
        let mut result = cx.kernel.apply(&netns, tag, first).map_err(|error| error.after_steps(total - ops.len()));
        if result.is_ok() && !rest.is_empty() {
            sandbox_setup::configure_sandbox(cx, managers, network, endpoint)?;
            result = cx.kernel.apply(&netns, tag, rest).map_err(|error| error.after_steps(total - rest.len()));
        }
        match result {
            Err(error) if error.errno() == Some(ADDRESS_IN_USE) && attempt < max_attempts => {
                cx.kernel.apply(&netns, tag, &[Op::DelLink]).map_err(&failed)?;
                std::thread::sleep(RETRY_DELAY);
            }
            result => return result.map_err(&failed),
        }
    }
    Ok(None)
}

/// Makes the `ops` that recreate a macvlan or ipvlan link use its previous name, if the kernel had chosen that.
///
/// A sandbox can lose several links at once. If the daemon has not seen this one, they get the free names in the order
/// in which they were attached.
pub(crate) fn restore_link_name(cx: &Context, network: &Network, endpoint: &Endpoint, ops: &mut [Op]) {
    if network.settings.driver.is_overlay() {
        return;
    }
    let Some(Op::AddLink(link)) = ops.first_mut() else { return };
    let LinkNameSpec::Numbered(prefix) = link.name.clone() else { return };
    let Ok(present) = cx.kernel.observe(&namespaces::netns_of(&endpoint.attachment), None) else { return };
    let is_free = |name: &String| present.iter().all(|link| link.info.name != *name);

    let registry = cx.registry.lock();
    let siblings = registry.endpoints.inside(&endpoint.attachment.namespace);
    let earlier = siblings
        .iter()
        .filter(|sibling| sibling.created < endpoint.created)
        .filter(|sibling| !present.iter().any(|link| link.info.has_tag(LinkTag::of(sibling.id.as_str()))))
        .count();

    let seen = registry.endpoints.link(&endpoint.id).map(|link| link.name.clone());
    let seen = seen.filter(|name| is_free(name) && *name != links::staged_link_name(&endpoint.id));
    let name = seen.or_else(|| (0..u16::MAX).map(|n| format!("{prefix}{n}")).filter(is_free).nth(earlier));
    if let Some(name) = name.and_then(|name| name.parse().ok()) {
        link.name = LinkNameSpec::Exact(name);
    }
}

/// Removes an endpoint's links, wherever they are.
pub(crate) fn remove_endpoint_links(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    endpoint: &Endpoint,
) -> Result<(), Error> {
    managers.stats.record_departure(cx, network, endpoint);
    managers.egress.release_ports(&endpoint.id);

    let failed = Error::kernel("detach container", endpoint.display_name());
    if endpoint.is_guarded(network) {
        // This also deletes the other end of the veth pair, wherever it is.
        return cx.kernel.remove_namespace(&guards::guard_path(cx, &endpoint.id)).map_err(failed);
    }
    if let Some((_, endpoint, handoff)) = persist::find_handoff(cx, &endpoint.id) {
        return remove_handoff_links(cx, managers, network, &endpoint, &handoff).map_err(failed);
    }
    if network.settings.driver.is_overlay() && endpoint.has_user_namespace() {
        return remove_ports(cx, network, endpoint).map_err(failed);
    }
    if network.settings.driver.is_overlay() {
        return overlay::endpoint_links::remove_overlay_links(cx, endpoint).map_err(failed);
    }

    let tag = LinkTag::of(endpoint.id.as_str());
    cx.kernel.apply(&namespaces::netns_of(&endpoint.attachment), tag, &[Op::DelLink]).map(drop).map_err(failed)
}

/// Deletes an overlay endpoint's veth pairs at their bridge ports, because its user can hide or move the other ends.
fn remove_ports(cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), kernel::Error> {
    if !endpoint.egress.is_empty() {
        cx.kernel.apply(&Netns::Host, plan::overlay::egress_tag(endpoint), &[Op::DelLink])?;
    }

    let path = namespaces::namespace_path(cx, network);
    let id = match cx.kernel.namespace(&path) {
        Err(_) if !path.exists() => return Ok(()),
        id => id?,
    };
    let overlay = Netns::Overlay(SandboxPath { path, id });
    cx.kernel.apply(&overlay, LinkTag::of(endpoint.id.as_str()), &[Op::DelLink])?;
    Ok(())
}

/// Returns whether the endpoint's namespace exists and contains its link. Also returns `true` during an attach or
/// detach.
pub(crate) fn endpoint_has_link(cx: &Context, endpoint: &Endpoint) -> bool {
    // Check the phase before the kernel, because an attach may finish between the two checks.
    if cx.registry.lock().endpoints.is_changing(&endpoint.id) {
        return true;
    }

    match sandbox::observe_endpoint(cx, endpoint) {
        Ok(links) => !links.is_empty(),
        // If the lookup fails for another reason, assume that the link still exists.
        Err(error) => !error.is_namespace_gone(),
    }
}
