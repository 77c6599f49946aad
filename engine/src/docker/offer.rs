//! Offers IP addresses to Docker, which requests an address before it creates the endpoint.
//!
//! An offer exists only in memory. If a restart loses it, the endpoint takes its address like a static one.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use ipnet::IpNet;
use ledger::{Input, Offer, Place, Reach};
use model::{Container, Endpoint, EndpointId, ErrorCode, Network, NetworkId, Owner, Runtime};
use store::Txn;

use crate::addresses::{allocate, choice, claims, docker_assignments, failover, previous, recall, reuse, slots};
use crate::context::Context;
use crate::endpoints::attach::shortage::Shortage;
use crate::endpoints::{detach, teardown};
use crate::managers::probe::address_check;
use crate::managers::set::Managers;
use crate::registry::Registry;
use crate::registry::index::Key;
use crate::request::EndpointRequest;
use crate::{Error, schema};

/// The maximum number of dynamic addresses to try when other hosts claim them first.
const MAX_ATTEMPTS: usize = 64;
/// How long to wait for a reply to the final probe. Unlike in a direct attach, link creation cannot overlap the wait.
const FINAL_PROBE_TIMEOUT: Duration = Duration::from_millis(2);
/// How long to wait for the watch to deliver a network update before the next attempt.
const UPDATE_DELAY: Duration = Duration::from_millis(20);
/// How long after `DeleteEndpoint` a `ReleaseAddress` is taken for the rest of that stop. It normally follows at once.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);

/// The address that Docker requests from a network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AddressRequest {
    /// A specific address.
    Address(IpAddr),
    /// Any address in this subnet.
    In(IpNet),
}

/// Sets an address aside for a future endpoint, and returns it with its subnet's prefix length.
///
/// `candidates` are the containers that may be asking. See [`crate::addresses::docker_assignments`].
pub(crate) fn offer(
    cx: &Context,
    managers: &Managers,
    network: &NetworkId,
    request: AddressRequest,
    candidates: &[Container],
) -> Result<IpNet, Error> {
    let mut shortage = Shortage::new();
    for _ in 0..MAX_ATTEMPTS {
        match try_offer(cx, managers, network, request, candidates, &shortage) {
            Ok(Some(address)) => return Ok(address),
            Ok(None) => {}
            Err(error) => shortage.relieve(cx, managers, network.as_str(), error)?,
        }
    }

    Err(Error::Conflict(
        ErrorCode::Busy,
        format!(
            "failed to allocate an IP address: other hosts claimed all {MAX_ATTEMPTS} candidates first; hint: try again"
        ),
    ))
}

/// Records that Docker is deleting the endpoint `id`, and will then release its addresses.
///
/// That request names no container, so it would end the offer of one that has been given the address in between.
pub(crate) fn expect_release(cx: &Context, id: &EndpointId) {
    let mut registry = cx.registry.lock();
    let Some((network, endpoint)) = registry.endpoint_with_network(id) else { return };
    let runtimes = &mut registry.runtimes;
    if !runtimes.handoffs.get(id).is_some_and(|handoff| handoff.is_from_ipam) {
        return;
    }

    runtimes.awaited_releases.retain(|_, since| since.elapsed() < RELEASE_TIMEOUT);
    for address in endpoint.ep_iface.addresses().map(|address| address.addr()) {
        if !previous::is_leased(&network, address) {
            runtimes.awaited_releases.insert(schema::claim_key(&network, address), Instant::now());
        }
    }
}

/// Ends the offer of `address`. What happens to an endpoint's address does not depend on this call.
pub(crate) fn withdraw(cx: &Context, managers: &Managers, network: &Network, address: IpAddr) -> Result<(), Error> {
    // After a crash, Docker releases the address of a dead container and asks for it again at once.
    let holders = cx.registry.lock().holders(network, address);
    if !holders.is_empty() {
        detach::detach_stale(cx, managers, holders)?;
    }

    let key = schema::claim_key(network, address);
    let mut registry = cx.registry.lock();
    let deleted = registry.runtimes.awaited_releases.remove(&key);
    if deleted.is_none_or(|since| since.elapsed() >= RELEASE_TIMEOUT) {
        registry.update_ledger(Input::Withdraw(key));
    }
    drop(registry);

    claims::flush_or_defer(cx);
    Ok(())
}

/// Makes one attempt. Returns `None` if another host or a device on the LAN got in the way.
fn try_offer(
    cx: &Context,
    managers: &Managers,
    id: &NetworkId,
    request: AddressRequest,
    candidates: &[Container],
    shortage: &Shortage,
) -> Result<Option<IpNet>, Error> {
    let network = cx.registry.lock().network(id.as_str())?.clone();
    let container = prepare(cx, managers, &network, request, candidates, shortage)?;

    let outage = cx.records.outage();
    let reach = shortage.reach(outage.is_some());
    let mut registry = cx.registry.lock();
    let network = registry.network(id.as_str())?.clone();
    let (address, offer) = match request {
        AddressRequest::Address(address) => {
            allocate::require_held(&registry, &network, address, outage.as_ref())?;
            (address, Offer::Static)
        }
        AddressRequest::In(subnet) => {
            let chosen = choose(&registry, &network, subnet, &container, reach);
            (chosen.map_err(|error| error.during(outage, &network))?, Offer::Dynamic)
        }
    };
    allocate::claim_for_docker(&mut registry, &network, address)?;
    let place = slots::place(&network, address);
    registry.update_ledger(Input::Offer(place.clone(), offer));
    let guard = schema::require_network(id, registry.networks.revision(id));
    drop(registry);

    let is_taken = offer == Offer::Dynamic && await_final_probe(cx, managers, &network, address).is_err();
    let acquired = if is_taken { Ok(false) } else { acquire(cx, &place, guard) };
    if !matches!(acquired, Ok(true)) {
        cx.registry.lock().update_ledger(Input::Withdraw(place.key));
        return acquired.map(|_| None);
    }
    Ok(network.subnet_of(address).and_then(|subnet| IpNet::new(address, subnet.prefix.prefix_len()).ok()))
}

