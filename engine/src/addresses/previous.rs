//! Gives a recreated endpoint the addresses that its container had before.

use std::cmp::Reverse;
use std::net::IpAddr;

use ledger::{Keep, PreviousAssignment};
use model::{Endpoint, MacAddr, Network, NetworkId, Runtime, Timestamp};

use crate::addresses::{choice, docker_assignments, slots};
use crate::registry::index::Key;
use crate::registry::request::EndpointRequest;
use crate::registry::{Registry, request};
use crate::schema::sticky;
use crate::schema::sticky::Departure;
use crate::{Error, schema};

/// The maximum number of a container's own older records that one removal deletes.
const MAX_SUPERSEDED: usize = 4;
/// The number of records that a user without privileges keeps on a network, so that they cannot displace the others.
const MAX_PER_USER: usize = 64;

/// Builds the assignment record to store when `endpoint` is removed. Returns `None` if its addresses are not sticky.
pub(crate) fn departure(
    registry: &Registry,
    network: &Network,
    endpoint: &Endpoint,
    now: Timestamp,
) -> Option<Departure> {
    let (key, assignment) = sticky::assignment_of(network, endpoint, now)?;
    let others = registry.previous_assignments.on(&network.id).filter(|(other, _)| *other != key);

    let mut evicted = Vec::new();
    let mut same_user = Vec::new();
    for (other, old) in others {
        if is_superseded(old, &assignment) && !is_taken_over(registry, network, other, old) {
            evicted.push(other.to_owned());
        } else if endpoint.container.rootless && choice::is_same_user(old, &endpoint.container) {
            same_user.push((Reverse(old.released), other));
        }
    }

    if evicted.is_empty() {
        same_user.sort();
        evicted.extend(same_user.into_iter().skip(MAX_PER_USER).map(|(_, key)| key.to_owned()));
    }
    evicted.truncate(MAX_SUPERSEDED);
    if evicted.is_empty() {
        evicted = registry.previous_assignments.surplus(&network.id, &key);
    }
    Some(Departure { key, assignment, evicted })
}

/// Returns whether `new` replaces `old`. A record that was written while the endpoint existed is another replica's.
fn is_superseded(old: &PreviousAssignment, new: &PreviousAssignment) -> bool {
    old.holder.is_same(&new.holder)
        && old.holder.host == new.holder.host
        && old.holder.ifname == new.holder.ifname
        && old.released <= new.created
}

/// Returns whether an endpoint will replace the record at `key` when it stops, which may be at this moment.
fn is_taken_over(registry: &Registry, network: &Network, key: &str, record: &PreviousAssignment) -> bool {
    record
        .addresses
        .iter()
        .flat_map(|address| registry.endpoints.with(Key::Address(*address)))
        .filter(|user| user.network == network.id)
        .filter_map(|user| sticky::assignment_of(network, user, record.released))
        .any(|(own, _)| own == key)
}

/// Fails if a rootless endpoint has the static address of a stopped container that is not its user's.
pub(crate) fn reject_foreign_addresses(registry: &Registry, endpoint: &Endpoint) -> Result<(), Error> {
    let foreign = choice::foreign_addresses(registry, &endpoint.network, &endpoint.container);
    for address in endpoint.ep_iface.addresses().map(|address| address.addr()) {
        if foreign.contains(&address) {
            let message = format!("permission denied: {address} is the static address of another user's container");
            return Err(Error::Forbidden(message));
        }
    }
    Ok(())
}

/// Adds a committed assignment record to the registry, unless its network was removed.
pub(crate) fn remember(registry: &mut Registry, network: &NetworkId, departure: Departure) {
    if registry.networks.contains_key(network) {
        registry.previous_assignments.remember(network, departure);
    }
}

/// Loads previous assignments from store keys and values.
///
/// Also replays their release order, so that recently freed addresses are still allocated last after a restart.
pub(crate) fn load_previous_assignments<'a>(
    registry: &mut Registry,
    records: impl Iterator<Item = (&'a str, &'a [u8])>,
) {
    let mut read: Vec<(NetworkId, &str, PreviousAssignment)> = Vec::new();
    for (key, value) in records {
        match (sticky::parse_key(key), schema::read(key, value)) {
            (Some((network, name)), Ok(assignment)) => read.push((network, name, assignment)),
            (_, Err(error)) => tracing::error!(%error, "skipping invalid record of a previous address assignment"),
            (None, _) => {}
        }
    }
    read.sort_by_key(|(_, _, assignment)| assignment.released);
    for (network, name, assignment) in read {
        let Some(network) = registry.networks.get(&network) else { continue };
        let addresses = assignment.addresses.clone();
        let fixed = assignment.fixed;
        if !registry.previous_assignments.put(&network.id, name, assignment) {
            continue;
        }
        for address in addresses.into_iter().filter(|address| !is_leased(network, *address)) {
            let is_kept = slots::find(registry, network, address).is_some_and(|slot| slot.keep() != Keep::No);
            registry.addresses.requeue(network, address, fixed || is_kept);
        }
    }
}

/// Returns whether a DHCP server assigns `address`.
pub(crate) fn is_leased(network: &Network, address: IpAddr) -> bool {
    network.settings.dhcp && address.is_ipv4()
}

/// Returns the best previous assignment of the requested endpoint among those that `is_usable` accepts.
pub(crate) fn previous_assignment<'a>(
    registry: &'a Registry,
    network: &Network,
    request: &EndpointRequest,
    is_usable: impl Fn(&PreviousAssignment) -> bool,
) -> Option<&'a PreviousAssignment> {
    let holder = request.holder();
    if holder.runtime == Some(Runtime::Docker) {
        let is_usable = |assignment: &PreviousAssignment| !assignment.fixed && is_usable(assignment);
        return docker_assignments::docker_assignment(
            registry,
            network,
            &request.candidates,
            request.fingerprint,
            request.reach,
            is_usable,
        );
    }
    holder.container.name.as_ref()?;
    let local_host = registry.this_host.as_ref().map(|(id, _)| id);
    let usable =
        choice::assignments(registry, &network.id).filter(|(old, _)| old.holder.is_same(&holder) && is_usable(old));
    let (best, _) = usable.max_by_key(|(old, recency)| {
        let is_same_container = old.holder.container.id.is_some() && old.holder.container.id == holder.container.id;
        let is_local = old.holder.host.as_ref() == local_host;
        (is_same_container, is_local, old.holder.ifname == holder.ifname, *recency, old.released)
    })?;
    Some(best)
}

/// Returns the previous assignment of which the requested endpoint can get addresses back.
pub(crate) fn restorable_assignment<'a>(
    registry: &'a Registry,
    network: &Network,
    request: &EndpointRequest,
) -> Option<&'a PreviousAssignment> {
    let requested = request.addresses();
    previous_assignment(registry, network, request, |old| {
        let mut unleased = old.addresses.iter().filter(|address| !is_leased(network, **address));
        old.addresses.is_empty()
            || old.addresses.iter().any(|address| requested.contains(address))
            || unleased.any(|address| choice::may_return(registry, network, old, *address, request.reach))
    })
}

/// Returns the assignment's MAC address if an endpoint may use it.
///
/// Any writer of the shared store can forge these records. Only a locally administered address (IEEE 802) is therefore
/// restored, so a record cannot impersonate a physical NIC.
pub(crate) fn previous_mac(registry: &Registry, network: &Network, assignment: &PreviousAssignment) -> Option<MacAddr> {
    assignment.mac.filter(|mac| mac.is_local() && request::mac_holder(registry, network, *mac).is_none())
}
