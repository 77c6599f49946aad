//! Lists and then watches the shared store, applying other hosts' changes to the registry and the kernel. A cached
//! snapshot ([`crate::cluster::sync::snapshot`]) lets the daemon start during a store outage.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use model::Network;
use store::{Batch, Txn, Watch};

use crate::addresses::{claims, kept, obsolete, slots};
use crate::cluster::epoch::resync::POLL_INTERVAL;
use crate::cluster::epoch::verify::EpochStatus;
use crate::cluster::epoch::{epoch_keys, recovery, restore, resync, verify};
use crate::cluster::hosts::{eviction, probing};
use crate::cluster::outage::detection;
use crate::cluster::outage::reachability::WatchScope;
use crate::cluster::records::{ClusterRecords, locators};
use crate::cluster::sync::apply::SyncActions;
use crate::cluster::sync::maintenance::Periodic;
use crate::cluster::sync::watch_scope::Listed;
use crate::cluster::sync::{apply, listing, maintenance, snapshot, watch_scope};
use crate::cluster::{gossip_key, migration};
use crate::context::Context;
use crate::context::events::EventKind;
use crate::context::locks::Lock;
use crate::endpoints::detach;
use crate::error::outage::{Cause, Outage};
use crate::interfaces::host_ip;
use crate::managers::set::Managers;
use crate::networks::update::rollout;
use crate::networks::{dismantle, parent, remove};
use crate::reconcile::{intents, recover, repair};
use crate::registry::phase::Phase;
use crate::registry::watch_set::WatchSet;
use crate::{Error, schema};

/// Initial delay between attempts to reach the store. It doubles after each failure.
const INITIAL_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_secs(2);
/// Time for which startup waits for a store that cannot be reached. It lets an etcd on this host start.
const FIRST_CONTACT_TIMEOUT: Duration = Duration::from_secs(2);

/// An open store watch, with the times at which networks were last loaded and the periodic checks last ran.
struct ActiveWatch {
    watch: Watch,
    listed: Instant,
    checks: Periodic,
    compared: Instant,
}

/// Watches the shared store until shutdown.
pub(crate) fn watch_store(cx: &Context, managers: &Managers, cluster: &ClusterRecords) {
    let mut active: Option<ActiveWatch> = None;
    let mut backoff = INITIAL_BACKOFF;
    while !cx.threads.is_stopping() {
        let step = match active.take() {
            None => list_shared(cx, managers, cluster).map(|watch| {
                let now = Instant::now();
                watch.map(|watch| ActiveWatch { watch, listed: now, checks: Periodic(now), compared: now })
            }),
            Some(active) => match poll_watch(cx, managers, cluster, active) {
                Ok(Some(active)) => run_due_checks(cx, managers, cluster, active),
                ended => ended,
            },
        };

        match step {
            Ok(next) => {
                active = next;
                backoff = INITIAL_BACKOFF;
            }
            Err(error) => {
                // A client of a managed cluster can neither start an epoch nor register under another ID.
                let denial = matches!(error, store::Error::Denied(_)).then(|| Outage::new(Cause::Unreachable, &error));
                if let Some(outage) = Outage::of(&error).or(denial) {
                    detection::set_outage(cluster, outage);
                }
                std::thread::sleep(store::jitter(backoff));
                backoff = (backoff * 2).min(MAX_BACKOFF);
            }
        }
    }
}

/// Loads the shared store and returns a watch for later changes. Returns `None` if the store was replaced and must be
/// listed again.
fn list_shared(cx: &Context, managers: &Managers, cluster: &ClusterRecords) -> Result<Option<Watch>, store::Error> {
    match verify::verify_epoch(cx, cluster)? {
        EpochStatus::Current => {}
        EpochStatus::NeedsResync => recovery::recover_store(cx, managers, cluster)?,
        EpochStatus::Stale => {
            cx.threads.signal.wait(cx.threads.signal.wakes(), MAX_BACKOFF.min(cx.config.lease_ttl / 3));
            return Ok(None);
        }
    }

    let mut scope = cluster.reachability.scope();
    let (listed, watch) = listing::start_watch(cluster, &mut scope)?;
    if !verify::accept_listing(cx, cluster, &listed)? {
        return Ok(None);
    }

    let first = cx.registry.lock().sync.first_pending();
    apply_listing(cx, managers, cluster, listed, Some(scope))?;
    if first {
        // The daemon started without the store, so resource ownership was unknown until now.
        repair::reconcile_all(cx, managers);
        recover::watch_sandboxes(cx);
    }
    Ok(Some(watch))
}

