//! Handles Docker's request to create a network, by creating a Trunkline network or joining an existing one.
//!
//! Networks join by name, but Docker reveals a name only after the driver has created the network. Without `-o name`,
//! the request therefore has one of two preliminary outcomes, which [`super::naming`] makes final:
//!
//! - A *provisional* network with a generated name, if one can be created.
//! - A *tentative* binding, if a network with the same definition has the subnet and leaves no room for another.

use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use model::option::{DHCP, ENCRYPTED, canonical_key};
use model::view::NetworkCreated;
use model::{AddressRange, ErrorCode, Network, NetworkSpec, Parent, Runtime};

use crate::Error;
use crate::context::Context;
use crate::context::locks::Lock;
use crate::docker::definition::{CHOSEN_GATEWAY, Definition};
use crate::docker::grants::{CreationId, Grants};
use crate::docker::{
    binding, definition, gateway_bridge, grants, pending_pools, pool, pool_owners, remove_network, twins,
};
use crate::managers::set::Managers;
use crate::networks::{arrival, create, default_subnet, define, local_parent};
use crate::registry::addresses::address_space::DOCKER_HOST_LABEL;
use crate::registry::addresses::pools::{PendingPool, PoolId};
use crate::registry::runtime_networks::{DEFAULT_POOLS_LABEL, DOCKER_PROVISIONAL_LABEL};
use crate::registry::runtimes::{Binding, BindingState, generated_name};

/// The maximum number of attempts while other hosts create or remove networks.
const MAX_ATTEMPTS: u32 = 250;
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// A container runtime's description of one of its networks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RuntimeNetwork {
    /// The runtime's ID for the network.
    pub id: String,
    /// The existing Trunkline network to bind to. If `None`, the network that `spec` names is created or joined.
    pub existing: Option<String>,
    /// The requested configuration. IP ranges are taken from the pools that the runtime requested earlier.
    ///
    /// If the name is empty and will be reported later, the labels include [`DOCKER_PROVISIONAL_LABEL`].
    pub spec: NetworkSpec,
    /// The creation for which the runtime requested the network's pools. If it is unknown, they are guessed.
    pub creation: Option<CreationId>,
}

/// A request whose pools have been taken out of IPAM.
struct Request<'a> {
    id: &'a str,
    definition: Definition,
    pools: &'a [PendingPool],
}

impl Request<'_> {
    fn binding(&self, network: &Network, state: BindingState) -> Binding {
        let placeholders = self.definition.placeholders(network);
        Binding { placeholders, state, ..Binding::new(Runtime::Docker, self.id, &network.id) }
    }
}

/// Maps a runtime's network to an existing Trunkline network, or creates one for it. Idempotent.
pub(crate) fn bind_network(
    cx: &Context,
    managers: &Managers,
    network: &RuntimeNetwork,
) -> Result<NetworkCreated, Error> {
    remove_network::finish_removals(cx, managers);
    let _network_guard = cx.locks.take([Lock::DockerNetwork(network.id.clone())]);
    let granted = Grants::of(cx, network.creation);
    if let Ok(bound) = binding::bound_network(cx, &network.id) {
        // An earlier attempt may have been interrupted before these steps.
        for pool in granted.ids() {
            pending_pools::release_pool(cx, &pool)?;
        }
        pending_pools::delete_network_pool_records(cx, &bound)?;
        grants::finish(cx, network.creation);
        binding::publish_holds(cx);
        return Ok(NetworkCreated { id: bound.id, warnings: Vec::new() });
    }

    if let Some(name) = &network.existing {
        arrival::await_network(cx, name);
    }
    let mut spec = network.spec.clone();
    spec.labels.insert(Runtime::Docker.network_label(), network.id.clone());
    // The LAN's router may have been listed as an auxiliary address before it was chosen as the gateway.
    spec.aux_addresses.retain(|_, address| !spec.gateways.contains(address));
    let taken = pending_pools::take_pools(cx, &granted, &mut spec)?;
    let pools = &taken.pools;
    let dhcp = match &network.existing {
        Some(name) => cx.registry.lock().network(name).is_ok_and(|existing| existing.settings.dhcp),
        None => model::option::effective(&spec.options).contains_key(DHCP.key),
    };

    let bound = Definition::new(spec, pools, dhcp).and_then(|definition| {
        let request = Request { id: &network.id, definition, pools };
        retry_while_busy(|| match &network.existing {
            Some(name) => select(cx, &request, name),
            None => create_or_join(cx, managers, &request),
        })
    });
    match bound {
        Ok(created) => {
            pending_pools::delete_pool_records(cx, pools.iter().map(|pool| pool.id))?;
            grants::finish(cx, network.creation);
            Ok(created)
        }
        Err(error) => {
            pending_pools::restore_pools(cx, pools);
            Err(error)
        }
    }
}

