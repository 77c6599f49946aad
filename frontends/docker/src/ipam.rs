//! Docker's remote IPAM driver, backed by Trunkline's address pools.

use std::collections::BTreeMap;
use std::net::IpAddr;

use engine::{BoundNetwork, Engine, PoolId, PoolRequest, PoolSource, RuntimeEndpoint};
use ipnet::{IpNet, Ipv4Net};
use model::Container;
use serde_json::json;

use crate::wire::{AddressRequest, IpamData, PoolResponse, RequestPool};
use crate::{Configuration, Error, Lookup, Response, Session, address_space, endpoint, naming, read, response};

/// The part of a pool ID that marks a default pool.
///
/// If the Docker network joins one with another subnet, the pool's own subnet is free for any host to use. The mark
/// keeps the two pools apart.
const DEFAULT_POOL: &str = "default/";
/// The part of a pool ID that marks the pool of an existing network, which no placeholder can be mistaken for.
const NETWORK_POOL: &str = "network/";
/// The `netlabel.Gateway` key from libnetwork.
const GATEWAY: &str = "com.docker.network.gateway";

pub(crate) fn call(
    engine: &Engine,
    session: &Session,
    lookup: Option<&dyn Lookup>,
    method: &str,
    body: &[u8],
) -> Result<Response, Error> {
    match method {
        "RequestPool" => request_pool(engine, session, body),
        "ReleasePool" => release_pool(engine, body),
        "RequestAddress" => request_address(engine, session, lookup, body),
        "ReleaseAddress" => release_address(engine, session, body),
        _ => Ok(Response::Unknown),
    }
}

/// Option in which Docker passes the container name (since moby#50586).
const NAME: &str = "com.docker.network.endpoint.name";

/// The pool that Docker's `null` IPAM driver returns, used here for both address families.
pub(crate) const NULL_POOL: &str = "0.0.0.0/0";

/// Handles `RequestPool`. Reports [`NULL_POOL`] if the user gave no subnet for an existing network or one on a LAN.
///
/// If a driver-chosen pool overlaps a host route or DNS server, Docker retries until it gets a different one
/// (`requestPoolHelper`). The host is usually on the network's LAN, so Docker would retry forever. Only the null pool
/// is exempt from that check. It also makes Docker 29 accept any `--ip`.
fn request_pool(engine: &Engine, session: &Session, body: &[u8]) -> Result<Response, Error> {
    let request = pool_request(read(body)?);
    let pool = engine.runtimes().request_pool(&request)?;
    let subnet = pool.id.subnet;

    let is_on_lan = request.network.is_some() || (!request.ipv6 && session.expects_lan());
    let is_hidden = is_on_lan && request.subnet.is_none();
    let (mark, gateway) = match pool.source {
        PoolSource::Given => ("", None),
        PoolSource::Network => (NETWORK_POOL, pool.gateway.map(|gateway| gateway.to_string())),
        // See `reveal_pool`.
        PoolSource::Default => {
            (DEFAULT_POOL, is_hidden.then(|| format!("{}/{}", subnet.broadcast(), subnet.prefix_len())))
        }
    };
    let mut data = BTreeMap::new();
    if let Some(gateway) = gateway {
        data.insert(GATEWAY, gateway);
    }

    Ok(response(&PoolResponse {
        id: format!("{}/{mark}{}", address_space::PREFIX, pool.id),
        pool: if is_hidden { NULL_POOL.to_owned() } else { subnet.to_string() },
        data,
    }))
}

/// Restores a default pool that was reported as [`NULL_POOL`]. `CreateNetwork` has no pool IDs, so the pool's broadcast
/// address takes the place of its gateway.
pub(crate) fn reveal_pool(data: &mut IpamData) {
    if address_space::is_own(&data.space)
        && data.pool == NULL_POOL
        && let Ok(gateway) = data.gateway.parse::<IpNet>()
        && gateway.addr() == gateway.broadcast()
    {
        data.pool = gateway.trunc().to_string();
        data.gateway.clear();
    }
}

