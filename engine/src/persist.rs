//! Writes endpoint records and handoff stages, and updates the registry to match.

use model::{Endpoint, EndpointId, ErrorCode, Handoff, Network, Stage};
use store::Txn;

use crate::addresses::slots;
use crate::context::Context;
use crate::schema::{access, rewrite};
use crate::{Error, schema};

/// Commits `txn` to the shared store and returns its revision. Reports a failure as a possible outage.
fn commit(cx: &Context, txn: Txn) -> Result<u64, store::Error> {
    match cx.store.commit(txn) {
        Ok(commit) => Ok(commit.revision),
        Err(error) => {
            cx.records.report_failure(&error);
            Err(error)
        }
    }
}

/// Updates an endpoint's record. The same transaction acquires the `new_claims`. The caller must hold the
/// endpoint's lock.
pub(crate) fn rewrite_endpoint(cx: &Context, endpoint: &Endpoint, new_claims: &[String]) -> Result<(), Error> {
    let failed = Error::store("update container", endpoint.display_name());
    let key = schema::endpoint_key(endpoint);
    let stored = match cx.store.get(&key) {
        Ok(Some(stored)) => stored,
        Ok(None) => {
            let message = format!("container {} not found in the store", endpoint.display_name());
            return Err(Error::Conflict(ErrorCode::EndpointNotFound, message));
        }
        Err(error) => {
            cx.records.report_failure(&error);
            return Err(failed(error));
        }
    };

    let record = rewrite::rewritten(&stored.value, cx.records.stored_form(endpoint).as_ref());
    let txn = Txn::new().unchanged(key.clone(), stored.revision).put(key, record);
    let (txn, tickets) = slots::prove(&cx.registry.lock(), &cx.this_host.id, new_claims, txn);
    let revision = commit(cx, txn).map_err(&failed)?;
    slots::grant(&mut cx.registry.lock(), tickets, revision);
    cx.records.save_local_copy(endpoint).map_err(&failed)?;

    let mut registry = cx.registry.lock();
    let is_renamed = registry.endpoints.get(&endpoint.id).is_some_and(|known| known.container != endpoint.container);
    registry.endpoints.update(endpoint);
    registry.endpoints.compare_with_stored(endpoint);
    registry.endpoints.set_written(&endpoint.id, revision);
    drop(registry);

    if is_renamed {
        // The DHCP thread sends the new name to the server.
        cx.threads.signal.wake();
    }
    Ok(())
}

/// Updates an endpoint whose addresses stay the same, also during an outage. The caller must hold the endpoint's lock.
pub(crate) fn update_endpoint(cx: &Context, endpoint: &Endpoint) -> Result<(), Error> {
    let is_unwritten = cx.registry.lock().endpoints.written(&endpoint.id).is_none();
    if is_unwritten || cx.records.outage().is_some() {
        update_locally(cx, endpoint)
    } else {
        rewrite_endpoint(cx, endpoint, &[])
    }
}

/// Works like [`update_endpoint`], but never waits for a shared store.
pub(crate) fn update_without_waiting(cx: &Context, endpoint: &Endpoint) -> Result<(), Error> {
    match cx.records.origin() {
        Some(_) => update_locally(cx, endpoint),
        None => rewrite_endpoint(cx, endpoint, &[]),
    }
}

/// Updates an endpoint's names, labels or readiness on this host, and leaves the shared store to [`publish_endpoints`].
/// The caller must hold the endpoint's lock.
pub(crate) fn update_locally(cx: &Context, endpoint: &Endpoint) -> Result<(), Error> {
    cx.records.save_local_copy(endpoint).map_err(Error::store("update container", endpoint.display_name()))?;
    cx.registry.lock().endpoints.update_unpublished(endpoint);
    Ok(())
}

/// Rewrites the records that are older than this host's endpoints. Leaves busy and failed ones to the next call.
pub(crate) fn publish_endpoints(cx: &Context) {
    let ids = cx.registry.lock().endpoints.unpublished().clone();
    for id in &ids {
        if cx.records.outage().is_some() {
            break;
        }

        let Some(_guard) = cx.locks.try_endpoint(id) else { continue };
        let registry = cx.registry.lock();
        if registry.endpoints.is_changing(id) || registry.endpoints.written(id).is_none() {
            continue;
        }
        let Some(endpoint) = registry.endpoints.get(id).cloned() else { continue };
        drop(registry);

        if let Err(error) = rewrite_endpoint(cx, &endpoint, &[]) {
            tracing::warn!(%error, "failed to publish an endpoint's names and readiness; will retry");
        }
    }
}

fn key(endpoint: &EndpointId) -> String {
    format!("{}{endpoint}/", schema::HANDOFFS)
}

/// Looks up an endpoint that is handed off to a container runtime, with its network and handoff record.
pub(crate) fn find_handoff(cx: &Context, id: &EndpointId) -> Option<(Network, Endpoint, Handoff)> {
    let registry = cx.registry.lock();
    let endpoint = registry.endpoints.get(id)?;
    let handoff = registry.runtimes.handoffs.get(id)?;
    let network = registry.networks.get(&endpoint.network)?;
    Some((network.clone(), endpoint.clone(), handoff.clone()))
}

/// Returns an endpoint's handoff stage, or `None` if the endpoint is not handed off to a container runtime.
pub(crate) fn handoff_stage(cx: &Context, id: &EndpointId) -> Option<Stage> {
    cx.registry.lock().runtimes.handoffs.get(id).map(|handoff| handoff.stage)
}

/// Writes a handoff record to the embedded store, then updates the registry.
pub(crate) fn set_handoff(cx: &Context, handoff: Handoff) -> Result<(), Error> {
    let is_same_stage = handoff_stage(cx, &handoff.endpoint) == Some(handoff.stage);
    let since = if is_same_stage { handoff.since } else { cx.config.clock.now() };
    let handoff = Handoff { since, ..handoff };

    let key = key(&handoff.endpoint);
    let txn = Txn::new().put(key.clone(), access::merged_record(&*cx.local, &key, &handoff));
    access::commit_to(&*cx.local, "save the setup stage of container", handoff.endpoint.short(), txn)?;
    cx.registry.lock().runtimes.put_handoff(handoff);
    Ok(())
}

/// Deletes an endpoint's handoff record, if it has one.
pub(crate) fn delete_handoff(cx: &Context, id: &EndpointId) -> Result<(), Error> {
    if cx.registry.lock().runtimes.handoffs.contains_key(id) {
        access::commit_to(&*cx.local, "delete the setup stage of container", id.short(), Txn::new().delete(key(id)))?;
        cx.registry.lock().runtimes.remove_handoff(id);
    }
    Ok(())
}

pub(crate) fn load_handoff(cx: &Context) -> Result<(), Error> {
    let all: Vec<Handoff> = schema::list(cx.local.as_ref(), schema::HANDOFFS)?;
    for handoff in all {
        cx.registry.lock().runtimes.put_handoff(handoff);
    }
    Ok(())
}
