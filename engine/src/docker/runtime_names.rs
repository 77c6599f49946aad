//! Records the names and labels of Docker's containers and networks, which the plugin protocol does not carry.

use std::collections::BTreeMap;
use std::net::IpAddr;

use model::{Container, Endpoint, EndpointId, Labels, Name, Network, Owner, Runtime, Stage};

use crate::addresses::{docker_assignments, previous};
use crate::context::Context;
use crate::docker::link_sysctls;
use crate::managers::dns;
use crate::managers::set::Managers;
use crate::registry::addresses::address_space;
use crate::registry::addresses::pools::PoolId;
use crate::registry::runtime_networks::DEFAULT_POOLS_LABEL;
use crate::registry::runtimes::{Binding, BindingState, generated_name};
use crate::registry::{Registry, runtime_networks, trust};
use crate::{Error, persist};

/// One of a container runtime's networks on this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BoundNetwork {
    /// The runtime's ID of the network.
    pub id: String,
    /// The runtime's name of the network, if it has been recorded.
    pub name: Option<Name>,
    /// Whether the name has yet to be recorded, or to decide which Trunkline network is used.
    pub needs_name: bool,
    /// The address pools of the Trunkline network.
    pub pools: Vec<PoolId>,
    /// The pools that the runtime was given before the network was known, which stand for those in `pools`.
    pub placeholders: Vec<PoolId>,
    /// The placeholder that stands for the DHCP server, if the network has one and uses Trunkline's IPAM driver.
    pub dhcp_pool: Option<PoolId>,
    /// Whether a container that is not attached has previous addresses on the network.
    pub has_previous_addresses: bool,
    /// The names of the containers that are attached.
    pub attached: Vec<Name>,
}

/// The container of one of a runtime's endpoints on this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BoundContainer {
    /// The container's ID and names, as far as they are known.
    pub container: Container,
    /// See [`Endpoint::is_identified`].
    pub is_identified: bool,
    /// Whether the endpoint's traffic depends on the name and labels, so they should be known before it starts.
    pub needs_identity: bool,
    /// The runtime's ID of the network, if the runtime has yet to move the interface into the container.
    pub pending_on: Option<String>,
}

/// Lists the runtime's networks on this host.
pub(crate) fn bound_networks(cx: &Context) -> Vec<BoundNetwork> {
    bound_networks_in(cx, &cx.registry.lock())
}

/// Like [`bound_networks`], for a caller that has locked the registry.
pub(super) fn bound_networks_in(cx: &Context, registry: &Registry) -> Vec<BoundNetwork> {
    let bindings = &registry.runtimes.bindings;
    let mut all = Vec::new();
    for binding in bindings.values().filter(|binding| binding.state != BindingState::Removed) {
        if let Some(network) = registry.networks.get(&binding.network) {
            all.push(bound_network(registry, &binding.id, network, Some(binding)));
        }
    }

    let label = Runtime::Docker.network_label();
    for network in registry.ready_networks() {
        // A network without subnets does not record its host if it was created before that host joined a cluster.
        let has_no_addresses = network.subnets.is_empty() && !network.settings.dhcp;
        let is_local = (has_no_addresses && address_space::origin_of(network).is_none())
            || address_space::originates_from(network, cx.records.origin());
        if is_local
            && !trust::is_foreign(registry, network)
            && let Some(id) = network.labels.get(&label)
            && !bindings.contains_key(id)
        {
            all.push(bound_network(registry, id, network, None));
        }
    }
    all
}

fn bound_network(registry: &Registry, id: &str, network: &Network, binding: Option<&Binding>) -> BoundNetwork {
    let endpoints = registry.endpoints.on(&network.id);
    let attached: Vec<Name> = endpoints
        .iter()
        .filter(|endpoint| docker_owner(endpoint).is_some())
        .filter_map(|endpoint| endpoint.container.name.clone())
        .collect();
    let has_previous_addresses = docker_assignments::docker_assignments(registry, network)
        .any(|(_, old)| old.container.name.as_ref().is_none_or(|name| !attached.contains(name)))
        || endpoints.iter().any(|endpoint| endpoint.exposed.is_some());

    let name = runtime_networks::name_in_docker(registry, id, network);
    let is_tentative = binding.is_some_and(|binding| binding.state == BindingState::Tentative);
    let placeholders = match binding {
        Some(binding) => binding.placeholders.clone(),
        None => runtime_networks::listed_pools(network, DEFAULT_POOLS_LABEL),
    };

    BoundNetwork {
        id: id.to_owned(),
        needs_name: name.is_none() || is_tentative || can_rename(registry, id, network),
        dhcp_pool: placeholders.iter().copied().find(|pool| previous::is_leased(network, pool.subnet.addr())),
        placeholders,
        name,
        pools: network.subnets.iter().flat_map(|subnet| PoolId::all_of(network, subnet)).collect(),
        has_previous_addresses,
        attached,
    }
}

fn docker_owner(endpoint: &Endpoint) -> Option<&Owner> {
    endpoint.owner.as_ref().filter(|owner| owner.runtime == Runtime::Docker)
}

/// Returns whether `network` has a generated name and no endpoints, whose DNS names would change with it.
pub(crate) fn can_rename(registry: &Registry, id: &str, network: &Network) -> bool {
    network.name.as_str() == generated_name(id)
        && registry.endpoints.count_on(&network.id) == 0
        && registry.remote.on(&network.id).is_empty()
}

