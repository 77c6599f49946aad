//! The attach stage that changes the store and the kernel, and its rollback.

use std::time::Duration;

use kernel::LinkRef;
use ledger::Ticket;
use model::{Endpoint, Handoff, Stage};
use store::Pending;

use crate::addresses::{obsolete, slots};
use crate::context::Context;
use crate::endpoints::attach::reserve::Reservation;
use crate::endpoints::attach::{HandoffRequest, Workload, other_hosts};
use crate::endpoints::teardown;
use crate::interfaces::links;
use crate::managers::probe::address_check;
use crate::managers::set::Managers;
use crate::records::intent::{Intent, Subject};
use crate::registry::phase::Phase;
use crate::{Error, endpoints, persist, schema};

/// Runs the managers, writes the endpoint's record and returns its new interface. A handoff has no interface yet.
pub(super) fn commit_reservation(
    cx: &Context,
    managers: &Managers,
    workload: &Workload,
    reservation: &Reservation,
) -> Result<Option<LinkRef>, Error> {
    let Reservation { network, endpoint, .. } = reservation;

    if reservation.allocation.is_offline {
        other_hosts::reject_addresses_in_use(cx, network, endpoint)?;
    }

    // Record the operation before changing anything else, so that recovery can undo it after a crash.
    match &workload.handoff {
        Some(handoff) => record_handoff(cx, handoff, reservation)?,
        None => cx.intents.write(&Intent::endpoint(network, endpoint))?,
    }
    for manager in managers.iter() {
        manager.setup(cx, network, endpoint)?;
    }

    let mut write = submit_record(cx, reservation)?;
    let link = if workload.handoff.is_some() {
        await_record(cx, endpoint, &mut write)?;
        None
    } else {
        create_link_and_record(cx, managers, reservation, write)?
    };

    for manager in managers.iter() {
        manager.activate(cx, network, endpoint)?;
    }
    cx.intents.clear(Subject::Endpoint(endpoint.id.clone()))?;
    Ok(link)
}

/// Saves the first stage of a handoff, which takes the place of an intent.
fn record_handoff(cx: &Context, request: &HandoffRequest, reservation: &Reservation) -> Result<(), Error> {
    persist::set_handoff(
        cx,
        Handoff {
            endpoint: reservation.endpoint.id.clone(),
            network: request.network.clone(),
            stage: Stage::Reserved,
            sandbox: None,
            attachment: None,
            interface: None,
            sysctls: request.sysctls.clone(),
            is_from_ipam: reservation.allocation.was_offered
                || (reservation.network.settings.dhcp && request.assigned.addr.is_some()),
            is_named: request.is_named,
            has_dns_servers: request.has_dns_servers,
            since: cx.config.clock.now(),
        },
    )
}

/// The commit of an endpoint's record, and the claims that it writes.
struct Write {
    pending: Pending,
    tickets: Vec<Ticket>,
}

/// Starts writing the endpoint's record. During an outage, saves only its local copy.
fn submit_record(cx: &Context, reservation: &Reservation) -> Result<Option<Write>, Error> {
    let Reservation { network, endpoint, revision, allocation } = reservation;
    if allocation.is_offline {
        cx.records.save_local_copy(endpoint).map_err(Error::store("record container", endpoint.display_name()))?;
        cx.registry.lock().endpoints.defer(&endpoint.id);
        return Ok(None);
    }

    // The store may still have the record of an endpoint that was detached during an outage. If that had the same name
    // or addresses, it would conflict with the new one, so delete such records first.
    obsolete::delete_all(cx)?;

    let txn = schema::put_record_and_name(network, &cx.records.stored_form(endpoint), *revision);
    let registry = cx.registry.lock();
    let (txn, tickets) = slots::prove(&registry, &cx.this_host.id, &registry.claims_of(&endpoint.id), txn);
    drop(registry);
    Ok(Some(Write { pending: cx.store.submit(txn), tickets }))
}

/// Waits for `write`, unless that has been done.
fn await_record(cx: &Context, endpoint: &Endpoint, write: &mut Option<Write>) -> Result<(), Error> {
    let Some(Write { pending, tickets }) = write.take() else { return Ok(()) };
    let commit = pending.wait().map_err(cx.records.failed("record container", endpoint.display_name()))?;

    let mut registry = cx.registry.lock();
    registry.endpoints.set_written(&endpoint.id, commit.revision);
    slots::grant(&mut registry, tickets, commit.revision);
    drop(registry);

    // After a power cut, the host takes the local copy as proof that the addresses are its own, and reuses them without
    // the store. The copy must therefore be saved only after the claims are committed.
    cx.records.save_local_copy(endpoint).map_err(Error::store("record container", endpoint.display_name()))
}

/// Creates the interface while `write` is in progress, and waits for both.
fn create_link_and_record(
    cx: &Context,
    managers: &Managers,
    reservation: &Reservation,
    mut write: Option<Write>,
) -> Result<Option<LinkRef>, Error> {
    let Reservation { network, endpoint, allocation, .. } = reservation;

    // Send the last conflict probe first, so that replies arrive while the interface is created. The claims may not be
    // committed yet, but that is safe, because a probe does not use the address as its source.
    let created = managers.probe.send_final_probe(cx, network, &allocation.chosen).and_then(|probe| {
        // The claims are awaited just before the interface can send, so a host that loses them has sent nothing.
        let link = endpoints::driver_links::create_endpoint_links(
            cx,
            managers,
            network,
            endpoint,
            allocation.link_attempts,
            &mut || if cx.records.is_standalone() { Ok(()) } else { await_record(cx, endpoint, &mut write) },
        )?;
        Ok((link, probe))
    });
    if let Ok((Some(_), _)) = &created {
        links::watch_sandbox_of(cx, endpoint);
    }

    // The commit must finish before the attach is acknowledged or rolled back.
    let recorded = await_record(cx, endpoint, &mut write);
    let (link, probe) = created?;
    recorded?;

    // Check for replies first, because the announcement would take the address from its owner.
    if let Some(probe) = probe {
        address_check::check_final_probe(cx, network, &probe, endpoint.ep_iface.mac, Duration::ZERO)?;
    }
    if let Some(link) = &link {
        links::announce(cx, network, endpoint, link);
    }
    Ok(link)
}

/// Undoes a failed commit. If this fails too, the intent remains and the audit retries.
pub(super) fn roll_back(
    cx: &Context,
    managers: &Managers,
    workload: &Workload,
    reservation: &Reservation,
) -> Result<(), Error> {
    let Reservation { network, endpoint, .. } = reservation;
    if workload.handoff.is_some()
        && let Err(error) = cx.intents.write(&Intent::endpoint(network, endpoint))
    {
        // A handoff has no intent until now, so nothing would retry this rollback. Mark the endpoint as ready, which
        // allows it to be removed later as an abandoned handoff.
        cx.registry.lock().endpoints.enter(&endpoint.id, Phase::Ready);
        return Err(error);
    }
    teardown::run(cx, managers, network, endpoint, false)
}
