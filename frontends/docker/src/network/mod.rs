//! Docker's remote network driver, which maps Docker networks to Trunkline's.

mod gateways;

use std::collections::BTreeMap;
use std::net::IpAddr;

use engine::{Engine, RuntimeNetwork};
use ipnet::IpNet;
use model::{DriverKind, NetworkSpec};
use serde_json::{Map, Value, json};

use crate::ipam::NULL_POOL;
use crate::wire::{CreateNetwork, IpamData, Reference};
use crate::{Error, Lookup, Response, Session, address_space, endpoint, ipam, naming, parsed, read, response};

/// Option keys from libnetwork's `netlabel` package.
const GENERIC: &str = "com.docker.network.generic";
const INTERNAL: &str = "com.docker.network.internal";
const ENABLE_IPV6: &str = "com.docker.network.enable_ipv6";

/// Driver option that selects an existing Trunkline network.
const NETWORK: &str = "network";
/// Driver option that names the Trunkline network to create or join.
const NAME: &str = "name";
/// Driver option for a gateway outside the subnet, which Docker rejects in `--gateway`.
const GATEWAY: &str = "gateway";

pub(crate) fn call(
    engine: &Engine,
    session: &Session,
    lookup: Option<&dyn Lookup>,
    kind: DriverKind,
    method: &str,
    body: &[u8],
) -> Result<Response, Error> {
    match method {
        "CreateEndpoint" => return endpoint::create_endpoint(engine, session, lookup, kind, body),
        "EndpointOperInfo" => return Ok(endpoint::describe(engine, body)),
        "Join" => return endpoint::join(engine, lookup, kind, body),
        "GwAllocCheck" => return check_gateway_allocation(session, kind, body),
        // The remaining methods return an empty object.
        "CreateNetwork" => create_network(engine, session, lookup, kind, body)?,
        "DeleteNetwork" => {
            let request: Reference = read(body)?;
            engine.runtimes().unbind_network(&request.network)?;
        }
        "DeleteEndpoint" => {
            let request: Reference = read(body)?;
            engine.runtimes().delete_endpoint(&request.endpoint)?;
        }
        "Leave" => {
            let request: Reference = read(body)?;
            engine.runtimes().leave_endpoint(&request.endpoint)?;
        }
        _ => return Ok(Response::Unknown),
    }
    Ok(response(&json!({})))
}

/// Extracts the user's `-o` driver options as strings.
fn driver_options(options: &Map<String, Value>) -> Result<BTreeMap<String, String>, Error> {
    let generic = match options.get(GENERIC) {
        None | Some(Value::Null) => return Ok(BTreeMap::new()),
        Some(Value::Object(generic)) => generic,
        Some(_) => return Err(Error::Option { option: GENERIC.into() }),
    };

    generic
        .iter()
        .map(|(key, value)| match value {
            Value::String(text) => Ok((key.clone(), text.clone())),
            Value::Bool(_) | Value::Number(_) => Ok((key.clone(), value.to_string())),
            _ => Err(Error::Option { option: key.clone() }),
        })
        .collect()
}

fn flag(options: &Map<String, Value>, key: &str) -> bool {
    match options.get(key) {
        Some(Value::Bool(set)) => *set,
        Some(Value::String(text)) => text == "true",
        _ => false,
    }
}

/// Returns whether a network has a parent interface or selects one that may, so that no default subnet can fit it.
fn is_on_lan(kind: DriverKind, request: &CreateNetwork) -> Result<bool, Error> {
    let options = driver_options(&request.options)?;
    Ok(kind != DriverKind::Overlay && ["parent", NETWORK].iter().any(|key| options.contains_key(*key)))
}

/// Answers whether Docker should reserve a gateway where the user has named none. Docker 28 and later ask this just
/// before they request pools.
///
/// A network on a LAN always gets one, or Docker's IPAM driver would give the router's address to a container.
fn check_gateway_allocation(session: &Session, kind: DriverKind, body: &[u8]) -> Result<Response, Error> {
    let request = read(body)?;
    if is_on_lan(kind, &request)? {
        session.announce_lan();
    }
    if !gateways::must_be_named(kind, &request)? {
        return Ok(response(&json!({})));
    }

    // Docker does not know `-o gateway`, which usually names the first address. Without a reservation, it would give
    // that address to the first container.
    let options = driver_options(&request.options)?;
    let skips_ipv4 = !gateways::is_named_by_option(&options, model::Family::Ipv4);
    let skips_ipv6 = !gateways::is_named_by_option(&options, model::Family::Ipv6);
    session.decline_gateway(options);
    Ok(response(&json!({ "SkipIPv4": skips_ipv4, "SkipIPv6": skips_ipv6 })))
}

fn create_network(
    engine: &Engine,
    session: &Session,
    lookup: Option<&dyn Lookup>,
    kind: DriverKind,
    body: &[u8],
) -> Result<(), Error> {
    let mut request = read(body)?;
    if is_on_lan(kind, &request)? {
        session.finish_lan();
    }
    gateways::clear_placeholders(engine, kind, &mut request);
    if gateways::must_be_named(kind, &request)? {
        gateways::keep_only_named(engine, session, &mut request)?;
    }

    let mut request = network(kind, request)?;
    naming::expect_name(engine, lookup, &mut request)?;
    engine.runtimes().bind_network(&request)?;
    if let Some(lookup) = lookup {
        lookup.network_created();
    }
    Ok(())
}

