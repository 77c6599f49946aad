//! Lets managers configure an endpoint's sandbox before its first packet.

use model::{Endpoint, Network};
use plan::Op;

use crate::Error;
use crate::context::Context;
use crate::interfaces::sandbox;
use crate::interfaces::sandbox::SandboxLinks;
use crate::managers::SandboxNeed;
use crate::managers::set::Managers;

/// Returns the most urgent need of any manager.
pub(crate) fn sandbox_need(cx: &Context, managers: &Managers, network: &Network, endpoint: &Endpoint) -> SandboxNeed {
    managers.iter().map(|manager| manager.sandbox_need(cx, network, endpoint)).max().unwrap_or(SandboxNeed::None)
}

/// Configures the endpoint's sandbox, if any manager needs to. The caller must hold the endpoint's lock.
pub(crate) fn configure_sandbox(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    endpoint: &Endpoint,
) -> Result<(), Error> {
    if sandbox_need(cx, managers, network, endpoint) == SandboxNeed::None {
        return Ok(());
    }
    let Some(links) = sandbox::observe_sandbox(cx, endpoint)? else { return Ok(()) };
    configure_links(cx, managers, network, endpoint, &links)
}

/// Works like [`configure_sandbox`], with interfaces that the caller has read.
pub(crate) fn configure_links(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    endpoint: &Endpoint,
    links: &SandboxLinks,
) -> Result<(), Error> {
    managers.run_all(|manager| match manager.sandbox_need(cx, network, endpoint) {
        SandboxNeed::None => Ok(()),
        _ => manager.configure_sandbox(cx, network, endpoint, links),
    })
}

/// Returns how many of `ops` must be applied before the sandbox is configured: those that create the interface and
/// leave it down. Returns `None` if `ops` do not bring up an interface, or if no manager needs to configure it.
pub(crate) fn ops_before_configuration(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    endpoint: &Endpoint,
    ops: &[Op],
) -> Option<usize> {
    let position = ops.iter().position(|op| matches!(op, Op::SetUp { .. }))?;
    let is_needed = sandbox_need(cx, managers, network, endpoint) != SandboxNeed::None;
    is_needed.then_some(position)
}
