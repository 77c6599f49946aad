//! Moves a host's records between its embedded store and a cluster's store, while no engine is running.
//!
//! Both directions are idempotent and change nothing in the kernel. The next engine to start adopts the records.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

use ledger::Record;
use model::{Endpoint, HostId, Network, NetworkId, Runtime};
use store::{Change, Entry, MAX_OPERATIONS, Store, Txn};

use crate::cluster::epoch::epoch_keys;
use crate::cluster::merge::{self, Merge, switch};
use crate::cluster::outage::local_copies;
use crate::cluster::outage::local_copies::COMPLETE;
use crate::cluster::{cleartext, conflicts};
use crate::context::{Context, this_host};
use crate::docker::binding;
use crate::managers::policy::record;
use crate::managers::wireguard;
use crate::networks::local_parent;
use crate::records::export;
use crate::registry::addresses::address_space;
use crate::registry::runtime_networks;
use crate::registry::runtimes::Binding;
use crate::schema::claim_record::Claim;
use crate::schema::{SNAPSHOT, access, claim_record, hint_record, host_addresses, rewrite};
use crate::{Error, schema};

/// The records that apply to a whole host or cluster.
const SETTINGS: [&str; 2] = [schema::ENCRYPTION_DEFAULT, schema::POLICY];

/// Returns the ID of the host that owns the embedded store `local`.
///
/// # Errors
/// Fails if the store cannot be read.
pub fn host_id(local: &dyn Store) -> Result<HostId, Error> {
    this_host::load_or_create_host_id(local)
}

/// Returns the records of a cluster that [`check`] needs.
///
/// # Errors
/// Fails if the store cannot be read.
pub fn checked_records(shared: &dyn Store) -> Result<Vec<Entry>, store::Error> {
    let (mut records, _) = shared.list(schema::NETWORKS)?;
    let mut prefixes = BTreeSet::from(SETTINGS.map(String::from));
    for (network, _) in networks(&records).values().filter(|(network, _)| !network.settings.driver.is_overlay()) {
        prefixes.extend(schema::claim_prefixes(network));
        if merge::can_merge(network) {
            prefixes.insert(format!("endpoint-name/{}/", network.id));
        }
    }

    for prefix in prefixes {
        records.extend(shared.list(&prefix)?.0);
    }
    Ok(records)
}

/// Prepares a standalone host for creating a cluster, whose default is `encrypted`, or else the host's.
///
/// # Errors
/// Fails without changing anything if the cluster would encrypt, but an overlay is unencrypted by accident.
pub fn prepare_first_host(local: &dyn Store, encrypted: Option<bool>) -> Result<(), Error> {
    let ours = list(local)?;
    if encrypted.unwrap_or(wireguard::record::managed_default(&ours)?) {
        cleartext::check(&ours, &[], ". To create a cluster that does not encrypt, pass --encrypted=false")?;
    }

    let Some(encrypted) = encrypted else { return Ok(()) };
    access::commit_to(local, "save", "the default for encryption", wireguard::record::put_default(encrypted))
}

/// Checks that the records of a standalone host can be added to a cluster that has the records `shared`.
///
/// # Errors
/// Fails with a list of the conflicting names, VNIs, subnets, IP addresses or policies, or of the overlays that would
/// be unencrypted by accident.
pub fn check(local: &dyn Store, shared: &[Entry]) -> Result<(), Error> {
    if wireguard::record::managed_default(shared)? {
        cleartext::check(&list(local)?, shared, "")?;
    }

    let (ours, _) = outgoing(local, shared)?;
    conflicts::check(&ours, shared)?;
    record::check_policies_survive_join(&ours, shared)
}

