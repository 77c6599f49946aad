//! Rewrites this host's records after the shared store was restored or replaced.

use crate::context::Context;
use crate::managers::host_access::addresses::missing_shims;
use crate::managers::set::Managers;
use crate::ops::cluster::eviction::is_removed;
use crate::ops::endpoint::detach::detach;
use crate::records::cluster::ClusterRecords;
use crate::records::cluster::restore::record_lost;
use crate::records::cluster::snapshot::network_record;
use crate::registry::watch_scope::Listed;
use crate::registry::{Registry, apply};
use crate::schema;
use model::Endpoint;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use store::{Entry, Txn};

/// How long the watch waits before other things get their turn.
pub(super) const TURN: Duration = Duration::from_millis(200);

/// Whether the store was restored from a copy, or is another one.
pub(super) fn is_replaced(cx: &Context, listed: &Listed) -> bool {
    listed.revision < cx.registry.lock().sync.seen() || is_wiped(cx, &listed.entries)
}

/// Whether this is not what this host has seen of the store: a key that is never deleted is not in it.
fn is_wiped(cx: &Context, entries: &[Entry]) -> bool {
    cx.registry.lock().addresses.revision().is_some() && !entries.iter().any(|e| e.key == schema::ADDRESS_SPACE)
}

/// After the store lost records: this host's own are written again where they are missing, and those that came
/// back from the dead go. A conflict is another host's right; any other error is to be tried again.
pub(super) fn reassert(
    cx: &Context,
    managers: &Managers,
    cluster: &ClusterRecords,
    entries: &[Entry],
) -> Result<(), store::Error> {
    let present: BTreeSet<&str> = entries.iter().map(|e| e.key.as_str()).collect();
    let removed = is_removed(cx, cluster, entries)?;
    let (networks, endpoints, stale_records) = {
        let registry = cx.registry.lock();
        let mine = registry
            .endpoints
            .values()
            .filter(|e| !registry.endpoints.is_changing(&e.id) && !registry.outbox.is_queued(&e.id));
        let endpoints: Vec<_> =
            mine.filter_map(|e| Some((registry.networks.get(&e.network)?.clone(), e.clone()))).collect();
        // All hosts do this: whoever comes first writes a network.
        let networks: Vec<_> = registry.ready_networks().cloned().collect();
        (networks, endpoints, apply::stale_records(&registry, &cx.this_host.id, entries))
    };
    for txn in stale_records {
        assert_one("previously deleted record", cx.store.commit(txn))?;
    }
    for network in networks.iter().filter(|n| !present.contains(schema::network_key(&n.id).as_str())) {
        let txn = schema::put_network_record(network, network_record(cluster, network), None);
        assert_one(network.name.as_str(), cx.store.commit(txn))?;
    }
    for (network, endpoint) in
        endpoints.iter().filter(|(_, e)| !removed && !present.contains(schema::endpoint_key(e).as_str()))
    {
        let txn = schema::put_endpoint(network, &cx.records.stored_form(endpoint), None);
        assert_one(endpoint.name.as_str(), cx.store.commit(txn))?;
    }
    for txn in missing_shims(&managers.host_access, cx, &present).into_iter().filter(|_| !removed) {
        assert_one("host access addresses", cx.store.commit(txn))?;
    }
    if is_wiped(cx, entries) {
        let txn = Txn::new().absent(schema::ADDRESS_SPACE).put(schema::ADDRESS_SPACE, cx.this_host.id.as_str());
        assert_one("address space", cx.store.commit(txn))?;
    }
    Ok(())
}

/// After the others had their time: writes again what hosts held that are not back, as far as this one knows. Their
/// containers may run without a daemon, and nobody else keeps their addresses from being given out.
pub(super) fn assert_for_absent(cx: &Context) -> Result<(), store::Error> {
    if cx.threads.is_stopping() {
        return Ok(());
    }
    let (entries, _) = cx.store.list("")?;
    let present: BTreeSet<&str> = entries.iter().map(|e| e.key.as_str()).collect();
    let has = |key: String| present.contains(key.as_str());
    let held: Vec<_> = {
        let registry = cx.registry.lock();
        let absent = |id| !has(schema::host_key(id)) && !has(schema::removed_key(id));
        let lost = registry.remote.values().filter(|e| absent(&e.host) && !has(schema::endpoint_key(e)));
        let with_host = |e: &Endpoint| {
            Some((registry.networks.get(&e.network)?.clone(), registry.hosts().get(&e.host)?.host.clone(), e.clone()))
        };
        lost.filter_map(with_host).collect()
    };
    for (network, host, endpoint) in held {
        // Without it `host rm` would not find the host.
        let key = schema::known_key(&host.id);
        let known = Txn::new().absent(key.clone()).put(key, schema::json(&host));
        assert_one(&host.name, cx.store.commit(known))?;
        let txn = schema::put_endpoint(&network, &endpoint, None);
        assert_one(endpoint.name.as_str(), cx.store.commit(txn))?;
    }
    Ok(())
}

/// Takes over the revisions of the store as it is now, so that attaches go on while the hosts assert their records.
pub(super) fn count_anew(cx: &Context) -> Result<(), store::Error> {
    let (entries, _) = cx.store.list("")?;
    let revisions: std::collections::BTreeMap<&str, u64> =
        entries.iter().map(|e| (e.key.as_str(), e.revision)).collect();
    let mut registry = cx.registry.lock();
    let Registry { networks, endpoints, addresses, .. } = &mut *registry;
    let now = |key: String| revisions.get(key.as_str()).copied();
    networks.count_anew(|id| now(schema::network_key(id)));
    endpoints.count_anew(|endpoint| now(schema::endpoint_key(endpoint)));
    addresses.set_revision(now(schema::ADDRESS_SPACE.to_owned()));
    Ok(())
}

fn assert_one(record: &str, outcome: Result<store::Commit, store::Error>) -> Result<(), store::Error> {
    match outcome {
        Ok(commit) => tracing::warn!(record, revision = commit.revision, "resynchronized store record"),
        Err(error) if error.is_conflict() => {
            tracing::info!(record, "record already exists or has changed in the store; nothing to restore")
        }
        Err(error) => {
            tracing::warn!(record, %error, "failed to resynchronize store record");
            return Err(error);
        }
    }
    Ok(())
}

/// Gives the other hosts the time of a lease to assert their records after the store was restored.
pub(super) fn settle_down(cx: &Context) {
    let until = Instant::now() + cx.this_host.lease_ttl;
    while Instant::now() < until && !cx.threads.is_stopping() {
        std::thread::sleep(TURN);
    }
}

/// Those that could not be asserted before.
pub(super) fn assert_unrecorded(cx: &Context, managers: &Managers, cluster: &ClusterRecords) {
    let lost = cx.registry.lock().endpoints.lost();
    lost.iter().for_each(|id| record_lost(cluster, id, &|id| detach(cx, managers, id)));
}
