//! The endpoint methods of Docker's remote network driver.

use std::path::Path;
use std::str::FromStr;

use engine::{Engine, JoinedLink, RuntimeEndpoint};
use ipnet::IpNet;
use model::{Container, DriverKind, EndpointOptions, MacAddr, PortProtocol, PublishedPorts};
use serde_json::{Map, Value, json};

use crate::wire::{
    CreateEndpoint, Interface, InterfaceName, InterfaceResponse, Join, JoinResponse, Reference, StaticRoute,
};
use crate::{Configuration, Error, Lookup, Response, Session, naming, parsed, read, response};

/// Option keys from libnetwork's `netlabel` package.
const DNS_SERVERS: &str = "com.docker.network.endpoint.dnsservers";
const EXPOSED_PORTS: &str = "com.docker.network.endpoint.exposedports";
const IFNAME: &str = "com.docker.network.endpoint.ifname";

/// Driver option that sets a MAC address, because `docker network connect` has no flag for it.
const MAC: &str = "mac_address";
const PORT_MAP: &str = "com.docker.network.portmap";
/// The option with the sysctls that Docker sets on the interface.
const SYSCTLS: &str = "com.docker.network.endpoint.sysctls";

/// The values of a static route's `RouteType`.
const NEXT_HOP_ROUTE: u8 = 0;
const ON_LINK_ROUTE: u8 = 1;

pub(super) fn create_endpoint(
    engine: &Engine,
    session: &Session,
    lookup: Option<&dyn Lookup>,
    kind: DriverKind,
    body: &[u8],
) -> Result<Response, Error> {
    let request: CreateEndpoint = read(body)?;
    let interface = request.interface;
    let ifname = match request.options.get(IFNAME) {
        Some(Value::String(name)) => Some(parsed(IFNAME, name, "interface name")?),
        _ => None,
    };
    let mut options = options(&request.options)?;
    // Without Docker's API, nothing more will become known about the container.
    let identified = !options.labels.is_empty() && !lookup.is_some_and(Lookup::is_available);
    if identified {
        options.labels = options.labels.with_unknown();
    }

    let from_docker = endpoint_request(&interface)?;
    // Addresses are returned only if Docker assigned none; the two sources are never mixed.
    let driver_assigned = from_docker.addr.is_none() && from_docker.addrv6.is_none();
    let networks = naming::named_networks(engine, lookup, |network| network.id == request.network)?;
    let named = take_named_container(session, &from_docker);
    let mac_option = option_mac(&request.options)?;
    let is_named = named.is_some();
    let candidates = match named {
        Some(container) => vec![container],
        None => lookup.map(|lookup| lookup.starting_containers(&networks, driver_assigned)).unwrap_or_default(),
    };
    // Docker itself publishes the ports of an overlay container, on `docker_gwbridge`.
    let published =
        if kind == DriverKind::Overlay { Vec::new() } else { published_ports(&request.options, lookup, &candidates) };

    let endpoint_request = RuntimeEndpoint {
        ifname,
        sysctls: request.options.get(SYSCTLS).and_then(Value::as_str).unwrap_or_default().into(),
        has_dns_servers: request.options.contains_key(DNS_SERVERS),
        published,
        mac: from_docker.mac.or(mac_option),
        is_named,
        candidates,
        fingerprint: fingerprint(&request.options),
        identified,
        options,
        ..from_docker
    };

    let assigned = engine.runtimes().create_endpoint(&request.network, &request.endpoint, &endpoint_request)?;
    if let Some(lookup) = lookup {
        for name in endpoint_request.candidates.iter().filter_map(|candidate| candidate.name.as_ref()) {
            lookup.joining(name, &networks);
        }
    }

    let mut reported = InterfaceResponse::default();
    if driver_assigned {
        reported.address = assigned.addr.map(|address| address.to_string()).unwrap_or_default();
        reported.address_ipv6 = assigned.addrv6.map(|address| address.to_string()).unwrap_or_default();
    }
    if interface.mac.is_empty()
        && let Some(mac) = assigned.mac
    {
        reported.mac = mac.to_string();
    }
    Ok(response(&json!({ "Interface": reported })))
}