/// Converts Docker's pool request to the engine's type.
pub(crate) fn pool_request(request: RequestPool) -> PoolRequest {
    let RequestPool { space, pool, sub_pool, options, ipv6 } = request;
    let network = options.get("network").filter(|name| !name.is_empty()).cloned();
    let creation = address_space::creation(&space);
    PoolRequest { network, subnet: normalize_prefix(pool), range: normalize_prefix(sub_pool), ipv6, creation }
}

/// Clears the host bits of a prefix. Docker before 25 accepts them, and its own IPAM driver ignores them.
fn normalize_prefix(text: String) -> Option<String> {
    if text.is_empty() {
        return None;
    }
    Some(text.parse::<IpNet>().map_or(text, |prefix| prefix.trunc().to_string()))
}

pub(crate) fn pool(text: &str) -> Result<PoolId, Error> {
    let invalid = || Error::Value { field: "PoolID", value: text.into(), expected: "Trunkline pool ID" };
    let id = text.strip_prefix(address_space::PREFIX).and_then(|rest| rest.strip_prefix('/')).ok_or_else(invalid)?;
    id.strip_prefix(DEFAULT_POOL).or(id.strip_prefix(NETWORK_POOL)).unwrap_or(id).parse().map_err(|_| invalid())
}

/// A pool as Docker knows it, which may be a placeholder for a pool of the network that it joined.
struct DockerPool {
    id: PoolId,
    is_default: bool,
    is_of_network: bool,
}

impl DockerPool {
    fn parse(text: &str) -> Result<Self, Error> {
        Ok(Self {
            id: pool(text)?,
            is_default: text.contains(DEFAULT_POOL),
            is_of_network: text.contains(NETWORK_POOL),
        })
    }

    /// Returns the pool of `network` that this one stands for, if it is one of the network's placeholders.
    fn replacement(&self, network: &BoundNetwork) -> Option<PoolId> {
        if self.is_of_network || !network.placeholders.contains(&self.id) {
            return None;
        }

        network.pools.iter().copied().find(|own| {
            if self.is_default {
                own.subnet.addr().is_ipv6() == self.id.subnet.addr().is_ipv6()
            } else {
                own.subnet == self.id.subnet
            }
        })
    }

    /// Returns whether `network` may be the one whose address Docker is requesting.
    fn may_serve(&self, network: &BoundNetwork) -> bool {
        self.replacement(network).is_some() || network.pools.contains(&self.id) || self.is_leased_on(network)
    }

    /// Returns whether this pool stands for the DHCP server of `network`.
    fn is_leased_on(&self, network: &BoundNetwork) -> bool {
        !self.is_of_network && network.dhcp_pool == Some(self.id)
    }

    fn resolve(&self, networks: &[BoundNetwork]) -> PoolId {
        networks.iter().find_map(|network| self.replacement(network)).unwrap_or(self.id)
    }
}

pub(crate) fn address(text: &str) -> Result<Option<IpAddr>, Error> {
    // Docker sends a bare address, but other clients include a prefix length.
    let bare = text.split_once('/').map_or(text, |(address, _)| address);
    if bare.is_empty() {
        return Ok(None);
    }
    bare.parse().map(Some).map_err(|_| Error::Value { field: "Address", value: text.into(), expected: "address" })
}

fn release_pool(engine: &Engine, body: &[u8]) -> Result<Response, Error> {
    let request: AddressRequest = read(body)?;
    let id = pool(&request.pool)?;
    engine.runtimes().release_pool(&id)?;
    Ok(response(&json!({})))
}

