//! Finds invalid records, at startup and for `check`.

use model::view::Finding;
use model::{Attachment, Endpoint, FindingCode, HostId, Subject};
use store::{Entry, Store, Txn};

use crate::context::Context;
use crate::context::this_host::ID;
use crate::integrity::validity;
use crate::registry::quarantine;
use crate::schema::{SNAPSHOT, keys};
use crate::{Error, schema};

/// A record that failed validation or loading.
pub(super) struct InvalidRecord {
    pub(super) entry: Entry,
    /// Whether the record is in the shared store rather than the embedded one.
    pub(super) shared: bool,
    reason: String,
}

impl InvalidRecord {
    /// Describes the record, followed by `suffix`.
    pub(super) fn finding(&self, suffix: &str) -> Finding {
        let message = format!("invalid record ({}){suffix}", model::split_hint(&self.reason).0);
        Finding::new(FindingCode::InvalidRecord, Subject::Record, self.entry.key.escape_debug(), message)
    }
}

/// Lists all entries of a store.
pub(super) fn entries(store: &dyn Store) -> Result<Vec<Entry>, Error> {
    Ok(store.list("").map_err(Error::store("list", "records"))?.0)
}

fn problem(entry: &Entry) -> Option<String> {
    validity::validate_record(&entry.key, &entry.value).err().as_ref().map(quarantine::reason)
}

/// Finds the invalid records in the embedded store and updates the quarantine.
pub(super) fn scan_embedded(cx: &Context) -> Result<Vec<InvalidRecord>, Error> {
    let mut found = Vec::new();
    for entry in entries(cx.raw_local.as_ref())? {
        if let Some(reason) = problem(&entry).or_else(|| cx.registry.lock().quarantine.rejection(&entry.key)) {
            found.push(InvalidRecord { entry, shared: false, reason });
        }
    }

    cx.registry.lock().quarantine.update(found.iter().map(|record| record.entry.key.clone()).collect());
    Ok(found)
}

/// Finds the invalid records in the embedded store and, if it is reachable, the shared store.
pub(super) fn scan_all(cx: &Context) -> Result<Vec<InvalidRecord>, Error> {
    let mut found = scan_embedded(cx)?;
    for entry in cx.records.untrusted_entries()? {
        if let Some(reason) = problem(&entry).or_else(|| ignored_change(cx, &entry)) {
            found.push(InvalidRecord { entry, shared: true, reason });
        }
    }
    Ok(found)
}

/// Describes a network record whose settings this host has read and not adopted. A host that joins later would.
fn ignored_change(cx: &Context, entry: &Entry) -> Option<String> {
    let id = keys::network_id(&entry.key)?;
    let stored = schema::validate::network(&entry.key, &entry.value).ok()?;

    let registry = cx.registry.lock();
    let is_read = registry.networks.revision(&id) == Some(entry.revision) && registry.updates.get(&id).is_none();
    let known = registry.networks.get(&id)?;
    if !is_read || known.settings == stored.settings {
        return None;
    }
    Some(format!("the settings of network {} were changed without a valid update", known.name))
}

/// Logs and quarantines the invalid records in the embedded store. Must run before anything is loaded.
pub(crate) fn quarantine_invalid(cx: &Context) -> Result<(), Error> {
    for InvalidRecord { entry, reason, .. } in scan_embedded(cx)? {
        tracing::error!(key = ?entry.key, reason, "found invalid record; hint: run `trunkline check`");
    }
    Ok(())
}

/// Reports all invalid records.
pub(crate) fn invalid_record_findings(cx: &Context) -> Result<Vec<Finding>, Error> {
    Ok(scan_all(cx)?.iter().map(|record| record.finding("; hint: run `trunkline gc` to repair or remove it")).collect())
}

/// Recovers a corrupted host ID from this host's endpoint records. If there are none, deletes the ID so that a new one
/// is generated.
pub(crate) fn restore_host_id(local: &dyn Store) -> Result<(), Error> {
    let stored = local.get(ID).map_err(Error::store("read", ID))?;
    if stored.is_none_or(|entry| String::from_utf8_lossy(&entry.value).parse::<HostId>().is_ok()) {
        return Ok(());
    }

    let host = entries(local)?
        .iter()
        .filter(|entry| entry.key.trim_start_matches(SNAPSHOT).starts_with(schema::ENDPOINTS))
        .filter_map(|entry| schema::read::<Endpoint>(&entry.key, &entry.value).ok())
        .find(|endpoint| endpoint.attachment != Attachment::remote())
        .map(|endpoint| endpoint.host);

    tracing::error!(restored = host.is_some(), "replacing invalid host ID");
    let txn = match host {
        Some(host) => Txn::new().put(ID, host.as_str()),
        None => Txn::new().delete(ID),
    };
    local.commit(txn).map(drop).map_err(Error::store("replace", ID))
}