/// Converts Docker's `CreateNetwork` request to the engine's type.
pub(crate) fn network(kind: DriverKind, mut request: CreateNetwork) -> Result<RuntimeNetwork, Error> {
    for data in &mut request.ipv4 {
        ipam::reveal_pool(data);
    }

    let creation = request.creation();
    let mut options = driver_options(&request.options)?;
    let existing = options.remove(NETWORK);
    let name = options.remove(NAME).unwrap_or_default();
    let gateway = options.remove(GATEWAY).map(|text| parsed::<IpAddr>(GATEWAY, &text, "IP address")).transpose()?;
    let mut spec = NetworkSpec {
        name,
        driver: kind.to_string(),
        ipv6: flag(&request.options, ENABLE_IPV6),
        internal: flag(&request.options, INTERNAL),
        options,
        ..NetworkSpec::default()
    };

    if existing.is_none() {
        check_definition(kind, &spec, &request.ipv4)?;
    } else if gateway.is_some() {
        return Err(invalid_option("option gateway cannot change an existing network; hint: omit -o gateway"));
    }

    // Without --ipv6, Docker drops an IPv6 subnet before the driver sees it.
    if let Some(IpAddr::V6(gateway)) = gateway
        && request.ipv6.is_empty()
    {
        return Err(invalid_option(&format!(
            "gateway {gateway} needs an IPv6 subnet, which Docker ignores unless IPv6 is enabled; hint: add --ipv6, \
             which is `enable_ipv6: true` in Compose"
        )));
    }

    if request.ipv4.iter().chain(&request.ipv6).any(is_foreign) {
        spec.labels.insert(engine::DOCKER_IPAM_LABEL.into(), "default".into());
    }
    for mut data in request.ipv4.into_iter().chain(request.ipv6) {
        // The option replaces the gateway that Docker reserves in every subnet.
        if gateway.is_some_and(|gateway| gateway.is_ipv6() == data.pool.contains(':')) {
            data.gateway.clear();
        }
        subnet(&mut spec, data)?;
    }
    if let Some(gateway) = gateway {
        spec.gateways.push(gateway.to_string());
    }

    Ok(RuntimeNetwork { id: request.network, existing, spec, creation })
}

/// Returns whether a subnet comes from an IPAM driver other than Trunkline's.
fn is_foreign(data: &IpamData) -> bool {
    !address_space::is_own(&data.space) && !data.pool.is_empty() && data.pool != NULL_POOL
}

/// Rejects the definition of a new network if it cannot work with Docker.
fn check_definition(kind: DriverKind, spec: &NetworkSpec, ipv4: &[IpamData]) -> Result<(), Error> {
    // A misspelled option would otherwise be reported as a missing one.
    model::option::normalize(kind, &spec.options).map_err(engine::Error::from)?;

    let option = |key: &str| spec.options.get(key).map(String::as_str);
    let null_pool = ipv4.iter().find(|data| data.pool == NULL_POOL);
    let is_on_lan = kind != DriverKind::Overlay && option("parent").is_some_and(|parent| !parent.is_empty());

    if null_pool.is_some_and(|data| address_space::is_own(&data.space)) {
        return Err(invalid_option(
            "--ipam-opt network=NAME only selects the address pool; hint: add -o network=NAME to join that network",
        ));
    }
    if null_pool.is_some() && is_on_lan && option("dhcp").is_none() {
        return Err(invalid_option(
            "containers would get no IP address with --ipam-driver null; hint: add -o dhcp=true, or use --subnet with \
             --ipam-driver trunkline",
        ));
    }
    if matches!(option("dad"), Some("true" | "")) {
        return Err(invalid_option(
            "option dad is not supported because Docker adds IPv6 addresses itself, without duplicate address \
             detection; hint: omit -o dad",
        ));
    }
    Ok(())
}

fn invalid_option(message: &str) -> Error {
    engine::Error::Invalid(model::ErrorCode::InvalidOption, message.into()).into()
}

fn subnet(spec: &mut NetworkSpec, data: IpamData) -> Result<(), Error> {
    let prefix = |field, text: &str| parsed::<IpNet>(field, text, "IP address in CIDR notation");
    if data.pool.is_empty() {
        return Ok(());
    }
    let pool = prefix("Pool", &data.pool)?.trunc();
    // Docker's null IPAM driver uses a /0 pool to mean "no subnet".
    if pool.prefix_len() == 0 {
        return Ok(());
    }

    if !data.gateway.is_empty() {
        spec.gateways.push(prefix("Gateway", &data.gateway)?.addr().to_string());
    }

    for (name, text) in data.aux {
        let address = prefix("AuxAddresses", &text)?;
        spec.aux_addresses.insert(name, address.addr().to_string());
    }
    spec.subnets.push(pool.to_string());
    Ok(())
}

#[cfg(test)]
mod tests;
