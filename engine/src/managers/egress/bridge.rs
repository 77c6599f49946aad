//! The way out of overlays: one bridge on each host, with addresses of its own and NAT, as docker_gwbridge.

use crate::Error;
use crate::context::Context;
use crate::host::addresses;
use crate::locks::{Lock, LockGuard};
use crate::managers::egress::EgressManager;
use crate::managers::egress::pool::FirewallState;
use crate::managers::egress::published_ports::{note_published, publications};
use crate::registry::Registry;
use ipnet::IpNet;
use kernel::Netns;
use model::{Driver, Endpoint, LinkName, Network};
use plan::egress::EgressRules;
use plan::{ObservedLink, Route};
use std::net::SocketAddr;

/// The ports that a store's server has by default, besides the one that the host uses: etcd's for clients and members,
/// Consul's for servers, gossip, HTTP and gRPC.
const STORE_PORTS: [u16; 9] = [2379, 2380, 8300, 8301, 8302, 8500, 8501, 8502, 8503];
/// Serf's and memberlist's.
const GOSSIP_PORT: u16 = 7946;

/// Whether an endpoint of this host leaves by the bridge.
fn is_needed(registry: &Registry) -> bool {
    registry.endpoints.values().any(|endpoint| !endpoint.egress.is_empty())
}

/// Whether anybody does, also one that no record knows.
pub(super) fn is_used(registry: &Registry) -> bool {
    is_needed(registry) || registry.unknown_links.use_egress()
}

pub(super) fn seen_bridge(cx: &Context) -> Result<Option<ObservedLink>, Error> {
    let seen = cx.kernel.observe(&Netns::Host, Some(&[plan::overlay::GATEWAY_TAG]));
    Ok(seen.map_err(Error::kernel("inspect", "the egress bridge"))?.pop())
}

/// The bridge's prefixes; none: it was never needed here.
pub(crate) fn egress_prefixes(manager: &EgressManager) -> Vec<IpNet> {
    manager.pool.lock().subnets()
}

/// What endpoints may send over the bridge.
fn egress_rules(manager: &EgressManager, cx: &Context) -> EgressRules {
    let prefixes = egress_prefixes(manager);
    let registry = cx.registry.lock();
    // Whoever can write to the store could close any port by a record: those of well-known services are closed
    // only for an overlay that is in use here. All others are, for it may be in use on other hosts, which must not
    // be sent frames from here. The gossip has one port on all hosts as a rule.
    let is_closed = |network: &Network, port: u16| port >= 1024 || !registry.endpoints.on(&network.id).is_empty();
    let overlay = |network: &Network| match network.settings.driver {
        Driver::Overlay { port, .. } => Some(port).filter(|port| is_closed(network, *port)),
        _ => None,
    };
    let gossip = cx.this_host.address().gossip.map(|address| address.port());
    let usual = [addresses::VXLAN_PORT, GOSSIP_PORT];
    let closed_ports = registry.networks.values().filter_map(overlay).chain(gossip).chain(usual);
    let ports = |server: &SocketAddr| {
        let ip = server.ip();
        STORE_PORTS.into_iter().chain([server.port()]).map(move |port| SocketAddr::new(ip, port))
    };
    EgressRules {
        prefixes,
        closed_ports: closed_ports.collect(),
        closed_servers: cx.this_host.store_servers.iter().flat_map(ports).collect(),
        published: publications(&registry),
    }
}

/// Whoever makes, changes or removes the bridge holds this lock, and decides only then whether an endpoint needs
/// the bridge: while a thread waits for the lock, the last endpoint may be detached.
pub(super) fn lock_egress_bridge(cx: &Context) -> LockGuard<'_> {
    cx.locks.take([Lock::EgressBridge])
}

/// Makes the bridge and its rules what they must be, or removes them if no endpoint needs them. Unless `afresh`
/// they are believed to be what they were made.
pub(super) fn ensure_egress_bridge(manager: &EgressManager, cx: &Context, afresh: bool) -> Result<(), Error> {
    let _guard = lock_egress_bridge(cx);
    if !is_used(&cx.registry.lock()) {
        return remove_egress_bridge(manager, cx);
    }
    if !is_egress_needed(cx) && manager.firewall.lock().rules.is_none() {
        // It is as it was made for those that no record knows.
        return Ok(());
    }
    let rules = egress_rules(manager, cx);
    let stands = manager.firewall.lock().rules.clone().filter(|_| !afresh);
    if stands.as_ref() == Some(&rules) {
        return Ok(());
    }
    let same_bridge = |stands: &EgressRules| {
        stands.prefixes == rules.prefixes && stands.published.is_empty() == rules.published.is_empty()
    };
    if !stands.as_ref().is_some_and(same_bridge) {
        repair_bridge(manager, cx)?;
    }
    let bridge: LinkName = plan::overlay::GATEWAY_BRIDGE.parse()?;
    cx.kernel.masquerade(&bridge, &rules).map_err(Error::kernel("install the egress rules for", &bridge))?;
    if stands.is_none_or(|stands| stands.published != rules.published) {
        note_published(cx, &rules.published);
    }
    manager.firewall.lock().rules = Some(rules);
    Ok(())
}

