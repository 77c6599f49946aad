//! Finds the container or network that a user refers to, and the hosts to capture on.

use std::collections::BTreeSet;

use axum::http::StatusCode;
use engine::Engine;
use model::lookup::Lookup;
use model::view::HostView;
use model::{EndpointId, ErrorCode, HostId, NetworkId};
use serde::{Deserialize, Serialize};

use crate::http::response::ApiError;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Target {
    /// All interfaces of the container that has these endpoints. Only its host knows whether they share a namespace.
    Container(BTreeSet<EndpointId>),
    /// The interface of every endpoint on a network.
    Network(NetworkId),
}

/// Resolves `reference` among all networks, and among the containers of `host` or of all hosts.
pub(super) fn resolve(
    engine: &Engine,
    reference: &str,
    host: Option<&str>,
) -> Result<(Target, Vec<HostView>), ApiError> {
    let mut hosts = engine.cached_hosts();
    let mut endpoints = engine.endpoints();
    if let Some(wanted) = host {
        hosts.retain(|host| [host.name.as_str(), host.id.as_str(), host.id.short()].contains(&wanted));
        if hosts.is_empty() {
            let message = format!("host {wanted:?} not found; hint: list hosts with `trunkline host ls`");
            return Err(ApiError::new(StatusCode::NOT_FOUND, message).with_code(ErrorCode::HostNotFound));
        }
        endpoints.retain(|endpoint| hosts.iter().any(|host| host.id == endpoint.host));
    }

    let local = hosts.iter().find(|host| host.this).map(|host| host.id.clone());
    if let Ok(network) = engine.network(reference) {
        if let Some(endpoint) = endpoints.iter().find(|endpoint| endpoint.name == reference) {
            let network = network.id.short();
            let endpoint = endpoint.id.short();
            let hint = format!("use the ID {network} for the network, or {endpoint} for the container");
            return Err(ambiguous(format!("{reference:?} is both a network and a container; hint: {hint}")));
        }

        if host.is_none() {
            let used: BTreeSet<&HostId> =
                endpoints.iter().filter(|e| e.network_id == network.id).map(|e| &e.host).collect();
            hosts.retain(|view| view.this || used.contains(&view.id));
        }
        return Ok((Target::Network(network.id), hosts));
    }

    let found = Lookup::new(reference, local.as_ref()).one(&endpoints).map_err(|error| ambiguous(error.to_string()))?;
    if let Some(found) = found {
        hosts.retain(|host| host.id == found.first.host);
        if !hosts.is_empty() {
            let ids = found.endpoints.iter().map(|endpoint| endpoint.id.clone()).collect();
            return Ok((Target::Container(ids), hosts));
        }
    }

    let place = host.map(|host| format!(" on host {host}")).unwrap_or_default();
    let hint = "list them with `trunkline network ls` and `trunkline endpoint ls`";
    let message = format!("no network or running container{place} matches {reference:?}; hint: {hint}");
    Err(ApiError::new(StatusCode::NOT_FOUND, message).with_code(ErrorCode::EndpointNotFound))
}

pub(super) fn ambiguous(message: String) -> ApiError {
    ApiError::invalid(message).with_code(ErrorCode::InvalidArgument)
}
