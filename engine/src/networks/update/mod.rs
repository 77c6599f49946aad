//! Updates a network's record. Each host then applies the new version with [`crate::networks::update::rollout`].
//!
//! The record is replaced in one conditional transaction, so concurrent updates are serialized and a crash leaves
//! either version. An attach on another host is conditional on the same record, and retries with the new settings.

pub(crate) mod original_ranges;
pub(crate) mod rollout;
mod safety;

use ipam::{AddressSpace, PoolSpec};
use model::update::{NetworkUpdate, NetworkUpdated, changes};
use model::{ErrorCode, Name, NameKind, Network, NetworkId, Subject};
use store::{Entry, Txn};

use crate::addresses::kept;
use crate::context::Context;
use crate::context::events::EventKind;
use crate::context::locks::Lock;
use crate::managers::host_access::own_address;
use crate::managers::overlay::limits;
use crate::managers::set::Managers;
use crate::networks::{draft, inspect};
use crate::registry::addresses::{learned_subnets, pools};
use crate::registry::{pending_updates, runtime_networks};
use crate::schema::{MAX_SHARED_OPERATIONS, access, network, origin, validate};
use crate::{Error, request, schema};

/// The maximum number of attempts when other hosts write the record concurrently.
const MAX_ATTEMPTS: u32 = 64;
/// The number of operations in a transaction that compare and replace the record.
const RECORD_OPERATIONS: usize = 2;

/// Derives the next version of a network from the current one, and returns it with warnings for the user.
pub(super) type Edit<'a> = &'a dyn Fn(&Network) -> Result<(Network, Vec<String>), Error>;

/// Changes a network's settings. With `dry_run`, only validates and reports the changes.
pub(crate) fn update_network(
    cx: &Context,
    managers: &Managers,
    reference: &str,
    update: &NetworkUpdate,
    dry_run: bool,
) -> Result<NetworkUpdated, Error> {
    let network = cx.registry.lock().network(reference)?.clone();
    edit_network(cx, managers, &network, &|current| Ok(update.apply(current)?), dry_run)
}

/// Replaces a network with the result of `edit`, which runs again if another host updates the network first.
pub(super) fn edit_network(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    edit: Edit<'_>,
    dry_run: bool,
) -> Result<NetworkUpdated, Error> {
    let _guard = cx.locks.take([Lock::Network(network.id.clone())]);
    let key = schema::network_key(&network.id);
    let mut result = try_edit(cx, managers, network, edit, dry_run);
    for _ in 1..MAX_ATTEMPTS {
        if result.as_ref().err().and_then(Error::conflicting_key) != Some(&key) {
            break;
        }
        result = try_edit(cx, managers, network, edit, dry_run);
    }

    // This also clears the pending update of a failed commit, or applies an update that was read from the store.
    let problem = rollout::apply_locked_update(cx, managers, &network.id);
    let mut updated = result.map_err(|error| cx.records.map_store_error(network.name.as_str(), error))?;
    if let Some(problem) = problem {
        updated.warnings.push(problem.into_finding(Subject::Network, &network.name).message());
    }
    Ok(updated)
}

fn try_edit(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    edit: Edit<'_>,
    dry_run: bool,
) -> Result<NetworkUpdated, Error> {
    let (old, entry) = read_current(cx, network)?;
    let (mut new, mut warnings) = edit(&old)?;
    let changes = changes(&old, &new);
    if changes.is_empty() && new.history == old.history {
        return Ok(NetworkUpdated { id: old.id, changes, warnings });
    }

    cx.records.watch_network(&old)?;
    let endpoints = safety::list_endpoints(cx, &old)?;
    if let Some(reason) = safety::check_docker(&old, &new).or_else(|| safety::stranded(cx, &old, &new, &endpoints)) {
        return Err(rejected(&old, &reason));
    }
    validate_on_host(cx, &old, &new)?;
    managers.overlay.require_usable_mtu(cx, &new)?;
    warnings.extend(safety::lost_protections(&old, &new));
    warnings.extend(safety::advice(cx, &old, &new, &endpoints));
    warnings.extend(limits::current_mtu_warnings(cx, &new));

    if !dry_run {
        advance_history(cx, &old, &mut new);
        commit(cx, managers, &old, &new, &entry)?;
        announce(cx, &old, &changes);

        // An endpoint may have been attached between the check and the commit. It keeps running.
        let late = safety::list_endpoints(cx, &old).unwrap_or_default();
        if let Some(reason) = safety::stranded(cx, &old, &new, &late) {
            warnings.push(format!("attached during the update: {reason}"));
        }
    }
    Ok(NetworkUpdated { id: old.id, changes, warnings })
}

fn announce(cx: &Context, network: &Network, changes: &[impl ToString]) {
    if !changes.is_empty() {
        let summary = changes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        cx.events.emit(EventKind::NETWORK_UPDATE, network.id.as_str(), network.name.as_str(), &[("changes", summary)]);
    }
}

fn rejected(network: &Network, reason: &str) -> Error {
    Error::Conflict(ErrorCode::UpdateRejected, format!("cannot update network {}: {reason}", network.name))
}