/// Makes the bridge, without its rules, what it must be. The caller holds the lock.
fn repair_bridge(manager: &EgressManager, cx: &Context) -> Result<(), Error> {
    let Some((plan, ops)) = gateway_delta(manager, cx)? else { return Ok(()) };
    let mended = cx.kernel.apply(&Netns::Host, plan.link.tag, &ops);
    mended.map(drop).map_err(Error::kernel("create", "the egress bridge"))
}

/// Removes the bridge and its NAT. The caller holds the lock, and knows that nobody uses the bridge.
fn remove_egress_bridge(manager: &EgressManager, cx: &Context) -> Result<(), Error> {
    if egress_prefixes(manager).is_empty() {
        return Ok(());
    }
    *manager.firewall.lock() = FirewallState::default();
    let failed = || Error::kernel("remove", "the egress bridge");
    let gone = cx.kernel.apply(&Netns::Host, plan::overlay::GATEWAY_TAG, &[plan::Op::DelLink]);
    gone.map_err(failed())?;
    let bridge: LinkName = plan::overlay::GATEWAY_BRIDGE.parse()?;
    cx.kernel.unmasquerade(&bridge).map_err(failed())
}

/// Gives the bridge the rules that it needs by now: networks and hosts may have other ports than those before.
pub(crate) fn refresh_egress_rules(manager: &EgressManager, cx: &Context) {
    if manager.firewall.lock().rules.is_none() {
        return;
    }
    if let Err(error) = ensure_egress_bridge(manager, cx, false) {
        tracing::warn!(%error, "failed to update egress rules");
    }
}

/// The bridge's plan and what it lacks; none if it is as planned.
fn gateway_delta(manager: &EgressManager, cx: &Context) -> Result<Option<(plan::LinkPlan, Vec<plan::Op>)>, Error> {
    let seen = seen_bridge(cx)?;
    // After the look: the neighbours of an endpoint that came meanwhile are not too many.
    let neighbours = {
        let registry = cx.registry.lock();
        let known = registry.endpoints.values().flat_map(plan::overlay::gateway_neighbours);
        known.chain(registry.unknown_links.egress_neighbours()).collect()
    };
    let publishes = !publications(&cx.registry.lock()).is_empty();
    let Some(mut plan) = plan::overlay::gateway_bridge(&egress_prefixes(manager), neighbours, publishes) else {
        return Ok(None);
    };
    let leaving: Vec<Endpoint> =
        cx.registry.lock().endpoints.values().filter(|e| !e.egress.is_empty()).cloned().collect();
    plan.routes = leaving.iter().flat_map(|endpoint| routes_inward(cx, endpoint)).collect();
    plan.routes.extend(cx.registry.lock().unknown_links.routes_inward());
    let ops = plan::delta(&plan, seen.as_ref());
    Ok((!ops.is_empty()).then_some((plan, ops)))
}

/// What the bridge differs by from what it must be; none: no endpoint needs it, or it is right.
pub(super) fn gateway_drift(
    manager: &EgressManager,
    cx: &Context,
) -> Result<Option<(plan::LinkPlan, Vec<plan::Op>)>, Error> {
    if !is_egress_needed(cx) {
        return Ok(None);
    }
    gateway_delta(manager, cx)
}

/// The host's routes to an endpoint's addresses in its overlay, for ports that are published there. Not where the
/// host has a neighbour of that address itself.
pub(super) fn routes_inward(cx: &Context, endpoint: &Endpoint) -> Vec<Route> {
    let is_neighbour = |route: &Route| {
        let way = cx.kernel.route_to(route.destination.addr()).ok().flatten();
        way.is_some_and(|way| way.is_local || (way.via.is_none() && way.name != plan::overlay::GATEWAY_BRIDGE))
    };
    plan::overlay::gateway_routes(endpoint).filter(|route| !is_neighbour(route)).collect()
}

pub(super) fn is_egress_needed(cx: &Context) -> bool {
    is_needed(&cx.registry.lock())
}

/// Whether the bridge stands though no endpoint needs it.
pub(super) fn is_gateway_idle(cx: &Context) -> Result<bool, Error> {
    let stands = seen_bridge(cx)?.is_some();
    Ok(stands && !is_used(&cx.registry.lock()))
}

/// The bridge and its NAT as they must be, or gone.
pub(super) fn reconcile_egress(manager: &EgressManager, cx: &Context) {
    if let Err(error) = ensure_egress_bridge(manager, cx, true) {
        tracing::warn!(%error, "failed to repair overlay egress");
    }
}

/// Makes the bridge what it must be if somebody has changed it.
pub(super) fn repair_egress_bridge(manager: &EgressManager, cx: &Context) {
    if matches!(gateway_drift(manager, cx), Ok(Some(_))) {
        reconcile_egress(manager, cx);
    }
}

/// After an endpoint went: the bridge no longer knows it, and goes with its NAT if that was the last one.
pub(super) fn drop_idle_egress(manager: &EgressManager, cx: &Context) -> Result<(), Error> {
    let publishes = |rules: &EgressRules| rules.published != publications(&cx.registry.lock());
    if manager.firewall.lock().rules.as_ref().is_some_and(publishes) {
        ensure_egress_bridge(manager, cx, false)?;
    }
    let _guard = lock_egress_bridge(cx);
    if is_used(&cx.registry.lock()) { repair_bridge(manager, cx) } else { remove_egress_bridge(manager, cx) }
}