/// Adds the records of a standalone host to a cluster's store.
///
/// # Errors
/// Fails before it writes anything if [`check`] would find a conflict. Also fails if a store does.
pub fn to_cluster(local: &dyn Store, shared: &dyn Store) -> Result<(), Error> {
    epoch_keys::check_store_format(shared).map_err(Error::store("join", "the cluster"))?;
    switch::rename_records(local)?;
    let theirs = list(shared)?;
    let (ours, merges) = outgoing(local, &theirs)?;
    conflicts::check(&ours, &theirs)?;

    // The first host's settings become those of the cluster.
    let is_first = !theirs.iter().any(|entry| entry.key.starts_with(schema::KNOWN_HOSTS));
    if !is_first {
        record::check_policies_survive_join(&ours, &theirs)?;
    }

    let revisions = add_learned_subnets(shared, &merges, &theirs)?;
    let mut present: BTreeSet<String> = theirs.iter().map(|entry| entry.key.clone()).collect();
    let taken = conflicts::taken_addresses(&ours, &theirs, &host_id(local)?);
    present.extend(taken.iter().cloned());
    let mut space = theirs.iter().find(|entry| entry.key == schema::ADDRESS_SPACE).map(|entry| entry.revision);
    // Other hosts are running, so each object is written in the same transaction as its name and claims.
    let networks = networks(&ours);
    for (network, entry) in networks.values() {
        let txn = schema::put_network_record(network, entry.value.clone(), Some(space));
        space = create(shared, &mut present, &entry.key, txn)?.or(space);
    }
    for (endpoint, entry) in endpoints(&ours) {
        let Some((network, _)) = networks.get(&endpoint.network) else { continue };
        // Another host may remove a learned subnet for as long as it has no claim.
        let revision = revisions.get(&network.id).copied();
        let txn = schema::put_endpoint(network, &local_copies::stored_endpoint(&endpoint), revision);
        let txn = schema::reuse_claims(txn, &endpoint.host, |key| theirs.iter().find(|entry| entry.key == key));
        create(shared, &mut present, &entry.key, txn)?;
    }

    let mut prefixes = vec![schema::HOST_ACCESS, schema::CLAIMS, hint_record::PREVIOUS_ASSIGNMENTS];
    if is_first {
        prefixes.extend(SETTINGS);
    }
    for prefix in prefixes {
        for entry in ours.iter().filter(|entry| entry.key.starts_with(prefix)) {
            create(shared, &mut present, &entry.key, put_with_claims(entry, &ours))?;
        }
    }

    // The ledger's records of these addresses would count as proof that they are this host's.
    for claim in &taken {
        let txn = Txn::new().delete(claim_record::record_key(claim));
        access::commit_to(local, "release", "the address of a stopped container", txn)?;
    }
    for merge in &merges {
        switch::begin(local, merge)?;
    }
    switch::rename_records(local)?;

    // A tombstone from an earlier membership would make this host detach the endpoints that it just brought.
    let txn = Txn::new().delete(schema::removed_key(&host_id(local)?));
    access::commit_to(shared, "clear", "the removal of this host", txn)
}

/// Writes the cluster's networks that gain a subnet, and returns the revisions of all merged networks.
fn add_learned_subnets(
    shared: &dyn Store,
    merges: &[Merge],
    theirs: &[Entry],
) -> Result<BTreeMap<NetworkId, u64>, Error> {
    let stored = networks(theirs);
    let mut revisions = BTreeMap::new();
    for Merge { merged, .. } in merges {
        let Some((network, entry)) = stored.get(&merged.id) else { continue };
        let mut revision = entry.revision;
        if network != merged {
            let record = schema::network::updated_network_json(&entry.value, merged);
            let txn = Txn::new().unchanged(&entry.key, revision).put(&entry.key, record);
            revision = shared.commit(txn).map_err(Error::store("update network", &merged.name))?.revision;
        }
        revisions.insert(merged.id.clone(), revision);
    }
    Ok(revisions)
}

/// Commits `txn` and returns its revision, unless `key` is already `present`.
fn create(shared: &dyn Store, present: &mut BTreeSet<String>, key: &str, txn: Txn) -> Result<Option<u64>, Error> {
    if present.contains(key) {
        return Ok(None);
    }
    present.extend(txn.changes.iter().map(|change| change.key().to_owned()));
    Ok(Some(shared.commit(txn).map_err(Error::store("write", key))?.revision))
}

