//! Finds the container or network that a user refers to, and the hosts to capture on.

use crate::response::ApiError;
use axum::http::StatusCode;
use engine::Engine;
use model::view::{EndpointView, HostView};
use model::{EndpointId, ErrorCode, HostId, NetworkId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::IpAddr;

/// The shortest prefix that is accepted for an ID.
const MIN_ID_LENGTH: usize = 4;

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
    let (mut hosts, mut endpoints) = (engine.cached_hosts(), engine.endpoints());
    if let Some(wanted) = host {
        hosts.retain(|host| [host.name.as_str(), host.id.as_str(), host.id.short()].contains(&wanted));
        if hosts.is_empty() {
            let message = format!("host {wanted:?} not found; hint: list hosts with `trunkline host ls`");
            return Err(ApiError::new(StatusCode::NOT_FOUND, message).with_code(ErrorCode::HostNotFound));
        }
        endpoints.retain(|endpoint| hosts.iter().any(|host| host.id == endpoint.host));
    }
    let sandbox = engine.sandbox(reference).ok().map(|sandbox| sandbox.name);
    let best = |is_match: &dyn Fn(&EndpointView) -> bool| endpoints.iter().filter(|e| is_match(e)).collect::<Vec<_>>();
    let mut matches = best(&|e| is_named(e, reference) || (sandbox.is_some() && e.sandbox == sandbox));
    if let Ok(network) = engine.network(reference) {
        if let Some(endpoint) = matches.first() {
            let (network, endpoint) = (network.id.short(), endpoint.id.short());
            let hint = format!("use the ID {network} for the network, or {endpoint} for the container");
            return Err(ambiguous(format!("{reference:?} is both a network and a container; hint: {hint}")));
        }
        let used: BTreeSet<&HostId> =
            endpoints.iter().filter(|e| e.network_id == network.id).map(|e| &e.host).collect();
        hosts.retain(|view| host.is_some() || view.this || used.contains(&view.id));
        return Ok((Target::Network(network.id), hosts));
    }
    if matches.is_empty() {
        matches = best(&|endpoint| is_identified(endpoint, reference));
    }
    hosts.retain(|host| matches.iter().any(|endpoint| endpoint.host == host.id));
    match &hosts[..] {
        [_] => Ok((Target::Container(matches.iter().map(|endpoint| endpoint.id.clone()).collect()), hosts)),
        [] => {
            let place = host.map(|host| format!(" on host {host}")).unwrap_or_default();
            let hint = "list them with `trunkline network ls` and `trunkline endpoint ls`";
            let message = format!("no network or running container{place} matches {reference:?}; hint: {hint}");
            Err(ApiError::new(StatusCode::NOT_FOUND, message).with_code(ErrorCode::EndpointNotFound))
        }
        several => {
            let names: Vec<&str> = several.iter().map(|host| host.name.as_str()).collect();
            let names = names.join(", ");
            Err(ambiguous(format!("{reference:?} matches containers on {names}; hint: choose one with --host")))
        }
    }
}

pub(super) fn ambiguous(message: String) -> ApiError {
    ApiError::invalid(message).with_code(ErrorCode::InvalidArgument)
}

/// Returns the endpoint's IP addresses, including those from SLAAC and DHCPv6.
pub(super) fn addresses(endpoint: &EndpointView) -> impl Iterator<Item = IpAddr> {
    endpoint.addresses.iter().chain(&endpoint.advertised).map(|address| address.addr())
}

fn is_named(endpoint: &EndpointView, name: &str) -> bool {
    endpoint.name == name || endpoint.container.name.as_ref().is_some_and(|known| known.as_str() == name)
}

/// Returns whether `reference` is an IP address, an ID or a DNS name of the endpoint. Names take precedence over these.
fn is_identified(endpoint: &EndpointView, reference: &str) -> bool {
    if let Ok(address) = reference.parse::<IpAddr>() {
        return addresses(endpoint).any(|known| known == address);
    }
    let container = endpoint.container.id.as_ref().map(|id| id.as_str());
    let ids = [Some(endpoint.id.as_str()), container, endpoint.owner.as_ref().map(|owner| owner.container.as_str())];
    let name = reference.strip_suffix(&format!(".{}", endpoint.network)).unwrap_or(reference);
    (reference.len() >= MIN_ID_LENGTH && ids.into_iter().flatten().any(|id| id.starts_with(reference)))
        || is_named(endpoint, name)
        || endpoint.aliases.iter().any(|alias| alias == name)
}
