//! Docker's remote IPAM driver, backed by Trunkline's address pools.

use crate::naming::named_networks;
use crate::wire::{AddressRequest, AddressSpaces, PoolResponse, RequestPool};
use crate::{Error, Lookup, Response, read, response};
use engine::{BoundNetwork, Engine, PoolId, PoolRequest};
use ipnet::IpNet;
use model::Container;
use serde_json::json;
use std::net::IpAddr;

/// Name of Trunkline's address space, also used as the prefix of its pool IDs.
pub(crate) const ADDRESS_SPACE: &str = "trunkline";
/// The part of a pool ID that marks a default pool.
///
/// If the Docker network joins one with another subnet, the pool's own subnet is free for any host to use. The mark
/// keeps the two pools apart.
const DEFAULT_POOL: &str = "default/";
/// The `netlabel.Gateway` key from libnetwork.
const GATEWAY: &str = "com.docker.network.gateway";

pub(crate) fn call(engine: &Engine, lookup: Option<&dyn Lookup>, method: &str, body: &[u8]) -> Result<Response, Error> {
    match method {
        // Do not let Docker generate MAC addresses: Trunkline derives them from the IP address, and ipvlan uses the
        // parent's.
        "GetCapabilities" => Ok(response(&json!({ "RequiresMACAddress": false, "RequiresRequestReplay": false }))),
        "GetDefaultAddressSpaces" => Ok(response(&AddressSpaces {
            local_default_address_space: ADDRESS_SPACE,
            global_default_address_space: ADDRESS_SPACE,
        })),
        "RequestPool" => request_pool(engine, body),
        "ReleasePool" => release_pool(engine, body),
        "RequestAddress" => request_address(engine, lookup, body),
        "ReleaseAddress" => release_address(engine, body),
        _ => Ok(Response::Unknown),
    }
}

/// Option in which Docker passes the container name (since moby#50586).
const NAME: &str = "com.docker.network.endpoint.name";

/// The pool that Docker's `null` IPAM driver returns, used here for both address families.
pub(crate) const NULL_POOL: &str = "0.0.0.0/0";

/// Handles `RequestPool`. Reports [`NULL_POOL`] for an existing network that is selected only by name.
///
/// If a driver-chosen pool overlaps a host route or DNS server, Docker retries until it gets a different one
/// (`requestPoolHelper`). The host is usually on the network's LAN, so Docker would retry forever. Only the null pool
/// is exempt from that check.
fn request_pool(engine: &Engine, body: &[u8]) -> Result<Response, Error> {
    let pool_request = pool_request(read(body)?);
    let pool = engine.request_pool(&pool_request)?;
    let data = pool.gateway.map(|gateway| (GATEWAY, gateway.to_string()));
    let by_name_only = pool_request.network.is_some() && pool_request.subnet.is_none();
    let mark = if pool_request.network.is_none() && pool_request.subnet.is_none() { DEFAULT_POOL } else { "" };
    Ok(response(&PoolResponse {
        id: format!("{ADDRESS_SPACE}/{mark}{}", pool.id),
        pool: if by_name_only { NULL_POOL.to_owned() } else { pool.id.subnet.to_string() },
        data: data.into_iter().collect(),
    }))
}

/// Converts Docker's pool request to the engine's type.
pub(crate) fn pool_request(request: RequestPool) -> PoolRequest {
    let RequestPool { pool, sub_pool, options, ipv6 } = request;
    let non_empty = |text: String| (!text.is_empty()).then_some(text);
    let network = options.get("network").cloned().and_then(non_empty);
    // Docker before 25 accepts host bits, and its own IPAM driver ignores them.
    let prefix = |text: String| non_empty(text.parse::<IpNet>().map_or(text, |prefix| prefix.trunc().to_string()));
    PoolRequest { network, subnet: prefix(pool), range: prefix(sub_pool), ipv6 }
}

pub(crate) fn pool(text: &str) -> Result<PoolId, Error> {
    let invalid = || Error::Value { field: "PoolID", value: text.into(), expected: "Trunkline pool ID" };
    let id = text.strip_prefix(ADDRESS_SPACE).and_then(|rest| rest.strip_prefix('/')).ok_or_else(invalid)?;
    id.strip_prefix(DEFAULT_POOL).unwrap_or(id).parse().map_err(|_| invalid())
}

