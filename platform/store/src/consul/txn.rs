//! Encodes transactions for `/v1/txn`. Each condition becomes an operation that fails if it does not hold.
//!
//! Overwriting a key in Consul does not release its session. Each put is therefore preceded by a delete, so that the
//! key has only the lease given in the put. The delete is omitted if a condition requires the key to be absent.

use std::collections::HashSet;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::responses;
use super::responses::TxnResponse;
use crate::prefix::{INTERNAL_MARKER, Prefix};
use crate::{Change, Condition, LeaseId, Txn};

/// A transaction request body, with the purpose of each operation for interpreting errors.
pub(super) struct Encoded {
    pub(super) body: Vec<u8>,
    purposes: Vec<Purpose>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Fence,
    /// Checks the condition at this index of `Txn::conditions`.
    Condition(usize),
    Change(Option<LeaseId>),
}

/// The reason Consul rolled back a transaction.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Rejection {
    Fenced,
    /// The condition at this index of `Txn::conditions` does not hold.
    Condition(usize),
    NoLease(LeaseId),
    /// The token lacks a permission.
    Denied(String),
    Other(String),
}

/// The operations of a request that is being built.
struct Operations<'a> {
    prefix: &'a Prefix,
    purposes: Vec<Purpose>,
    encoded: Vec<Value>,
}

impl Operations<'_> {
    /// Appends an operation. `fields` is an object with additional fields, or null.
    fn add(&mut self, purpose: Purpose, verb: &str, key: &str, fields: Value) {
        let mut operation = json!({ "Verb": verb, "Key": self.prefix.full(key) });
        if let Value::Object(operation) = &mut operation
            && let Value::Object(fields) = fields
        {
            operation.extend(fields);
        }
        self.purposes.push(purpose);
        self.encoded.push(json!({ "KV": operation }));
    }

    fn put(&mut self, key: &str, value: &[u8], lease: Option<LeaseId>) {
        let purpose = Purpose::Change(lease);
        let value = STANDARD.encode(value);
        match lease {
            None => self.add(purpose, "set", key, json!({ "Value": value })),
            Some(id) => {
                let session = responses::format_session_id(id.0);
                self.add(purpose, "lock", key, json!({ "Value": value, "Session": session }));
            }
        }
    }

    fn delete(&mut self, key: &str) {
        self.add(Purpose::Change(None), "delete", key, Value::Null);
    }
}

pub(super) fn encode(txn: &Txn, prefix: &Prefix, fence: &str) -> Encoded {
    let mut operations = Operations { prefix, purposes: Vec::new(), encoded: Vec::new() };
    operations.add(Purpose::Fence, "check-not-exists", fence, Value::Null);

    let mut absent = HashSet::new();
    for (i, condition) in txn.conditions.iter().enumerate() {
        let purpose = Purpose::Condition(i);
        let key = condition.key();
        match condition {
            Condition::Absent(_) => {
                absent.insert(key);
                operations.add(purpose, "check-not-exists", key, Value::Null);
            }
            Condition::Exists(_) | Condition::NotOlder(..) => operations.add(purpose, "get", key, Value::Null),
            Condition::Revision(_, revision) => {
                operations.add(purpose, "check-index", key, json!({ "Index": revision }));
            }
        }
    }

    for change in &txn.changes {
        match change {
            Change::Delete(key) => operations.delete(key),
            Change::Put { key, value, lease } => {
                if !absent.contains(key.as_str()) {
                    operations.delete(key);
                }
                operations.put(key, value, *lease);
            }
        }
    }

    // Consul returns a revision only for keys that were set, so set a dummy key if there are no puts. Delete it
    // first, because a key that is set to the value that it already has keeps its old revision.
    if !txn.changes.iter().any(|change| matches!(change, Change::Put { .. })) {
        let dummy = format!("{INTERNAL_MARKER}revision");
        operations.delete(&dummy);
        operations.put(&dummy, &[], None);
    }

    Encoded { body: Value::Array(operations.encoded).to_string().into_bytes(), purposes: operations.purposes }
}

impl Encoded {
    /// Determines why the transaction was rejected from its first failed operation.
    pub(super) fn rejection(&self, done: &TxnResponse) -> Rejection {
        let errors = done.errors.as_deref().unwrap_or_default();
        let Some(first) = errors.iter().min_by_key(|error| error.op_index) else {
            return Rejection::Other("transaction rejected with no error message".to_owned());
        };
        match self.purposes.get(first.op_index) {
            _ if first.what.contains("Permission denied") => Rejection::Denied(first.what.clone()),
            Some(Purpose::Fence) => Rejection::Fenced,
            Some(Purpose::Condition(i)) => Rejection::Condition(*i),
            Some(Purpose::Change(Some(lease))) if first.what.contains("invalid session") => Rejection::NoLease(*lease),
            _ => Rejection::Other(first.what.clone()),
        }
    }
}

/// Returns the revision of a committed transaction, or `None` if the response contains no keys.
pub(super) fn revision(done: &TxnResponse) -> Option<u64> {
    let results = done.results.as_deref().unwrap_or_default();
    results.iter().filter_map(|result| result.pair.as_ref()).map(|pair| pair.modify_index).max()
}