/// Returns the containers of the runtime's endpoints on this host, by the runtime's endpoint ID.
pub(crate) fn bound_containers(cx: &Context, managers: &Managers) -> BTreeMap<String, BoundContainer> {
    let registry = cx.registry.lock();
    let mut all = BTreeMap::new();
    let mut unidentified = Vec::new();
    for (id, handoff) in &registry.runtimes.handoffs {
        let Some(endpoint) = registry.endpoints.get(id) else { continue };
        let Some(owner) = docker_owner(endpoint) else { continue };

        let container = endpoint.container.clone();
        let is_identified = endpoint.is_identified();
        let is_pending =
            matches!(handoff.stage, Stage::Reserved | Stage::Staged) && !registry.endpoints.is_changing(id);
        let pending_on = is_pending.then(|| handoff.network.clone());
        let bound = BoundContainer { container, is_identified, needs_identity: false, pending_on };
        all.insert(owner.container.clone(), bound);
        if !is_identified && let Some(network) = registry.networks.get(&endpoint.network) {
            unidentified.push((owner.container.clone(), network.clone()));
        }
    }
    drop(registry);

    for (id, network) in unidentified {
        let needs_identity = managers.policy.needs_identity(cx, &network);
        if let Some(bound) = all.get_mut(&id) {
            bound.needs_identity = needs_identity;
        }
    }
    all
}

/// Records the container and the DNS aliases of a runtime's endpoint. Ignores invalid aliases and unknown endpoints.
///
/// Passing the container's `labels` confirms its identity.
pub(crate) fn name_endpoint(
    cx: &Context,
    managers: &Managers,
    endpoint: &str,
    container: &Container,
    aliases: &[String],
    labels: Option<&BTreeMap<String, String>>,
) -> Result<(), Error> {
    let mut others: Vec<Name> = aliases.iter().filter_map(|alias| Container::field(alias)).collect();
    others.sort();
    others.dedup();
    others.retain(|alias| Some(alias) != container.name.as_ref());
    // The first alias is the answer to reverse lookups.
    let aliases: Vec<Name> = container.name.iter().cloned().chain(others).take(Endpoint::MAX_ALIASES).collect();

    let id = cx
        .registry
        .lock()
        .endpoints
        .values()
        .find(|known| docker_owner(known).is_some_and(|owner| owner.container == endpoint))
        .map(|known| known.id.clone());
    let Some(id) = id else { return Ok(()) };
    identify(cx, managers, &id, labels, |current| Endpoint { aliases, container: container.clone(), ..current })
}

/// Returns the runtime's ID of the container of each local endpoint whose labels or DNS servers are unknown. Omits
/// pods.
pub(crate) fn unlabeled_containers(cx: &Context) -> BTreeMap<EndpointId, Name> {
    let registry = cx.registry.lock();
    let mut unlabeled = BTreeMap::new();
    for endpoint in registry.endpoints.values() {
        let lacks_servers = dns::podman::is_podmans(endpoint) && endpoint.container.dns_servers.is_none();
        if (endpoint.options.labels.contains_key(Labels::UNKNOWN) || lacks_servers)
            && endpoint.container.namespace.is_none()
            && let Some(container) = &endpoint.container.id
        {
            unlabeled.insert(endpoint.id.clone(), container.clone());
        }
    }
    unlabeled
}

/// Records what Podman reveals about a container only after attaching it.
pub(crate) fn describe_container(
    cx: &Context,
    managers: &Managers,
    id: &EndpointId,
    labels: Option<&BTreeMap<String, String>>,
    net_admin: bool,
    dns_servers: Option<Vec<IpAddr>>,
) -> Result<(), Error> {
    managers.dns.hold_queries(cx, id, || {
        identify(cx, managers, id, labels, |current| {
            let dns_servers = dns_servers.or(current.container.dns_servers);
            Endpoint { container: Container { net_admin, dns_servers, ..current.container }, ..current }
        })?;
        managers.dns.sync_redirect(cx, id);
        Ok(())
    })
}

/// Replaces an endpoint with its `renamed` version, and records its container's `labels`.
pub(crate) fn identify(
    cx: &Context,
    managers: &Managers,
    id: &EndpointId,
    labels: Option<&BTreeMap<String, String>>,
    renamed: impl FnOnce(Endpoint) -> Endpoint,
) -> Result<(), Error> {
    let _guard = cx.locks.endpoint(id);
    // The endpoint may have been removed while this thread waited for the lock.
    let Some(current) = cx.registry.lock().endpoints.get(id).cloned() else { return Ok(()) };

    let mut named = renamed(current.clone());
    let is_selected = |key: &str| managers.policy.needs_secret(cx, key);
    match labels.map(|labels| current.secret_labels.add_container_labels(&current.options.labels, labels, is_selected))
    {
        Some(Ok((labels, secret_labels))) => {
            named.secret_labels = secret_labels;
            named.options.labels = labels;
            named.identified = true;
        }
        Some(Err(error)) => tracing::warn!(
            endpoint = %named.display_name(), %error,
            "failed to record the container's labels; network policies treat its identity as unknown"
        ),
        None => {}
    }
    // Podman passes the aliases of a hook's service before the labels reveal that it is a hook.
    if named.options.labels.compose().is_hook() {
        named.aliases.retain(|alias| Some(alias) == named.container.name.as_ref());
    }
    named.given_web_port = managers.dns.given_web_port(&cx.registry.lock(), &named);
    named.sysctls = link_sysctls::with_container(named.sysctls, &named.container);
    if named == current {
        return Ok(());
    }

    if named.disables_ipv6() && !current.disables_ipv6() {
        link_sysctls::disable_ipv6(cx, &named)?;
    }
    persist::update_endpoint(cx, &named)?;
    managers.deliver_changes(cx);
    Ok(())
}