/// Returns the container's port mappings. See [`PublishedPorts::of_docker`].
fn published_ports(
    options: &Map<String, Value>,
    lookup: Option<&dyn Lookup>,
    candidates: &[Container],
) -> Vec<PublishedPorts> {
    // Docker omits them if another network has published them, but a private port must be closed from the start.
    if !options.contains_key(PORT_MAP)
        && let Some(lookup) = lookup
        && let [Container { name: Some(name), .. }] = candidates
    {
        return lookup.published_ports(name);
    }

    let bindings = options.get(PORT_MAP).and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default();
    PublishedPorts::merged(bindings.iter().filter_map(port_binding).collect())
}

/// Reads libnetwork's `types.PortBinding`. If it offers a range of ports for one of the container's, the first is free.
fn port_binding(binding: &Value) -> Option<PublishedPorts> {
    let port = |key: &str| u16::try_from(binding[key].as_u64()?).ok();
    let protocol = PortProtocol::ALL.into_iter().find(|protocol| binding["Proto"] == protocol.number())?;
    PublishedPorts::of_docker(
        binding["HostIP"].as_str().unwrap_or_default(),
        port("HostPort")?,
        port("Port")?,
        protocol,
    )
}

/// Returns the container that Docker named when it requested the endpoint's addresses, and forgets both addresses.
fn take_named_container(session: &Session, request: &RuntimeEndpoint) -> Option<Container> {
    let by_ipv4 = request.addr.and_then(|address| session.take_container(address.addr().into()));
    let by_ipv6 = request.addrv6.and_then(|address| session.take_container(address.addr().into()));
    by_ipv4.or(by_ipv6)
}

/// Returns the MAC address and the options that Docker will send when it creates a container's endpoint.
pub(crate) fn configured_request(configuration: &Configuration) -> Result<RuntimeEndpoint, Error> {
    let from_docker = endpoint_request(&Interface { mac: configuration.mac.clone(), ..Interface::default() })?;
    let mac_option = option_mac(&configuration.options)?;
    let mac = from_docker.mac.or(mac_option);
    let options = options(&configuration.options)?;
    Ok(RuntimeEndpoint { mac, options, is_named: true, ..RuntimeEndpoint::default() })
}

fn option_mac(options: &Map<String, Value>) -> Result<Option<MacAddr>, Error> {
    options.get(MAC).and_then(Value::as_str).map(|mac| parsed(MAC, mac, "MAC address")).transpose()
}

/// Parses the user's driver options. Docker mixes them with its own keys, to which new versions add.
fn options(options: &Map<String, Value>) -> Result<EndpointOptions, engine::Error> {
    let given = options
        .iter()
        .filter(|(key, _)| !key.starts_with("com.docker.") && *key != MAC)
        .map(|(key, value)| (key, value.as_str().map_or_else(|| value.to_string(), str::to_owned)));
    Ok(EndpointOptions::parse(given, &[MAC])?)
}

/// Hashes the container's exposed ports with 32-bit FNV-1a, ignoring their order.
fn fingerprint(options: &Map<String, Value>) -> u32 {
    let ports = options.get(EXPOSED_PORTS).and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default();
    ports.iter().map(|port| fnv1a(&port.to_string())).fold(1, u32::wrapping_add)
}

fn fnv1a(text: &str) -> u32 {
    const OFFSET_BASIS: u32 = 0x811c_9dc5;
    const PRIME: u32 = 0x0100_0193;
    text.bytes().fold(OFFSET_BASIS, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(PRIME))
}

