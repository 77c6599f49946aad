//! Finds missing and orphaned claims and endpoint records.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use model::view::Finding;
use model::{Endpoint, FindingCode, HostId, Network, Subject};
use store::{Entry, Txn};

use crate::addresses::{claims, hints, slots};
use crate::context::Context;
use crate::integrity::validity;
use crate::managers::set::Managers;
use crate::schema::claim_record::Claim;
use crate::schema::{access, claim_record, host_addresses};
use crate::{Error, findings, schema};

/// A stored record that has no owner, and the transaction that removes it.
pub(crate) struct Orphan {
    pub(crate) found: Finding,
    pub(crate) remove: Txn,
    /// The claims that the ledger must look at afterward.
    claims: Vec<String>,
}

/// How a check finds missing claims.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClaimSource {
    /// Reads the claims of every network that this host uses, including those of other hosts.
    Store,
    /// Relies on the deletions that the store watch has reported, and reads nothing from a shared store.
    Watch,
}

/// Reports addresses that are in use on this host but have no claim in the store.
pub(crate) fn check_claims(cx: &Context, managers: &Managers, source: ClaimSource) -> Result<Vec<Finding>, Error> {
    if let Some(reason) = cx.records.outage() {
        return Ok(vec![reason.finding(&cx.config.store_name, ", so IP allocations were not verified")]);
    }

    if source == ClaimSource::Watch && cx.records.watched_revision().is_some() {
        let lost: BTreeSet<String> = cx.registry.lock().endpoints.lost().iter().map(ToString::to_string).collect();
        let claims = local_claims(cx, managers);
        return Ok(claims
            .iter()
            .filter(|(_, owner)| lost.contains(*owner))
            .map(|(key, _)| missing_claim(key))
            .collect());
    }

    // Read the registry before the store, so that a concurrent attach is not reported as a missing claim.
    let known = local_claims(cx, managers);
    let prefixes: BTreeSet<String> = {
        let registry = cx.registry.lock();
        registry
            .ready_networks()
            .filter(|network| {
                registry.endpoints.count_on(&network.id) > 0 || !managers.host_access.addresses(network).is_empty()
            })
            .flat_map(schema::claim_prefixes)
            .collect()
    };

    let mut stored = BTreeSet::new();
    for prefix in prefixes {
        let (claims, _) = cx.store.list(&prefix).map_err(Error::store("list", "IP allocations"))?;
        stored.extend(claims.into_iter().map(|claim| claim.key));
    }

    let now = local_claims(cx, managers);
    let missing = known.iter().filter(|(key, owner)| !stored.contains(*key) && now.get(*key) == Some(owner));
    Ok(missing.map(|(key, _)| missing_claim(key)).collect())
}

fn missing_claim(key: &str) -> Finding {
    Finding::new(
        FindingCode::AllocationMissing,
        Subject::Claim,
        key,
        "IP address is in use but not allocated in the store",
    )
}

/// Reports orphaned claims from any host, and orphaned endpoint records from this host.
pub(crate) fn check_orphans(cx: &Context) -> Result<Vec<Finding>, Error> {
    if cx.records.outage().is_some() {
        return Ok(Vec::new());
    }
    let (entries, _) = cx.store.list("").map_err(Error::store("list", "IP allocations"))?;
    Ok(orphans(cx, &entries)?.into_iter().map(|orphan| findings::with_gc_hint(orphan.found)).collect())
}

/// Maps the claim keys of this host's ready endpoints and host-access addresses to their owners' IDs.
fn local_claims(cx: &Context, managers: &Managers) -> BTreeMap<String, String> {
    let registry = cx.registry.lock();
    let mut all = BTreeMap::new();
    for network in registry.ready_networks() {
        let addresses = managers.host_access.addresses(network);
        all.extend(addresses.iter().map(|a| (schema::claim_key(network, *a), network.id.to_string())));
    }

    for endpoint in registry.endpoints.values() {
        let Some(network) = registry.networks.get(&endpoint.network) else { continue };
        if !registry.endpoints.is_changing(&endpoint.id) {
            let claims = endpoint.ep_iface.addresses().map(|a| schema::claim_key(network, a.addr()));
            all.extend(claims.map(|key| (key, endpoint.id.to_string())));
        }
    }
    all
}

