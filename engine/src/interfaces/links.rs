//! Kernel operations on interfaces that several features need.

use std::time::Duration;

use kernel::{Announcement, LinkRef, Netns};
use model::{Endpoint, EndpointId, ErrorCode, MacAddr, Network};
use plan::{LinkInfo, LinkPlan, LinkTag, Neighbor, ObservedKind, Op, Route};

use crate::Error;
use crate::context::Context;
use crate::interfaces::namespaces;
use crate::registry::Registry;
use crate::registry::index::Key;

/// The number of local endpoints above which repeated announcements would dominate the cost of an attach.
const CROWDED_HOST: usize = 64;

/// `EADDRINUSE`, returned for a duplicate MAC address (macvlan, `macvlan_open`) or IP address (ipvlan,
/// `ipvlan_addr4_validator_event`) on one parent. It can be transient, because a deleted namespace keeps its interfaces
/// for a moment.
pub(crate) const ADDRESS_IN_USE: i32 = 98;
/// `EEXIST`, returned when an interface, address or route already exists.
pub(crate) const EXISTS: i32 = 17;

/// Returns the advice for the host's `link`, which is down.
///
/// A VLAN cannot come up before the interface below it, and then comes up by itself (`vlan_device_event` in
/// net/8021q/vlan.c). The advice therefore names the lowest interface that is down.
pub(crate) fn bring_up_hint(cx: &Context, link: &LinkInfo) -> String {
    let mut lowest = link.clone();
    while matches!(lowest.kind, ObservedKind::Vlan(_) | ObservedKind::Macvlan(_) | ObservedKind::Ipvlan(..))
        && !lowest.lower_elsewhere
        && let Some(Ok(Some(lower))) = lowest.lower.map(|index| cx.kernel.host_link_by_index(index))
        && !lower.up
    {
        lowest = lower;
    }
    let name = lowest.name;
    format!("run `ip link set {name} up`, and make sure that the host also brings {name} up when it boots")
}

/// Returns the temporary name of an endpoint's interface before the container runtime moves and renames it.
pub(crate) fn staged_link_name(endpoint: &EndpointId) -> String {
    format!("tl{}", endpoint.short())
}

/// Returns an endpoint's interface if it is in the host namespace under its temporary name.
pub(crate) fn staged_link(cx: &Context, endpoint: &EndpointId) -> Result<Option<LinkInfo>, kernel::Error> {
    let Ok(name) = staged_link_name(endpoint).parse() else { return Ok(None) };
    let link = cx.kernel.host_link(&name)?;
    Ok(link.filter(|link| link.has_tag(LinkTag::of(endpoint.as_str()))))
}

/// Applies `ops` to an interface, skipping routes that already exist through another interface.
pub(crate) fn apply_skipping_existing_routes(
    cx: &Context,
    at: &Netns,
    tag: LinkTag,
    mut ops: Vec<Op>,
) -> Result<Option<LinkRef>, kernel::Error> {
    loop {
        let result = cx.kernel.apply(at, tag, &ops);
        if let Err(error) = &result
            && error.errno() == Some(EXISTS)
            && let Some(step) = error.step()
            && matches!(ops.get(step), Some(Op::AddRoute(_)))
        {
            // The earlier operations succeeded, so resume after the duplicate route.
            ops.drain(..=step);
        } else {
            return result;
        }
    }
}

/// Rejects a MAC address used by the network's parent or by an unmanaged host interface on that parent. The kernel
/// would fail to bring the endpoint up (drivers/net/macvlan.c, `macvlan_addr_busy`).
pub(crate) fn reject_host_mac(cx: &Context, network: &Network, mac: MacAddr) -> Result<(), Error> {
    let Some(parent) = &network.parent else { return Ok(()) };
    if !network.settings.driver.traits().has_own_mac {
        return Ok(());
    }

    let links = cx.kernel.host_links().map_err(Error::kernel("list", "host interfaces"))?;
    let Some(parent_index) = links.iter().find(|link| link.name == parent.as_str()).map(|link| link.index) else {
        return Ok(());
    };

    for link in links.iter().filter(|link| link.mac == Some(mac)) {
        let is_on_parent = link.index == parent_index || (link.lower == Some(parent_index) && !link.lower_elsewhere);
        // Ignore managed interfaces, which either have a record or are about to be removed.
        let is_managed = link.alias.as_deref().is_some_and(|alias| alias.starts_with("trunkline "));
        if is_on_parent && !is_managed {
            let message = format!(
                "network {}: MAC address {mac} is already used by host interface {}; hint: choose another MAC \
                 address, or omit it",
                network.name, link.name
            );
            return Err(Error::Conflict(ErrorCode::MacInUse, message));
        }
    }
    Ok(())
}

/// Creates or updates the interface that `desired` describes, in the namespace `at`.
pub(crate) fn converge_link(cx: &Context, at: &Netns, desired: &LinkPlan) -> Result<(), kernel::Error> {
    let observed = cx.kernel.observe(at, Some(&[desired.link.tag]))?;
    let ops = plan::delta(desired, observed.first());
    if !ops.is_empty() {
        cx.kernel.apply(at, desired.link.tag, &ops)?;
    }
    Ok(())
}

