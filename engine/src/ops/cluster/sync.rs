//! Following a store that several hosts share: a list, then its watch, for ever. What others did becomes part of the
//! state in memory, and of the kernel's tables where it concerns them. The last view is kept
//! ([`crate::records::cluster::snapshot`]), for a start while the store is away.

use crate::context::Context;
use crate::events::Notice;
use crate::host::addresses::local_host_record;
use crate::locks::Lock;
use crate::managers::overlay::lazy::forget_unfounded;
use crate::managers::set::Managers;
use crate::ops::cluster::eviction::honour_removal;
use crate::ops::cluster::liveness::host_changed;
use crate::ops::cluster::migration::{last_view, load_own_records};
use crate::ops::cluster::resync::{
    TURN, assert_for_absent, assert_unrecorded, count_anew, is_replaced, reassert, settle_down,
};
use crate::ops::endpoint::detach::detach;
use crate::ops::endpoint::outbox::drain_outbox;
use crate::ops::network::parent::chain_locks;
use crate::ops::network::remove::await_endpoints;
use crate::ops::network::teardown::withdraw_local;
use crate::ops::reconcile::intents::settle_stale;
use crate::ops::reconcile::recover::watch_sandboxes;
use crate::ops::reconcile::repair::reconcile_all;
use crate::records::cluster::ClusterRecords;
use crate::records::cluster::gossip_key::make_gossip_key;
use crate::records::cluster::locators::renew_locators;
use crate::records::cluster::outbox::load_outbox;
use crate::records::cluster::reachability::WatchScope;
use crate::records::cluster::restore::{network_lost, record_lost};
use crate::records::cluster::snapshot::{keep_changes, keep_view};
use crate::records::cluster::watch::{list_followed, watch_followed};
use crate::registry::apply::{SyncActions, adopt, apply};
use crate::registry::needed_networks::follows_too_much;
use crate::registry::phase::Phase;
use crate::registry::watch_scope::{Followed, Listed};
use crate::{Error, schema};
use model::Network;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use store::{Batch, Entry, EventKind, Txn, Watch};

/// The pause between two tries to reach the store, at first and at most.
const PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(2);

/// A watch, and when what it does not tell was looked at.
struct Following {
    watch: Watch,
    listed: Instant,
    compared: Instant,
}

/// Lists and watches; holds the engine only while it works for it.
/// Watches the shared store until shutdown.
pub(crate) fn watch_store(cx: &Context, managers: &Managers, cluster: &ClusterRecords) {
    let mut following: Option<Following> = None;
    let mut pause = PAUSE;
    while !cx.threads.is_stopping() {
        let step = match following.take() {
            None => list_shared(cx, managers, cluster).map(|watch| {
                let now = Instant::now();
                watch.map(|watch| Following { watch, listed: now, compared: now })
            }),
            Some(following) => follow_shared(cx, managers, cluster, following),
        };
        match step {
            Ok(next) => {
                following = next;
                pause = PAUSE;
            }
            Err(error) => {
                cx.records.report_failure(&error);

                std::thread::sleep(pause);
                pause = (pause * 2).min(LONGEST_PAUSE);
            }
        }
    }
}

/// Takes over everything that the store has; the watch that goes on from there. None: look again.
fn list_shared(cx: &Context, managers: &Managers, cluster: &ClusterRecords) -> Result<Option<Watch>, store::Error> {
    let mut scope = cluster.reachability.scope();
    let (listed, watch) = watch_followed(cluster, &mut scope)?;
    if is_replaced(cx, &listed) {
        drop(scope);
        let (entries, revision) = cx.store.list("")?;
        tracing::warn!(revision, "shared store was restored or replaced; rewriting this host's records");
        // Until that is over, attaches are refused on a host that has just started.
        let why = "the store was restored or replaced, and hosts are rewriting their records";
        cluster.reachability.explain(why);
        reassert(cx, managers, cluster, &entries)?;
        count_anew(cx)?;
        // Others do the same: what they hold is in the tables until then.
        settle_down(cx);
        assert_for_absent(cx)?;
        cx.registry.lock().sync.set_seen(0);
        return Ok(None);
    }
    let first = cx.registry.lock().sync.first_pending();
    take_over(cx, managers, cluster, &listed, Some(scope))?;
    if first {
        // The start was without the store: only now it is known whose everything is.
        reconcile_all(cx, managers);
        watch_sandboxes(cx);
    }
    Ok(Some(watch))
}