/// Reads a network's record, and returns it with the registry's copy after bringing that up to date.
fn read_current(cx: &Context, network: &Network) -> Result<(Network, Entry), Error> {
    cx.records.require_store(&network.name)?;
    let removing = || Error::Conflict(ErrorCode::Busy, format!("network {} is being removed", network.name));
    let entry = cx.store.get(&schema::network_key(&network.id));
    let entry = entry.map_err(cx.records.failed("read network", &network.name))?.ok_or_else(removing)?;

    let recorded = validate::network(&entry.key, &entry.value)?;
    if recorded.in_delete {
        return Err(removing());
    }
    if let Some(reason) = request::unsupported(&recorded) {
        return Err(Error::Conflict(ErrorCode::Unsupported, reason));
    }

    let mut registry = cx.registry.lock();
    runtime_networks::adopt_names(&mut registry, &recorded)?;
    learned_subnets::sync(&mut registry, &recorded);
    pending_updates::adopt_update(&mut registry, &recorded);
    Ok((registry.network(network.id.as_str())?.clone(), entry))
}

/// Runs the checks of network creation that depend on the host or on the allocator.
fn validate_on_host(cx: &Context, old: &Network, new: &Network) -> Result<(), Error> {
    AddressSpace::new().add_network(new.name.clone(), &pools::pools(new)).map_err(Error::ipam(&new.name))?;
    inspect::inspect_update(cx, old, new)?;

    let mut allocator = {
        let registry = cx.registry.lock();
        if !old.settings.dns
            && let Some(parent) = &new.parent
        {
            draft::check_ipvlan_dns(&registry, parent, &new.settings)?;
        }
        registry.addresses.allocator.clone()
    };
    allocator.add_network(placeholder(&new.id)?, &placeholder_pools(old, new)).map_err(Error::ipam(&new.name))?;
    allocator.update_network(&new.name, &pools::pools(new)).map_err(Error::ipam(&new.name))?;

    if !old.settings.host_access {
        for family in own_address::pooled_families(cx, new)? {
            allocator.claim_dynamic(&new.name, family).map_err(Error::ipam(&new.name))?;
        }
    }
    Ok(())
}

/// Returns the name under which the allocator holds newly reserved addresses until the update is committed.
fn placeholder(network: &NetworkId) -> Result<Name, Error> {
    Ok(Name::new(NameKind::Network, &format!("update-of-{}", network.short()))?)
}

fn placeholder_pools(old: &Network, new: &Network) -> Vec<PoolSpec> {
    let reserved = safety::newly_reserved(old, new);
    new.subnets
        .iter()
        .map(|subnet| {
            let in_subnet = reserved.iter().filter(|address| subnet.prefix.contains(*address));
            let aux = in_subnet.map(|address| (address.to_string(), *address)).collect();
            PoolSpec { space: subnet.space.number, aux, ..PoolSpec::new(subnet.prefix) }
        })
        .collect()
}

/// Records in `new` what later operations need to know about `old`.
fn advance_history(cx: &Context, old: &Network, new: &mut Network) {
    new.history.generation = old.history.generation.saturating_add(1);
    if new.settings.dns && !old.settings.dns {
        new.history.dns_enabled = Some(cx.config.clock.now());
    }
    for (before, after) in old.subnets.iter().zip(&new.subnets) {
        if before.ranges != after.ranges {
            new.history.original_ranges.entry(before.prefix).or_insert_with(|| before.ranges.clone());
        }
    }
}

/// Writes `new` to the store and the registry. Local attaches cannot take its reserved addresses in the meantime.
fn commit(cx: &Context, managers: &Managers, old: &Network, new: &Network, entry: &Entry) -> Result<(), Error> {
    let holder = placeholder(&new.id)?;
    let held = cx.registry.lock().addresses.allocator.add_network(holder.clone(), &placeholder_pools(old, new));
    held.map_err(Error::ipam(&new.name))?;

    let written = write_record(cx, old, new, entry);
    match &written {
        Ok(revision) => {
            pending_updates::adopt_update(&mut cx.registry.lock(), new);
            cx.records.confirm_network(new, *revision);
        }
        // The response may have been lost, so take whichever version the store has.
        Err(_) => {
            let _ = read_current(cx, old);
        }
    }

    let released = cx.registry.lock().addresses.allocator.remove_network(&holder);
    managers.deliver_changes(cx);
    written?;
    released.map_err(Error::ipam(&new.name))
}

fn write_record(cx: &Context, old: &Network, new: &Network, entry: &Entry) -> Result<u64, Error> {
    cx.registry.lock().updates.add(old.clone());
    rollout::save_pending_update(cx, &old.id)?;
    if new.settings.host_access && !old.settings.host_access && cx.records.provisions_on_first_use() {
        let txn = origin::put_origin_marker(Txn::new(), new);
        access::commit_to(&*cx.local, "record the origin of network", &new.name, txn)?;
    }

    // This host may know the parent interface by another name than the record does.
    let parent = validate::network(&entry.key, &entry.value)?.parent;
    let record = network::updated_network_json(&entry.value, &Network { parent, ..new.clone() });
    let mut txn = Txn::new().unchanged(entry.key.clone(), entry.revision).put(entry.key.clone(), record);

    kept::release(cx, old, &Vec::from_iter(safety::newly_reserved(old, new)))?;
    // Another host may have claimed one of the addresses since this host's watch last reported.
    for address in safety::newly_reserved(old, new).into_iter().take(MAX_SHARED_OPERATIONS - RECORD_OPERATIONS) {
        txn = txn.absent(schema::claim_key(new, address));
    }

    match cx.store.commit(txn).map_err(cx.records.failed("update network", &new.name)) {
        Ok(commit) => Ok(commit.revision),
        Err(error) => match error.conflicting_key().and_then(schema::parse_claim) {
            Some(address) => Err(rejected(old, &format!("address {address} is in use on another host"))),
            None => Err(error),
        },
    }
}
