//! The attach stage that reserves a name, a MAC address and IP addresses in one step, under the registry lock.

use ledger::Input;
use model::{Endpoint, EndpointId, Network, NetworkId, SecretLabels};

use crate::addresses::assign::{Allocation, Question};
use crate::addresses::{allocate, assign, previous, slots};
use crate::context::Context;
use crate::endpoints::attach::Workload;
use crate::endpoints::attach::shortage::Shortage;
use crate::managers::dhcp::static_address;
use crate::managers::set::Managers;
use crate::registry::Registry;
use crate::registry::phase::Phase;
use crate::request::EndpointRequest;
use crate::{Error, request, system};

/// An endpoint that exists in the registry, but not yet in the store or the kernel.
pub(super) struct Reservation {
    pub(super) network: Network,
    pub(super) endpoint: Endpoint,
    /// The revision that the network's record must still have when the endpoint is committed.
    pub(super) revision: Option<u64>,
    pub(super) allocation: Allocation,
}

/// What earlier attempts of the same attach have found out.
#[derive(Clone, Copy)]
pub(super) struct Attempt<'a> {
    /// The lowest route priority to try.
    pub(super) priority: u32,
    pub(super) shortage: &'a Shortage,
}

/// Validates `request`, allocates its addresses and adds the endpoint to the registry.
pub(super) fn reserve(
    cx: &Context,
    managers: &Managers,
    network: &NetworkId,
    id: &EndpointId,
    workload: &Workload,
    mut request: EndpointRequest,
    Attempt { priority, shortage }: Attempt<'_>,
) -> Result<Reservation, Error> {
    let secret_labels = SecretLabels::hide(&mut request.options.labels, |key| managers.policy.needs_secret(cx, key));

    let random = system::entropy()?;
    let mut registry = cx.registry.lock();
    let network = registry.network(network.as_str())?.clone();
    let name = match &workload.handoff {
        Some(handoff) => handoff.name.clone(),
        None => request::endpoint_name(&registry, &request, &workload.namespace, id)?,
    };
    request::check_request(&registry, &network, &name, &request, &workload.namespace)?;

    let outage = cx.records.outage();
    request.reach = shortage.reach(outage.is_some());
    let has_static_mac = workload.request.has_static_mac();
    let question = Question { request: &request, assigned: workload.assigned(), has_static_mac, outage, random };
    let (ep_iface, allocation) = assign::assign(&mut registry, &network, question)?;

    let mut endpoint = request.into_endpoint(id.clone(), name, &network, cx, ep_iface, workload.namespace.clone());
    endpoint.secret_labels = secret_labels;
    // A Docker container that cannot be identified may be given a stopped one's assignment as a guess, but must not get
    // an address that was requested with the `ip` option. With macvlan, `static_mac` prevents that by withholding the
    // MAC address that has the lease. An ipvlan endpoint has none, so its IP address is marked as static instead.
    let is_pinned = workload.handoff.is_some() && endpoint.options.ip.is_some() && endpoint.ep_iface.mac.is_none();
    let is_static = allocation.is_static || static_address::requested(&network, &workload.request).is_some();
    endpoint.fixed = (is_static && !workload.request.repeats_dynamic_addresses()) || is_pinned;
    endpoint.static_mac = has_static_mac || endpoint.options.ip.is_some();
    if let Err(error) = admit(managers, &registry, &network, &mut endpoint) {
        allocate::unclaim(&mut registry, &network, endpoint.ep_iface.addresses());
        return Err(error);
    }
    if workload.handoff.is_none() && plan::needs_route_priority(&network, &endpoint) {
        assign_route_priority(&registry, &mut endpoint, priority);
    }

    for address in endpoint.ep_iface.addresses() {
        let place = slots::place(&network, address.addr());
        registry.update_ledger(Input::Attach(place.clone(), id.clone()));
        if allocation.is_offline {
            registry.update_ledger(Input::Lend(place.key));
        }
    }
    registry.add_endpoint(&endpoint, Phase::Creating);
    Ok(Reservation { revision: registry.networks.revision(&network.id), network, endpoint, allocation })
}

/// Checks that `endpoint` may have its addresses, and lets each manager reserve its resources.
fn admit(managers: &Managers, registry: &Registry, network: &Network, endpoint: &mut Endpoint) -> Result<(), Error> {
    previous::reject_foreign_addresses(registry, network, endpoint)?;

    for manager in managers.iter() {
        manager.reserve(registry, network, endpoint)?;
    }
    Ok(())
}

fn assign_route_priority(registry: &Registry, endpoint: &mut Endpoint, priority: u32) {
    if let Some(metric) = &mut endpoint.options.metric {
        // If another interface already has a default route with the requested metric, the attach is retried with a
        // higher `priority`. Of two equal routes, the kernel would prefer the later one, so lower the metric to get the
        // same order.
        *metric = metric.saturating_sub(priority);
        endpoint.route_priority = priority;
    } else {
        endpoint.route_priority = allocate::free_route_priority(registry, endpoint, priority);
    }
}
