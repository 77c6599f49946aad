//! Prepares sticky addresses for reuse, and deletes obsolete records ([`crate::schema::sticky`]).

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use ledger::{Holder, Keep, PreviousAssignment};
use model::{Endpoint, HostId, MacAddr, Network, NetworkId, Runtime};
use store::{Entry, Txn};

use crate::addresses::{choice, claims, previous, recall, slots};
use crate::context::Context;
use crate::host::links::ADDRESS_IN_USE;
use crate::machine::system;
use crate::managers::set::Managers;
use crate::registry::index::Key;
use crate::registry::request::EndpointRequest;
use crate::registry::{Registry, request};
use crate::schema::epoch::MAX_SHARED_OPERATIONS;
use crate::schema::sticky;
use crate::{Error, schema};

/// How long a Nomad allocation waits for the detach of the one that it may be replacing to begin, and to finish.
const DETACH_START_TIMEOUT: Duration = Duration::from_secs(5);
const DETACH_TIMEOUT: Duration = Duration::from_secs(30);
const REPLACEMENT_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The age below which a replica counts as starting together with the new one, instead of being replaced by it.
const MIN_REPLACED_AGE_MILLIS: u64 = 1000;

/// Waits briefly for a local replica of the same Nomad group to release its addresses, unless the group has free ones.
///
/// Nomad attaches a replacement as soon as the old allocation's tasks have exited, concurrently with its detach. It
/// does not say whether an allocation is a replacement, so an additional replica waits for [`DETACH_START_TIMEOUT`].
pub(crate) fn await_replaced_replica(cx: &Context, network: &str, request: &EndpointRequest) {
    if request.container.group.is_none() {
        return;
    }
    let Some(job) = &request.container.name else { return };
    let holder = request.holder();

    let registry = cx.registry.lock();
    let Ok(network) = registry.network(network).cloned() else { return };
    let mut replicas = Vec::new();
    for replica in registry.endpoints.with(Key::Identity(job.clone())) {
        let age = system::now().0.saturating_sub(replica.created.0);
        if replica.network == network.id && age >= MIN_REPLACED_AGE_MILLIS && holder.is_same(&Holder::of(replica)) {
            replicas.push(replica.id.clone());
        }
    }
    drop(registry);
    if replicas.is_empty() {
        return;
    }

    let started = Instant::now();
    loop {
        let registry = cx.registry.lock();
        let is_detaching = replicas.iter().any(|id| registry.endpoints.is_changing(id));
        let timeout = if is_detaching { DETACH_TIMEOUT } else { DETACH_START_TIMEOUT };
        if started.elapsed() >= timeout || previous::restorable_assignment(&registry, &network, request).is_some() {
            return;
        }
        drop(registry);
        std::thread::sleep(REPLACEMENT_POLL_INTERVAL);
    }
}

/// Recalls the addresses that a container had on another host, unless it has previous addresses that are free.
pub(crate) fn recall_previous_addresses(cx: &Context, network: &Network, request: &EndpointRequest) {
    let registry = cx.registry.lock();
    let previous = previous::previous_assignment(&registry, network, request, |old| {
        !kept_elsewhere(&registry, network, request, old).is_empty()
    });
    let Some(previous) = previous else { return };
    if previous::restorable_assignment(&registry, network, request).is_some_and(|free| free != previous) {
        return;
    }
    let addresses = kept_elsewhere(&registry, network, request, previous);
    drop(registry);

    if let Err(error) = recall::recall_addresses(cx, network, &addresses) {
        tracing::info!(%error, "failed to restore the container's previous addresses");
    }
}

fn kept_elsewhere(
    registry: &Registry,
    network: &Network,
    request: &EndpointRequest,
    old: &PreviousAssignment,
) -> Vec<IpAddr> {
    let mut addresses = dynamic_addresses(network, request, old);
    addresses.retain(|address| registry.addresses.is_remote_claim(&schema::claim_key(network, *address)));
    addresses
}

/// Returns the addresses of `old` that neither a static address nor a lease replaces.
fn dynamic_addresses(network: &Network, request: &EndpointRequest, old: &PreviousAssignment) -> Vec<IpAddr> {
    let unleased = old.addresses.iter().copied().filter(|address| !previous::is_leased(network, *address));
    unleased.filter(|address| request.has_room_for(network, *address)).collect()
}

/// Probes the LAN for an endpoint's previous addresses, and excludes those that another device now uses. A container
/// that restarts immediately skips the probe.
pub(crate) fn probe_sticky_addresses(cx: &Context, managers: &Managers, network: &Network, request: &EndpointRequest) {
    let registry = cx.registry.lock();
    let Some(previous) = previous::restorable_assignment(&registry, network, request) else { return };
    let mut addresses = dynamic_addresses(network, request, previous);
    addresses.retain(|address| registry.addresses.allocator.is_allocatable(&network.name, *address));
    drop(registry);

    managers.probe.exclude_used_addresses(cx, network, &managers.probe.filter_unprobed(network, addresses));
}

