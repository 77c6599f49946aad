//! Removes a host from the cluster, and releases this host's endpoints when it was removed.

use crate::context::Context;
use crate::events::Notice;
use crate::managers::host_access::addresses::release_shims_of;
use crate::managers::set::Managers;
use crate::ops::cluster::liveness::answers_probe;
use crate::ops::endpoint::detach::detach;
use crate::ops::view::hosts::list_hosts;
use crate::records::cluster::ClusterRecords;
use crate::records::cluster::local_copies::joined_at;
use crate::registry::hosts::Removed;
use crate::registry::sticky::departure;
use crate::schema::access::{commit_to, stored_endpoints, stored_networks};
use crate::schema::{NETWORK_HOLDS, Removal, sticky};
use crate::system::{entropy, now};
use crate::{Error, ObjectKind, reference, schema};
use model::ErrorCode;
use model::view::{HostState as Standing, HostView};
use store::{Entry, Txn};

/// Releases everything that a host which will not come back holds: endpoints, addresses, its record.
pub(crate) fn remove_host(cx: &Context, reference: &str) -> Result<HostView, Error> {
    let view = find_host(cx, reference)?;
    // It may have been cut off for a moment.
    let is_back = || view.status == Standing::Failed && view.vtep.is_some_and(|vtep| answers_probe(cx, vtep));
    if view.status == Standing::Unknown || is_back() {
        return Err(Error::Conflict(
            ErrorCode::HostActive,
            format!(
                "the daemon on host {} is unreachable, but its containers may still be using their IP addresses; \
                 hint: stop those containers, then run `trunkline host rm --force {reference}`",
                view.name
            ),
        ));
    }
    force_remove_host(cx, reference)
}

fn find_host(cx: &Context, reference: &str) -> Result<HostView, Error> {
    let hosts = list_hosts(cx);
    let all = hosts.iter().map(|host| (host.id.as_str(), host.name.as_str(), host));
    Ok(reference::find(ObjectKind::Host, reference, all, "; hint: list hosts with `trunkline host ls`")?.clone())
}

/// The same of a host that may be there still, without its daemon.
pub(crate) fn force_remove_host(cx: &Context, reference: &str) -> Result<HostView, Error> {
    let view = find_host(cx, reference)?;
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
    if view.status == Standing::Alive {
        return Err(Error::Conflict(
            ErrorCode::HostActive,
            format!("host {} is still alive; hint: stop its daemon before removing it", view.name),
        ));
    }
    if let Some(reason) = cx.records.outage() {
        return Err(Error::AwayHost { host: view.name, reason });
    }
    // The store's own list, not this host's view of it, which may be a moment old.
    let (all, networks) = (stored_endpoints(&*cx.store)?, stored_networks(&*cx.store)?);
    let mut held = Vec::new();
    // Should it return, this tells it to let go of what it had.
    let nonce = entropy::<16>()?.iter().map(|byte| format!("{byte:02x}")).collect();
    let removal = Removal { nonce, by: cx.this_host.name.clone(), at: now() };
    let word = schema::removed_key(&view.id);
    for endpoint in all.into_iter().filter(|e| e.host == view.id) {
        let Some(network) = networks.iter().find(|n| n.id == endpoint.network) else { continue };
        // The host must not have come back.
        let txn = schema::delete_endpoint(network, &endpoint).absent(schema::host_key(&view.id));
        let txn = txn.put(word.clone(), schema::json(&removal));
        // Its containers come back on other hosts.
        let departure = departure(&cx.registry.lock(), network, &endpoint, now());
        let txn = sticky::add(txn, &network.id, departure.as_ref());
        release_of(cx, &view, txn)?;
        held.push(endpoint);
    }
    release_shims_of(cx, &view.id, &networks)?;
    for hold in cx.store.list(NETWORK_HOLDS).map_err(Error::store("list", NETWORK_HOLDS))?.0 {
        if hold.key.ends_with(&format!("/{}/", view.id)) {
            release_of(cx, &view, Txn::new().delete(hold.key))?;
        }
    }
    let txn = Txn::new().absent(schema::host_key(&view.id)).delete(schema::known_key(&view.id));
    release_of(cx, &view, txn.put(word, schema::json(&removal)))?;
    cx.registry.lock().remove_host(&view.id);
    cx.events.emit(Notice::HostRemove, view.id.as_str(), &view.name, &[("endpoints", held.len().to_string())]);
    Ok(view)
}

fn release_of(cx: &Context, host: &HostView, txn: Txn) -> Result<(), Error> {
    let back = schema::host_key(&host.id);
    match cx.store.commit(txn).map_err(Error::store("remove host", &host.name)) {
        Err(error) if error.conflicting_key() == Some(back.as_str()) => Err(Error::Conflict(
            ErrorCode::HostActive,
            format!("host {} has reconnected; hint: stop its daemon before removing it", host.name),
        )),
        // Released meanwhile.
        Err(error) if error.conflicting_key().is_some() => Ok(()),
        done => done.map(drop),
    }
}

/// This host was removed by another one: what it had goes, then the word of it.
pub(super) fn honour_removal(cx: &Context, managers: &Managers, cluster: &ClusterRecords, removed: Removed) {
    match give_up(cx, managers, cluster, &removed) {
        Ok(()) => cx.registry.lock().sync.set_pending_eviction(None),
        Err(error) => {
            tracing::error!(%error, "failed to release all resources after this host was removed from the cluster");
            cx.registry.lock().sync.set_pending_eviction(Some(removed));
        }
    }
}

fn give_up(cx: &Context, managers: &Managers, cluster: &ClusterRecords, removed: &Removed) -> Result<(), Error> {
    let failed = || Error::store("process", "the removal of this host");
    let known = schema::honoured_key(&removed.removal);
    // One that an older copy of the store brought back was honoured long ago. One from before this host joined is
    // about what it had then, and not about what it brought along.
    let is_new = removed.removal.at >= joined_at(cluster).map_err(failed())?;
    if is_new && cx.local.get(&known).map_err(failed())?.is_none() {
        tracing::warn!(by = %removed.removal.by, "this host was removed from the cluster; releasing its resources");
        let mut outcome = Ok(());
        for id in &removed.endpoints {
            let _guard = cx.locks.endpoint(id);
            outcome = outcome.and(detach(cx, managers, id));
        }
        outcome?;
        commit_to(&*cx.local, "process", "the removal of this host", Txn::new().put(known, ""))?;
        cx.events.emit(Notice::HostReleased, cx.this_host.id.as_str(), &cx.this_host.name, &[]);
    }
    let key = schema::removed_key(&cx.this_host.id);
    match cx.store.commit(Txn::new().unchanged(key.clone(), removed.revision).delete(key)) {
        // A newer one is heard of in its turn.
        Err(error) if !error.is_conflict() => {
            cx.records.report_failure(&error);
            Err(failed()(error))
        }
        _ => Ok(()),
    }
}

/// Whether the store has word of this host's removal that it has not honoured.
pub(super) fn is_removed(cx: &Context, cluster: &ClusterRecords, entries: &[Entry]) -> Result<bool, store::Error> {
    let key = schema::removed_key(&cx.this_host.id);
    let Some(entry) = entries.iter().find(|e| e.key == key) else { return Ok(false) };
    let Ok(removal) = schema::read::<Removal>(&key, &entry.value) else { return Ok(false) };
    Ok(removal.at >= joined_at(cluster)? && cx.local.get(&schema::honoured_key(&removal))?.is_none())
}
