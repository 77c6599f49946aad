//! Endpoints whose link an engine takes over (Docker): reserved, staged, live, returned, gone. Each step may come
//! twice, and after a restart: an engine that lost an answer asks again.
//!
//! The endpoint's record says the same all the time; how far it is stands in this host's own store (`handed/<eid>/`),
//! so that joining and leaving need no shared store. That record comes before the first message to the kernel.

use crate::context::Context;
use crate::events::Notice;
use crate::locks::Lock;
use crate::managers::set::Managers;
use crate::ops::attach::pipeline::attach;
use crate::ops::attach::{HandoffRequest, Workload};
use crate::ops::docker::link::{has_way_to, stage_link};
use crate::ops::docker::network::bound_network;
use crate::ops::endpoint::detach::detach;
use crate::ops::endpoint::links::remove_endpoint_links;
use crate::ops::network::parent::ensure_parent;
use crate::persist::{find_handoff, set_handoff};
use crate::place::HOST;
use crate::registry::request::EndpointRequest;
use crate::{Error, ObjectKind};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use model::{
    Attachment, Endpoint, EndpointId, EndpointInterface, ErrorCode, Handoff, LinkName, MacAddr, Name, NameKind,
    Network, Owner, Runtime, Stage,
};
use plan::Route;
use std::path::Path;

/// What an engine says of an endpoint to come. Addresses that it gives were asked for beforehand, or chosen by itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EngineEndpoint {
    /// IPv4 address with its subnet's prefix length.
    pub addr: Option<Ipv4Net>,
    /// IPv6 address with its subnet's prefix length.
    pub addrv6: Option<Ipv6Net>,
    /// MAC address.
    pub mac: Option<MacAddr>,
    /// What the link is to be called in its sandbox.
    pub ifname: Option<LinkName>,
}

/// A link that waits for an engine, and what the engine is to do with it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinedLink {
    /// The link's name in the host's namespace.
    pub link: String,
    /// What it is to be called in its sandbox, if somebody said so.
    pub ifname: Option<LinkName>,
    /// The routes that it is to have, besides those of its addresses.
    pub routes: Vec<Route>,
    /// Whether the engine may give a way out of its own where there is no default route among them.
    pub lets_out: bool,
}

fn owner(engine: Runtime, endpoint: &str) -> Owner {
    Owner { engine, container: endpoint.into(), ifname: String::new() }
}

/// Makes the record of an engine's endpoint on a network of the engine's; what it has.
pub(crate) fn create_endpoint(
    cx: &Context,
    managers: &Managers,
    engine: Runtime,
    network: &str,
    endpoint: &str,
    wish: &EngineEndpoint,
) -> Result<EndpointInterface, Error> {
    let owner = owner(engine, endpoint);
    let _turn = cx.locks.take([Lock::Owner(owner.clone())]);
    if let Some(there) = handoff_to(cx, &owner) {
        return same_or_conflict(&there, wish);
    }
    let on = bound_network(cx, engine, network)?;
    let name = Name::new(NameKind::Endpoint, &format!("{engine}-{}", endpoint.get(..12).unwrap_or(endpoint)))?;
    let assigned = EndpointInterface { addr: wish.addr, addrv6: wish.addrv6, mac: None };
    let workload = Workload {
        request: EndpointRequest {
            owner: Some(owner),
            mac: wish.mac,
            ifname: wish.ifname.clone(),
            ..EndpointRequest::default()
        },
        namespace: on_host(cx),
        handoff: Some(HandoffRequest { network: network.into(), name, assigned }),
    };
    let attached = attach(cx, managers, on.id.as_str(), &workload)?;
    let mut interface = EndpointInterface { addr: None, addrv6: None, mac: attached.mac };
    for address in attached.addresses {
        match address {
            IpNet::V4(address) => interface.addr = Some(address),
            IpNet::V6(address) => interface.addrv6 = Some(address),
        }
    }
    Ok(interface)
}

