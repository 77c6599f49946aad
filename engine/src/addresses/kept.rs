//! Tells the ledger when an address no longer needs to be kept.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ledger::{Input, Keep, Slot};
use model::{Network, NetworkId, Runtime};

use crate::addresses::{claims, recall, slots};
use crate::context::Context;
use crate::machine::system;
use crate::{Error, schema};

/// Releases the addresses of the container or sandbox `id`, which was removed.
pub(crate) fn container_removed(cx: &Context, id: &str) {
    if !cx.registry.lock().ledger().slots().any(|slot| instance(slot) == Some(id)) {
        return;
    }

    // Services recreate their containers during a shutdown or a boot, and the store may not be there when they start.
    let is_final = cx.records.is_standalone() || (cx.records.outage().is_none() && system::is_fully_running());
    let keep = if is_final { Keep::No } else { Keep::Bounded };
    slots::demote(&mut cx.registry.lock(), keep, |slot| instance(slot) == Some(id));
    claims::flush_or_defer(cx);
}

/// Returns the IDs of the stopped Docker containers whose addresses are kept until their removal is reported.
pub(crate) fn stopped_docker_containers(cx: &Context) -> BTreeSet<String> {
    let registry = cx.registry.lock();
    registry
        .ledger()
        .slots()
        .filter(|slot| slot.is_idle() && slot.keep() == Keep::UntilRemoved)
        .filter_map(|slot| slot.last.as_ref())
        .filter(|last| last.assignment.holder.runtime == Some(Runtime::Docker))
        .filter_map(|last| last.instance.clone())
        .collect()
}

/// Stops waiting for the removal of the containers `ids`, which may have happened during a shutdown.
pub(crate) fn containers_missing(cx: &Context, ids: &BTreeSet<String>) {
    slots::demote(&mut cx.registry.lock(), Keep::Bounded, |slot| instance(slot).is_some_and(|id| ids.contains(id)));
}

/// Returns the IDs of the sandboxes that have addresses but no longer exist.
fn missing_sandboxes(cx: &Context) -> BTreeSet<String> {
    let registry = cx.registry.lock();
    registry
        .ledger()
        .slots()
        .filter_map(|slot| slot.last.as_ref())
        .filter(|last| last.assignment.holder.runtime.is_none())
        .filter_map(|last| last.instance.clone())
        .filter(|id| id.parse().is_ok_and(|id| registry.sandboxes.get(&id).is_none()))
        .collect()
}

fn instance(slot: &Slot) -> Option<&str> {
    slot.last.as_ref()?.instance.as_deref()
}

/// Ends the reservations of finished jobs, and those on networks that are gone or no longer allow them.
pub(crate) fn expire(cx: &Context) {
    if cx.records.outage().is_some() {
        return;
    }
    containers_missing(cx, &missing_sandboxes(cx));

    let mut registry = cx.registry.lock();
    registry.update_ledger(Input::Tick { retention: cx.config.address_retention });

    let mut ended: BTreeSet<NetworkId> = registry.ledger().slots().map(|slot| slot.place.network.clone()).collect();
    ended.retain(|id| match registry.networks.get(id) {
        Some(network) => network.settings.failover,
        None => !registry.quarantine.mentions(id.as_str()),
    });
    slots::demote(&mut registry, Keep::No, |slot| ended.contains(&slot.place.network));
}

/// Takes `addresses` away from the stopped containers of all hosts.
pub(crate) fn release(cx: &Context, network: &Network, addresses: &[IpAddr]) -> Result<(), Error> {
    let keys: BTreeSet<String> = addresses.iter().map(|address| schema::claim_key(network, *address)).collect();
    slots::demote(&mut cx.registry.lock(), Keep::No, |slot| keys.contains(&slot.place.key));
    claims::flush(cx)?;
    recall::recall_addresses(cx, network, addresses)
}
