//! Detaching. What is taken away in which order: [`crate::ops::endpoint::teardown`].

use crate::Error;
use crate::caller::Caller;
use crate::context::Context;
use crate::events::Notice;
use crate::intent::Intent;
use crate::managers::set::Managers;
use crate::ops::endpoint::permission::check_named;
use crate::ops::endpoint::target::find_endpoint;
use crate::ops::endpoint::teardown::withdraw_endpoint;
use crate::ops::orphans::refresh_unknown_links;
use crate::ops::view::objects::endpoint_view;
use crate::persist::handoff_stage;
use crate::place::place;
use crate::registry::phase::Phase;
use kernel::Netns;
use model::request::Target;
use model::view::EndpointView;
use model::{Endpoint, EndpointId, Stage};

/// Detaches those of these endpoints whose namespaces have ended.
pub(crate) fn detach_ended(cx: &Context, managers: &Managers, endpoints: Vec<Endpoint>) -> Result<(), Error> {
    refresh_unknown_links(cx);
    for endpoint in endpoints {
        let Netns::Sandbox(at) = place(&endpoint.attachment) else { continue };
        // What can't be told is no end.
        if matches!(cx.kernel.sandbox_exists(&at), Ok(false)) {
            let _lock = cx.locks.endpoint(&endpoint.id);
            detach(cx, managers, &endpoint.id)?;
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
    attachment.iter().try_for_each(|at| check_named(cx, caller, at))?;
    let view = endpoint_view(cx, managers, &id)?;
    detach(cx, managers, &id)?;
    Ok(view)
}

/// Takes an endpoint away. The caller has it reserved.
pub(crate) fn detach(cx: &Context, managers: &Managers, id: &EndpointId) -> Result<(), Error> {
    let mut registry = cx.registry.lock();
    let Some((network, endpoint)) = registry.endpoint_with_network(id) else { return Ok(()) };
    registry.endpoints.enter(id, Phase::Removing);
    drop(registry);
    if let Err(error) = cx.intents.write(&Intent::endpoint(&network, &endpoint)) {
        cx.registry.lock().endpoints.enter(id, Phase::Ready);
        return Err(error);
    }
    // Its engine said before that it brings the link back.
    let has_left = handoff_stage(cx, id) == Some(Stage::Returned);
    withdraw_endpoint(cx, managers, &network, &endpoint)?;
    managers.iter().for_each(|manager| manager.on_detached(cx, &network, &endpoint));
    if !has_left {
        let attributes = [("network", network.name.to_string())];
        cx.events.emit(Notice::EndpointDisconnect, id.as_str(), endpoint.name.as_str(), &attributes);
    }
    Ok(())
}