/// Builds the transaction that creates `entry` and, for a host-access record, its claims among `all`.
fn put_with_claims(entry: &Entry, all: &[Entry]) -> Txn {
    let mut txn = Txn::new().absent(&entry.key).put(&entry.key, entry.value.clone());
    if let Some((network, host)) = host_addresses::parse_key(&entry.key) {
        let owner = host_addresses::owner(&network, &host);
        for claim in all.iter().filter(|claim| claim.value == owner) {
            txn = txn.absent(&claim.key).put(&claim.key, claim.value.clone());
        }
    }
    txn
}

/// Rebuilds the records of a standalone host from its cached snapshot, so the cluster need not be reachable.
///
/// The host keeps its own endpoints and the networks that it uses or created, or all networks if `keep_all` is set.
///
/// # Errors
/// Fails if the embedded store fails.
pub fn to_standalone(local: &dyn Store, keep_all: bool) -> Result<(), Error> {
    if local.get(COMPLETE).map_err(Error::store("read", COMPLETE))?.is_none() {
        // No engine has run in the cluster, so the standalone records are still current.
        return Ok(());
    }

    let host = host_id(local)?;
    let all = list(local)?;
    let cached: Vec<Entry> = all
        .iter()
        .filter_map(|entry| Some(Entry { key: entry.key.strip_prefix(SNAPSHOT)?.to_owned(), ..entry.clone() }))
        .collect();
    let own: Vec<Endpoint> =
        endpoints(&cached).map(|(endpoint, _)| endpoint).filter(|endpoint| endpoint.host == host).collect();
    let kept: Vec<Record> = all
        .iter()
        .filter(|entry| entry.key.starts_with(claim_record::RECORDS))
        .filter_map(|entry| schema::read(&entry.key, &entry.value).ok())
        .collect();
    let bindings = all.iter().filter(|entry| entry.key.starts_with(binding::PREFIX));
    let bound: BTreeSet<NetworkId> =
        bindings.filter_map(|entry| Some(schema::read::<Binding>(&entry.key, &entry.value).ok()?.network)).collect();

    let settings = cached.iter().filter(|entry| SETTINGS.contains(&entry.key.as_str()));
    let mut desired: BTreeMap<_, _> = settings.map(|entry| (entry.key.clone(), entry.value.clone())).collect();
    for (id, (network, entry)) in networks(&cached) {
        let own: Vec<_> = own.iter().filter(|endpoint| endpoint.network == id).collect();
        let is_creator = !network.is_from_other_client(&host)
            && network.subnets.iter().any(|subnet| subnet.space.host.as_ref() == Some(&host));
        // Podman has no binding, so only this shows that the host has brought or used a network.
        let has_parent = all.iter().any(|entry| entry.key == local_parent::key(&id));
        if own.is_empty() && !is_creator && !has_parent && !keep_all && !bound.contains(&id) {
            continue;
        }

        let record = standalone_record(&network, entry, &host, bound.contains(&id));
        desired.extend(puts(schema::put_network_record(&network, record, None)));
        desired.extend(own.into_iter().flat_map(|endpoint| puts(schema::put_endpoint(&network, endpoint, None))));
        let host_access = host_addresses::key(&id, &host);
        let previous = hint_record::prefix(&id);
        let related = cached.iter().filter(|entry| entry.key == host_access || entry.key.starts_with(&previous));
        desired.extend(related.map(|entry| (entry.key.clone(), entry.value.clone())));

        for record in kept.iter().filter(|record| record.is_held && record.place.network == id) {
            desired.insert(record.place.key.clone(), Claim::new(&host).value());
        }
    }

    replace_records(local, all, desired)
}

/// Returns the record that `host` keeps of `network`. `is_bound` says whether its Docker has joined that network.
///
/// The Docker network of another host stays behind in the cluster. Without it, nothing would ever release the copy.
fn standalone_record(network: &Network, stored: &Entry, host: &HostId, is_bound: bool) -> Vec<u8> {
    let is_from_docker = network.labels.contains_key(&Runtime::Docker.network_label());
    if !is_from_docker || address_space::origin_of(network).is_none_or(|creator| creator == *host) {
        return stored.value.clone();
    }

    let mut own = network.clone();
    if is_bound {
        runtime_networks::mark_for_auto_removal(&mut own);
    } else {
        own.labels.retain(|key, _| !runtime_networks::is_docker_label(key));
    }
    rewrite::rewritten(&stored.value, &own)
}

