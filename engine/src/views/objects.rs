//! Builds the API views of networks, endpoints and sandboxes.

use std::net::IpAddr;

use kernel::LinkRef;
use model::view::{EgressView, EndpointView, Health, NetworkView, SandboxView, SubnetUse};
use model::{Container, Endpoint, EndpointId, EndpointRoute, Network, Problem, Resolver, Sandbox, Stage};

use crate::context::Context;
use crate::interfaces::{links, sandbox};
use crate::managers::host_access::lan_sources;
use crate::managers::overlay::limits;
use crate::managers::set::Managers;
use crate::registry::{Registry, in_use};
use crate::views::kept_addresses;
use crate::{Error, ObjectKind};

/// Refreshes the cached names of interfaces that still have their temporary name. A container runtime renames an
/// interface after moving it, without notifying the daemon.
fn refresh_link_names(cx: &Context) {
    let unnamed: Vec<Endpoint> = {
        let registry = cx.registry.lock();
        registry
            .runtimes
            .handoffs
            .values()
            .filter(|handoff| handoff.stage == Stage::Live)
            .map(|handoff| &handoff.endpoint)
            .filter(|id| registry.endpoints.link(id).is_some_and(|link| link.name == links::staged_link_name(id)))
            .filter_map(|id| registry.endpoints.get(id).cloned())
            .collect()
    };

    for endpoint in unnamed {
        // If the lookup fails, keep the cached name until the next audit.
        for link in sandbox::observe_endpoint(cx, &endpoint).unwrap_or_default() {
            cx.registry.lock().endpoints.set_link(&endpoint.id, LinkRef::from(&link.info));
        }
    }
}

/// Lists all networks, sorted by name.
pub(crate) fn list_networks(cx: &Context, managers: &Managers) -> Vec<NetworkView> {
    let unwatched = cx.records.unwatched_endpoints();
    refresh_link_names(cx);
    managers.floating.refresh(cx);

    let registry = cx.registry.lock();
    registry.networks.ready_by_name().map(|n| full_network_view(cx, managers, &registry, n, &unwatched)).collect()
}

/// Lists all networks, sorted by name, from the registry alone.
pub(crate) fn list_cached_networks(cx: &Context, managers: &Managers) -> Vec<NetworkView> {
    let registry = cx.registry.lock();
    registry.networks.ready_by_name().map(|network| network_view(cx, managers, &registry, network)).collect()
}

/// Lists all networks, sorted by name, without the endpoints of other hosts.
pub(crate) fn list_networks_with_local_endpoints(cx: &Context, managers: &Managers) -> Vec<NetworkView> {
    refresh_link_names(cx);
    managers.floating.refresh(cx);
    let registry = cx.registry.lock();
    registry.networks.ready_by_name().map(|network| local_network_view(cx, managers, &registry, network)).collect()
}

/// Looks up a network by name or ID.
pub(crate) fn get_network(cx: &Context, managers: &Managers, reference: &str) -> Result<NetworkView, Error> {
    managers.dhcp.refresh_learned_addresses(cx);
    let unwatched = cx.records.unwatched_endpoints();
    refresh_link_names(cx);
    managers.floating.refresh(cx);

    let registry = cx.registry.lock();
    let network = registry.network(reference)?;
    Ok(full_network_view(cx, managers, &registry, network, &unwatched))
}

fn full_network_view(
    cx: &Context,
    managers: &Managers,
    registry: &Registry,
    network: &Network,
    unwatched: &[Endpoint],
) -> NetworkView {
    let mut view = network_view(cx, managers, registry, network);
    for other in unwatched.iter().filter(|e| e.network == network.id) {
        add_unwatched_endpoint(managers, &mut view, registry, other);
    }
    view
}

/// Builds a network's view. Remote endpoints are included only if this host watches the network.
pub(crate) fn network_view(cx: &Context, managers: &Managers, registry: &Registry, network: &Network) -> NetworkView {
    let mut view = local_network_view(cx, managers, registry, network);
    let remote = registry.remote.on(&network.id);
    view.endpoints.extend(remote.into_iter().filter_map(|endpoint| build_endpoint_view(managers, registry, endpoint)));
    view
}