/// Repeats `attempt` until it has a result. It returns `None` while it depends on another host's operation.
pub(super) fn retry_while_busy<T>(attempt: impl Fn() -> Result<Option<T>, Error>) -> Result<T, Error> {
    for _ in 0..MAX_ATTEMPTS {
        match attempt()? {
            Some(result) => return Ok(result),
            None => std::thread::sleep(RETRY_DELAY),
        }
    }
    Err(Error::Conflict(ErrorCode::Busy, "another host is creating or removing the network; hint: try again".into()))
}

/// The outcome of one attempt, or `None` if it must be repeated.
type Attempt = Result<Option<NetworkCreated>, Error>;

fn select(cx: &Context, request: &Request<'_>, name: &str) -> Attempt {
    let network = cx.registry.lock().network(name)?.clone();
    let parent = Parent::from_options(&request.definition.spec.options);
    request.definition.check_selection(cx, &network)?;

    // Docker requests addresses, which are probed on the parent, before it creates an endpoint.
    local_parent::adopt(cx, &network, &parent)?;
    let network = local_parent::with_local_parent(cx, network)?;
    bind(cx, request, &network, &request.binding(&network, BindingState::Confirmed))
}

fn bind(cx: &Context, request: &Request<'_>, network: &Network, binding: &Binding) -> Attempt {
    gateway_bridge::reject_overlap(cx, &network.settings, &network.subnets)?;
    if network.settings.dhcp {
        pool_owners::check_unused(cx, &request.definition, Some(network))?;
    }
    pool_owners::check_distinct(cx, network)?;

    let has_joined = binding::join_network(cx, network, binding)?;
    Ok(has_joined.then(|| NetworkCreated { id: network.id.clone(), warnings: Vec::new() }))
}

fn join(cx: &Context, request: &Request<'_>, network: &Network, binding: &Binding) -> Attempt {
    define::adopt_definition(cx, network, &request.definition.check_join(cx, network)?)?;
    bind(cx, request, network, binding)
}

fn create(
    cx: &Context,
    managers: &Managers,
    definition: &Definition,
    spec: &NetworkSpec,
) -> Result<NetworkCreated, Error> {
    pool_owners::check_unused(cx, definition, None)?;
    let created = create::create_network(cx, managers, spec)?;
    for warning in &created.warnings {
        tracing::warn!(network = spec.name, "{warning}");
    }
    Ok(created)
}

fn create_or_join(cx: &Context, managers: &Managers, request: &Request<'_>) -> Attempt {
    let spec = new_spec(cx, request)?;
    if !spec.subnets.is_empty() {
        let resolved = spec.resolve()?;
        request.definition.check_settings(&resolved.settings)?;
        gateway_bridge::reject_overlap(cx, &resolved.settings, &resolved.subnets)?;
    }

    let named = || cx.registry.lock().networks.named(&spec.name).cloned();
    if let Some(network) = named() {
        let is_ready = cx.registry.lock().networks.is_ready(&network.id) && !network.in_delete;
        let binding = request.binding(&network, BindingState::Confirmed);
        return if is_ready { join(cx, request, &network, &binding) } else { Ok(None) };
    }

    default_subnet::reject_default_pool(cx, &spec, request.pools)?;
    // Docker names a network only after creating it, so its predecessor may be leaving under another name.
    let may_be_leaving = cx.registry.lock().networks.is_any_leaving();
    let error = match create(cx, managers, &request.definition, &spec) {
        Ok(created) => return Ok(Some(created)),
        Err(error) => error,
    };

    match error.code() {
        ErrorCode::NetworkExists => Ok(None),
        ErrorCode::SubnetOverlap | ErrorCode::VniInUse | ErrorCode::ParentInUse => {
            if may_be_leaving || named().is_some() || new_spec(cx, request)?.subnets != spec.subnets {
                // Another host has just taken the name or the chosen subnet, or is giving it up.
                Ok(None)
            } else if spec.labels.contains_key(DOCKER_PROVISIONAL_LABEL) {
                let twin = twins::find_twin(cx, &request.definition, error)?;
                join(cx, request, &twin, &request.binding(&twin, BindingState::Tentative))
            } else {
                Err(error)
            }
        }
        // Joining another host's network needs less than creating one, such as no store.
        _ if spec.labels.contains_key(DOCKER_PROVISIONAL_LABEL)
            && pool_owners::is_any_owned(cx, &request.definition) =>
        {
            // The other networks on the subnet are not what is wrong, so their differences are not reported.
            let Some(twin) = twins::find_match(cx, &request.definition) else { return Err(error) };
            let postponed = error.is_store_outage().then(|| Box::new(spec));
            join(cx, request, &twin, &Binding { postponed, ..request.binding(&twin, BindingState::Tentative) })
        }
        _ => Err(error),
    }
}