/// Makes an endpoint's link, for the engine to move it into the namespace of this file.
pub(crate) fn join_endpoint(
    cx: &Context,
    managers: &Managers,
    engine: Runtime,
    endpoint: &str,
    sandbox: &Path,
) -> Result<JoinedLink, Error> {
    let owner = owner(engine, endpoint);
    let _turn = cx.locks.take([Lock::Owner(owner.clone())]);
    let missing = || Error::NotFound { object: ObjectKind::Endpoint, name: owner.to_string(), hint: "" };
    let there = handoff_to(cx, &owner).ok_or_else(missing)?;
    let on = cx.registry.lock().networks.get(&there.network).cloned().ok_or_else(missing)?;
    // A parent's lock comes before an endpoint's.
    ensure_parent(cx, &on)?;
    let id = there.id;
    let _guard = cx.locks.endpoint(&id);
    let (network, endpoint, handoff) = find_handoff(cx, &id).ok_or_else(missing)?;
    if endpoint.attachment.path != Path::new(HOST) {
        // It left the sandbox that it was in without a word.
        cx.registry.lock().endpoints.move_to(&id, on_host(cx));
    }
    let staged = Handoff { stage: Stage::Staged, sandbox: Some(sandbox.into()), attachment: None, ..handoff.clone() };
    set_handoff(cx, staged)?;
    let link = match stage_link(cx, managers, &network, &endpoint) {
        Ok(link) => link,
        Err(error) => {
            if let Err(undo) = remove_endpoint_links(cx, managers, &network, &endpoint) {
                tracing::error!(
                    endpoint = %endpoint.name, error = %undo,
                    "failed to remove partially created interfaces"
                );
            }
            set_handoff(cx, Handoff { stage: Stage::Reserved, sandbox: None, attachment: None, ..handoff })?;
            return Err(error);
        }
    };
    let attributes = [("network", network.name.to_string()), ("sandbox", sandbox.display().to_string())];
    cx.events.emit(Notice::EndpointConnect, id.as_str(), endpoint.name.as_str(), &attributes);
    let driver = network.settings.driver;
    // There is no way out by a dummy, and an engine has one default route to give, without a metric.
    let mut network = network;
    network.settings.internal |= network.has_own_dummy();
    let mut routes = plan::endpoint(&network, &endpoint).routes;
    if let Some(server) = plan::dns::on_lan(&network).filter(|server| has_way_to(cx, *server, &id, sandbox)) {
        // An engine's routes have no metric, and a second one to the same place would keep the container from
        // starting.
        routes.retain(|route| route.destination.addr() != server);
    }
    routes.iter_mut().for_each(|route| give_next_hop(route, &network, &endpoint));
    let ifname = endpoint.ifname;
    Ok(JoinedLink { link, ifname, routes, lets_out: driver.is_overlay() && !network.settings.internal })
}

/// The engine is about to bring an endpoint's link back. One that is not known was gone before.
pub(crate) fn leave_endpoint(cx: &Context, engine: Runtime, endpoint: &str) -> Result<(), Error> {
    let owner = owner(engine, endpoint);
    let _turn = cx.locks.take([Lock::Owner(owner.clone())]);
    let Some(id) = handoff_to(cx, &owner).map(|e| e.id) else { return Ok(()) };
    let _guard = cx.locks.endpoint(&id);
    let Some((_, endpoint, handoff)) = find_handoff(cx, &id) else { return Ok(()) };
    if handoff.stage != Stage::Reserved {
        set_handoff(cx, Handoff { stage: Stage::Returned, ..handoff })?;
        cx.events.emit(Notice::EndpointDisconnect, id.as_str(), endpoint.name.as_str(), &[]);
    }
    Ok(())
}

/// Takes an engine's endpoint away, wherever its link is. One that is not known was gone before.
pub(crate) fn delete_endpoint(cx: &Context, managers: &Managers, engine: Runtime, endpoint: &str) -> Result<(), Error> {
    let owner = owner(engine, endpoint);
    let _turn = cx.locks.take([Lock::Owner(owner.clone())]);
    let Some(id) = handoff_to(cx, &owner).map(|e| e.id) else { return Ok(()) };
    let _guard = cx.locks.endpoint(&id);
    detach(cx, managers, &id)
}

/// The endpoint of an owner on this host, but one that is going.
fn handoff_to(cx: &Context, owner: &Owner) -> Option<Endpoint> {
    let registry = cx.registry.lock();
    let known = |id: &EndpointId| registry.endpoints.get(id).filter(|e| e.owner.as_ref() == Some(owner));
    registry.runtimes.handoffs().keys().find_map(known).cloned()
}

/// Where an endpoint stands that is in no sandbox.
pub(crate) fn on_host(cx: &Context) -> Attachment {
    Attachment { path: HOST.into(), namespace: cx.this_host.namespace.clone(), process: None, sandbox: None }
}

/// A routed link needs no next hop, as nobody on it answers ARP. But Docker sets a default route without one beside
/// those of the container's other networks, which the kernel refuses; of those with one it sets one network's. Any
/// address of the subnet will do, except the endpoint's own.
fn give_next_hop(route: &mut Route, network: &Network, endpoint: &Endpoint) {
    if route.destination.prefix_len() > 0 || route.via.is_some() {
        return;
    }
    let family = |a: &IpNet| a.addr().is_ipv6() == route.destination.addr().is_ipv6();
    let Some(own) = endpoint.ep_iface.addresses().find(family) else { return };
    let gateway = network.subnet_of(own.addr()).and_then(|s| s.gateway).filter(|g| own.contains(g));
    let others = || own.hosts().find(|a| *a != own.addr() && *a != own.network());
    route.via = gateway.or_else(others);
}

/// What an endpoint that is there has, if that is what is asked for.
fn same_or_conflict(there: &Endpoint, wish: &EngineEndpoint) -> Result<EndpointInterface, Error> {
    let has = &there.ep_iface;
    let mac = wish.mac.is_none_or(|mac| has.mac == Some(mac));
    let given = wish.addr.is_some() || wish.addrv6.is_some();
    if mac && (!given || (wish.addr == has.addr && wish.addrv6 == has.addrv6)) {
        return Ok(has.clone());
    }
    Err(Error::Conflict(
        ErrorCode::EndpointExists,
        format!("endpoint {} already exists with different IP addresses", there.name),
    ))
}