/// Gives `request` the DHCP identity that its container had before, so that the server offers the same IP address.
///
/// Without a record, the identity is derived from the container's name, which also survives the network's recreation.
pub(crate) fn restore_dhcp_identity(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    request: &mut EndpointRequest,
) {
    let leased = managers.dhcp.client_ids();
    let registry = cx.registry.lock();
    let identities =
        DhcpIdentities { host: &cx.this_host.id, registry: &registry, network, leased: leased.into_iter().collect() };

    let mut previous = previous::previous_assignment(&registry, network, request, |old| identities.of(old).is_some());
    if previous.is_none() && request.reach.is_offline && request.holder().runtime == Some(Runtime::Docker) {
        // Only the identity of another container makes the server offer an address that this host holds.
        let ranges = choice::family_ranges(&registry, network, ipam::Family::V4);
        if let Ok(address) = choice::choose(&registry, network, &ranges, None, request.reach)
            && let Some(slot) = slots::find(&registry, network, address)
        {
            previous = slot.last.as_ref().map(|last| &last.assignment);
        }
    }

    request.client_id = previous.and_then(|old| identities.of(old));
    if request.client_id.is_none() && request.container.name.is_some() {
        request.client_id = identities.derive(&request.holder());
    }
    if let Some(IpAddr::V4(address)) = previous.and_then(|old| old.addresses.first()) {
        request.previous_ip = Some(*address);
    }
}

/// Finds DHCP client identifiers that no running container has.
struct DhcpIdentities<'a> {
    host: &'a HostId,
    registry: &'a Registry,
    network: &'a Network,
    leased: BTreeSet<MacAddr>,
}

impl DhcpIdentities<'_> {
    fn of(&self, old: &PreviousAssignment) -> Option<MacAddr> {
        if !self.network.settings.driver.traits().has_own_mac {
            return self.derive(&old.holder);
        }
        self.if_free(previous::previous_mac(self.registry, self.network, old)?)
    }

    fn derive(&self, holder: &Holder) -> Option<MacAddr> {
        // The DHCP manager derives the identity of an endpoint without a runtime from the endpoint's name.
        holder.runtime?;
        self.if_free(dhcp::stable_mac(self.host, &self.network.name, &holder.identity()?))
    }

    fn if_free(&self, mac: MacAddr) -> Option<MacAddr> {
        let is_used = self.leased.contains(&mac) || request::mac_holder(self.registry, self.network, mac).is_some();
        if is_used { None } else { Some(mac) }
    }
}

/// Discards an endpoint's previous assignment if `error` shows that another link on the parent has its MAC address (or,
/// with ipvlan, its IP address). Returns whether the assignment was discarded.
pub(crate) fn discard_conflicting_sticky(cx: &Context, network: &Network, endpoint: &Endpoint, error: &Error) -> bool {
    let Error::Kernel { source, .. } = error else { return false };
    if source.errno() != Some(ADDRESS_IN_USE) {
        return false;
    }
    let mut registry = cx.registry.lock();
    if !choice::assignments(&registry, &network.id).any(|(old, _)| is_reused_by(old, endpoint)) {
        return false;
    }

    let hint = registry.previous_assignments.on(&network.id).find(|(_, old)| is_reused_by(old, endpoint));
    if let Some(key) = hint.map(|(key, _)| key.to_owned()) {
        registry.previous_assignments.remove(&network.id, &key);
    }
    slots::demote(&mut registry, Keep::No, |slot| {
        slot.place.network == network.id
            && slot.last.as_ref().is_some_and(|last| is_reused_by(&last.assignment, endpoint))
    });
    drop(registry);

    claims::flush_or_defer(cx);
    true
}

fn is_reused_by(old: &PreviousAssignment, endpoint: &Endpoint) -> bool {
    let has_same_address = endpoint.ep_iface.addresses().any(|address| old.addresses.contains(&address.addr()));
    old.mac == endpoint.ep_iface.mac
        && (old.mac.is_some() || has_same_address)
        && old.holder.is_same(&Holder::of(endpoint))
}

/// Deletes the sticky address records of a removed network. If this fails, the next audit deletes them.
pub(crate) fn delete_sticky_records(cx: &Context, network: &NetworkId) {
    let listed = cx.store.list(&sticky::prefix(network));
    let removed = listed.and_then(|(entries, _)| remove_records(cx, entries.iter()));
    if let Err(error) = removed {
        tracing::info!(%network, %error, "failed to remove previous address assignments");
    }
}

/// Deletes sticky address records whose network no longer exists, which a crash can leave behind.
/// `entries` must be a listing of the whole store.
pub(crate) fn delete_orphaned_sticky_records(cx: &Context, entries: &[Entry]) -> Result<(), Error> {
    let networks: BTreeSet<NetworkId> =
        entries.iter().filter_map(|entry| schema::keys::network_id(&entry.key)).collect();
    let orphans = entries
        .iter()
        .filter(|entry| sticky::parse_key(&entry.key).is_some_and(|(network, _)| !networks.contains(&network)));
    remove_records(cx, orphans).map_err(Error::store("remove", "expired sticky addresses"))
}

fn remove_records<'a>(cx: &Context, entries: impl Iterator<Item = &'a Entry>) -> Result<(), store::Error> {
    let keys: Vec<&String> = entries.map(|entry| &entry.key).collect();
    for batch in keys.chunks(MAX_SHARED_OPERATIONS) {
        cx.store.commit(batch.iter().fold(Txn::new(), |txn, key| txn.delete(key.as_str())))?;
    }
    Ok(())
}