/// Configures the bridge port that `desired` describes, in the namespace `at`.
pub(crate) fn converge_port(cx: &Context, at: &Netns, desired: &LinkPlan) -> Result<(), kernel::Error> {
    let observed = cx.kernel.observe_port(at, desired)?;
    let ops = plan::delta(desired, observed.as_ref());
    if !ops.is_empty() {
        cx.kernel.apply(at, desired.link.tag, &ops)?;
    }
    Ok(())
}

/// Returns the operations that give one endpoint its entries on an interface that all endpoints share, or remove them
/// if it is no longer registered. `plan_for` plans the interface for only the given endpoint.
///
/// Entries for an address that another endpoint has taken over are not removed. The caller must hold a lock that
/// the other endpoint takes to add its entries.
pub(crate) fn entry_ops(
    cx: &Context,
    endpoint: &Endpoint,
    plan_for: impl Fn(&Endpoint) -> Option<LinkPlan>,
) -> Vec<Op> {
    let (mut neighbors, mut routes) = endpoint_entries(plan_for(endpoint));
    let registry = cx.registry.lock();
    if registry.endpoints.contains_key(&endpoint.id) {
        return neighbors.into_iter().map(Op::PutNeighbor).chain(routes.into_iter().map(Op::AddRoute)).collect();
    }

    for successor in successors(&registry, endpoint) {
        let (other_neighbors, other_routes) = endpoint_entries(plan_for(successor));
        neighbors.retain(|entry| other_neighbors.iter().all(|other| other.address != entry.address));
        routes.retain(|route| !other_routes.contains(route));
    }
    routes.into_iter().map(Op::DelRoute).chain(neighbors.into_iter().map(Op::DelNeighbor)).collect()
}

/// Returns the neighbors and routes of `plan`, except for default routes, which belong to no single endpoint.
fn endpoint_entries(plan: Option<LinkPlan>) -> (Vec<Neighbor>, Vec<Route>) {
    let Some(mut plan) = plan else { return (Vec::new(), Vec::new()) };
    plan.routes.retain(|route| route.destination.prefix_len() > 0);
    (plan.neighbors, plan.routes)
}

/// Returns the endpoints on the same network that now have an IP or MAC address of the removed `endpoint`.
pub(crate) fn successors<'a>(registry: &'a Registry, endpoint: &'a Endpoint) -> impl Iterator<Item = &'a Endpoint> {
    let mut keys: Vec<_> = endpoint.ep_iface.addresses().map(|address| Key::Address(address.addr())).collect();
    if let Some(mac) = endpoint.ep_iface.mac {
        keys.push(Key::Mac(mac));
    }
    keys.into_iter().flat_map(|key| registry.endpoints.with(key)).filter(|other| other.network == endpoint.network)
}

/// Watches a new interface's namespace for deletion and announces its addresses, so that neighbors update their caches.
pub(crate) fn watch_and_announce(cx: &Context, network: &Network, endpoint: &Endpoint, link: &LinkRef) {
    watch_sandbox_of(cx, endpoint);
    announce(cx, network, endpoint, link);
}

pub(crate) fn watch_sandbox_of(cx: &Context, endpoint: &Endpoint) {
    let Netns::Sandbox(sandbox) = namespaces::netns_of(&endpoint.attachment) else { return };
    if let Err(error) = cx.kernel.watch_sandbox(&sandbox) {
        tracing::warn!(
            endpoint = %endpoint.display_name(), %error,
            "failed to watch the network namespace; falling back to periodic checks"
        );
    }
}

pub(crate) fn announce(cx: &Context, network: &Network, endpoint: &Endpoint, link: &LinkRef) {
    let Netns::Sandbox(sandbox) = namespaces::netns_of(&endpoint.attachment) else { return };
    let advertise = network.settings.advertise;
    // Routed interfaces do not use ARP, so there are no neighbor caches to update.
    if network.settings.driver.is_routed() || advertise.count == 0 {
        return;
    }

    // The kernel copies each broadcast to all local endpoints. Only the LAN can lose one, so a crowded host
    // repeats it only there. An overlay with stored peers carries no broadcasts to other hosts.
    let is_crowded = cx.registry.lock().endpoints.len() > CROWDED_HOST;
    cx.kernel.announce(Announcement {
        sandbox,
        link: link.name.clone(),
        index: link.index,
        addresses: endpoint.addresses().map(|address| address.addr()).collect(),
        count: if is_crowded && network.settings.driver.has_stored_peers() { 1 } else { advertise.count },
        repeat_from: if is_crowded { repeating_parent(cx, network, endpoint) } else { None },
        interval: Duration::from_millis(advertise.interval_ms.into()),
    });
}

/// Returns the index of the parent interface, if it can repeat an endpoint's announcements on the LAN.
fn repeating_parent(cx: &Context, network: &Network, endpoint: &Endpoint) -> Option<u32> {
    let is_bridged = network.settings.driver == model::Driver::Macvlan { mode: model::MacvlanMode::Bridge };
    // Frames from the parent would bypass a guard, although the container can choose their MAC address.
    if !is_bridged || endpoint.is_guarded(network) {
        return None;
    }

    let name = network.parent.as_ref()?;
    let Ok(Some(parent)) = cx.kernel.host_link(name) else { return None };
    Some(parent.index)
}

pub(crate) fn remove_host_link(cx: &Context, tag: LinkTag, name: &str) -> Result<(), Error> {
    cx.kernel.apply(&Netns::Host, tag, &[Op::DelLink]).map_err(Error::kernel("remove interface", name))?;
    Ok(())
}