/// Returns the specification of the network to create. Replaces a default subnet that another host has taken.
fn new_spec(cx: &Context, request: &Request<'_>) -> Result<NetworkSpec, Error> {
    let Request { id, definition, .. } = request;
    let mut spec = definition.spec.clone();
    if spec.name.is_empty() {
        spec.name = generated_name(id);
    }

    if let Some(given) = spec.labels.get_mut(DOCKER_PROVISIONAL_LABEL) {
        let mut settings: Vec<String> = definition.given_subnets().map(|subnet| subnet.to_string()).collect();
        if definition.spec.options.keys().any(|key| canonical_key(key) == ENCRYPTED.key) {
            settings.push(ENCRYPTED.key.to_owned());
        }
        settings.extend(definition.chosen_gateways.iter().map(|gateway| format!("{CHOSEN_GATEWAY}{gateway}")));
        *given = settings.join(" ");
    }

    let placeholders: Vec<_> =
        definition.pools.iter().filter(|pool| is_placeholder(definition, pool)).map(ToString::to_string).collect();
    if !placeholders.is_empty() {
        spec.labels.insert(DEFAULT_POOLS_LABEL.into(), placeholders.join(" "));
    }
    if (definition.dhcp || spec.subnets.is_empty())
        && let Some(host) = cx.records.origin()
    {
        spec.labels.insert(DOCKER_HOST_LABEL.into(), host.to_string());
    }

    // IPv6 subnets are random. A default subnet on a LAN is rejected anyway.
    if definition.spec.driver == "overlay"
        && let Some(taken) = definition.chosen.iter().find(|chosen| chosen.addr().is_ipv4() && is_taken(cx, chosen))
    {
        definition::remove_subnet(&mut spec, *taken);
        spec.subnets.insert(0, pool::default_ipv4_subnet(cx)?.to_string());
    }

    if definition.uses_docker_ipam() && model::option::effective(&spec.options).contains_key("host_access") {
        spec.ip_ranges = definition.subnets().flat_map(highest_first).map(|range| range.to_string()).collect();
    }
    Ok(default_subnet::without_parent_subnet(spec))
}

fn is_placeholder(definition: &Definition, pool: &PoolId) -> bool {
    definition.chosen.contains(&pool.subnet) || pool.serial > 0 || (definition.dhcp && pool.subnet.addr().is_ipv4())
}

/// Returns whether `prefix` overlaps a subnet of any network.
fn is_taken(cx: &Context, prefix: &IpNet) -> bool {
    let registry = cx.registry.lock();
    let mut subnets = registry.networks.values().flat_map(|network| &network.subnets);
    subnets.any(|subnet| subnet.prefix.contains(prefix) || prefix.contains(&subnet.prefix))
}

/// Returns ranges that make the host-access address one of the last in `subnet`. Docker's own IPAM driver cannot be
/// told about that address, and starts at the beginning.
fn highest_first(subnet: IpNet) -> Vec<AddressRange> {
    let Ok(top) = IpNet::new(subnet.broadcast(), subnet.max_prefix_len() - 2).map(|top| top.trunc()) else {
        return Vec::new();
    };
    let below = match top.addr() {
        IpAddr::V4(first) => IpAddr::V4(first.to_bits().wrapping_sub(1).into()),
        IpAddr::V6(first) => IpAddr::V6(first.to_bits().wrapping_sub(1).into()),
    };

    // A subnet of four addresses or fewer is not divided.
    let rest = AddressRange::span(subnet.addr(), below).filter(|rest| rest.is_in(&subnet));
    rest.map_or_else(Vec::new, |rest| vec![top.into(), rest])
}