/// A pool as Docker knows it, which may be a placeholder for a pool of the network that it joined.
struct DockerPool {
    id: PoolId,
    is_default: bool,
}

impl DockerPool {
    fn parse(text: &str) -> Result<Self, Error> {
        Ok(Self { id: pool(text)?, is_default: text.contains(DEFAULT_POOL) })
    }

    /// Returns the pool of `network` that this one stands for, if it is one of the network's placeholders.
    fn replacement(&self, network: &BoundNetwork) -> Option<PoolId> {
        let fits = |own: &&PoolId| match self.is_default {
            true => own.subnet.addr().is_ipv6() == self.id.subnet.addr().is_ipv6(),
            false => own.subnet == self.id.subnet,
        };
        network.pools.iter().find(fits).copied().filter(|_| network.placeholders.contains(&self.id))
    }

    /// Returns whether `network` may be the one whose address Docker is requesting.
    fn may_serve(&self, network: &BoundNetwork) -> bool {
        self.replacement(network).is_some() || network.pools.contains(&self.id)
    }

    fn resolve(&self, networks: &[BoundNetwork]) -> PoolId {
        networks.iter().find_map(|network| self.replacement(network)).unwrap_or(self.id)
    }
}

pub(crate) fn address(text: &str) -> Result<Option<IpAddr>, Error> {
    // Docker sends a bare address, but other clients include a prefix length.
    let bare = text.split_once('/').map_or(text, |(address, _)| address);
    let invalid = |_| Error::Value { field: "Address", value: text.into(), expected: "address" };
    if bare.is_empty() { Ok(None) } else { bare.parse().map(Some).map_err(invalid) }
}

fn release_pool(engine: &Engine, body: &[u8]) -> Result<Response, Error> {
    let request: AddressRequest = read(body)?;
    engine.release_pool(&pool(&request.pool)?)?;
    Ok(response(&json!({})))
}

fn request_address(engine: &Engine, lookup: Option<&dyn Lookup>, body: &[u8]) -> Result<Response, Error> {
    let request: AddressRequest = read(body)?;
    let gateway = request.options.get("RequestAddressType").is_some_and(|kind| kind == GATEWAY);
    let (pool, address) = (DockerPool::parse(&request.pool)?, address(&request.address)?);
    let found = if gateway {
        engine.request_address(&pool.id, address, true)?
    } else {
        // A conflict may belong to another network with the same pool, so `CreateEndpoint` reports it.
        let named = named_networks(engine, lookup, |network| pool.may_serve(network));
        let networks = named.unwrap_or_else(|_| engine.bound_networks());
        let pool = pool.resolve(&networks);
        let candidates = match (request.options.get(NAME).and_then(|name| Container::field(name)), lookup) {
            (Some(name), _) => vec![Container { name: Some(name), ..Container::default() }],
            (None, Some(lookup)) if address.is_none() => returning_containers(lookup, networks, &pool),
            (None, _) => Vec::new(),
        };
        engine.request_container_address(&pool, address, &candidates)?
    };
    Ok(response(&json!({ "Address": found.to_string(), "Data": {} })))
}

/// Returns the containers that may be requesting an address from `pool`, if that can affect the address.
fn returning_containers(lookup: &dyn Lookup, mut networks: Vec<BoundNetwork>, pool: &PoolId) -> Vec<Container> {
    networks.retain(|network| network.pools.contains(pool) && network.has_previous_addresses);
    if networks.is_empty() { Vec::new() } else { lookup.starting_containers(&networks, true) }
}

fn release_address(engine: &Engine, body: &[u8]) -> Result<Response, Error> {
    let request: AddressRequest = read(body)?;
    if let Some(address) = address(&request.address)? {
        let pool = DockerPool::parse(&request.pool)?.resolve(&engine.bound_networks());
        engine.release_address(&pool, address)?;
    }
    Ok(response(&json!({})))
}
