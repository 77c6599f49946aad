//! Asks other hosts for addresses that they keep but do not use.
//!
//! The request is a mark on the claim. Its host answers by deleting the claim or by clearing the mark. A host that does
//! not answer keeps its claims, because it may be booting without the store and using them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use ledger::{Rank, Reach, Recall};
use model::{AddressRange, ErrorCode, HostId, Network};
use store::Txn;

use crate::addresses::{choice, claims, slots};
use crate::context::Context;
use crate::registry::host_state::HostState;
use crate::registry::in_use;
use crate::schema::access;
use crate::schema::claim_record::Claim;
use crate::{Error, schema};

/// How long to wait for a host that stays registered.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(2);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(100);

enum Answer {
    Released,
    Refused,
    Silence(HostId),
}

/// Frees those `addresses` that another host keeps. Fails with `AddressInUse` if that host does not answer.
pub(crate) fn recall_addresses(cx: &Context, network: &Network, addresses: &[IpAddr]) -> Result<(), Error> {
    for address in addresses {
        recall_address(cx, network, *address, Recall::IfUnused)?;
    }
    Ok(())
}

/// Like [`recall_addresses`], but leaves it to `recall` which containers must give way.
pub(super) fn recall_address(cx: &Context, network: &Network, address: IpAddr, recall: Recall) -> Result<(), Error> {
    let key = schema::claim_key(network, address);
    if !cx.registry.lock().addresses.is_remote_claim(&key) || cx.records.outage().is_some() {
        return Ok(());
    }

    // The watch may not have reported the container's stop yet.
    let users = remote_users(cx, network)?;
    if let Some(record) = users.get(&address)
        && cx.store.get(record).map_err(cx.records.failed("read", record))?.is_some()
    {
        return Ok(());
    }
    if let Answer::Silence(host) = ask(cx, network, &key, recall)? {
        let problem = format!("address {address} is reserved for a stopped container");
        return Err(silence_error(cx, network, ErrorCode::AddressInUse, &problem, &host));
    }
    Ok(())
}

/// Frees the oldest address in `ranges` that another host gives up, and returns whether there was one. Skips the
/// `silent` hosts, and adds those that do not answer.
pub(crate) fn recall_any(
    cx: &Context,
    network: &Network,
    ranges: &[AddressRange],
    recall: Recall,
    silent: &mut BTreeSet<HostId>,
) -> Result<bool, Error> {
    let mut used = remote_users(cx, network)?;
    if recall == Recall::IfUnused {
        // This is the last resort, so a lagging watch must not hide that a container has stopped.
        let prefix = format!("{}{}/", schema::ENDPOINTS, network.id);
        let (records, _) = cx.store.list(&prefix).map_err(cx.records.failed("list", &prefix))?;
        let stored: BTreeSet<String> = records.into_iter().map(|record| record.key).collect();
        used.retain(|_, record| !record.starts_with(&prefix) || stored.contains(record));
    }

    let mut candidates = Vec::new();
    let registry = cx.registry.lock();
    for prefix in schema::claim_prefixes(network) {
        for (address, host) in registry.addresses.remote_owners(&prefix) {
            if !used.contains_key(&address) && ranges.iter().any(|range| range.contains(&address)) {
                let key = schema::claim_key(network, address);
                // Asking for an address that a container is known to need would only take time.
                let is_needed = registry.ledger().history(&key).is_some_and(|slot| slot.rank() > Rank::Finished);
                if recall == Recall::IfUnused || !is_needed {
                    candidates.push((slots::known_revision(&registry, &key), key, host.clone()));
                }
            }
        }
    }
    drop(registry);
    candidates.sort();

    for (_, key, host) in candidates {
        if silent.contains(&host) {
            continue;
        }
        match ask(cx, network, &key, recall)? {
            Answer::Released => return Ok(true),
            Answer::Refused => {}
            Answer::Silence(host) => {
                silent.insert(host);
            }
        }
    }

    // An address may also have become free in the meantime.
    let reach = Reach { spares_removed: true, ..Reach::default() };
    Ok(choice::choose(&cx.registry.lock(), network, ranges, None, reach).is_ok())
}

/// Returns the keys of the records of other hosts' endpoints on the LAN of `network`, by address.
fn remote_users(cx: &Context, network: &Network) -> Result<BTreeMap<IpAddr, String>, Error> {
    let prefixes = schema::claim_prefixes(network);
    let siblings: Vec<Network> = cx
        .registry
        .lock()
        .ready_networks()
        .filter(|other| !schema::claim_prefixes(other).is_disjoint(&prefixes))
        .cloned()
        .collect();

    let mut users = BTreeMap::new();
    for sibling in &siblings {
        cx.records.watch_network(sibling)?;
        for endpoint in cx.registry.lock().remote.on(&sibling.id) {
            users.extend(endpoint.ep_iface.addresses().map(|address| (address.addr(), schema::endpoint_key(endpoint))));
        }
    }
    Ok(users)
}

/// Marks the claim `key`, and waits for the answer.
fn ask(cx: &Context, network: &Network, key: &str, recall: Recall) -> Result<Answer, Error> {
    let started = Instant::now();
    let mut asked = None;
    while let Some(entry) = claims::refresh(cx, key)? {
        let Some(claim) = Claim::read(&entry.value) else { return Ok(Answer::Refused) };
        let host = claim.host.clone();
        if host == cx.this_host.id || (claim.recall.is_none() && asked.is_some()) {
            return Ok(Answer::Refused);
        }

        let registration = schema::host_key(&host);
        let is_registered = cx.store.get(&registration).map_err(cx.records.failed("read", &registration))?.is_some();
        let has_failed = cx.registry.lock().hosts.get(&host).is_some_and(HostState::has_failed);
        let is_over = started.elapsed() >= ANSWER_TIMEOUT;
        let txn = Txn::new().unchanged(key, entry.revision);

        if network.settings.failover && claim.host_access.is_none() && has_failed && !is_registered && !is_over {
            commit(cx, txn.absent(registration).delete(key))?;
        } else if is_over || !is_registered {
            // A host that is down would find the mark at boot, before its container has started.
            if asked == Some(entry.revision) {
                commit(cx, txn.put(key, Claim { recall: None, ..claim }.value()))?;
            }
            return Ok(Answer::Silence(host));
        } else if claim.recall.is_none() {
            asked = commit(cx, txn.put(key, Claim { recall: Some(recall), ..claim }.value()))?;
        }
        std::thread::sleep((started.elapsed() / 4).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL));
    }
    Ok(Answer::Released)
}

fn commit(cx: &Context, txn: Txn) -> Result<Option<u64>, Error> {
    access::unless_conflict(cx.store.commit(txn)).map_err(cx.records.failed("recall", "an IP address"))
}

/// Returns the error for a `problem` that `host` could solve if it answered.
pub(crate) fn silence_error(cx: &Context, network: &Network, code: ErrorCode, problem: &str, host: &HostId) -> Error {
    let host = in_use::host_name(&cx.registry.lock(), host).unwrap_or_else(|| host.short().into());
    let message = format!(
        "network {}: {problem} on host {host}, which does not respond; hint: start {host}, or run `trunkline cluster \
         remove --force {host}` if it is permanently gone",
        network.name
    );
    Error::Conflict(code, message)
}
