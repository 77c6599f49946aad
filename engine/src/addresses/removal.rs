//! Removes an endpoint from the stores and the registry, and hands its addresses back to the ledger.

use ledger::{Input, Keep, Leases, PreviousAssignment, Stop};
use model::{Endpoint, EndpointId, Network, Timestamp};
use store::Pending;

use crate::addresses::claims::Work;
use crate::addresses::{choice, claims, hints, obsolete, slots};
use crate::context::Context;
use crate::registry::{Registry, lineage, runtime_networks};
use crate::schema::hint_record::Departure;
use crate::schema::{access, hint_record};
use crate::{Error, schema};

/// Removes `endpoint`, whose addresses stay in use until `unlink` has deleted its interfaces. `has_run` is false after
/// a failed attach, which must not replace what is known about the previous user of the addresses. Otherwise, the
/// ledger takes over its `leases`.
pub(crate) fn remove_endpoint(
    cx: &Context,
    network: &Network,
    endpoint: &Endpoint,
    has_run: bool,
    leases: Option<Leases>,
    unlink: &dyn Fn() -> Result<(), Error>,
) -> Result<(), Error> {
    // On a standalone host, the ledger alone protects the addresses, so the commit can overlap with the kernel's work.
    let is_standalone = cx.records.is_standalone();
    if !is_standalone {
        unlink()?;
    }

    let is_online = cx.records.outage().is_none();
    let mut registry = cx.registry.lock();
    let stop = has_run.then(|| describe_stop(&registry, network, endpoint, leases, cx.config.clock.now()));
    let mut departure = None;
    if let Some(stop) = &stop {
        let hint = hints::departure(&registry, network, endpoint, stop.assignment.released);
        departure = hint.map(|hint| Departure { assignment: stop.assignment.clone(), ..hint });
    }
    let mut work = stop_addresses(&mut registry, &endpoint.id, stop.as_ref(), is_online);
    drop(registry);

    if let Some(key) = cx.records.local_copy_key(endpoint) {
        work.local = work.local.delete(key);
    }
    let txn = hint_record::add(schema::delete_record_and_name(network, endpoint), &network.id, departure.as_ref());
    let txn = work.prepare(cx, txn).map_err(Error::store("delete the record of container", endpoint.display_name()))?;

    let mut is_deleted = false;
    if is_online {
        let pending = cx.store.submit(txn);
        let unlinked = if is_standalone { unlink() } else { Ok(()) };
        let deleted = await_deletion(cx, network, endpoint, work, pending, has_run);
        unlinked?;
        is_deleted = deleted.is_ok();
        if is_standalone {
            deleted?;
        }
    }

    let mut registry = cx.registry.lock();
    registry.remove_endpoint(&endpoint.id);
    if !is_deleted {
        registry.obsolete.insert(endpoint.id.clone(), endpoint.clone());
    } else if let Some(departure) = departure {
        hints::remember(&mut registry, &network.id, departure);
    }
    drop(registry);

    if !is_deleted {
        obsolete::mark_network(cx, &network.id);
    }
    claims::flush_or_defer(cx);
    Ok(())
}

fn stop_addresses(registry: &mut Registry, id: &EndpointId, stop: Option<&Stop>, is_online: bool) -> Work {
    let mut work = Work::default();
    for key in registry.claims_of(id) {
        // An interrupted change of a DHCP lease leaves an address that is not in the endpoint's record.
        let address = schema::parse_claim(&key);
        let stop = stop.filter(|stop| address.is_some_and(|address| stop.assignment.addresses.contains(&address)));
        let mut stop = stop.cloned().map(Box::new);
        if let Some(stop) = &mut stop {
            stop.leases.take_if(|leases| address != Some(leases.v4.address.addr().into()));
        }
        work.add(registry, Input::Stopping { key, stop, is_online });
    }

    // The addresses of the job that this container displaced need no transactions of their own.
    if is_online {
        let displaced = slots::due(registry).filter(|slot| slot.is_held).take(claims::BATCH_SIZE);
        let displaced: Vec<String> = displaced.map(|slot| slot.place.key.clone()).collect();
        for key in displaced {
            work.add(registry, Input::Flush(key));
        }
    }
    work
}

fn await_deletion(
    cx: &Context,
    network: &Network,
    endpoint: &Endpoint,
    work: Work,
    pending: Pending,
    has_run: bool,
) -> Result<(), Error> {
    let failed = || cx.records.failed("delete the record of container", endpoint.display_name());
    if let Some(revision) = access::unless_conflict(pending.wait()).map_err(failed())? {
        work.finish(cx, revision);
        if has_run {
            return Ok(());
        }
    } else {
        if !work.local.changes.is_empty() {
            cx.local.commit(work.local).map_err(failed())?;
        }
        obsolete::delete(cx, endpoint)?;
    }

    // Another host has changed the records, or the outcome of the attach is unknown.
    for key in schema::claim_keys(network, endpoint) {
        claims::refresh(cx, &key)?;
    }
    Ok(())
}

fn describe_stop(
    registry: &Registry,
    network: &Network,
    endpoint: &Endpoint,
    leases: Option<Leases>,
    now: Timestamp,
) -> Stop {
    let mut assignment = PreviousAssignment::of(endpoint, now);
    let sandbox = endpoint.attachment.sandbox.as_ref().map(ToString::to_string);
    let is_container = endpoint.has_runtime() || sandbox.is_some();
    let reports_removal = endpoint.is_docker() || sandbox.is_some();
    let instance = sandbox.or(endpoint.container.id.as_ref().map(ToString::to_string));

    // With `failover`, an address is never reused without the store.
    let keep = if !is_container || !assignment.holder.is_recognizable() || network.settings.failover {
        Keep::No
    } else if reports_removal && instance.is_some() {
        Keep::UntilRemoved
    } else {
        Keep::Bounded
    };
    assignment.is_service |= choice::assignments(registry, network)
        .any(|(old, _)| old.holder.is_same(&assignment.holder) && old.created != endpoint.created);

    let handoff = registry.runtimes.handoffs.get(&endpoint.id);
    let name = handoff.and_then(|handoff| runtime_networks::name_in_docker(registry, &handoff.network, network));
    let network_name = lineage::ledger_name(network, name.as_ref().unwrap_or(&network.name).as_str());
    Stop { assignment, instance, keep, network_name, leases }
}
