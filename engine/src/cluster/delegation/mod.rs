//! Reviews and commits the transactions of a managed cluster's clients.
//!
//! The review is an allowlist: a kind of key that no rule mentions is denied. It first completes a transaction with the
//! keys that prove the ownership of what its records use, and then judges each change. Every record that it reads
//! becomes a condition of the transaction, so the decision still holds when it commits.

mod claim_rules;
mod client_marks;
mod endpoint_rules;
mod hint_rules;
mod host_rules;
mod network_rules;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use model::{HostId, Network, NetworkId};
use parking_lot::{Mutex, MutexGuard};
use serde::de::DeserializeOwned;
use store::{Change, Commit, Condition, Entry, Error, Store, Txn};

use crate::cluster::epoch::epoch_keys::{self, CURRENT, Epoch, LAST_WRITE, OPEN};
use crate::integrity::validity;
use crate::schema::{self, hint_record, keys, ownership};

/// Maximum number of reviews while other hosts change the records that they read.
const MAX_ATTEMPTS: usize = 16;
const ON_MEMBER: &str = "do this on a voter or learner, which `trunkline cluster status` lists";
const JOIN_AGAIN: &str = "run `trunkline cluster leave`, and join again";

/// Commits `txn` on behalf of `host`. Of the reviews that share the lock `listing`, one at a time lists records.
///
/// # Errors
/// Fails with [`Error::Denied`] if the conditions hold but `host` may not make one of the changes, and otherwise like
/// [`Store::commit`].
pub fn commit_for(store: &dyn Store, host: &HostId, txn: &Txn, listing: &Mutex<()>) -> Result<Commit, Error> {
    Txn { conditions: Vec::new(), changes: txn.changes.clone() }.validate()?;

    for _ in 0..MAX_ATTEMPTS {
        let mut review = Review {
            store,
            host,
            txn: txn.clone(),
            read: BTreeMap::new(),
            unchanged: BTreeSet::new(),
            listing,
            turn: None,
        };
        let denial = review.find_denial()?;
        drop(review.turn);
        if denial.is_some() {
            // The client may only have acted on outdated records, in which case it expects a conflict and not a denial.
            // Commit the conditions without the changes, and report the denial only if they hold.
            review.txn.changes.clear();
        }

        let outcome = match store.maintenance() {
            Some(servers) => servers.commit_unchecked(review.txn),
            None => store.commit(review.txn),
        };
        match outcome {
            Err(Error::Conflict { condition, .. }) if !txn.conditions.contains(&condition) => {}
            Err(error) => return Err(error),
            Ok(commit) => {
                return match denial {
                    Some(denial) => Err(denial),
                    None => Ok(commit),
                };
            }
        }
    }
    Err(Error::Unavailable { operation: "review", object: "transaction".into(), reason: "too many conflicts".into() })
}

/// Whether a change is allowed, or the error from reading the store.
type Verdict = Result<bool, Error>;

struct Review<'a> {
    store: &'a dyn Store,
    host: &'a HostId,
    txn: Txn,
    read: BTreeMap<String, Option<Entry>>,
    /// The stored records that were added to `txn` only to be reviewed, and are removed before the commit. The client's
    /// write budget is charged only for its request, so a small one must not cause large records to be rewritten.
    unchanged: BTreeSet<String>,
    listing: &'a Mutex<()>,
    /// Holds `listing` from the first list until the verdict.
    turn: Option<MutexGuard<'a, ()>>,
}

