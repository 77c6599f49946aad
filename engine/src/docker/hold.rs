//! Keeps a Docker container's packets from passing until its sandbox is configured.
//!
//! Docker moves the link itself, which removes its queuing disciplines and netdev chains. Before version 28, the
//! namespace does not even exist during `Join`, and no callback comes between the move and the start of the process.
//! A macvlan link is therefore handed over blocked ([`Op::Hold`]), and released once the managers have run.

use std::time::{Duration, Instant};

use kernel::LinkRef;
use model::{Driver, Endpoint, ErrorCode, MacvlanMode, Network};
use plan::{LinkInfo, LinkTag, ObservedKind, Op};

use crate::context::Context;
use crate::interfaces::sandbox::SandboxLinks;
use crate::interfaces::{links, sandbox};
use crate::managers::set::Managers;
use crate::managers::{SandboxNeed, sandbox_setup};
use crate::registry::endpoints::HandoffProgress;
use crate::{Error, persist};

const POLL_INTERVAL: Duration = Duration::from_millis(4);
/// How long Docker may take to bring up a link that it has moved. It typically takes 20 ms.
pub(super) const UP_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the mode of the network's links, if they can be held.
fn holdable_mode(network: &Network) -> Option<MacvlanMode> {
    match network.settings.driver {
        Driver::Macvlan { mode } if mode != MacvlanMode::Passthru => Some(mode),
        _ => None,
    }
}

/// Returns the operation that releases `link`, if it may be held.
fn release_op(network: &Network, link: &LinkInfo) -> Option<Op> {
    let mode = holdable_mode(network)?;
    let is_held =
        link.kind == ObservedKind::Macvlan(MacvlanMode::Source) && (mode != MacvlanMode::Source || !link.carrier);
    is_held.then_some(Op::Release(mode))
}

fn has_sandbox(cx: &Context, endpoint: &Endpoint) -> bool {
    let Some((_, _, handoff)) = persist::find_handoff(cx, &endpoint.id) else { return false };
    !sandbox::candidate_sandboxes(cx, &handoff).is_empty()
}

/// Runs the managers for a handoff that was just staged, and returns the operation that holds its link, if needed.
pub(super) fn prepare_join(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    endpoint: &Endpoint,
) -> Result<Option<Op>, Error> {
    let must_hold = sandbox_setup::sandbox_need(cx, managers, network, endpoint) == SandboxNeed::Hold;
    let is_held = must_hold && holdable_mode(network).is_some();
    if must_hold && !is_held && !has_sandbox(cx, endpoint) {
        let message = format!(
            "cannot enforce network policy on network {} before the container's first packet, because Docker has not \
             created its namespace and this type of interface cannot be blocked; hint: upgrade to Docker 28, or start \
             the container first and then run `docker network connect`",
            network.name
        );
        return Err(Error::Conflict(ErrorCode::Unsupported, message));
    }

    managers.policy.protect_on_join(cx, network, endpoint)?;
    let progress = HandoffProgress { is_held, ..HandoffProgress::default() };
    cx.registry.lock().endpoints.set_handoff_progress(&endpoint.id, progress);
    Ok(is_held.then_some(Op::Hold))
}

/// Configures the sandbox into which Docker has moved `link`, and then releases the link. Waits up to `timeout` for
/// Docker to bring it up.
pub(super) fn configure_moved_link(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    endpoint: &Endpoint,
    link: &LinkInfo,
    timeout: Duration,
) -> Result<(), Error> {
    let release = release_op(network, link);
    if release.is_none() && sandbox_setup::sandbox_need(cx, managers, network, endpoint) == SandboxNeed::None {
        return Ok(());
    }

    let Some(links) = await_final_name(cx, endpoint, timeout)? else { return Ok(()) };
    let egress_port = links.docker_egress.as_ref().map(|egress| egress.port.index);
    let is_held = release.is_some();
    let needs_announcement = !is_held && cx.registry.lock().endpoints.handoff_progress(&endpoint.id).needs_announcement;
    let progress = HandoffProgress { is_held, is_configured: true, egress_port, needs_announcement };
    cx.registry.lock().endpoints.set_handoff_progress(&endpoint.id, progress);
    sandbox_setup::configure_links(cx, managers, network, endpoint, &links)?;

    if let Some(release) = release {
        let released = cx.kernel.apply(&links.netns, LinkTag::of(endpoint.id.as_str()), &[release]);
        released.map_err(Error::kernel("unblock the interface of container", endpoint.display_name()))?;
        // The earlier announcements were dropped.
        links::announce(cx, network, endpoint, &LinkRef::from(&links.link));
    }
    Ok(())
}

/// Reads the sandbox once Docker has renamed the link and brought it up.
fn await_final_name(cx: &Context, endpoint: &Endpoint, timeout: Duration) -> Result<Option<SandboxLinks>, Error> {
    let deadline = Instant::now() + timeout;
    loop {
        match sandbox::observe_sandbox(cx, endpoint)? {
            Some(links) if !links.link.up && Instant::now() < deadline => {
                std::thread::sleep(POLL_INTERVAL);
                cx.readings.invalidate(&endpoint.attachment.namespace);
            }
            links => return Ok(links.filter(|links| links.link.name != links::staged_link_name(&endpoint.id))),
        }
    }
}
