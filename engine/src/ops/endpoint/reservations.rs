//! Releases the addresses that a runtime has reserved and no endpoint uses.

use crate::context::Context;
use crate::ops::endpoint::offline_ipam::{end_loans, is_stale, take_back};
use crate::registry::reserved_addresses::ReservedAddress;
use crate::{Error, schema};
use model::view::Finding;
use model::{FindingCode, Network, NetworkId, Timestamp};
use std::collections::BTreeMap;
use std::net::IpAddr;
use store::Txn;

/// Gives an address back that stands alone. What an endpoint has goes with the endpoint.
pub(crate) fn release_alone(cx: &Context, network: &Network, address: IpAddr) -> Result<(), Error> {
    if take_back(cx, &network.id, address)? {
        return Ok(());
    }
    let key = schema::claim_key(network, address);
    let claim = {
        let mut registry = cx.registry.lock();
        let has = |e: &&model::Endpoint| e.ep_iface.addresses().any(|a| a.addr() == address);
        let holder = registry.endpoints.on(&network.id).into_iter().find(has).map(|e| e.id.clone());
        if let Some(id) = holder {
            registry.runtimes.end_lease(&id);
        }
        let Some(claim) = registry.addresses.reservation_mut(&key) else { return Ok(()) };
        // Where the store is away the sweep comes back to it.
        claim.since = Timestamp(0);
        claim.clone()
    };
    if cx.records.outage().is_some() { Ok(()) } else { drop_claim(cx, &key, &claim) }
}

fn drop_claim(cx: &Context, key: &str, claim: &ReservedAddress) -> Result<(), Error> {
    match cx.store.commit(Txn::new().unchanged(key, claim.revision).delete(key)) {
        Err(error) if !error.is_conflict() => {
            cx.records.report_failure(&error);
            return Err(Error::store("release", claim.address)(error));
        }
        // Somebody else released it.
        _ => {}
    }
    let mut registry = cx.registry.lock();
    if registry.addresses.reserved().get(key).is_some_and(|known| known.revision == claim.revision) {
        registry.addresses.unreserve(key);
        registry.release_claim(&claim.network, claim.address, claim.fixed);
    }
    Ok(())
}

/// Releases the claims that nobody has come for, and those of networks that are gone.
pub(crate) fn sweep_claims(cx: &Context, dry_run: bool) -> Result<Vec<Finding>, Error> {
    if !dry_run {
        end_loans(cx, None)?;
    }
    if cx.records.outage().is_some() {
        return Ok(Vec::new());
    }
    let old: BTreeMap<String, ReservedAddress> = {
        let registry = cx.registry.lock();
        let stale = |c: &ReservedAddress| is_stale(cx, c.since) || !registry.networks.contains_key(&c.network);
        let all = registry.addresses.reserved().iter().filter(|(_, claim)| stale(claim));
        all.map(|(key, claim)| (key.clone(), claim.clone())).collect()
    };
    let mut done = Vec::new();
    for (key, claim) in old {
        done.push(Finding::new(
            FindingCode::UnusedReservation,
            "claim",
            &key,
            "IP address was reserved but never used",
        ));
        if !dry_run {
            drop_claim(cx, &key, &claim)?;
        }
    }
    Ok(done)
}

/// Releases what stands alone on a network that is to go.
pub(crate) fn release_all_alone(cx: &Context, network: &NetworkId) -> Result<(), Error> {
    let all: Vec<_> = {
        let registry = cx.registry.lock();
        let here = registry.addresses.reserved().iter().filter(|(_, c)| c.network == *network);
        here.map(|(key, claim)| (key.clone(), claim.clone())).collect()
    };
    all.iter().try_for_each(|(key, claim)| drop_claim(cx, key, claim))
}
