//! Tells the ledger when an address no longer needs to be kept.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ledger::{Input, Keep, Slot};
use model::{Network, NetworkId, Runtime};

use crate::addresses::{claims, recall};
use crate::context::Context;
use crate::registry::Registry;
use crate::{Error, schema};

/// Returns the IDs of the containers of `runtime` whose addresses are kept until their removal is reported.
fn awaiting_removal(registry: &Registry, runtime: Option<Runtime>) -> BTreeSet<String> {
    registry
        .ledger()
        .slots()
        .filter(|slot| slot.is_idle())
        .flat_map(Slot::tenancies)
        .filter(|tenancy| tenancy.keep() == Keep::UntilRemoved && tenancy.assignment.holder.runtime == runtime)
        .filter_map(|tenancy| tenancy.instance.clone())
        .collect()
}

/// Returns the IDs of the stopped Docker containers whose addresses are kept until their removal is reported.
pub(crate) fn stopped_docker_containers(cx: &Context) -> BTreeSet<String> {
    awaiting_removal(&cx.registry.lock(), Some(Runtime::Docker))
}

/// Stops waiting for the removal of the containers `ids`, which may have happened during a shutdown.
pub(crate) fn containers_missing(cx: &Context, ids: &BTreeSet<String>) {
    let mut registry = cx.registry.lock();
    for id in ids {
        registry.update_ledger(Input::Removed { instance: id.clone(), keep: Keep::Bounded, is_automatic: false });
    }
}

/// Returns the IDs of the sandboxes that have addresses but no longer exist.
fn missing_sandboxes(cx: &Context) -> BTreeSet<String> {
    let registry = cx.registry.lock();
    let mut ids = awaiting_removal(&registry, None);
    ids.retain(|id| id.parse().is_ok_and(|id| registry.sandboxes.get(&id).is_none()));
    ids
}

/// Ends the reservations of finished jobs, and those on networks that are gone or no longer allow them.
pub(crate) fn expire(cx: &Context) {
    if cx.records.outage().is_some() {
        return;
    }
    containers_missing(cx, &missing_sandboxes(cx));

    let mut registry = cx.registry.lock();
    registry.update_ledger(Input::Tick { retention: cx.config.address_retention });

    let kept = registry.ledger().slots().flat_map(Slot::tenancies).filter(|tenancy| tenancy.keep() != Keep::No);
    let mut ended: BTreeSet<NetworkId> = kept.map(|tenancy| tenancy.network.clone()).collect();
    ended.retain(|id| match registry.networks.get(id) {
        Some(network) => network.settings.failover,
        None => !registry.quarantine.mentions(id.as_str()),
    });
    for network in ended {
        registry.update_ledger(Input::EndReservations(network));
    }
}

/// Takes `addresses` away from the stopped containers of all hosts.
pub(crate) fn release(cx: &Context, network: &Network, addresses: &[IpAddr]) -> Result<(), Error> {
    for address in addresses {
        cx.registry.lock().update_ledger(Input::Demote(schema::claim_key(network, *address), Keep::No));
    }
    claims::flush(cx)?;
    recall::recall_addresses(cx, network, addresses)
}
