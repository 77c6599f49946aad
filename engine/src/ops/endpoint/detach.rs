//! Detaches endpoints. See [`crate::ops::endpoint::teardown`] for the order in which resources are removed.

use crate::Error;
use crate::caller::Caller;
use crate::context::Context;
use crate::events::EventKind;
use crate::intent::Intent;
use crate::managers::overlay::gossip::broadcast_endpoint;
use crate::managers::set::Managers;
use crate::netns::netns_of;
use crate::ops::endpoint::permission::authorize_target;
use crate::ops::endpoint::target::find_endpoint;
use crate::ops::endpoint::teardown::teardown_endpoint;
use crate::ops::orphans::refresh_unknown_links;
use crate::ops::view::objects::endpoint_view;
use crate::persist::handoff_stage;
use crate::registry::phase::Phase;
use kernel::Netns;
use model::request::Target;
use model::view::EndpointView;
use model::{Endpoint, EndpointId, Stage};

/// Detaches each of `endpoints` whose namespace no longer exists.
pub(crate) fn detach_stale(cx: &Context, managers: &Managers, endpoints: Vec<Endpoint>) -> Result<(), Error> {
    refresh_unknown_links(cx);
    for endpoint in endpoints {
        let Netns::Sandbox(at) = netns_of(&endpoint.attachment) else { continue };
        // If the lookup fails, assume that the namespace still exists.
        if matches!(cx.kernel.sandbox_exists(&at), Ok(false)) {
            lock_and_detach(cx, managers, &endpoint.id)?;
        }
    }
    Ok(())
}

/// Detaches a namespace from a network.
pub(crate) fn disconnect_for(
    cx: &Context,
    managers: &Managers,
    caller: Caller,
    network: &str,
    target: &Target,
) -> Result<EndpointView, Error> {
    let id = find_endpoint(cx, network, target)?;
    let _guard = cx.locks.endpoint(&id);
    let attachment = cx.registry.lock().endpoints.get(&id).map(|endpoint| endpoint.attachment.clone());
    attachment.iter().try_for_each(|at| authorize_target(cx, caller, at))?;
    let view = endpoint_view(cx, managers, &id)?;
    detach(cx, managers, &id)?;
    Ok(view)
}

/// Takes an endpoint's lock and calls [`detach`].
pub(crate) fn lock_and_detach(cx: &Context, managers: &Managers, id: &EndpointId) -> Result<(), Error> {
    let _guard = cx.locks.endpoint(id);
    detach(cx, managers, id)
}

/// Removes an endpoint if it exists. The caller must hold the endpoint's lock.
pub(crate) fn detach(cx: &Context, managers: &Managers, id: &EndpointId) -> Result<(), Error> {
    let mut registry = cx.registry.lock();
    let Some((network, endpoint)) = registry.endpoint_with_network(id) else { return Ok(()) };
    registry.endpoints.enter(id, Phase::Removing);
    drop(registry);
    if let Err(error) = cx.intents.write(&Intent::endpoint(&network, &endpoint)) {
        cx.registry.lock().endpoints.enter(id, Phase::Ready);
        return Err(error);
    }
    // If the runtime called `Leave`, the disconnect event has already been emitted.
    let has_left = handoff_stage(cx, id) == Some(Stage::Returned);
    teardown_endpoint(cx, managers, &network, &endpoint, true)?;
    broadcast_endpoint(cx, &network, &endpoint, "leave");
    if !has_left {
        let attributes = [("network", network.name.to_string())];
        cx.events.emit(EventKind::ENDPOINT_DISCONNECT, id.as_str(), &endpoint.display_name(), &attributes);
    }
    Ok(())
}