/// Frees the address that the request is likely to get, and probes the LAN for it. Returns what is known about the
/// container.
fn prepare(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    request: AddressRequest,
    candidates: &[Container],
    shortage: &Shortage,
) -> Result<EndpointRequest, Error> {
    let name = if let [container] = candidates { container.name.as_ref() } else { None };
    teardown::finish_failed(cx, managers, network, name)?;

    let requested = if let AddressRequest::Address(address) = request { vec![address] } else { Vec::new() };
    managers.host_access.make_way(cx, network, &requested)?;
    failover::release_failed_holders(cx, network, &requested, None)?;
    cx.records.watch_network(network)?;
    if cx.records.outage().is_some() {
        managers.probe.probe_vacant_addresses(cx, network, &requested)?;
    }

    let owner = Owner { runtime: Runtime::Docker, container: String::new(), ifname: String::new() };
    let mut container = EndpointRequest {
        owner: Some(owner),
        candidates: candidates.to_vec(),
        reach: shortage.reach(cx.records.outage().is_some()),
        ..EndpointRequest::default()
    };
    match request {
        AddressRequest::Address(address) => {
            recall::recall_addresses(cx, network, &requested)?;
            // The address may still belong to a container that exited without the daemon being notified.
            let holders = cx.registry.lock().holders(network, address);
            detach::detach_stale(cx, managers, holders)?;
            managers.probe.ensure_addresses_unused(cx, network, &requested)?;
        }
        AddressRequest::In(subnet) => {
            if let [only] = candidates {
                let holder = ledger::Holder::new(None, container.owner.as_ref(), &[], only);
                detach::hand_over_exposed(cx, managers, network, &holder)?;
            }
            detach::detach_stale(cx, managers, endpoints_of(cx, candidates))?;
            container.previous = previous::look_up(&cx.registry.lock(), network, &container);
            if !candidates.is_empty() {
                reuse::recall_previous_addresses(cx, network, &container);
            }
            managers.probe.probe_next(cx, network)?;
            let likely = choose(&cx.registry.lock(), network, subnet, &container, Reach::default());
            let unprobed = managers.probe.filter_unprobed(network, Vec::from_iter(likely));
            managers.probe.exclude_used_addresses(cx, network, &unprobed);
        }
    }
    Ok(container)
}

/// Returns the endpoints that have the name of one of the `candidates`.
fn endpoints_of(cx: &Context, candidates: &[Container]) -> Vec<Endpoint> {
    let registry = cx.registry.lock();
    let names = candidates.iter().filter_map(|candidate| candidate.name.clone());
    names.flat_map(|name| registry.endpoints.with(Key::Identity(name))).cloned().collect()
}

fn choose(
    registry: &Registry,
    network: &Network,
    subnet: IpNet,
    container: &EndpointRequest,
    reach: Reach,
) -> Result<IpAddr, Error> {
    let is_identified = container.candidates.len() == 1;
    let previous = container.previous.iter().find(|old| {
        // A static address must not go to another container. Its assignment can also have a dynamic address of the
        // other family, which is restored once the sole candidate or a request for the static address identifies it.
        if old.fixed && !is_identified && !docker_assignments::is_partly_offered(registry, network, old) {
            return false;
        }
        let mut inside = old.addresses.iter().filter(|address| subnet.contains(*address));
        inside.any(|address| choice::may_return(registry, network, old, *address, reach))
    });
    let ranges = registry.addresses.allocator.dynamic_ranges(&network.name, |other| *other == subnet);
    choice::choose(registry, network, &ranges, previous, reach)
}

fn await_final_probe(cx: &Context, managers: &Managers, network: &Network, address: IpAddr) -> Result<(), Error> {
    let Some(probe) = managers.probe.send_final_probe(cx, network, &[address])? else { return Ok(()) };
    address_check::check_final_probe(cx, network, &probe, None, FINAL_PROBE_TIMEOUT)
}

/// Claims an offered address under the conditions of `guard`, unless it is held. Returns `false` after a conflict.
fn acquire(cx: &Context, place: &Place, guard: Txn) -> Result<bool, Error> {
    let registry = cx.registry.lock();
    if registry.ledger().get(&place.key).is_some_and(|slot| slot.is_held) {
        return Ok(true);
    }
    let (txn, tickets) = slots::prove(&registry, &cx.this_host.id, std::slice::from_ref(&place.key), guard);
    drop(registry);

    match cx.store.commit(txn).map_err(cx.records.failed("claim", place.address)) {
        Ok(commit) => {
            slots::grant(&mut cx.registry.lock(), tickets, commit.revision);
            return Ok(true);
        }
        Err(error) if error.conflicting_key() == Some(&place.key) => {
            claims::refresh(cx, &place.key)?;
            cx.registry.lock().contention.record_lost_race(&place.network);
        }
        // The network was updated on another host, which may have reserved the address.
        Err(error) if cx.records.contended_key(&error).is_some() => std::thread::sleep(UPDATE_DELAY),
        Err(error) => return Err(error),
    }
    Ok(false)
}
