//! Removes a host from the cluster, and releases this host's endpoints when it was removed.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use model::view::{HostState, HostView};
use model::{ErrorCode, HostId};
use store::{Entry, Store, Txn};

use crate::addresses::hints;
use crate::cluster::epoch::epoch_keys;
use crate::cluster::gossip_key;
use crate::cluster::hosts::probing;
use crate::cluster::outage::local_copies;
use crate::cluster::records::ClusterRecords;
use crate::context::Context;
use crate::context::events::EventKind;
use crate::endpoints::{detach, evicted};
use crate::managers::host_access::addresses;
use crate::managers::set::Managers;
use crate::managers::wireguard;
use crate::registry::host_state::Eviction;
use crate::registry::reference;
use crate::schema::{NETWORK_HOLDS, Removal, access, claim_record, hint_record, validate};
use crate::views::hosts;
use crate::{Error, ObjectKind, schema, system};

/// The shortest time that a connected daemon gets to register again.
const MIN_REREGISTER_TIME: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Removes a failed host from the cluster and releases its endpoints and addresses.
pub(crate) fn remove_host(cx: &Context, reference: &str) -> Result<HostView, Error> {
    let view = find_host(cx, reference)?;
    let may_run_containers = match view.status {
        HostState::Alive => false,
        HostState::Unknown => true,
        // Probe the host again, because the outage may have been temporary.
        HostState::Failed => probing::answers_probe(cx, &view.id),
        HostState::Stopped => view.endpoints > 0 && probing::answers_probe(cx, &view.id),
    };
    if may_run_containers {
        return Err(Error::Conflict(
            ErrorCode::HostActive,
            format!(
                "the daemon on host {} is unreachable, but its containers may still be using their IP addresses; \
                 hint: stop those containers, or shut the host down if it has exposed services, then run \
                 `trunkline cluster remove --force {reference}`",
                view.name
            ),
        ));
    }

    remove_unless_alive(cx, view)
}

fn find_host(cx: &Context, reference: &str) -> Result<HostView, Error> {
    let hosts = hosts::list_hosts(cx);
    let namesakes: Vec<&HostView> = hosts.iter().filter(|host| host.name == reference).collect();
    if namesakes.len() > 1 {
        return find_predecessor(&namesakes);
    }

    let all = hosts.iter().map(|host| (host.id.as_str(), host.name.as_str(), host));
    Ok(reference::find(ObjectKind::Host, reference, all, "; hint: list hosts with `trunkline host ls`")?.clone())
}

/// Chooses among hosts with the same name. A host that is alive cannot be removed, so the name refers to another one.
fn find_predecessor(namesakes: &[&HostView]) -> Result<HostView, Error> {
    let down: Vec<&&HostView> = namesakes.iter().filter(|host| host.status != HostState::Alive && !host.this).collect();
    if let [host] = down[..] {
        return Ok((*host).clone());
    }

    let all: Vec<String> = namesakes
        .iter()
        .map(|host| format!("{} at {}", host.id.short(), reference::display_or_empty(host.vtep.as_ref())))
        .collect();
    Err(Error::Conflict(
        if down.is_empty() { ErrorCode::HostActive } else { ErrorCode::HostConflict },
        format!(
            "several hosts have that name ({}); hint: wait until `trunkline host ls` no longer lists the host as \
             alive, then specify its ID",
            all.join(", ")
        ),
    ))
}

/// Removes a host whose daemon is down, even if its containers may still be running.
pub(crate) fn force_remove_host(cx: &Context, reference: &str) -> Result<HostView, Error> {
    let mut view = match find_host(cx, reference) {
        Ok(view) => view,
        Err(error) => find_owner(cx, reference)?.ok_or(error)?,
    };
    if view.status == HostState::Alive && !view.this && is_registration_abandoned(cx, &view.id)? {
        view.status = HostState::Unknown;
    }
    remove_unless_alive(cx, view)
}