/// Writes this host's permanent record, which other hosts need in order to release its resources.
fn put_known_host(cx: &Context) -> Result<(), store::Error> {
    let host = host_ip::local_host_record(cx);
    cx.store.commit(Txn::new().put(schema::known_key(&cx.this_host.id), schema::json(&host))).map(drop)
}

fn apply_listing(
    cx: &Context,
    managers: &Managers,
    cluster: &ClusterRecords,
    mut listed: Listed,
    scope: Option<WatchScope<'_>>,
) -> Result<(), store::Error> {
    let entries = &listed.entries;
    let known = schema::known_key(&cx.this_host.id);
    // With read-only credentials, the listing succeeds and would end the outage, and the deferred writes would then
    // start another. After a refusal, test the credentials with a write first.
    if !entries.iter().any(|e| e.key == known) || cx.records.refusal().is_some() {
        put_known_host(cx)?;
    }
    gossip_key::ensure_gossip_key(cluster, entries)?;

    let mut registry = cx.registry.lock();
    cluster.newer.correct_listing("", &mut listed.entries);
    let mut changes = apply::adopt(&mut registry, &cx.this_host.id, &listed, false);
    registry.sync.finish_listing();
    drop(registry);
    managers.deliver_changes(cx);

    // Only the listing at startup has no scope.
    let is_starting = scope.is_none();
    drop(scope);
    if is_starting {
        // Recovery applies the updates. Until then, the new snapshot must not be the only trace of them.
        for network in changes.updated.drain(..) {
            rollout::defer_update(cx, &network);
        }
    }

    maintenance::update_allocation_order(cx);
    let reconnected = cluster
        .reachability
        .mark_reachable(|| cx.events.emit(EventKind::STORE_REACHABLE, "", &cx.config.store_name, &[]));
    run_sync_actions(cx, managers, cluster, changes);
    snapshot::save_snapshot(cluster, &listed.entries, listed.revision);
    if reconnected {
        catch_up(cx, managers);
    }
    Ok(())
}

/// Brings the store up to date with the endpoints that were detached and attached without it.
fn publish_deferred(cx: &Context, managers: &Managers, cluster: &ClusterRecords) {
    if let Err(error) = obsolete::delete_all(cx) {
        tracing::warn!(%error, "failed to write pending updates to the store; will retry");
    }

    let deferred = cx.registry.lock().endpoints.deferred().clone();
    for id in &deferred {
        if cx.records.outage().is_none() && !cx.registry.lock().endpoints.is_changing(id) {
            restore::restore_lost_endpoint(cluster, id, &|id| detach::detach(cx, managers, id));
        }
    }
}

/// Runs the work that was deferred while the store was unreachable.
fn catch_up(cx: &Context, managers: &Managers) {
    claims::flush_or_defer(cx);
    if let Err(error) = intents::roll_back_stale_intents(cx, managers) {
        tracing::warn!(%error, "failed to clean up an interrupted operation; will retry");
    }
}

/// Applies the next batch of changes, if one arrives soon. Returns `None` if the store must be listed again.
fn poll_watch(
    cx: &Context,
    managers: &Managers,
    cluster: &ClusterRecords,
    mut active: ActiveWatch,
) -> Result<Option<ActiveWatch>, store::Error> {
    if !cluster.reachability.is_reachable() {
        // Another thread reported an outage. Listing the store shows whether it has recovered.
        return Ok(None);
    }

    // Other threads add to the registry when they start watching a network.
    managers.deliver_changes(cx);
    let Some(mut batch) = active.watch.recv_timeout(POLL_INTERVAL)? else {
        return Ok(Some(active));
    };

    // Merge the queued batches to update the kernel in one pass.
    while batch.events.len() < 4096 {
        let Some(more) = active.watch.try_recv()? else { break };
        batch = merge_batches(batch, more);
    }

    let last = batch.events.iter().rev().find(|e| e.key == schema::ADDRESS_SPACE);
    if last.is_some_and(|e| e.kind == store::EventKind::Delete) {
        // This key is deleted only when the store is wiped, so list the store to see what remains.
        return Ok(None);
    }
    if batch.events.iter().any(|event| event.key.starts_with(epoch_keys::PREFIX)) {
        return Ok(None);
    }

    let mut registry = cx.registry.lock();
    cluster.newer.correct_events(&mut batch.events);
    let changes = apply::apply(&mut registry, &cx.this_host.id, &batch.events, batch.revision);
    drop(registry);

    managers.deliver_changes(cx);
    let relist = changes.relist;
    run_sync_actions(cx, managers, cluster, changes);
    snapshot::update_snapshot(cluster, &batch);
    Ok((!relist).then_some(active))
}

