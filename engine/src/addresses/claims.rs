//! Performs the ledger's effects on the local and the shared store.

use ledger::{Effect, Input, Keep, Ticket};
use model::EndpointId;
use store::{Entry, Txn};

use crate::addresses::slots;
use crate::context::Context;
use crate::context::locks::Lock;
use crate::registry::Registry;
use crate::schema::claim_record::Claim;
use crate::schema::{access, claim_record};
use crate::{Error, schema};

/// How many claims one transaction deletes or rewrites, which leaves room for the removal of an endpoint.
pub(super) const BATCH_SIZE: usize = 4;
/// Maximum number of attempts while other hosts recall the same claims.
const MAX_ATTEMPTS: usize = 3;

/// The effects of some inputs, as a local transaction and the changes to claims that must not precede it.
#[derive(Default)]
pub(super) struct Work {
    pub(super) local: Txn,
    forgotten: Vec<Ticket>,
    shared: Vec<Effect>,
}

impl Work {
    /// Passes `input` to the ledger and collects its effects.
    pub(super) fn add(&mut self, registry: &mut Registry, input: Input) {
        let mut local = std::mem::take(&mut self.local);
        for effect in registry.update_ledger(input) {
            match effect {
                Effect::Save(record) => {
                    local = local.put(claim_record::record_key(&record.place.key), schema::json(&record))
                }
                Effect::Forget(ticket, memory) => {
                    let key = claim_record::record_key(&ticket.key);
                    local = match memory {
                        Some(record) => local.put(key, schema::json(&record)),
                        None => local.delete(key),
                    };
                    self.forgotten.push(ticket);
                }
                effect => self.shared.push(effect),
            }
        }
        self.local = local;
    }

    /// Commits the local transaction, and extends `txn` with the changes to claims. A standalone host has only one
    /// store, so `txn` gets both. Claims that do not fit stay due.
    pub(super) fn prepare(&mut self, cx: &Context, mut txn: Txn) -> Result<Txn, store::Error> {
        if cx.records.is_standalone() {
            txn.changes.extend(self.local.changes.iter().cloned());
        } else if !self.local.changes.is_empty() {
            cx.local.commit(std::mem::take(&mut self.local))?;
        }
        for ticket in std::mem::take(&mut self.forgotten) {
            self.add(&mut cx.registry.lock(), Input::Forgotten(ticket));
        }

        self.shared.truncate(BATCH_SIZE);
        for effect in &self.shared {
            txn = match effect {
                Effect::Delete(key, revision) => txn.unchanged(key, *revision).delete(key),
                Effect::Refuse(key, revision) => {
                    txn.unchanged(key, *revision).put(key, Claim::new(&cx.this_host.id).value())
                }
                _ => txn,
            };
        }
        Ok(txn)
    }

    /// Reports that the prepared transaction was committed at `revision`.
    pub(super) fn finish(self, cx: &Context, revision: u64) {
        let mut registry = cx.registry.lock();
        let host = &cx.this_host.id;
        for effect in self.shared {
            match effect {
                Effect::Delete(key, _) => slots::observe_absence(&mut registry, &key, revision),
                Effect::Refuse(key, _) => {
                    let entry = Entry { key, value: Claim::new(host).value(), revision };
                    slots::observe(&mut registry, host, &entry, revision);
                }
                _ => {}
            }
        }
    }
}

/// Reads a claim, and brings the ledger and the allocator up to date with it.
pub(crate) fn refresh(cx: &Context, key: &str) -> Result<Option<Entry>, Error> {
    // A read is at least as recent as everything that was known before it.
    let as_of = slots::known_revision(&cx.registry.lock(), key);
    let found = cx.store.get(key).map_err(cx.records.failed("read", key))?;

    let mut registry = cx.registry.lock();
    match &found {
        Some(entry) => slots::observe(&mut registry, &cx.this_host.id, entry, as_of),
        None => slots::observe_absence(&mut registry, key, as_of),
    }
    Ok(found)
}

/// Gives back the claims that the ledger no longer wants, and answers recalls. Does nothing during an outage.
pub(crate) fn flush(cx: &Context) -> Result<(), Error> {
    for _ in 0..MAX_ATTEMPTS {
        if slots::due(&cx.registry.lock()).next().is_none() || cx.records.outage().is_some() {
            break;
        }

        let _guard = cx.locks.take([Lock::Claims]);
        let due: Vec<String> = slots::due(&cx.registry.lock()).map(|slot| slot.place.key.clone()).collect();
        let mut outcome = Ok(());
        for keys in due.chunks(BATCH_SIZE) {
            if cx.records.outage().is_none() {
                outcome = outcome.and(flush_batch(cx, keys));
            }
        }
        outcome?;
    }
    Ok(())
}

/// Calls [`flush`], and leaves a failure to the periodic work.
pub(crate) fn flush_or_defer(cx: &Context) {
    if let Err(error) = flush(cx) {
        tracing::warn!(%error, "failed to release unused IP addresses; will retry");
    }
}

fn flush_batch(cx: &Context, keys: &[String]) -> Result<(), Error> {
    let mut work = Work::default();
    for key in keys {
        let mut registry = cx.registry.lock();
        if slots::due(&registry).any(|slot| slot.place.key == *key) {
            work.add(&mut registry, Input::Flush(key.clone()));
        }
    }

    let txn = work.prepare(cx, Txn::new()).map_err(Error::store("release", "IP addresses"))?;
    if txn.changes.is_empty() {
        return Ok(());
    }
    let committed = access::unless_conflict(cx.store.commit(txn));
    if let Some(revision) = committed.map_err(cx.records.failed("release", "IP addresses"))? {
        work.finish(cx, revision);
        return Ok(());
    }

    for key in keys {
        refresh(cx, key)?;
    }
    Ok(())
}

/// Gives back an address that the running endpoint `id` no longer has in its record or on its interface.
pub(crate) fn release_address(cx: &Context, id: &EndpointId, key: &str) -> Result<(), Error> {
    if cx.registry.lock().ledger().used_by(id).all(|slot| slot.place.key != key) {
        return flush(cx);
    }
    refresh(cx, key)?;

    let mut registry = cx.registry.lock();
    registry.update_ledger(Input::Demote(key.to_owned(), Keep::No));
    registry.update_ledger(Input::Detached(key.to_owned()));
    drop(registry);
    flush(cx)
}
