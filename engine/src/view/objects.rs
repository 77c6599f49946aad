//! What the engine shows.

use crate::driver::mtu::mtu_warnings;
use crate::state::State;
use crate::{Engine, Error, ObjectKind};
use ipnet::IpNet;
use model::view::{EgressView, EndpointView, Health, NetworkView, SandboxView, SubnetUse};
use model::{Endpoint, EndpointId, EndpointRoute, HostId, Network, Problem, Sandbox};
use std::net::IpAddr;

impl Engine {
    /// All networks, by name.
    pub fn networks(&self) -> Vec<NetworkView> {
        let elsewhere = self.unfollowed_endpoints();
        self.learn_link_names();
        let state = self.state();
        state.networks.ready_by_name().map(|n| self.whole_view(&state, n, &elsewhere)).collect()
    }

    /// A network by its name or identifier.
    ///
    /// # Errors
    /// No network has this name or identifier, or the first digits are those of several.
    pub fn network(&self, reference: &str) -> Result<NetworkView, Error> {
        self.look_at_advertised();
        let elsewhere = self.unfollowed_endpoints();
        self.learn_link_names();
        let state = self.state();
        Ok(self.whole_view(&state, state.network(reference)?, &elsewhere))
    }

    fn whole_view(&self, state: &State, network: &Network, elsewhere: &[Endpoint]) -> NetworkView {
        let mut view = self.network_view(state, network);
        for other in elsewhere.iter().filter(|e| e.network == network.id) {
            add_unfollowed(&mut view, state, other);
        }
        view
    }

    /// A network, with the endpoints of other hosts if this one follows them.
    pub(crate) fn network_view(&self, state: &State, network: &Network) -> NetworkView {
        let overlay = network.settings.driver.is_overlay();
        let mut view = self::network(state, network);
        view.scope = if self.is_shared() { "global".into() } else { "local".into() };
        view.vtep = self.vtep().filter(|_| overlay);
        view.warnings = mtu_warnings(state, &self.this_host.id, network);
        view.netns = state.overlay_namespaces.get(&network.id).map(|overlay_ns| overlay_ns.namespace.path.clone());
        view.endpoints.extend(state.remote.on(&network.id).into_iter().filter_map(|e| endpoint(state, e)));
        view
    }

    /// All endpoints, of every host that shares the store, the oldest first.
    pub fn endpoints(&self) -> Vec<EndpointView> {
        self.look_at_advertised();
        let elsewhere = self.unfollowed_endpoints();
        self.learn_link_names();
        let state = self.state();
        let mut all: Vec<&Endpoint> = state.endpoints.values().chain(state.remote.values()).collect();
        // Its network may be followed since.
        all.extend(elsewhere.iter().filter(|e| state.remote.get(&e.id).is_none()));
        all.retain(|e| !state.endpoints.is_changing(&e.id));
        all.sort_by(|a, b| (a.created, &a.id).cmp(&(b.created, &b.id)));
        all.into_iter().filter_map(|e| endpoint(&state, e)).collect()
    }

    pub(crate) fn endpoint_view(&self, id: &EndpointId) -> Result<EndpointView, Error> {
        let state = self.state();
        let found = state.endpoints.get(id).and_then(|e| endpoint(&state, e));
        found.ok_or_else(|| Error::NotFound { object: ObjectKind::Endpoint, name: id.short().into(), hint: "" })
    }

    /// All sandboxes, the oldest first.
    pub fn sandboxes(&self) -> Vec<SandboxView> {
        let state = self.state();
        let mut all: Vec<&Sandbox> = state.sandboxes.ready().collect();
        all.sort_by(|a, b| (a.created, &a.id).cmp(&(b.created, &b.id)));
        all.into_iter().map(|s| self.sandbox_view(&state, s)).collect()
    }

    /// A sandbox by its name or identifier.
    ///
    /// # Errors
    /// No sandbox has this name or identifier, or the first digits are those of several.
    pub fn sandbox(&self, reference: &str) -> Result<SandboxView, Error> {
        let state = self.state();
        Ok(self.sandbox_view(&state, state.sandbox(reference)?))
    }

    fn sandbox_view(&self, state: &State, sandbox: &Sandbox) -> SandboxView {
        let endpoints = state.endpoints.of_sandbox(&sandbox.id);
        SandboxView {
            id: sandbox.id.clone(),
            name: sandbox.name.to_string(),
            uid: sandbox.uid,
            pid: sandbox.process.pid,
            pid_started: sandbox.process.started,
            namespace: sandbox.namespace.clone(),
            command: sandbox.command.clone(),
            log: sandbox.log.clone(),
            exit_file: self.intents.exit_file(&sandbox.id),
            status: sandbox.status.clone(),
            endpoints: endpoints.into_iter().filter_map(|e| endpoint(state, e)).collect(),
            created: sandbox.created,
        }
    }
}

fn health(fault: Option<&Problem>) -> Health {
    fault.cloned().map_or(Health::Ready, Health::from)
}