/// Runs the periodic checks that are due, however busy the watch is. Returns `None` if the store must be listed again.
fn run_due_checks(
    cx: &Context,
    managers: &Managers,
    cluster: &ClusterRecords,
    mut active: ActiveWatch,
) -> Result<Option<ActiveWatch>, store::Error> {
    if !cluster.reachability.is_reachable() || !active.checks.is_due(POLL_INTERVAL) {
        return Ok(Some(active));
    }

    publish_deferred(cx, managers, cluster);
    claims::flush_or_defer(cx);

    // Retry postponed networks with backoff, because the conflicting local network may have been removed.
    let postponed = !cx.registry.lock().sync.postponed_networks.is_empty();
    let tries = if postponed { cluster.reachability.load_failures.load(Ordering::SeqCst) } else { 0 };
    cluster.reachability.load_failures.store(tries, Ordering::SeqCst);
    if postponed && active.listed.elapsed() > INITIAL_BACKOFF * (1 << tries.min(7)) {
        cluster.reachability.load_failures.store(tries + 1, Ordering::SeqCst);
        active.listed = Instant::now();
        if retry_postponed_networks(cx)? {
            return Ok(None);
        }
    }
    if cluster.reachability.relist.swap(false, Ordering::SeqCst) {
        return Ok(None);
    }

    if active.compared.elapsed() > cx.config.lease_ttl / 3 {
        active.compared = Instant::now();
        if watch_scope::watches_unused_network(&cx.registry.lock()) {
            return Ok(None);
        }
        resync::restore_lost_endpoints(cx, managers, cluster);
        kept::expire(cx);
        locators::renew(cluster)?;
        let removed = cx.registry.lock().sync.pending_eviction.clone();
        if let Some(removed) = removed {
            eviction::handle_eviction(cx, managers, cluster, removed);
        }
    }
    Ok(Some(active))
}