impl Review<'_> {
    fn find_denial(&mut self) -> Result<Option<Error>, Error> {
        for change in &self.txn.changes {
            let Change::Put { key, value, lease } = change else { continue };
            // The store deletes a key when its lease expires, and nothing reviews that deletion. A client may therefore
            // attach a lease only to its own registration.
            let may_expire = *key == schema::host_key(self.host);
            if validity::validate_record(key, value).is_err() || (lease.is_some() && !may_expire) {
                return Ok(Some(denial(key)));
            }
        }

        self.record_origin()?;
        self.add_claims()?;
        self.add_index_keys()?;
        self.drop_foreign_hints()?;

        for change in self.txn.changes.clone() {
            let key = change.key();
            let new = self.after(key)?;
            if !self.allows(key, new.as_deref())? {
                return Ok(Some(denial(key)));
            }
        }

        self.list_users()?;
        self.txn.changes.retain(|change| !self.unchanged.contains(change.key()));
        Ok(None)
    }

    fn allows(&mut self, key: &str, new: Option<&[u8]>) -> Verdict {
        match validity::kind(key) {
            schema::HOSTS | schema::KNOWN_HOSTS => self.allows_host(key, new),
            schema::ENCRYPTION => self.allows_public_key(key, new),
            epoch_keys::HOST_EPOCHS => Ok(key == epoch_keys::host_key(self.host)),
            schema::ENDPOINTS => self.allows_endpoint(key, new),
            "endpoint-name/" | ownership::MACS => self.allows_endpoint_index(key, new),
            schema::CLAIMS => self.allows_claim(key, new),
            schema::HOST_ACCESS => self.allows_host_access(key, new),
            schema::NETWORKS => self.allows_network(key, new),
            schema::NETWORK_NAMES | schema::VNIS => self.allows_network_index(key, new),
            schema::NETWORK_HOLDS => Ok(keys::parts(key, schema::NETWORK_HOLDS)[1..] == [self.host.as_str()]),
            schema::REMOVED_HOSTS => Ok(new.is_none() && key == schema::removed_key(self.host)),
            hint_record::PREVIOUS_ASSIGNMENTS => self.allows_hint(key, new),
            _ => self.allows_singleton(key, new),
        }
    }

    /// Checks a change to a key that exists only once in the store.
    fn allows_singleton(&mut self, key: &str, new: Option<&[u8]>) -> Verdict {
        match key {
            schema::ADDRESS_SPACE => Ok(new.is_some()),
            LAST_WRITE => {
                let current = self.record_before::<Epoch>(CURRENT)?.map(|epoch| epoch.id.to_string());
                Ok(current.is_some_and(|id| new == Some(id.as_bytes())))
            }
            OPEN => {
                let Some(mut late) = self.record_before::<BTreeSet<HostId>>(OPEN)? else { return Ok(false) };
                late.remove(self.host);
                Ok(new == Some(schema::json(&late).as_slice()))
            }
            _ => Ok(false),
        }
    }

    /// Returns the keys and values that the transaction writes below `prefix`.
    fn puts(&self, prefix: &str) -> Vec<(String, Vec<u8>)> {
        let mut puts = Vec::new();
        for change in &self.txn.changes {
            if let Change::Put { key, value, .. } = change
                && key.starts_with(prefix)
            {
                puts.push((key.clone(), value.clone()));
            }
        }
        puts
    }

    /// Makes the transaction write `value`, in place of any other change to `key`.
    fn put(&mut self, key: String, value: Vec<u8>) {
        self.txn.changes.retain(|change| change.key() != key);
        self.txn.changes.push(Change::Put { key, value, lease: None });
    }

    /// Lists the records below `prefix`. A client can make a listing large, so only one of its reviews at a time may
    /// list records.
    fn list(&mut self, prefix: &str) -> Result<Vec<Entry>, Error> {
        if self.turn.is_none() {
            self.turn = Some(self.listing.lock());
        }
        Ok(self.store.list(prefix)?.0)
    }

    fn network(&mut self, id: &NetworkId) -> Result<Option<Network>, Error> {
        self.record_after(&schema::network_key(id))
    }

    /// Returns the entry that `key` has if the transaction commits, just before it does.
    fn before(&mut self, key: &str) -> Result<Option<Entry>, Error> {
        if self.txn.conditions.contains(&Condition::Absent(key.to_owned())) {
            return Ok(None);
        }
        if let Some(known) = self.read.get(key) {
            return Ok(known.clone());
        }

        let entry = self.store.get(key)?;
        self.txn.conditions.push(match &entry {
            Some(entry) => Condition::Revision(key.to_owned(), entry.revision),
            None => Condition::Absent(key.to_owned()),
        });
        self.read.insert(key.to_owned(), entry.clone());
        Ok(entry)
    }

    /// Returns the value of `key` after the transaction.
    fn after(&mut self, key: &str) -> Result<Option<Vec<u8>>, Error> {
        match self.txn.changes.iter().find(|change| change.key() == key) {
            Some(Change::Put { value, .. }) => Ok(Some(value.clone())),
            Some(Change::Delete(_)) => Ok(None),
            None => Ok(self.before(key)?.map(|entry| entry.value)),
        }
    }

    fn record_before<T: DeserializeOwned>(&mut self, key: &str) -> Result<Option<T>, Error> {
        Ok(self.before(key)?.and_then(|entry| parse(&entry.value)))
    }

    fn record_after<T: DeserializeOwned>(&mut self, key: &str) -> Result<Option<T>, Error> {
        Ok(self.after(key)?.and_then(|value| parse(&value)))
    }
}

fn denial(key: &str) -> Error {
    let (subject, hint) = match validity::kind(key) {
        schema::NETWORKS => ("a network that other hosts created or use, or overlap it", ON_MEMBER),
        schema::HOSTS | schema::KNOWN_HOSTS => ("a host ID other than its certificate's", JOIN_AGAIN),
        epoch_keys::PREFIX => ("the store's epoch", "see \"Roll back a member\" in the cluster guide"),
        _ => (key, ON_MEMBER),
    };
    cannot(&format!("change {subject}"), hint)
}

fn cannot(action: &str, hint: &str) -> Error {
    Error::Denied(format!("a client of the store cannot {action}; hint: {hint}"))
}

fn parse<T: DeserializeOwned>(value: &[u8]) -> Option<T> {
    serde_json::from_slice(value).ok()
}