/// Writes the `desired` records, and deletes all other shared records among `existing`.
fn replace_records(local: &dyn Store, existing: Vec<Entry>, desired: BTreeMap<String, Vec<u8>>) -> Result<(), Error> {
    let mut changes: Vec<Change> = existing
        .into_iter()
        .map(|entry| entry.key)
        .filter(|key| export::is_shared_record(key))
        .filter(|key| !desired.contains_key(key))
        .map(Change::Delete)
        .collect();
    changes.extend(desired.into_iter().map(|(key, value)| Change::Put { key, value, lease: None }));

    for part in changes.chunks(MAX_OPERATIONS / 2) {
        let txn = Txn { conditions: Vec::new(), changes: part.to_vec() };
        access::commit_to(local, "save", "the standalone records", txn)?;
    }
    Ok(())
}

fn list(store: &dyn Store) -> Result<Vec<Entry>, Error> {
    Ok(store.list("").map_err(Error::store("list", "the records"))?.0)
}

/// Returns a standalone host's records as the cluster that has `theirs` will store them, and the networks that merge.
fn outgoing(local: &dyn Store, theirs: &[Entry]) -> Result<(Vec<Entry>, Vec<Merge>), Error> {
    let mut entries = list(local)?;
    entries.retain(|entry| export::is_shared_record(&entry.key));
    export::to_cluster_layout(&mut entries, &host_id(local)?);

    let own = networks(&entries);
    let shared = networks(theirs);
    // Networks that already coexist on this host stay apart, and may share a subnet.
    let others: Vec<&Network> =
        shared.values().map(|(other, _)| other).filter(|other| !own.contains_key(&other.id)).collect();
    let mut merges = Vec::new();
    for (network, _) in own.values().filter(|(network, _)| !shared.contains_key(&network.id)) {
        merges.extend(merge::plan(network, &entries, &others)?);
    }

    for Merge { own, merged } in &merges {
        entries = entries.iter().map(|entry| switch::renamed(entry, &own.id, &merged.id)).collect();
    }
    Ok((entries, merges))
}

pub(super) fn networks(entries: &[Entry]) -> BTreeMap<NetworkId, (Network, &Entry)> {
    let records = entries.iter().filter(|entry| entry.key.starts_with(schema::NETWORKS));
    let valid = records.filter_map(|entry| Some((schema::validate::network(&entry.key, &entry.value).ok()?, entry)));
    valid.map(|(network, entry)| (network.id.clone(), (network, entry))).collect()
}

pub(super) fn endpoints(entries: &[Entry]) -> impl Iterator<Item = (Endpoint, &Entry)> {
    let records = entries.iter().filter(|entry| entry.key.starts_with(schema::ENDPOINTS));
    records.filter_map(|entry| Some((schema::read(&entry.key, &entry.value).ok()?, entry)))
}

fn puts(txn: Txn) -> impl Iterator<Item = (String, Vec<u8>)> {
    txn.changes.into_iter().filter_map(|change| match change {
        Change::Put { key, value, .. } => Some((key, value)),
        Change::Delete(_) => None,
    })
}

/// Writes all shared records in the format of [`store::transfer::export`] and returns their count.
pub(crate) fn export(cx: &Context, to: impl Write) -> Result<usize, Error> {
    let failed = Error::store("export", "the store");
    epoch_keys::check_store_format(&*cx.store).map_err(&failed)?;

    let (mut entries, _) = cx.store.list("").map_err(&failed)?;
    entries.retain(|entry| export::is_shared_record(&entry.key));
    cx.records.prepare_export(&mut entries);
    store::transfer::write(entries.into_iter(), to).map_err(&failed)
}