/// Finds a host that has records but no host record, by its ID.
fn find_owner(cx: &Context, reference: &str) -> Result<Option<HostView>, Error> {
    let owner = record_owners(&*cx.store)?.into_iter().find(|id| id.as_str() == reference);
    Ok(owner.map(|id| HostView {
        name: id.short().into(),
        this: id == cx.this_host.id,
        id,
        status: HostState::Unknown,
        problems: Vec::new(),
        vtep: None,
        gossip: None,
        underlay_mtu: None,
        endpoints: 0,
        version: String::new(),
    }))
}

/// Deletes a host's registration, which a hostile host can write without a lease, and returns whether it stays away
/// for as long as a lease would have lasted.
fn is_registration_abandoned(cx: &Context, id: &HostId) -> Result<bool, Error> {
    unregister_host(&*cx.store, id)?;

    let key = schema::host_key(id);
    let deadline = Instant::now() + cx.config.lease_ttl.max(MIN_REREGISTER_TIME);
    while cx.store.get(&key).map_err(Error::store("read", &key))?.is_none() {
        if Instant::now() >= deadline {
            return Ok(true);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(false)
}

fn remove_unless_alive(cx: &Context, view: HostView) -> Result<HostView, Error> {
    if view.this {
        return Err(Error::Conflict(
            ErrorCode::HostActive,
            format!(
                "cannot remove host {} because it is the local host; hint: stop its daemon, then run the command \
                 on another host",
                view.name
            ),
        ));
    }
    if view.status == HostState::Alive {
        return Err(Error::Conflict(
            ErrorCode::HostActive,
            format!("host {} is still alive; hint: stop its daemon before removing it", view.name),
        ));
    }

    release_host(cx, &view.id, &view.name)?;
    Ok(view)
}

/// Returns every host that owns a record in a shared store, whether or not it has a host record.
///
/// # Errors
/// Fails if the store cannot be read.
pub fn record_owners(store: &dyn Store) -> Result<BTreeSet<HostId>, Error> {
    let mut owners: BTreeSet<HostId> =
        access::stored_endpoints(store)?.into_iter().map(|endpoint| endpoint.host).collect();
    for prefix in [schema::HOSTS, schema::KNOWN_HOSTS, schema::ENCRYPTION, schema::HOST_ACCESS] {
        let (entries, _) = store.list(prefix).map_err(Error::store("list", prefix))?;
        // Hosts ignore a malformed key, and cannot delete it.
        let keys = entries.iter().map(|entry| &entry.key).filter(|key| Txn::new().delete(*key).validate().is_ok());
        owners.extend(keys.filter_map(|key| key.strip_suffix('/')?.rsplit('/').next()?.parse().ok()));
    }
    Ok(owners)
}

/// Deletes a host's registration without waiting for its lease. A daemon that is connected registers again at once.
///
/// # Errors
/// Fails if the store cannot be written.
pub fn unregister_host(store: &dyn Store, id: &HostId) -> Result<(), Error> {
    access::commit_to(store, "unregister host", id.short(), Txn::new().delete(schema::host_key(id)))
}

/// Deletes the records that make other hosts accept a host's overlay traffic. Its addresses stay allocated.
///
/// # Errors
/// Fails if the store cannot be written.
pub fn isolate_host(store: &dyn Store, id: &HostId) -> Result<(), Error> {
    let txn = Txn::new().delete(schema::host_key(id)).delete(schema::known_key(id));
    access::commit_to(store, "isolate host", id.short(), txn.delete(wireguard::record::host_key(id)))
}

/// Makes every host list the store again, and so drop whatever it has cached of removed hosts.
///
/// # Errors
/// Fails if the store cannot be written.
pub fn announce_removal(store: &dyn Store) -> Result<(), Error> {
    access::commit_to(store, "announce", "the removal of a host", Txn::new().put(schema::LAST_REMOVAL, nonce()?))
}

fn nonce() -> Result<String, Error> {
    Ok(system::entropy::<16>()?.iter().map(|byte| format!("{byte:02x}")).collect())
}

/// Deletes everything that belongs to a host that is not registered, and makes the other hosts drop what they cached.
pub(crate) fn release_host(cx: &Context, id: &HostId, name: &str) -> Result<(), Error> {
    if let Some(reason) = cx.records.outage() {
        return Err(Error::HostRemovalOffline { host: name.to_owned(), reason });
    }

    // Read from the store, because the registry may lag behind it.
    let all = access::stored_endpoints(&*cx.store)?;
    let networks = access::stored_networks(&*cx.store)?;
    let mut released = Vec::new();
    // If the host reconnects, this tombstone makes it detach its endpoints.
    let removal = Removal { nonce: nonce()?, by: cx.this_host.name.clone(), at: cx.config.clock.now() };
    let tombstone_key = schema::removed_key(id);

    for endpoint in all.into_iter().filter(|e| e.host == *id) {
        let Some(network) = networks.iter().find(|n| n.id == endpoint.network) else { continue };
        // Abort if the host has registered again.
        let txn = schema::delete_endpoint(network, &endpoint).absent(schema::host_key(id));
        let txn = txn.put(tombstone_key.clone(), schema::json(&removal));
        // Remember the addresses, so that containers restarted on other hosts get them again.
        let departure = hints::departure(&cx.registry.lock(), network, &endpoint, cx.config.clock.now());
        let txn = hint_record::add(txn, &network.id, departure.as_ref());
        commit_release(cx, id, name, txn)?;
        released.push(endpoint);
    }

    release_kept_claims(cx, id, name)?;
    if let Err(error) = addresses::release_host_access_for_host(cx, id, &networks) {
        tracing::warn!(host = name, %error, "failed to release a host's own addresses; leaving them to the next audit");
    }
    delete_leftovers(cx, id, name)?;

    let txn = Txn::new()
        .absent(schema::host_key(id))
        .delete(schema::known_key(id))
        .delete(epoch_keys::host_key(id))
        .delete(wireguard::record::host_key(id))
        .put(tombstone_key, schema::json(&removal))
        .put(schema::LAST_REMOVAL, removal.nonce);
    // The removed host knows the gossip key, so the same transaction replaces it.
    let txn = if cx.config.is_managed { txn } else { gossip_key::put_new_gossip_key(txn)? };
    commit_release(cx, id, name, txn)?;

    cx.registry.lock().hosts.remove(id);
    // A claim that changed during the removal is now an orphan.
    cx.registry.lock().sweeps.request();
    cx.events.emit(EventKind::HOST_REMOVE, id.as_str(), name, &[("endpoints", released.len().to_string())]);
    Ok(())
}

fn release_kept_claims(cx: &Context, id: &HostId, name: &str) -> Result<(), Error> {
    let prefix = format!("{}{id}/", claim_record::USERS);
    for users in cx.store.list(&prefix).map_err(Error::store("list", &prefix))?.0 {
        commit_release(cx, id, name, Txn::new().absent(schema::host_key(id)).delete(users.key))?;
    }

    let (claims, _) = cx.store.list(schema::CLAIMS).map_err(Error::store("list", schema::CLAIMS))?;
    for claim in claims {
        if claim_record::belongs_to(&claim.value, id) {
            let txn = Txn::new().absent(schema::host_key(id)).unchanged(&claim.key, claim.revision).delete(&claim.key);
            commit_release(cx, id, name, txn)?;
        }
    }
    Ok(())
}

/// Deletes the host's remaining records, and the invalid endpoint records.
///
/// Hosts keep using the last valid version of such a record, and its owner is unknown. Any other owner writes it again.
fn delete_leftovers(cx: &Context, id: &HostId, name: &str) -> Result<(), Error> {
    for prefix in [schema::ENDPOINTS, schema::HOST_ACCESS, NETWORK_HOLDS] {
        let (entries, _) = cx.store.list(prefix).map_err(Error::store("list", prefix))?;
        for entry in entries.into_iter().filter(|entry| is_leftover(entry, id)) {
            let txn = Txn::new().absent(schema::host_key(id)).unchanged(&entry.key, entry.revision);
            commit_release(cx, id, name, txn.delete(entry.key))?;
        }
    }
    Ok(())
}

fn is_leftover(entry: &Entry, host: &HostId) -> bool {
    if entry.key.starts_with(schema::ENDPOINTS) {
        validate::endpoint(&entry.key, &entry.value).ok().is_none_or(|endpoint| endpoint.host == *host)
    } else {
        entry.key.ends_with(&format!("/{host}/"))
    }
}

fn commit_release(cx: &Context, id: &HostId, name: &str, txn: Txn) -> Result<(), Error> {
    // A malformed key or an oversized record must not stop the removal.
    if txn.validate().is_err() {
        return Ok(());
    }

    let host_key = schema::host_key(id);
    match cx.store.commit(txn).map_err(Error::store("remove host", name)) {
        Err(error) if error.conflicting_key() == Some(host_key.as_str()) => Err(Error::Conflict(
            ErrorCode::HostActive,
            format!("host {name} has reconnected; hint: stop its daemon before removing it"),
        )),
        // The resource was released concurrently.
        Err(error) if error.conflicting_key().is_some() => Ok(()),
        done => done.map(drop),
    }
}

/// Detaches this host's endpoints after another host evicted it, then deletes the tombstone. On failure, the eviction
/// stays pending and is retried.
pub(in crate::cluster) fn handle_eviction(
    cx: &Context,
    managers: &Managers,
    cluster: &ClusterRecords,
    removed: Eviction,
) {
    match apply_eviction(cx, managers, cluster, &removed) {
        Ok(()) => cx.registry.lock().sync.pending_eviction = None,
        Err(error) => {
            tracing::error!(%error, "failed to release all resources after this host was removed from the cluster");
            cx.registry.lock().sync.pending_eviction = Some(removed);
        }
    }
}

fn apply_eviction(
    cx: &Context,
    managers: &Managers,
    cluster: &ClusterRecords,
    removed: &Eviction,
) -> Result<(), Error> {
    let failed = Error::store("process", "the removal of this host");
    let processed_key = schema::processed_eviction_key(&removed.removal);

    // Ignore a tombstone that predates this host's joining, or that was already processed and reappeared when the store
    // was restored.
    let is_new = removed.removal.at >= local_copies::joined_at(cluster).map_err(&failed)?;
    if is_new && cx.local.get(&processed_key).map_err(&failed)?.is_none() {
        tracing::warn!(by = %removed.removal.by, "this host was removed from the cluster; releasing its resources");
        let mut outcome = Ok(());
        for id in &removed.endpoints {
            let _guard = cx.locks.endpoint(id);
            // Detach even if the record cannot be written, because another host may be using the addresses.
            let recorded = evicted::record_evicted(cx, id);
            let detached = detach::detach(cx, managers, id);
            outcome = outcome.and(recorded).and(detached);
        }
        outcome?;
        access::commit_to(&*cx.local, "process", "the removal of this host", Txn::new().put(processed_key, ""))?;
        cx.events.emit(EventKind::HOST_RELEASED, cx.this_host.id.as_str(), &cx.this_host.name, &[]);
    }

    let key = schema::removed_key(&cx.this_host.id);
    // A conflict means that the tombstone changed. The watch will deliver the new one.
    let deleted = access::unless_conflict(cx.store.commit(Txn::new().unchanged(&key, removed.revision).delete(key)));
    deleted.map(drop).map_err(cx.records.failed("process", "the removal of this host"))
}

/// Returns whether `entries` contains an unprocessed eviction tombstone for this host.
pub(in crate::cluster) fn is_removed(
    cx: &Context,
    cluster: &ClusterRecords,
    entries: &[Entry],
) -> Result<bool, store::Error> {
    let key = schema::removed_key(&cx.this_host.id);
    let Some(entry) = entries.iter().find(|e| e.key == key) else { return Ok(false) };
    let Ok(removal) = schema::read::<Removal>(&key, &entry.value) else { return Ok(false) };
    Ok(removal.at >= local_copies::joined_at(cluster)?
        && cx.local.get(&schema::processed_eviction_key(&removal))?.is_none())
}