fn local_network_view(cx: &Context, managers: &Managers, registry: &Registry, network: &Network) -> NetworkView {
    let mut view = base_network_view(managers, registry, network);
    view.scope = cx.records.scope().into();
    if network.settings.driver.is_overlay() {
        view.vtep = cx.this_host.vtep();
    }
    view.warnings = limits::mtu_warnings(registry, &cx.this_host.id, network);

    for manager in managers.iter() {
        manager.describe_network(network, &mut view);
    }
    view
}

/// Lists the endpoints of all hosts, oldest first.
pub(crate) fn list_endpoints(cx: &Context, managers: &Managers) -> Vec<EndpointView> {
    managers.dhcp.refresh_learned_addresses(cx);
    let unwatched = cx.records.unwatched_endpoints();
    refresh_link_names(cx);
    managers.floating.refresh(cx);

    let registry = cx.registry.lock();
    let mut all: Vec<&Endpoint> = registry.endpoints.values().chain(registry.remote.values()).collect();
    // Skip duplicates, because this host may have started watching a network since the store was read.
    all.extend(unwatched.iter().filter(|e| registry.remote.get(&e.id).is_none()));
    all.retain(|e| !registry.endpoints.is_changing(&e.id));
    all.sort_by(|a, b| (a.created, &a.id).cmp(&(b.created, &b.id)));
    all.into_iter().filter_map(|e| build_endpoint_view(managers, &registry, e)).collect()
}

pub(crate) fn endpoint_view(cx: &Context, managers: &Managers, id: &EndpointId) -> Result<EndpointView, Error> {
    let registry = cx.registry.lock();
    let found = registry.endpoints.get(id).and_then(|e| build_endpoint_view(managers, &registry, e));
    found.ok_or_else(|| Error::NotFound { object: ObjectKind::Endpoint, name: id.short().into(), hint: "" })
}

/// Lists all sandboxes, oldest first.
pub(crate) fn list_sandboxes(cx: &Context, managers: &Managers) -> Vec<SandboxView> {
    let registry = cx.registry.lock();
    let mut all: Vec<&Sandbox> = registry.sandboxes.ready().collect();
    all.sort_by(|a, b| (a.created, &a.id).cmp(&(b.created, &b.id)));
    all.into_iter().map(|s| sandbox_view(cx, managers, &registry, s)).collect()
}

/// Looks up a sandbox by name or ID.
pub(crate) fn get_sandbox(cx: &Context, managers: &Managers, reference: &str) -> Result<SandboxView, Error> {
    let registry = cx.registry.lock();
    let sandbox = registry.sandbox(reference)?;
    Ok(sandbox_view(cx, managers, &registry, sandbox))
}

fn sandbox_view(cx: &Context, managers: &Managers, registry: &Registry, sandbox: &Sandbox) -> SandboxView {
    let endpoints = registry.endpoints.of_sandbox(&sandbox.id);
    SandboxView {
        id: sandbox.id.clone(),
        name: sandbox.name.to_string(),
        uid: sandbox.uid,
        pid: sandbox.process.pid,
        pid_started: sandbox.process.started,
        namespace: sandbox.namespace.clone(),
        command: sandbox.command.clone(),
        log: sandbox.log.clone(),
        exit_file: cx.intents.exit_file(&sandbox.id),
        status: sandbox.status.clone(),
        resolver: managers.dns.resolver(registry, &endpoints),
        endpoints: endpoints.into_iter().filter_map(|e| build_endpoint_view(managers, registry, e)).collect(),
        created: sandbox.created,
    }
}

fn health(fault: Option<&Problem>) -> Health {
    fault.cloned().map_or(Health::Ready, Health::from)
}

