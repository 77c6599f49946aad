//! Translates between the records in the stores and the inputs of the ledger.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ledger::{Input, OwnClaim, Place, Proof, Slot, Ticket};
use model::{Endpoint, HostId, Network};
use store::{Change, Entry, Txn};

use crate::registry::Registry;
use crate::registry::phase::Phase;
use crate::schema::claim_record;
use crate::schema::claim_record::Claim;
use crate::{Error, addresses, schema};

pub(crate) fn place(network: &Network, address: IpAddr) -> Place {
    Place { key: schema::claim_key(network, address), network: network.id.clone(), address }
}

/// Returns what the ledger knows about `address`.
pub(crate) fn find<'a>(registry: &'a Registry, network: &Network, address: IpAddr) -> Option<&'a Slot> {
    registry.ledger().get(&schema::claim_key(network, address))
}

/// Adds an endpoint from the local store at startup. Fails if another one has one of its addresses.
pub(crate) fn load_endpoint(registry: &mut Registry, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
    for address in endpoint.ep_iface.addresses() {
        // The cached snapshot may be older than the endpoint.
        registry.addresses.remove_remote_claim(&schema::claim_key(network, address.addr()));
        registry.addresses.allocator.replay(&network.name, address.addr()).map_err(Error::ipam(&network.name))?;
    }

    for address in endpoint.ep_iface.addresses() {
        registry.update_ledger(Input::LoadEndpoint(place(network, address.addr()), endpoint.id.clone()));
    }
    registry.add_endpoint(endpoint, Phase::Ready);
    Ok(())
}

/// Returns the latest revision at which the state of the claim `key` is known.
pub(crate) fn known_revision(registry: &Registry, key: &str) -> u64 {
    registry.ledger().get(key).map_or(0, |slot| slot.as_of).max(registry.addresses.remote_revision(key))
}

/// Records that the claim `key` did not exist at revision `as_of`.
pub(crate) fn observe_absence(registry: &mut Registry, key: &str, as_of: u64) {
    if registry.addresses.remote_revision(key) <= as_of {
        registry.addresses.remove_remote_claim(key);
    }
    if let Some(slot) = registry.ledger().get(key) {
        registry.update_ledger(Input::Observed { place: slot.place.clone(), claim: None, as_of });
    }
}

/// Records a claim that was current at its own revision and at `as_of`. Revision 0 stands for the cached snapshot.
pub(crate) fn observe(registry: &mut Registry, host: &HostId, entry: &Entry, as_of: u64) {
    let Entry { key, value, revision } = entry;
    let as_of = as_of.max(*revision);
    // No ledger can give up the claim of a host's own address, so it counts only while this host uses that address.
    let is_hosts = registry.ledger().get(key).is_some_and(addresses::host_claims::is_user_of);
    let claim = Claim::read(value).filter(|claim| is_hosts || claim.host_access.is_none());
    let own = claim.as_ref().filter(|claim| claim.host == *host);
    let own = own.map(|claim| OwnClaim { revision: *revision, recall: claim.recall });

    let (place, own) = match registry.ledger().get(key) {
        Some(slot) if *revision == 0 || as_of < slot.as_of => return,
        Some(slot) => (slot.place.clone(), own),
        None => {
            let Some((network, address)) = schema::claimed(key, registry.networks.values()) else { return };
            // The address of a container whose record is invalid must be neither released nor reused.
            (place(network, address), if registry.quarantine.may_hide_endpoints() { None } else { own })
        }
    };

    if own.is_some() {
        registry.addresses.remove_remote_claim(key);
    } else if let Some(network) = registry.networks.get(&place.network) {
        registry.addresses.add_remote_claim(key, &network.name, place.address);
        registry.addresses.describe_remote_claim(key, claim.map(|claim| claim.host), *revision);
    }
    if *revision > 0 {
        registry.update_ledger(Input::Observed { place, claim: own, as_of });
    }
}

/// Compares the ledger with a listing of all claims at `revision`.
pub(crate) fn observe_all(registry: &mut Registry, host: &HostId, entries: &[Entry], revision: u64) {
    let mut missing: BTreeSet<String> = registry.ledger().slots().map(|slot| slot.place.key.clone()).collect();
    for entry in entries {
        let is_known = missing.remove(&entry.key);
        if is_known || claim_record::belongs_to(&entry.value, host) {
            observe(registry, host, entry, revision);
        }
    }
    for key in missing {
        observe_absence(registry, &key, revision);
    }
}

/// Extends `txn` so that it commits only if the claims `keys` are this host's afterward. Pass the tickets to [`grant`].
pub(crate) fn prove(registry: &Registry, host: &HostId, keys: &[String], mut txn: Txn) -> (Txn, Vec<Ticket>) {
    for slot in keys.iter().filter_map(|key| registry.ledger().get(key)) {
        let key = &slot.place.key;
        txn = match slot.proof() {
            Proof::Unchanged(revision) => txn.unchanged(key, revision),
            Proof::Write(_, Some(revision)) => txn.unchanged(key, revision).put(key, Claim::new(host).value()),
            Proof::Write(_, None) => txn.absent(key).put(key, Claim::new(host).value()),
        };
    }
    let tickets = tickets(registry, &txn);
    (txn, tickets)
}

/// Returns the tickets for the claims that `txn` is about to write.
pub(crate) fn tickets(registry: &Registry, txn: &Txn) -> Vec<Ticket> {
    let puts = txn.changes.iter().filter(|change| matches!(change, Change::Put { .. }));
    puts.filter_map(|put| registry.ledger().get(put.key())).map(Slot::ticket).collect()
}

/// Records that the claims of `tickets` were written at `revision`.
pub(crate) fn grant(registry: &mut Registry, tickets: Vec<Ticket>, revision: u64) {
    for ticket in tickets {
        registry.update_ledger(Input::Granted(ticket, revision));
    }
}

/// Returns whether a container that the registry lacks could be using the address of the claim `key`.
pub(crate) fn may_have_unknown_user(registry: &Registry, key: &str) -> bool {
    let is_held = registry.ledger().get(key).is_some_and(|slot| slot.is_held);
    let is_uncertain = !registry.is_recovered || registry.twin.is_some();
    (is_uncertain && !is_held) || schema::parse_claim(key).is_some_and(|address| registry.orphans.use_address(address))
}

/// Returns the addresses that are due and can be flushed now. A claim must outlive every record with its address.
pub(crate) fn due(registry: &Registry) -> impl Iterator<Item = &Slot> {
    registry.ledger().due().filter(|slot| !addresses::host_claims::is_user_of(slot) && can_flush(registry, &slot.place))
}

fn can_flush(registry: &Registry, place: &Place) -> bool {
    let mut published = registry.obsolete.values().flat_map(|endpoint| endpoint.ep_iface.addresses());
    !may_have_unknown_user(registry, &place.key) && published.all(|other| other.addr() != place.address)
}
