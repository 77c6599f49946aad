//! Deletes the shared records of this host's endpoints that no longer exist.
//!
//! An outage needs no queue for that: every listing of the store shows which records are left over.

use ledger::Holder;
use model::Endpoint;
use store::Txn;

use crate::addresses::hint_record::Departure;
use crate::addresses::{hint_record, hints, slots};
use crate::context::{Context, system};
use crate::registry::Registry;
use crate::schema::{access, validate};
use crate::{Error, schema};

/// Deletes all obsolete records, which frees their names. Does nothing during an outage.
pub(crate) fn delete_all(cx: &Context) -> Result<(), Error> {
    let registry = cx.registry.lock();
    let endpoints: Vec<Endpoint> =
        registry.obsolete.values().filter(|endpoint| !may_be_running(&registry, endpoint)).cloned().collect();
    drop(registry);

    for endpoint in endpoints {
        if cx.records.outage().is_some() {
            break;
        }
        delete(cx, &endpoint)?;
        cx.registry.lock().obsolete.remove(&endpoint.id);
    }
    Ok(())
}

/// Returns whether the endpoint may be unknown only because its local record is invalid or lost.
fn may_be_running(registry: &Registry, endpoint: &Endpoint) -> bool {
    if registry.may_be_skipped(&endpoint.network, &endpoint.id) {
        return true;
    }
    let Some(network) = registry.networks.get(&endpoint.network) else { return false };
    schema::claim_keys(network, endpoint).iter().any(|key| slots::may_have_unknown_user(registry, key))
}

/// Deletes an endpoint's record and name, if they exist. Several threads may do so at once.
pub(crate) fn delete(cx: &Context, endpoint: &Endpoint) -> Result<(), Error> {
    let failed = || cx.records.failed("delete the record of container", endpoint.display_name());
    while let Some(record) = cx.store.get(&schema::endpoint_key(endpoint)).map_err(failed())? {
        let stored = validate::endpoint(&record.key, &record.value).unwrap_or_else(|_| endpoint.clone());
        let txn = access::delete_stored_endpoint(&*cx.store, Txn::new(), &stored, &record).map_err(failed())?;
        let departure = departure(&cx.registry.lock(), endpoint);

        let committed = cx.store.commit(hint_record::add(txn, &endpoint.network, departure.as_ref()));
        if access::unless_conflict(committed).map_err(failed())?.is_some() {
            if let Some(departure) = departure {
                hints::remember(&mut cx.registry.lock(), &endpoint.network, departure);
            }
            break;
        }
    }
    Ok(())
}

/// Returns the hint for other hosts, if the endpoint's container was the last to use its address.
fn departure(registry: &Registry, endpoint: &Endpoint) -> Option<Departure> {
    let network = registry.networks.get(&endpoint.network)?;
    let key = schema::claim_key(network, endpoint.ep_iface.addresses().next()?.addr());
    let last = &registry.ledger().history(&key)?.tenancies().last()?.assignment;
    if !last.holder.is_same(&Holder::of(endpoint)) {
        return None;
    }

    let mut departure = hints::departure(registry, network, endpoint, system::now())?;
    departure.assignment.is_service = last.is_service;
    Some(departure)
}
