//! The redb table definitions, and the code that reads them and applies transactions to them.

use std::collections::HashSet;

use ::redb::{Database, Error as DbError, ReadTransaction, ReadableTable, Table, TableDefinition, WriteTransaction};

use super::writer::Work;
use crate::lease::Leases;
use crate::{Batch, Change, Commit, Entry, Error, Event, EventKind, LeaseId, Txn};

/// Maps each key to the revision of its last change and its value.
const ENTRIES: TableDefinition<'_, &str, (u64, &[u8])> = TableDefinition::new("entries");
/// Maps each leased key to its lease ID.
const LEASED: TableDefinition<'_, &str, u128> = TableDefinition::new("leased");
/// Store metadata: the format and the current revision.
pub(super) const META: TableDefinition<'_, &str, u64> = TableDefinition::new("meta");
pub(super) const SCHEMA: &str = "schema";
const REVISION: &str = "revision";

pub(super) fn get(txn: &ReadTransaction, key: &str) -> Result<Option<Entry>, DbError> {
    let entries = txn.open_table(ENTRIES)?;
    let found = entries.get(key)?;
    Ok(found.map(|guard| entry(key, guard.value())))
}

pub(super) fn list(txn: &ReadTransaction, prefix: &str) -> Result<(Vec<Entry>, u64), DbError> {
    let entries = txn.open_table(ENTRIES)?;
    let mut found = Vec::new();
    for item in entries.range(prefix..)? {
        let (key, value) = item?;
        if !key.value().starts_with(prefix) {
            break;
        }
        found.push(entry(key.value(), value.value()));
    }
    Ok((found, revision(txn)?))
}

pub(super) fn revision(txn: &ReadTransaction) -> Result<u64, DbError> {
    let meta = txn.open_table(META)?;
    Ok(meta.get(REVISION)?.map_or(0, |guard| guard.value()))
}

pub(super) fn set_revision(database: &Database, revision: u64) -> Result<(), DbError> {
    let txn = database.begin_write()?;
    txn.open_table(META)?.insert(REVISION, revision)?;
    Ok(txn.commit()?)
}

fn entry(key: &str, (revision, value): (u64, &[u8])) -> Entry {
    Entry { key: key.to_owned(), value: value.to_owned(), revision }
}

/// The results of a batch. They must not be published until the batch is durable.
pub(super) struct Applied {
    /// The result of each work item, in order.
    pub(super) results: Vec<Result<Commit, Error>>,
    /// Watch events, with one batch for each transaction that changed something.
    pub(super) batches: Vec<Batch>,
    /// The store's revision after the batch.
    pub(super) revision: u64,
}

/// Applies the work items in order, so that each sees the effects of earlier ones. An error is a database failure,
/// after which the caller must abort the whole batch.
pub(super) fn apply(txn: &WriteTransaction, works: Vec<Work>, leases: &Leases) -> Result<Applied, DbError> {
    let mut tables = Tables::open(txn)?;
    let base = tables.revision;
    let mut ended = HashSet::new();
    let mut results = Vec::with_capacity(works.len());
    let mut batches = Vec::new();

    for work in works {
        let outcome = match work {
            Work::Txn(txn) => match tables.check(&txn, leases, &ended)? {
                Some(error) => Err(error),
                None => Ok(tables.change(txn)?),
            },
            Work::ExpireLease(lease) => {
                ended.insert(lease);
                Ok(tables.delete_lease_keys(lease)?)
            }
        };
        match outcome {
            Ok(events) => {
                if !events.is_empty() {
                    batches.push(Batch { revision: tables.revision, events });
                }
                results.push(Ok(Commit { revision: tables.revision }));
            }
            Err(error) => results.push(Err(error)),
        }
    }

    if tables.revision != base {
        tables.meta.insert(REVISION, tables.revision)?;
    }
    Ok(Applied { results, batches, revision: tables.revision })
}

/// Deletes all leased keys left by a previous process. Returns the new revision.
pub(super) fn drop_leased(txn: &WriteTransaction) -> Result<u64, DbError> {
    let mut tables = Tables::open(txn)?;
    let mut changes = Vec::new();
    for item in tables.leased.iter()? {
        let (key, _) = item?;
        changes.push(Change::Delete(key.value().to_owned()));
    }

    tables.change(Txn { conditions: Vec::new(), changes })?;
    tables.meta.insert(REVISION, tables.revision)?;
    Ok(tables.revision)
}

struct Tables<'t> {
    entries: Table<'t, &'static str, (u64, &'static [u8])>,
    leased: Table<'t, &'static str, u128>,
    meta: Table<'t, &'static str, u64>,
    revision: u64,
}

impl<'t> Tables<'t> {
    fn open(txn: &'t WriteTransaction) -> Result<Tables<'t>, DbError> {
        let meta = txn.open_table(META)?;
        let revision = meta.get(REVISION)?.map_or(0, |guard| guard.value());
        let entries = txn.open_table(ENTRIES)?;
        let leased = txn.open_table(LEASED)?;
        Ok(Tables { entries, leased, meta, revision })
    }

    /// Returns the error with which to reject `txn` if a condition fails or one of its leases has expired.
    fn check(&self, txn: &Txn, leases: &Leases, ended: &HashSet<LeaseId>) -> Result<Option<Error>, DbError> {
        for condition in &txn.conditions {
            let found = self.entries.get(condition.key())?.map(|guard| guard.value().0);
            if !condition.holds(found) {
                return Ok(Some(Error::Conflict { condition: condition.clone(), found }));
            }
        }

        let expired = txn.leases().find(|lease| ended.contains(lease) || !leases.is_alive(*lease));
        Ok(expired.map(|lease| Error::NoLease { lease }))
    }

    /// Applies the changes of `txn`. Increments the revision only if something changed.
    fn change(&mut self, txn: Txn) -> Result<Vec<Event>, DbError> {
        let revision = self.revision + 1;
        let mut events = Vec::with_capacity(txn.changes.len());

        for change in txn.changes {
            match change {
                Change::Put { key, value, lease } => {
                    self.entries.insert(key.as_str(), (revision, value.as_slice()))?;
                    match lease {
                        Some(lease) => self.leased.insert(key.as_str(), lease.0)?,
                        None => self.leased.remove(key.as_str())?,
                    };
                    events.push(Event { key, kind: EventKind::Put(value), revision });
                }
                Change::Delete(key) => {
                    let existed = self.entries.remove(key.as_str())?.is_some();
                    if existed {
                        self.leased.remove(key.as_str())?;
                        events.push(Event { key, kind: EventKind::Delete, revision });
                    }
                }
            }
        }

        if !events.is_empty() {
            self.revision = revision;
        }
        Ok(events)
    }

    /// Deletes all keys attached to `lease`.
    fn delete_lease_keys(&mut self, lease: LeaseId) -> Result<Vec<Event>, DbError> {
        let mut changes = Vec::new();
        for item in self.leased.iter()? {
            let (key, owner) = item?;
            if owner.value() == lease.0 {
                changes.push(Change::Delete(key.value().to_owned()));
            }
        }
        self.change(Txn { conditions: Vec::new(), changes })
    }
}
