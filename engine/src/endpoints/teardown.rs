//! Tears down an endpoint after a detach, a failed attach or a crash. Teardown is idempotent, and the intent is cleared
//! only after every step has succeeded.
//!
//! Runtimes do not repeat a stop that failed, for example on a full disk. Until its record is deleted, the endpoint
//! keeps its addresses and its DHCP identity, so every request for an address first calls [`finish_failed`].

use std::time::Instant;

use ledger::Holder;
use model::{Endpoint, EndpointId, Name, Network};

use crate::addresses::removal;
use crate::context::Context;
use crate::endpoints::{detach, driver_links};
use crate::interfaces::sandbox;
use crate::managers::dhcp::saved_leases;
use crate::managers::set::Managers;
use crate::records::intent::Subject;
use crate::registry::FailedTeardown;
use crate::{Error, persist, schema};

/// Removes an endpoint from the kernel, the store and IPAM.
///
/// `has_run` is false for the endpoint of a failed attach.
pub(crate) fn run(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    endpoint: &Endpoint,
    has_run: bool,
) -> Result<(), Error> {
    let outcome = remove(cx, managers, network, endpoint, has_run);
    cx.restarts.record_detach(&endpoint.id, Instant::now());

    let mut registry = cx.registry.lock();
    if outcome.is_ok() {
        registry.failed_teardowns.remove(&endpoint.id);
    } else {
        // The stop is recorded once, when the endpoint leaves the registry.
        let has_run = has_run && registry.endpoints.contains_key(&endpoint.id);
        let failed = FailedTeardown { network: network.clone(), endpoint: endpoint.clone(), has_run };
        registry.failed_teardowns.insert(endpoint.id.clone(), failed);
    }
    outcome
}

/// Repeats the failed teardowns on the LAN of `network`, before the container `name` gets an address there.
///
/// Fails if one that may be the same container's fails again, because the container would lose its address. `name` is
/// `None` if the container is unknown.
pub(crate) fn finish_failed(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    name: Option<&Name>,
) -> Result<(), Error> {
    let failed: Vec<FailedTeardown> = cx.registry.lock().failed_teardowns.values().cloned().collect();
    for FailedTeardown { network: other, endpoint, .. } in failed {
        if other.id != network.id && schema::claim_prefixes(&other).is_disjoint(&schema::claim_prefixes(network)) {
            continue;
        }
        let Err(error) = repeat(cx, managers, &endpoint.id) else { continue };

        let previous = Holder::of(&endpoint).container.name;
        let is_other_container = name.is_some() && previous.is_some() && name != previous.as_ref();
        if other.id == network.id && !is_other_container {
            return Err(error);
        }
        tracing::warn!(endpoint = %endpoint.display_name(), %error, "failed to remove an endpoint; will retry");
    }
    Ok(())
}

fn repeat(cx: &Context, managers: &Managers, id: &EndpointId) -> Result<(), Error> {
    let _guard = cx.locks.endpoint(id);
    let registry = cx.registry.lock();
    let Some(FailedTeardown { network, endpoint, has_run }) = registry.failed_teardowns.get(id).cloned() else {
        return Ok(());
    };
    let lacks_intent = registry.endpoints.contains_key(id) && !registry.endpoints.is_changing(id);
    drop(registry);

    if lacks_intent { detach::detach(cx, managers, id) } else { run(cx, managers, &network, &endpoint, has_run) }
}

fn remove(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    endpoint: &Endpoint,
    has_run: bool,
) -> Result<(), Error> {
    let leases = saved_leases::read(cx, network, &endpoint.id)?;
    removal::remove_endpoint(cx, network, endpoint, has_run, leases, &|| {
        driver_links::remove_endpoint_links(cx, managers, network, endpoint)
    })?;
    if has_run && Holder::of(endpoint).is_recognizable() {
        managers.probe.record_released(network, endpoint);
    }

    managers.teardown(cx, network, endpoint)?;
    sandbox::forget_docker_egress(cx, &endpoint.id);
    persist::delete_handoff(cx, &endpoint.id)?;
    cx.intents.clear(Subject::Endpoint(endpoint.id.clone()))
}
