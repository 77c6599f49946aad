//! Reports running containers that lost their endpoints because this host was removed from the cluster, or
//! because an older endpoint on another host had the same address.
//!
//! The endpoints are not attached again, because their addresses may now belong to other containers and the container
//! runtime would not learn of new ones.

use kernel::Netns;
use model::view::Finding;
use model::{Endpoint, EndpointId, FindingCode, Name};
use store::Txn;

use crate::context::Context;
use crate::interfaces::namespaces;
use crate::schema::access;
use crate::{Error, findings, schema};

fn key(endpoint: &EndpointId) -> String {
    format!("{}{endpoint}/", schema::EVICTED)
}

/// Saves a copy of an endpoint that is about to be detached.
pub(crate) fn record_evicted(cx: &Context, id: &EndpointId) -> Result<(), Error> {
    let Some(endpoint) = cx.registry.lock().endpoints.get(id).cloned() else { return Ok(()) };
    // The daemon attaches an exposed address again by itself, and reports it if that fails.
    if endpoint.exposed.is_some() {
        return Ok(());
    }

    let txn = Txn::new().put(key(id), schema::json(&endpoint));
    access::commit_to(&*cx.local, "record the eviction of container", &endpoint.name, txn)
}

/// Returns the name of the endpoint's network if its container is still running and has not been connected again.
pub(super) fn lost_network(cx: &Context, evicted: &Endpoint) -> Option<Name> {
    let Netns::Sandbox(sandbox) = namespaces::netns_of(&evicted.attachment) else { return None };
    if matches!(cx.kernel.sandbox_exists(&sandbox), Ok(false)) {
        return None;
    }

    let registry = cx.registry.lock();
    let inside = registry.endpoints.inside(&sandbox.id);
    if inside.iter().any(|other| other.network == evicted.network && other.id != evicted.id) {
        return None;
    }
    registry.networks.get(&evicted.network).map(|network| network.name.clone())
}

pub(crate) fn check(cx: &Context) -> Result<Vec<Finding>, Error> {
    let all: Vec<Endpoint> = schema::list(&*cx.local, schema::EVICTED)?;

    let mut found = Vec::new();
    for endpoint in &all {
        let Some(network) = lost_network(cx, endpoint) else { continue };
        let problem = format!(
            "container was disconnected from network {network} because this host was removed from the cluster or \
             another host has its IP address; hint: restart the container, or connect it again"
        );
        found.push(findings::endpoint_finding(FindingCode::EndpointEvicted, endpoint, problem));
    }
    Ok(found)
}

/// Deletes the records that are no longer reported.
pub(crate) fn sweep(cx: &Context) -> Result<(), Error> {
    let all: Vec<Endpoint> = schema::list(&*cx.local, schema::EVICTED)?;
    for endpoint in &all {
        if lost_network(cx, endpoint).is_none() {
            let txn = Txn::new().delete(key(&endpoint.id));
            access::commit_to(&*cx.local, "delete evicted container", &endpoint.name, txn)?;
        }
    }
    Ok(())
}
