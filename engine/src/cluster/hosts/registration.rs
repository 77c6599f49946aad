//! Keeps this host registered in the shared store under a lease.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use model::Host;
use store::{LeaseId, Txn};

use crate::cluster::hosts::clone_detection;
use crate::cluster::records::ClusterRecords;
use crate::context::Context;
use crate::context::this_host::HostAddress;
use crate::error::outage::Outage;
use crate::interfaces::host_ip;
use crate::managers::set::Managers;
use crate::reconcile::repair;
use crate::schema;
use crate::schema::access;

/// Registers this host and renews its lease three times per TTL, until shutdown.
pub(crate) fn keep_registered(cx: &Context, cluster: &ClusterRecords) {
    let signal = &cx.threads.signal;
    let mut lease: Option<LeaseId> = None;
    let mut next = Instant::now();
    let mut warned = false;

    loop {
        let wakes = signal.wakes();
        if cx.threads.is_stopping() {
            return;
        }
        if cluster.reachability.take_unregistered() {
            lease = None;
            next = Instant::now();
        }

        if Instant::now() >= next {
            match renew(cx, cluster, lease) {
                Ok(renewed) => {
                    detect_clone(cx);
                    lease = Some(renewed);
                    warned = false;
                    next = Instant::now() + cx.config.lease_ttl / 3;
                }
                Err(error) => {
                    report_failure(cx, cluster, &error);
                    if !warned {
                        tracing::warn!(%error, "failed to register this host in the store; will retry");
                        warned = true;
                    }
                    next = Instant::now() + (cx.config.lease_ttl / 6).min(Duration::from_millis(500));

                    // Only this error proves that the lease expired. A lease can survive a store outage.
                    if matches!(error, store::Error::NoLease { .. }) {
                        // The lease may be missing because the store was replaced, so list the store again.
                        cluster.reachability.request_relist();
                        lease = None;
                    }
                }
            }
        }

        signal.wait(wakes, next.saturating_duration_since(Instant::now()));
    }
}

/// Renews the registration under `lease`, or registers this host if there is none.
fn renew(cx: &Context, cluster: &ClusterRecords, lease: Option<LeaseId>) -> Result<LeaseId, store::Error> {
    let lease = match lease {
        None => cx.store.grant(cx.config.lease_ttl)?,
        Some(lease) => {
            cx.store.keep_alive(lease)?;
            // After a refusal, only a write shows whether the credentials have been corrected.
            if !is_record_outdated(cx) && cx.records.refusal().is_none() {
                restore_if_deleted(cx, cluster, lease)?;
                return Ok(lease);
            }
            lease
        }
    };

    put_this_host(cx, lease)?;
    *cluster.reachability.refusal.lock() = None;
    Ok(lease)
}

/// Reports a failed renewal.
///
/// A store that rejects this host's writes may still allow reads. If that counted as an outage, each read would end it
/// and each renewal would start another, so rejected credentials are recorded separately.
fn report_failure(cx: &Context, cluster: &ClusterRecords, error: &store::Error) {
    match Outage::of(error) {
        Some(outage) if outage.is_refusal() => *cluster.reachability.refusal.lock() = Some(outage),
        _ => cx.records.report_failure(error),
    }
}

/// Notes another daemon that has replaced this host's registration. A clone that starts during a store outage cannot
/// find out that it is one.
fn detect_clone(cx: &Context) {
    let id = &cx.this_host.id;
    let here = &cx.this_host.namespace;
    let is_suspect = cx.registry.lock().hosts.get(id).is_some_and(|known| known.host.machine.as_ref() != Some(here));
    // The registry may still have this host's registration from before a reboot.
    let clone = if is_suspect { clone_detection::registered_elsewhere(&*cx.store, id, here) } else { None };
    cx.registry.lock().twin = clone.map(|(host, _)| host);
}

/// Writes this host's record under `lease`, plus a permanent copy. Does not renew the lease.
fn put_this_host(cx: &Context, lease: LeaseId) -> Result<(), store::Error> {
    let host = host_ip::local_host_record(cx);
    cx.store.commit(registration(&host, lease))?;
    tracing::info!(host = %host.name, vtep = %host.vtep, mtu = host.underlay_mtu, "host registered");
    Ok(())
}

fn registration(host: &Host, lease: LeaseId) -> Txn {
    schema::put_host(host, lease).put(schema::known_key(&host.id), schema::json(host))
}

/// Writes the registration again if it was deleted before the watch began, which therefore never reports that.
///
/// The registry also lacks a registration that is merely new, so only the store can tell. A healthy host finds itself
/// in the registry, and sends no request.
fn restore_if_deleted(cx: &Context, cluster: &ClusterRecords, lease: LeaseId) -> Result<(), store::Error> {
    let id = &cx.this_host.id;
    let is_listed = cx.registry.lock().hosts.get(id).is_some_and(|known| known.missing_since.is_none());
    let key = schema::host_key(id);
    if is_listed || !cluster.reachability.is_reachable() || cx.store.get(&key)?.is_some() {
        return Ok(());
    }

    // The conditions keep this from undoing the host's removal, or from replacing a clone's registration.
    let txn = registration(&host_ip::local_host_record(cx), lease);
    let txn = txn.absent(key).exists(schema::known_key(id)).absent(schema::removed_key(id));
    if access::unless_conflict(cx.store.commit(txn))?.is_some() {
        tracing::info!("host registered again, because its registration was deleted");
    }
    Ok(())
}

/// Changes this host's underlay address, publishes it to the cluster and updates the local overlays.
pub(crate) fn set_address(cx: &Context, managers: &Managers, vtep: IpAddr, local: IpAddr, gossip: Option<SocketAddr>) {
    let old = cx.this_host.replace_address(HostAddress { vtep: Some(vtep), local: Some(local), gossip });
    tracing::warn!(old = old.vtep.map(tracing::field::display), new = %vtep, "underlay address changed");
    cx.records.reregister();
    repair::reconcile_all(cx, managers);
}

/// Returns whether the underlay MTU or the public address differs from the one that this host registered.
fn is_record_outdated(cx: &Context) -> bool {
    let registered = cx.registry.lock().hosts.get(&cx.this_host.id).map(|h| (h.host.underlay_mtu, h.host.nat));
    registered.is_some_and(|(mtu, nat)| mtu != host_ip::underlay_mtu(cx) || nat != host_ip::nat(cx))
}