fn subnet_use(registry: &Registry, network: &Network, subnet: &model::Subnet) -> SubnetUse {
    let counts = registry.addresses.allocator.counts(&network.name, &subnet.prefix).ok();
    SubnetUse {
        subnet: subnet.clone(),
        ips_in_use: counts.as_ref().map_or(0, |c| c.in_use),
        dynamic_ips_available: counts.as_ref().map_or(0, |c| c.dynamic_available),
    }
}

fn base_network_view(managers: &Managers, registry: &Registry, network: &Network) -> NetworkView {
    let endpoints = registry.endpoints.on(&network.id);
    let ready = endpoints.into_iter().filter(|e| !registry.endpoints.is_changing(&e.id));

    NetworkView {
        id: network.id.clone(),
        name: network.name.to_string(),
        driver: network.settings.driver.kind(),
        scope: "local".into(),
        parent: network.parent.as_ref().map(ToString::to_string).unwrap_or_default(),
        vni: network.vni,
        vtep: None,
        netns: None,
        multicast: None,
        warnings: Vec::new(),
        peers: registry.remote.on(&network.id).len(),
        parent_provisioned: network.parent.as_ref().is_some_and(|parent| registry.parents().contains_key(parent)),
        settings: network.settings.clone(),
        subnets: network.subnets.iter().map(|subnet| subnet_use(registry, network, subnet)).collect(),
        ipv6: network.ipv6(),
        internal: network.settings.internal || network.has_own_dummy(),
        labels: network.labels.clone(),
        options: network.options.clone(),
        host_addresses: lan_sources::shared_addresses(registry, network),
        remote_host_addresses: registry.overlay_hosts.on(&network.id).map(|(id, a)| (id.clone(), a.to_vec())).collect(),
        kept_addresses: kept_addresses::kept_addresses(registry, network),
        remembered_addresses: kept_addresses::remembered_addresses(registry, network),
        name_servers: plan::dns::servers(network),
        endpoints: ready.filter_map(|e| build_endpoint_view(managers, registry, e)).collect(),
        health: health(registry.networks.problem(&network.id)),
        created: network.created,
    }
}

/// Adds a remote endpoint to the view of a network that this host does not watch.
fn add_unwatched_endpoint(managers: &Managers, view: &mut NetworkView, registry: &Registry, other: &Endpoint) {
    let Some(network) = registry.networks.get(&other.network) else { return };
    if registry.remote.get(&other.id).is_some() {
        return;
    }
    view.peers += 1;

    // The allocator already counts reserved addresses, such as that of a `via` gateway.
    let allocator = &registry.addresses.allocator;
    for address in other.ep_iface.addresses().filter(|it| !allocator.is_in_use(&network.name, it.addr())) {
        if let Some(subnet) = view.subnets.iter_mut().find(|used| used.subnet.prefix.contains(&address.addr())) {
            subnet.ips_in_use += 1;
            if subnet.subnet.is_dynamic(address.addr()) {
                subnet.dynamic_ips_available = subnet.dynamic_ips_available.saturating_sub(1);
            }
        }
    }
    if let Some(endpoint) = build_endpoint_view(managers, registry, other) {
        view.endpoints.push(endpoint);
    }
}

fn build_endpoint_view(managers: &Managers, registry: &Registry, endpoint: &Endpoint) -> Option<EndpointView> {
    let mut view = recorded_endpoint_view(registry, endpoint)?;
    view.resolver = managers.dns.resolver(registry, &[endpoint]);
    for manager in managers.iter() {
        manager.describe_endpoint(&mut view);
    }
    if endpoint.disables_ipv6() {
        // The lease is kept for a container that enables IPv6 again, but its address is not on the interface.
        view.lease6 = None;
    }
    Some(view)
}