/// Reads the records of the networks that failed to load, and tries them again. Returns `true` if any of them no longer
/// fails, in which case the caller must list the store to load its endpoints.
fn retry_postponed_networks(cx: &Context) -> Result<bool, store::Error> {
    let keys = cx.registry.lock().sync.postponed_networks.clone();
    for key in keys {
        let Some(entry) = cx.store.get(&key)? else { return Ok(true) };
        if apply::retry_network(&mut cx.registry.lock(), entry) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Runs the follow-up actions that result from applying store changes to the registry.
fn run_sync_actions(cx: &Context, managers: &Managers, cluster: &ClusterRecords, changes: SyncActions) {
    if changes.unregistered {
        cx.records.reregister();
    }
    if changes.unknown
        && let Err(error) = put_known_host(cx)
    {
        cx.records.report_failure(&error);
    }
    if let Some(removed) = changes.eviction {
        eviction::handle_eviction(cx, managers, cluster, removed);
    }

    publish_deferred(cx, managers, cluster);
    // Handle endpoints first, because only an empty network can be removed.
    for id in &changes.lost {
        restore::restore_lost_endpoint(cluster, id, &|id| detach::detach(cx, managers, id));
    }
    for network in &changes.removed {
        network_removed_elsewhere(cx, managers, cluster, network);
    }
    // The addresses of finished jobs can wait for the next detach, which releases them at no cost.
    let is_urgent = slots::due(&cx.registry.lock()).any(|slot| slot.is_recalled() || !slot.is_held);
    if is_urgent || !changes.removed.is_empty() {
        claims::flush_or_defer(cx);
    }
    for network in &changes.updated {
        rollout::apply_pending_update(cx, managers, network);
    }

    for manager in managers.iter() {
        manager.after_sync(cx);
    }
    for host in &changes.hosts {
        probing::host_changed(cx, host);
    }
}

/// Removes the local resources of a network that another host deleted.
fn network_removed_elsewhere(cx: &Context, managers: &Managers, cluster: &ClusterRecords, network: &Network) {
    // Hide the network from new attaches, then wait for those in progress, which will fail to commit.
    cx.registry.lock().networks.enter(&network.id, Phase::Removing);
    remove::await_endpoints(cx, network);

    let is_used = {
        let mut registry = cx.registry.lock();
        let used = registry.endpoints.count_on(&network.id) > 0;
        if used {
            registry.networks.enter(&network.id, Phase::Ready);
        }
        used
    };
    if is_used {
        // A network with endpoints cannot be removed, so the store must have lost its record.
        return restore::restore_lost_network(cluster, network);
    }

    let mut locks: Vec<Lock> = Vec::new();
    if let Some(parent) = &network.parent {
        locks.extend(parent::chain_locks(cx, parent));
    }
    locks.push(Lock::Network(network.id.clone()));
    let _guard = cx.locks.take(locks);
    let parents = {
        let registry = cx.registry.lock();
        if !registry.networks.contains_key(&network.id) {
            return;
        }
        registry.unneeded_parents(network)
    };

    if let Err(error) = dismantle::teardown_local_network(cx, managers, network, &parents) {
        tracing::error!(network = %network.name, %error, "failed to clean up a network that another host removed");
    }
    cx.events.emit(EventKind::NETWORK_REMOVE, network.id.as_str(), network.name.as_str(), &[]);
}

/// Loads the cached snapshot at startup, then the shared store if it is reachable.
pub(crate) fn load_shared(cx: &Context, managers: &Managers, cluster: &ClusterRecords) -> Result<(), Error> {
    let (entries, revision) = migration::load_snapshot(cx)?;
    let own = migration::load_own_records(cx, cluster, &entries)?;
    for (network, addresses) in own.host_access {
        managers.host_access.set_addresses(cx, &network, Some(addresses));
    }

    let marked = obsolete::marked_networks(cx);
    {
        let mut registry = cx.registry.lock();
        registry.sync.await_first_listing(own.endpoints);
        registry.sync.marked = marked;
        // The returned actions can be ignored because a full reconciliation follows.
        apply::adopt(
            &mut registry,
            &cx.this_host.id,
            &Listed { entries, revision: 0, parts: WatchSet::default() },
            true,
        );
        registry.sync.revision = revision;
    }
    managers.host_access.load_cached_addresses(cx);
    managers.deliver_changes(cx);

    match list_at_startup(cx, managers, cluster) {
        Ok(()) => {}
        // A host that has never used a shared store has no snapshot to continue with.
        Err(error @ store::Error::Format(_)) if cluster.epoch.known().is_none() => {
            return Err(Error::store("open", &cx.config.store_name)(error));
        }
        Err(error) => {
            cx.records.report_failure(&error);
            tracing::warn!(%error, "shared store is unreachable; using the cached snapshot");
        }
    }
    Ok(())
}

fn list_at_startup(cx: &Context, managers: &Managers, cluster: &ClusterRecords) -> Result<(), store::Error> {
    await_first_contact(cx)?;
    // Recovering from a restore is slow, so leave it to the watcher thread and use the snapshot until then.
    if verify::verify_epoch(cx, cluster)? != EpochStatus::Current {
        return Ok(());
    }

    // A network that was removed and created again is postponed until the first listing has removed its predecessor.
    for _ in 0..2 {
        let listed = listing::list_watched(cluster, |_, _| Ok(()))?;
        if !verify::accept_listing(cx, cluster, &listed)? {
            break;
        }
        apply_listing(cx, managers, cluster, listed, None)?;
        if cx.registry.lock().sync.postponed_networks.is_empty() {
            break;
        }
    }
    Ok(())
}

/// Waits briefly for the store. A request would be retried for longer, while this host's containers wait to start.
fn await_first_contact(cx: &Context) -> Result<(), store::Error> {
    let start = Instant::now();
    let limit = cx.config.store_startup_timeout;
    loop {
        let health = cx.store.health();
        if health.reachable {
            return Ok(());
        }
        if let Some(reason) = health.error
            && start.elapsed() >= FIRST_CONTACT_TIMEOUT.min(limit)
        {
            return Err(store::Error::Unavailable { operation: "read", object: "the store".into(), reason });
        }
        if start.elapsed() >= limit {
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn merge_batches(mut first: Batch, more: Batch) -> Batch {
    first.revision = more.revision;
    first.events.extend(more.events);
    first
}