/// Puts this host on record for good, before it has anything that others might have to release.
fn make_known(cx: &Context) -> Result<(), store::Error> {
    let host = local_host_record(cx);
    cx.store.commit(Txn::new().put(schema::known_key(&cx.this_host.id), schema::json(&host))).map(drop)
}

fn take_over(
    cx: &Context,
    managers: &Managers,
    cluster: &ClusterRecords,
    listed: &Listed,
    scope: Option<WatchScope<'_>>,
) -> Result<(), store::Error> {
    let entries = &listed.entries;
    let known = schema::known_key(&cx.this_host.id);
    if !entries.iter().any(|e| e.key == known) {
        make_known(cx)?;
    }
    make_gossip_key(cluster, entries)?;
    let mut registry = cx.registry.lock();
    let changes = adopt(&mut registry, &cx.this_host.id, listed, false);
    registry.sync.finish_listing();
    drop(registry);
    managers.deliver_changes(cx);
    drop(scope);
    let tell = || cx.events.emit(Notice::StoreReachable, "", &cx.this_host.store_name, &[]);
    let back = cluster.reachability.note_back(tell);
    follow_changes(cx, managers, cluster, changes);
    keep_view(cluster, entries, listed.revision);
    if back {
        make_up(cx, managers);
    }
    Ok(())
}

/// What had to wait for the store.
fn make_up(cx: &Context, managers: &Managers) {
    drain_outbox(cx, managers);
    forget_unfounded(&managers.overlay, cx);
    if let Err(error) = settle_stale(cx, managers) {
        tracing::warn!(%error, "failed to clean up an interrupted operation; will retry");
    }
}

/// The next changes, if there are any in a moment. None: the store is to be listed.
fn follow_shared(
    cx: &Context,
    managers: &Managers,
    cluster: &ClusterRecords,
    mut at: Following,
) -> Result<Option<Following>, store::Error> {
    if !cluster.reachability.is_reachable() {
        // Somebody was refused: whether the store is back, a list tells.
        return Ok(None);
    }
    // Other threads add to the registry when they start watching a network.
    managers.deliver_changes(cx);
    let Some(mut batch) = at.watch.recv_timeout(TURN)? else {
        if cluster.reachability.owes.swap(false, Ordering::SeqCst) {
            drain_outbox(cx, managers);
        }
        // One of ours may have made room for a network that could not be taken over.
        let refused = cx.registry.lock().sync.has_postponed_networks();
        let tries = if refused { cluster.reachability.refusals.load(Ordering::SeqCst) } else { 0 };
        cluster.reachability.refusals.store(tries, Ordering::SeqCst);
        if refused && at.listed.elapsed() > PAUSE * (1 << tries.min(7)) {
            cluster.reachability.refusals.store(tries + 1, Ordering::SeqCst);
            return Ok(None);
        }
        if cluster.reachability.relist.swap(false, Ordering::SeqCst) {
            return Ok(None);
        }
        if at.compared.elapsed() > cx.this_host.lease_ttl / 3 {
            at.compared = Instant::now();
            // The watches of a store that was restored or replaced are silent.
            let (entries, revision) = cx.store.list(schema::HOSTS)?;
            if revision < cx.registry.lock().sync.seen()
                || misses_hosts(cx, &entries)
                || follows_too_much(&cx.registry.lock())
            {
                return Ok(None);
            }
            assert_unrecorded(cx, managers, cluster);
            renew_locators(cluster)?;
            let removed = cx.registry.lock().sync.pending_eviction();
            removed.into_iter().for_each(|removed| honour_removal(cx, managers, cluster, removed));
        }
        return Ok(Some(at));
    };
    // What has come meanwhile is programmed together.
    while batch.events.len() < 4096 {
        let Some(more) = at.watch.try_recv()? else { break };
        batch = joined(batch, more);
    }
    let last = batch.events.iter().rev().find(|e| e.key == schema::ADDRESS_SPACE);
    if last.is_some_and(|e| e.kind == EventKind::Delete) {
        // Nobody deletes this but whoever deletes everything: a list tells what is left.
        return Ok(None);
    }

    let changes = apply(&mut cx.registry.lock(), &cx.this_host.id, &batch.events, batch.revision);
    managers.deliver_changes(cx);
    let relist = changes.relist;
    follow_changes(cx, managers, cluster, changes);
    keep_changes(cluster, &batch);
    Ok((!relist).then_some(at))
}