/// Builds an endpoint's view without the details that only the managers know.
pub(super) fn recorded_endpoint_view(registry: &Registry, endpoint: &Endpoint) -> Option<EndpointView> {
    let network = registry.networks.get(&endpoint.network)?;
    // For its containers, `trunkline run` is the runtime that assigns the ID.
    let sandbox_id = endpoint.attachment.sandbox.as_ref().and_then(|id| Container::field(id.as_str()));
    let container_id = endpoint.container.id.clone().or(sandbox_id);
    let sandbox = endpoint.attachment.sandbox.as_ref().and_then(|s| registry.sandboxes.get(s));
    let link = registry.endpoints.link(&endpoint.id);
    let published = if network.settings.driver.is_overlay() {
        endpoint.published.clone()
    } else {
        plan::ports::on_own_addresses(network, endpoint)
    };

    Some(EndpointView {
        id: endpoint.id.clone(),
        name: endpoint.display_name(),
        aliases: endpoint.aliases.iter().map(ToString::to_string).collect(),
        mdns_names: Vec::new(),
        container: Container { id: container_id, ..endpoint.container.clone() },
        labels: endpoint.options.labels.clone(),
        secret_labels: endpoint.secret_labels.clone(),
        identity_unknown: !endpoint.is_identified(),
        not_ready: endpoint.not_ready,
        network_id: network.id.clone(),
        network: network.name.to_string(),
        addresses: endpoint.addresses().collect(),
        floating_ips: Vec::new(),
        mac: endpoint.ep_iface.mac,
        host: endpoint.host.clone(),
        host_name: in_use::host_name(registry, &endpoint.host),
        locator: registry.vtep_of(endpoint),
        path: endpoint.attachment.path.clone(),
        namespace: endpoint.attachment.namespace.clone(),
        sandbox: sandbox.map(|s| s.name.to_string()),
        owner: endpoint.owner.clone(),
        exposed: endpoint.exposed.clone(),
        web_port: plan::ports::web_port(network, endpoint),
        has_web_port_option: endpoint.options.web_port.is_some(),
        gateways: gateways(network, endpoint),
        routes: routes(network, endpoint),
        name_servers: plan::dns::servers(network),
        resolver: Resolver::default(),
        link: link.map(|l| l.name.clone()),
        link_mac: link.and_then(|l| l.mac),
        mtu: link.map(|l| l.mtu),
        bandwidth: endpoint.options.bandwidth.effective(network.settings.bandwidth),
        published,
        internet_ports: plan::ports::open_to_internet(network, endpoint),
        private_ports: plan::ports::private(network, endpoint),
        egress: egress_view(network, endpoint),
        policy: None,
        lease: None,
        // This host reads its own containers' addresses from the kernel, so it can list unexpected ones too.
        advertised: if registry.endpoints.contains_key(&endpoint.id) {
            endpoint.learned.iter().copied().map(Into::into).collect()
        } else {
            endpoint.learned_on(network)
        },
        lease6: None,
        health: health(registry.endpoints.problem(&endpoint.id)),
        created: endpoint.created,
    })
}

/// Returns the gateways of an endpoint's subnets, each once.
fn gateways(network: &Network, endpoint: &Endpoint) -> Vec<IpAddr> {
    let mut gateways = Vec::new();
    for address in endpoint.addresses() {
        if let Some(subnet) = network.subnet_of(address.addr())
            && let Some(gateway) = subnet.gateway
            && !gateways.contains(&gateway)
        {
            gateways.push(gateway);
        }
    }
    gateways
}

/// Returns the desired routes of an endpoint's primary interface, which exclude an overlay's egress routes.
fn routes(network: &Network, endpoint: &Endpoint) -> Vec<EndpointRoute> {
    plan::routes(network, endpoint).into_iter().filter(|r| !plan::multicast::is_in_local_table(r)).map(route).collect()
}

fn route(planned: plan::Route) -> EndpointRoute {
    EndpointRoute {
        destination: planned.destination,
        gateway: planned.via,
        metric: planned.metric,
        settings: planned.settings,
    }
}

fn egress_view(network: &Network, endpoint: &Endpoint) -> Option<EgressView> {
    if endpoint.egress.is_empty() {
        return None;
    }

    let plan = plan::overlay::egress(network, endpoint, &endpoint.egress);
    Some(EgressView {
        link: None,
        mac: None,
        mtu: None,
        addresses: plan.addresses,
        routes: plan.routes.into_iter().map(route).collect(),
    })
}