/// Searches a full store listing for claims without an owner record, and for records of local endpoints that no longer
/// exist.
fn orphans(cx: &Context, entries: &[Entry]) -> Result<Vec<Orphan>, Error> {
    let keys: BTreeSet<&str> = entries.iter().map(|entry| entry.key.as_str()).collect();

    let mut found = Vec::new();
    for claim in with_prefix(entries, schema::CLAIMS) {
        if has_owner(cx, entries, &keys, claim) {
            continue;
        }
        found.push(Orphan {
            found: Finding::new(FindingCode::UnusedResource, Subject::Claim, &claim.key, "IP allocation has no owner"),
            remove: delete_unused_claim(entries, claim),
            claims: vec![claim.key.clone()],
        });
    }

    for entry in with_prefix(entries, schema::ENDPOINTS) {
        let Ok(endpoint) = schema::read::<Endpoint>(&entry.key, &entry.value) else { continue };
        let Some(network) = network_of_orphan(cx, &entry.key, &endpoint) else { continue };
        if !is_valid(entry) {
            continue;
        }

        // The endpoint may have been detached since the store was listed.
        if cx.store.get(&entry.key).map_err(Error::store("read", &entry.key))?.is_some() {
            found.push(Orphan {
                found: findings::endpoint_finding(
                    FindingCode::UnusedResource,
                    &endpoint,
                    "container is in the store but does not exist on this host",
                ),
                remove: schema::delete_record_and_name(&network, &endpoint),
                claims: schema::claim_keys(&network, &endpoint),
            });
        }
    }
    Ok(found)
}

/// Builds a transaction that deletes `claim`, unless a client has started to use it since the listing.
fn delete_unused_claim(entries: &[Entry], claim: &Entry) -> Txn {
    let txn = Txn::new().unchanged(&claim.key, claim.revision).delete(&claim.key);
    let Some(Claim { host, .. }) = Claim::read(&claim.value) else { return txn };

    let users = claim_record::users_key(&host, &claim.key);
    match entries.iter().find(|entry| entry.key == users) {
        Some(entry) => txn.unchanged(&users, entry.revision).delete(users),
        None => txn.absent(users),
    }
}

fn with_prefix<'a>(entries: &'a [Entry], prefix: &'a str) -> impl Iterator<Item = &'a Entry> {
    entries.iter().filter(move |entry| entry.key.starts_with(prefix))
}

/// Returns whether a claim is some ledger's or record's to release. An invalid one is left to `integrity::cleanup`.
fn has_owner(cx: &Context, entries: &[Entry], keys: &BTreeSet<&str>, entry: &Entry) -> bool {
    let Some(claim) = Claim::read(&entry.value) else { return true };
    if let Some(network) = &claim.host_access {
        return keys.contains(host_addresses::key(network, &claim.host).as_str());
    }

    let is_managed = if claim.host == cx.this_host.id {
        let registry = cx.registry.lock();
        registry.ledger().get(&entry.key).is_some()
            || registry.quarantine.may_hide_endpoints()
            || slots::may_have_unknown_user(&registry, &entry.key)
    } else {
        keys.contains(schema::known_key(&claim.host).as_str())
    };

    let address = schema::parse_claim(&entry.key);
    is_managed || with_prefix(entries, schema::ENDPOINTS).any(|record| may_use(record, &claim.host, address))
}

fn may_use(record: &Entry, host: &HostId, address: Option<IpAddr>) -> bool {
    if !schema::keys::endpoint_id(&record.key).is_some_and(|id| id.is_on(host)) {
        return false;
    }
    let Ok(endpoint) = schema::read::<Endpoint>(&record.key, &record.value) else { return true };
    endpoint.ep_iface.addresses().any(|own| Some(own.addr()) == address)
}

/// Validates a record. An invalid one may belong to a running container, so it is left to `integrity::cleanup`.
fn is_valid(entry: &Entry) -> bool {
    validity::validate_record(&entry.key, &entry.value).is_ok()
}

/// Returns the network of a stored endpoint that belongs to this host but does not exist on it.
fn network_of_orphan(cx: &Context, key: &str, endpoint: &Endpoint) -> Option<Network> {
    let registry = cx.registry.lock();
    let is_known = registry.obsolete.contains_key(&endpoint.id) || registry.endpoints.contains_key(&endpoint.id);
    let is_running = endpoint.ep_iface.addresses().any(|address| registry.orphans.use_address(address.addr()));
    if is_known || is_running || registry.quarantine.contains(key) || endpoint.host != cx.this_host.id {
        return None;
    }
    registry.networks.get(&endpoint.network).cloned()
}

/// Deletes orphaned claims and endpoint records. With `dry_run`, only reports them.
pub(crate) fn collect_orphans(cx: &Context, dry_run: bool) -> Result<Vec<Finding>, Error> {
    if cx.records.outage().is_some() || cx.registry.lock().sync.first_pending() {
        return Ok(Vec::new());
    }

    let (entries, _) = cx.store.list("").map_err(Error::store("list", "IP allocations"))?;
    cx.registry.lock().sweeps.set_store_bytes(entries.iter().map(|entry| entry.key.len() + entry.value.len()).sum());
    if !dry_run {
        hints::delete_orphans(cx, &entries)?;
    }

    let mut done = Vec::new();
    for orphan in orphans(cx, &entries)? {
        if !dry_run {
            access::unless_conflict(cx.store.commit(orphan.remove))
                .map_err(Error::store("release", &orphan.found.name))?;
            for key in &orphan.claims {
                claims::refresh(cx, key)?;
            }
            claims::flush(cx)?;
        }
        done.push(orphan.found);
    }
    Ok(done)
}