fn request_address(
    engine: &Engine,
    session: &Session,
    lookup: Option<&dyn Lookup>,
    body: &[u8],
) -> Result<Response, Error> {
    let request: AddressRequest = read(body)?;
    let pool = DockerPool::parse(&request.pool)?;
    let address = address(&request.address)?;
    let respond = |found: IpNet| Ok(response(&json!({ "Address": found.to_string(), "Data": {} })));
    let is_gateway = request.options.get("RequestAddressType").is_some_and(|kind| kind == GATEWAY);
    if is_gateway {
        let gateway = engine.runtimes().request_address(&pool.id, address, is_gateway)?;
        return respond(gateway);
    }

    // A conflict may belong to another network with the same pool, so `CreateEndpoint` reports it.
    let networks = naming::named_networks(engine, lookup, |network| pool.may_serve(network));
    let mut networks = networks.unwrap_or_else(|_| engine.bound_networks());
    let leasing = networks.iter().find(|network| pool.is_leased_on(network)).map(|network| network.id.clone());
    match &leasing {
        Some(id) => networks.retain(|network| network.id == *id),
        None => networks.retain(|network| pool.may_serve(network)),
    }

    let named = request.options.get(NAME).and_then(|name| Container::field(name)).map(|name| {
        let found = lookup.and_then(|lookup| lookup.configuration(&name, &networks));
        let container = Container { name: Some(name), ..Container::default() };
        found.unwrap_or(Configuration { container, ..Configuration::default() })
    });
    if let (Some(named), [network]) = (&named, &networks[..]) {
        engine.runtimes().delete_superseded_endpoints(&network.id, &named.container)?;
    }

    let may_return = leasing.is_some() || networks.iter().any(|network| network.has_previous_addresses);
    let candidates = if let Some(named) = &named {
        vec![named.container.clone()]
    } else if let Some(lookup) = lookup
        && address.is_none()
        && may_return
    {
        let decides_address = true;
        lookup.starting_containers(&networks, decides_address)
    } else {
        Vec::new()
    };

    let found = match (leasing, address) {
        (Some(network), Some(IpAddr::V4(address))) => engine.runtimes().request_static_address(&network, address)?,
        (Some(network), _) => {
            let request = match &named {
                Some(named) => endpoint::configured_request(named)?,
                None => RuntimeEndpoint::default(),
            };
            lease_address(engine, lookup, &network, RuntimeEndpoint { candidates, ..request })?.into()
        }
        (None, _) => engine.runtimes().request_container_address(&pool.resolve(&networks), address, &candidates)?,
    };

    if let Some(named) = named {
        session.name_address(found.addr(), named.container);
    }
    respond(found)
}

/// Obtains a lease on Docker's `network`, whose DHCP server may be a container that is queued behind this one.
fn lease_address(
    engine: &Engine,
    lookup: Option<&dyn Lookup>,
    network: &str,
    mut request: RuntimeEndpoint,
) -> Result<Ipv4Net, engine::Error> {
    let starting = request.candidates.clone();
    let is_server_queued = || match (lookup, engine.runtimes().stopped_dhcp_server(network)) {
        (Some(lookup), Some(server)) => lookup.is_queued(&server, &starting),
        _ => false,
    };

    request.precedes_dhcp_server = is_server_queued();
    let leased = engine.runtimes().lease_address(network, &request);
    // The server may have been started a moment later.
    if leased.is_err() && !request.precedes_dhcp_server && is_server_queued() {
        request.precedes_dhcp_server = true;
        return engine.runtimes().lease_address(network, &request);
    }
    leased
}

fn release_address(engine: &Engine, session: &Session, body: &[u8]) -> Result<Response, Error> {
    let request: AddressRequest = read(body)?;
    if let Some(address) = address(&request.address)? {
        session.take_container(address);
        let pool = DockerPool::parse(&request.pool)?;
        let networks = engine.bound_networks();
        match networks.iter().find(|network| pool.is_leased_on(network)) {
            Some(network) => engine.runtimes().cancel_lease(&network.id, address),
            None => engine.runtimes().release_address(&pool.resolve(&networks), address)?,
        }
    }
    Ok(response(&json!({})))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pool_of_a_network_is_not_taken_for_the_placeholder_of_another() {
        let [whole, range] = ["10.9.0.0/24", "10.9.0.0/24,10.9.0.224/29"].map(|text| text.parse().unwrap());
        let guest = BoundNetwork {
            id: "guest".into(),
            name: None,
            needs_name: false,
            dhcp_pool: None,
            placeholders: vec![whole],
            pools: vec![range],
            has_previous_addresses: false,
            attached: Default::default(),
        };

        let resolve = |id| DockerPool::parse(id).unwrap().resolve(std::slice::from_ref(&guest));
        assert_eq!(resolve("trunkline/10.9.0.0/24"), range);
        assert_eq!(resolve("trunkline/network/10.9.0.0/24"), whole);
    }
}
