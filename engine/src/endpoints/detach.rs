//! Detaches endpoints. See [`crate::endpoints::teardown`] for the order in which resources are removed.

use kernel::Netns;
use ledger::{Holder, Input, Keep, Slot, Tenancy};
use model::request::{DisconnectRequest, Target};
use model::view::EndpointView;
use model::{Endpoint, EndpointId, Network, Stage};

use crate::addresses::claims;
use crate::context::Context;
use crate::context::events::EventKind;
use crate::context::locks::Lock;
use crate::endpoints::permission::Caller;
use crate::endpoints::{orphans, permission, reloads, target, teardown};
use crate::interfaces::namespaces;
use crate::managers::set::Managers;
use crate::records::intent::Intent;
use crate::registry::FailedTeardown;
use crate::registry::index::Key;
use crate::registry::phase::Phase;
use crate::views::objects;
use crate::{Error, persist, system};

/// Detaches the exposed endpoint of a container that its runtime is attaching to `network`, so that the container gets
/// that endpoint's MAC address and lease.
pub(crate) fn hand_over_exposed(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    holder: &Holder,
) -> Result<(), Error> {
    let Some(name) = holder.container.name.clone() else { return Ok(()) };
    if holder.is_exposed || holder.runtime.is_none() {
        return Ok(());
    }

    let _identity_guard = cx.locks.take(holder.identity().map(|identity| Lock::Identity(network.id.clone(), identity)));
    let is_own = |it: &&Endpoint| it.exposed.is_some() && it.network == network.id && holder.is_same(&Holder::of(it));
    let exposed = cx.registry.lock().endpoints.with(Key::Identity(name)).find(is_own).cloned();
    let Some(exposed) = exposed else { return Ok(()) };
    managers.exposed.expect_joining(&exposed.container);
    lock_and_detach(cx, managers, &exposed.id)
}

/// Detaches each of `endpoints` whose namespace no longer exists.
pub(crate) fn detach_stale(cx: &Context, managers: &Managers, endpoints: Vec<Endpoint>) -> Result<(), Error> {
    orphans::refresh_unknown_links(cx);
    for endpoint in endpoints {
        let Netns::Sandbox(at) = namespaces::netns_of(&endpoint.attachment) else { continue };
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
    request: &DisconnectRequest,
) -> Result<EndpointView, Error> {
    // After a failed reload, the container has no endpoint to find.
    if let (Target::Owner(owner), None) = (&request.target, request.reload_pid) {
        reloads::end(cx, owner);
    }

    let id = target::find_endpoint(cx, network, &request.target)?;
    let _guard = cx.locks.endpoint(&id);
    let endpoint = cx.registry.lock().endpoints.get(&id).cloned();
    if let Some(endpoint) = &endpoint {
        permission::authorize_target(cx, caller, &endpoint.attachment)?;
        if let Some(pid) = request.reload_pid {
            reloads::begin(cx, endpoint, pid);
        }
    }

    let view = objects::endpoint_view(cx, managers, &id)?;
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
        let mut registry = cx.registry.lock();
        registry.endpoints.enter(id, Phase::Ready);
        // Docker has forgotten the endpoint, whatever the response.
        if endpoint.is_docker() {
            registry.failed_teardowns.insert(id.clone(), FailedTeardown { network, endpoint, has_run: true });
        }
        return Err(error);
    }

    // If the runtime called `Leave`, the disconnect event has already been emitted.
    let has_left = persist::handoff_stage(cx, id) == Some(Stage::Returned);
    teardown::run(cx, managers, &network, &endpoint, true)?;
    managers.overlay.announce_endpoint(cx, &network, &endpoint, "leave");
    if !has_left {
        let attributes = [("network", network.name.to_string())];
        cx.events.emit(EventKind::ENDPOINT_DISCONNECT, id.as_str(), &endpoint.display_name(), &attributes);
    }
    Ok(())
}

/// Reports the removal of the container or sandbox `id` to the ledger. `is_automatic` stands for `--rm`.
pub(crate) fn container_removed(cx: &Context, managers: &Managers, id: &str, is_automatic: bool) {
    let registry = cx.registry.lock();
    let slots = registry.ledger().slots().chain(registry.ledger().remembered());
    let is_removed = |tenancy: &Tenancy| tenancy.instance.as_deref() == Some(id);
    let own: Vec<&Slot> = slots.filter(|slot| slot.tenancies().iter().any(is_removed)).collect();
    if own.is_empty() {
        return;
    }
    let may_lose_lease = is_automatic && own.iter().any(|slot| slot.kept_leases().is_some());
    drop(registry);

    // Services recreate their containers during a shutdown or a boot, and the store or the DHCP server may not be there
    // when they start.
    let needs_no_server = cx.records.is_standalone() && !may_lose_lease;
    let is_final = needs_no_server || (cx.records.outage().is_none() && system::is_fully_running());
    let keep = if is_final { Keep::No } else { Keep::Bounded };
    cx.registry.lock().update_ledger(Input::Removed { instance: id.to_owned(), keep, is_automatic });
    claims::flush_or_defer(cx);
    managers.dhcp.release_ended(cx);
}