/// Parses the IP and MAC addresses that Docker assigned to an endpoint.
pub(crate) fn endpoint_request(interface: &Interface) -> Result<RuntimeEndpoint, Error> {
    fn given<T: FromStr>(field: &'static str, text: &str, expected: &'static str) -> Result<Option<T>, Error> {
        if text.is_empty() { Ok(None) } else { parsed(field, text, expected).map(Some) }
    }

    Ok(RuntimeEndpoint {
        addr: given("Address", &interface.address, "IPv4 address in CIDR notation")?,
        addrv6: given("AddressIPv6", &interface.address_ipv6, "IPv6 address in CIDR notation")?,
        mac: given("MacAddress", &interface.mac, "MAC address")?,
        ..RuntimeEndpoint::default()
    })
}

pub(super) fn join(
    engine: &Engine,
    lookup: Option<&dyn Lookup>,
    kind: DriverKind,
    body: &[u8],
) -> Result<Response, Error> {
    let request: Join = read(body)?;
    if let Some(lookup) = lookup {
        lookup.name_endpoint(&request.network, &request.endpoint);
    }

    let mut link = engine.runtimes().join_endpoint(&request.endpoint, Path::new(&request.sandbox))?;
    if let Some((lookup, name)) = lookup.zip(link.may_use_bridge.as_ref())
        && lookup.needs_bridge(name)
    {
        link.routes.retain(|route| route.destination.prefix_len() > 0);
    }
    let join = join_response(link);
    tracing::debug!(%kind, endpoint = request.endpoint, answered = ?join);
    Ok(response(&join))
}

/// Builds the `Join` response. If there is no gateway, Docker connects the container to its own bridge as well, unless
/// `DisableGatewayService` is set.
pub(super) fn join_response(link: JoinedLink) -> JoinResponse {
    let dst_name = link.ifname.map(|name| name.to_string()).unwrap_or_default();
    // Docker before 29.8 ignores `DstName` and appends its own index to `DstPrefix`.
    let prefix = dst_name.trim_end_matches(|c: char| c.is_ascii_digit());
    let dst_prefix = if prefix.is_empty() { "eth" } else { prefix }.to_owned();
    let interface_name = InterfaceName { src_name: link.link, dst_prefix, dst_name };

    let mut response = JoinResponse { interface_name, ..JoinResponse::default() };
    for route in link.routes {
        match (route.via, route.destination.prefix_len(), route.destination) {
            (Some(via), 0, IpNet::V4(_)) => response.gateway = via.to_string(),
            (Some(via), 0, IpNet::V6(_)) => response.gateway_ipv6 = via.to_string(),
            (via, _, destination) => response.static_routes.push(StaticRoute {
                destination: destination.to_string(),
                route_type: if via.is_some() { NEXT_HOP_ROUTE } else { ON_LINK_ROUTE },
                next_hop: via.map(|v| v.to_string()).unwrap_or_default(),
            }),
        }
    }

    let has_gateway = !response.gateway.is_empty() || !response.gateway_ipv6.is_empty();
    response.disable_gateway_service = !has_gateway && !link.allows_runtime_gateway;
    response
}

/// Handles `EndpointOperInfo`. Docker 28 and later call it between moving the interfaces and starting the process.
pub(super) fn describe(engine: &Engine, body: &[u8]) -> Response {
    if let Ok(request) = read::<Reference>(body) {
        engine.runtimes().sync_endpoint(&request.endpoint);
    }
    response(&json!({ "Value": {} }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dockers_own_options_are_accepted_and_unknown_ones_rejected() {
        let parse = |given: Value| options(given.as_object().unwrap());
        let given = json!({
            EXPOSED_PORTS: [], PORT_MAP: [], DNS_SERVERS: ["192.0.2.53"],
            "com.docker.network.endpoint.macaddress": "AkIAAAAB", MAC: "02:00:00:00:00:01", "egress_rate": "1mbit",
        });
        assert_eq!(parse(given).unwrap().bandwidth.to_string(), "out 1mbit");
        let error = parse(json!({ "egres_rate": "1mbit" })).unwrap_err();
        assert_eq!(error.code(), model::ErrorCode::UnknownOption);
    }
}