fn network(state: &State, network: &Network) -> NetworkView {
    let usage = |subnet: &model::Subnet| {
        let counts = state.addresses.plan.counts(&network.name, &subnet.prefix).ok();
        SubnetUse {
            subnet: subnet.clone(),
            ips_in_use: counts.as_ref().map_or(0, |c| c.in_use),
            dynamic_ips_available: counts.as_ref().map_or(0, |c| c.dynamic_available),
        }
    };
    let endpoints = state.endpoints.on(&network.id);
    let settled = endpoints.into_iter().filter(|e| !state.endpoints.is_changing(&e.id));
    NetworkView {
        id: network.id.clone(),
        name: network.name.to_string(),
        driver: network.settings.driver.kind(),
        scope: "local".into(),
        parent: network.parent.as_ref().map(ToString::to_string).unwrap_or_default(),
        vni: network.vni,
        vtep: None,
        netns: None,
        warnings: Vec::new(),
        peers: state.remote.on(&network.id).len(),
        parent_provisioned: network.parent.as_ref().is_some_and(|parent| state.parents.contains_key(parent)),
        settings: network.settings.clone(),
        subnets: network.subnets.iter().map(usage).collect(),
        ipv6: network.ipv6(),
        internal: network.settings.internal || network.has_own_dummy(),
        labels: network.labels.clone(),
        options: model::option::from_stored(&network.options),
        host_addresses: state.shim_of(network),
        name_servers: plan::dns::servers(network),
        endpoints: settled.filter_map(|e| endpoint(state, e)).collect(),
        health: health(state.networks.fault(&network.id)),
        created: network.created,
    }
}

/// Adds an endpoint of another host to the view of a network that this host does not follow.
fn add_unfollowed(view: &mut NetworkView, state: &State, other: &Endpoint) {
    if state.remote.get(&other.id).is_some() {
        return;
    }
    view.peers += 1;
    for address in other.ep_iface.addresses() {
        if let Some(subnet) = view.subnets.iter_mut().find(|used| used.subnet.prefix.contains(&address.addr())) {
            let is_dynamic = subnet.subnet.range.is_none_or(|range| range.contains(&address.addr()));
            subnet.ips_in_use += 1;
            subnet.dynamic_ips_available = subnet.dynamic_ips_available.saturating_sub(u128::from(is_dynamic));
        }
    }
    view.endpoints.extend(endpoint(state, other));
}

pub(super) fn host_name(state: &State, host: &HostId) -> Option<String> {
    let here = state.this_host.as_ref().filter(|(id, _)| id == host).map(|(_, name)| name.clone());
    here.or_else(|| state.hosts.get(host).map(|h| h.host.name.clone()))
}

fn endpoint(state: &State, endpoint: &Endpoint) -> Option<EndpointView> {
    let network = state.networks.get(&endpoint.network)?;
    let sandbox = endpoint.attachment.sandbox.as_ref().and_then(|s| state.sandboxes.get(s));
    let link = state.endpoints.link(&endpoint.id);
    let (fault, lease) = (state.endpoints.fault(&endpoint.id), state.endpoints.lease(&endpoint.id));
    let advertised = state.endpoints.advertised(&endpoint.id).iter().copied();
    let lease6 = state.endpoints.lease6(&endpoint.id).map(|held| held.lease.clone());
    Some(EndpointView {
        id: endpoint.id.clone(),
        name: endpoint.name.to_string(),
        aliases: endpoint.aliases.iter().map(ToString::to_string).collect(),
        network_id: network.id.clone(),
        network: network.name.to_string(),
        addresses: endpoint.ep_iface.addresses().collect(),
        mac: endpoint.ep_iface.mac,
        host: endpoint.host.clone(),
        host_name: host_name(state, &endpoint.host),
        locator: state.vtep_of(endpoint),
        path: endpoint.attachment.path.clone(),
        namespace: endpoint.attachment.namespace.clone(),
        sandbox: sandbox.map(|s| s.name.to_string()),
        owner: endpoint.owner.clone(),
        gateways: endpoint.ep_iface.addresses().filter_map(|a| network.subnet_of(a.addr())?.gateway).collect(),
        routes: routes(network, endpoint),
        name_servers: plan::dns::servers(network),
        link: link.map(|l| l.name.clone()),
        link_mac: link.and_then(|l| l.mac),
        mtu: link.map(|l| l.mtu),
        published: endpoint.published.clone(),
        egress: way_out(state, network, endpoint),
        lease: lease.map(|held| held.lease.clone()),
        advertised: advertised.chain(lease6.iter().map(|lease| IpNet::from(IpAddr::V6(lease.address)))).collect(),
        lease6,
        health: health(fault.or(lease.and_then(|held| held.trouble.as_ref()))),
        created: endpoint.created,
    })
}

/// What its link is to have, whatever the host: an overlay's way out is another link's.
fn routes(network: &Network, endpoint: &Endpoint) -> Vec<EndpointRoute> {
    plan::routes(network, endpoint).into_iter().map(route).collect()
}

fn route(planned: plan::Route) -> EndpointRoute {
    EndpointRoute { destination: planned.destination, gateway: planned.via, metric: planned.metric }
}

fn way_out(state: &State, network: &Network, endpoint: &Endpoint) -> Option<EgressView> {
    if endpoint.egress.is_empty() {
        return None;
    }
    let link = state.endpoints.egress_link(&endpoint.id);
    let plan = plan::overlay::egress(network, endpoint, &endpoint.egress);
    Some(EgressView {
        link: link.map(|l| l.name.clone()),
        mac: link.and_then(|l| l.mac),
        mtu: link.map(|l| l.mtu),
        addresses: plan.addresses,
        routes: plan.routes.into_iter().map(route).collect(),
    })
}