/// Whether a host that lives as far as this one has heard is not in the list of those that do.
fn misses_hosts(cx: &Context, entries: &[Entry]) -> bool {
    let registry = cx.registry.lock();
    let mut alive = registry.hosts().values().filter(|h| h.missing_since.is_none());
    alive.any(|h| !entries.iter().any(|e| e.key == schema::host_key(&h.host.id)))
}

/// Makes the kernel follow what others did.
fn follow_changes(cx: &Context, managers: &Managers, cluster: &ClusterRecords, changes: SyncActions) {
    if changes.unregistered {
        cx.records.reregister();
    }
    if let Some(Err(error)) = changes.unknown.then(|| make_known(cx)) {
        cx.records.report_failure(&error);
    }
    if let Some(removed) = changes.removed_here {
        honour_removal(cx, managers, cluster, removed);
    }
    // Endpoints first: a network goes when nothing is on it.
    for id in &changes.lost {
        record_lost(cluster, id, &|id| detach(cx, managers, id));
    }
    for network in &changes.removed {
        network_removed_elsewhere(cx, managers, cluster, network);
    }
    managers.iter().for_each(|manager| manager.after_sync(cx));
    for host in &changes.hosts {
        host_changed(cx, managers, host);
    }
}

/// A network that another host removed: what this host made for it goes.
fn network_removed_elsewhere(cx: &Context, managers: &Managers, cluster: &ClusterRecords, network: &Network) {
    // Nobody finds it any more; who found it before fails at the store, and is waited for.
    cx.registry.lock().networks.enter(&network.id, Phase::Removing);
    await_endpoints(cx, network);
    let is_used = {
        let mut registry = cx.registry.lock();
        let used = !registry.endpoints.on(&network.id).is_empty();
        if used {
            registry.networks.enter(&network.id, Phase::Ready);
        }
        used
    };
    if is_used {
        // Nobody removes a network that has endpoints: its record was lost.
        return network_lost(cluster, network);
    }
    let locks = network.parent.iter().flat_map(|parent| chain_locks(cx, parent));
    let _guard = cx.locks.take(locks.chain([Lock::Network(network.id.clone())]).collect::<Vec<_>>());
    let parents = {
        let registry = cx.registry.lock();
        if !registry.networks.contains_key(&network.id) {
            return;
        }
        let mut parents = registry.unneeded_parents(network);
        parents.reverse();
        parents
    };
    if let Err(error) = withdraw_local(cx, managers, network, &parents) {
        tracing::error!(network = %network.name, %error, "failed to clean up a network that another host removed");
    }
    cx.events.emit(Notice::NetworkRemove, network.id.as_str(), network.name.as_str(), &[]);
}

/// At the start: takes the shared store's content over, or the last view of it.
pub(crate) fn load_shared(cx: &Context, managers: &Managers, cluster: &ClusterRecords) -> Result<(), Error> {
    let (entries, kept) = last_view(cx)?;
    let own = load_own_records(cx, cluster, &entries)?;
    for (network, addresses) in own.shims {
        managers.host_access.set_addresses(cx, &network, Some(addresses));
    }
    {
        let mut registry = cx.registry.lock();
        registry.sync.await_first_listing(own.endpoints);
        // The kernel is compared as a whole afterwards.
        adopt(&mut registry, &cx.this_host.id, &Listed { entries, revision: 0, parts: Followed::default() }, true);
        registry.sync.set_seen(kept);
    }
    load_outbox(cluster)?;
    managers.deliver_changes(cx);
    let away = |error| {
        cx.records.report_failure(&error);
        tracing::warn!(%error, "shared store is unreachable; using the cached snapshot");
    };
    match list_followed(cluster, |_, _| Ok(())) {
        // A store that was restored is for the follower's patience: until then the last view stands.
        Ok(listed) if is_replaced(cx, &listed) => {}
        Ok(listed) => take_over(cx, managers, cluster, &listed, None).unwrap_or_else(away),
        Err(error) => away(error),
    }
    Ok(())
}

fn joined(mut first: Batch, more: Batch) -> Batch {
    first.revision = more.revision;
    first.events.extend(more.events);
    first
}
