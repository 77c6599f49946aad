//! The store record that holds all policies.
//!
//! With a single record, any number of policies change in one transaction, and no host sees half of a change. The
//! record keeps each policy as the user wrote it, so the same parser reads files and records.

use model::{ErrorCode, Timestamp};
use policy::{MAX_COMBINATIONS, Policy};
use serde::{Deserialize, Serialize};
use store::{Entry, Txn};

use crate::Error;
use crate::schema::{self, POLICY};

/// The maximum size of the record, in bytes. The rest of a transaction is left for keys and the store's epoch.
const MAX_RECORD_BYTES: usize = store::MAX_BYTES - 16 * 1024;

#[derive(Serialize, Deserialize)]
struct Stored {
    generation: u64,
    policies: Vec<String>,
}

/// One version of all policies. Removing the last policy leaves an empty record, so a missing record is a lost one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct PolicyRecord {
    /// Increases with every change. 0 means that policies were never applied.
    pub(super) generation: u64,
    /// The policies, sorted by name.
    pub(super) policies: Vec<Policy>,
}

impl PolicyRecord {
    pub(super) fn parse(value: &[u8]) -> Result<Self, Error> {
        let invalid = |reason: &str| Error::record(POLICY, reason);
        if value.len() > MAX_RECORD_BYTES {
            return Err(invalid("it is too large"));
        }

        let Stored { generation, policies: sources } = schema::read(POLICY, value)?;
        let mut policies = Vec::new();
        for source in sources {
            let parsed = policy::parse_stored(&source).map_err(|error| invalid(&error.to_string()))?;
            policies.extend(parsed);
        }

        if !policies.is_sorted_by(|a, b| a.name < b.name) || combinations(&policies) > MAX_COMBINATIONS {
            return Err(invalid("its policies are out of order, repeated or too complex"));
        }
        Ok(Self { generation, policies })
    }

    /// Returns the next version, or an error if `policies` exceed a limit.
    pub(super) fn next(&self, mut policies: Vec<Policy>, now: Timestamp) -> Result<Self, Error> {
        policies.sort_by(|a, b| a.name.cmp(&b.name));
        // The time makes a change that follows a restore win over the version that a disconnected host still has.
        let next = Self { generation: self.generation.saturating_add(1).max(now.0), policies };

        if next.to_json().len() > MAX_RECORD_BYTES {
            return Err(limit_error(&format!("take more than {} KiB", MAX_RECORD_BYTES / 1024)));
        }
        if combinations(&next.policies) > MAX_COMBINATIONS {
            return Err(limit_error(&format!("have more than {MAX_COMBINATIONS} combinations of a peer and a port")));
        }
        Ok(next)
    }

    pub(super) fn to_json(&self) -> Vec<u8> {
        let policies = self.policies.iter().map(|policy| policy.source.clone()).collect();
        schema::json(&Stored { generation: self.generation, policies })
    }

    /// Returns the transaction that writes this record, unless the store no longer has `current`.
    pub(super) fn replace(&self, current: Option<&Entry>) -> Txn {
        let txn = match current {
            Some(entry) => Txn::new().unchanged(POLICY, entry.revision),
            None => Txn::new().absent(POLICY),
        };
        txn.put(POLICY, self.to_json())
    }
}

fn limit_error(excess: &str) -> Error {
    let message = format!("all policies together would {excess}; hint: merge rules, or remove unused policies");
    Error::Invalid(ErrorCode::InvalidPolicy, message)
}

fn combinations(policies: &[Policy]) -> usize {
    policies.iter().map(Policy::combinations).sum()
}

/// Validates the policy record. Accepts other keys.
pub(crate) fn validate_policy_record(key: &str, value: &[u8]) -> Result<(), Error> {
    if key == POLICY {
        PolicyRecord::parse(value)?;
    }
    Ok(())
}

/// Fails if a host with the records `ours` would lose a policy by joining a cluster that has the records `theirs`.
///
/// The policies are not merged, because those of the joining host could isolate containers throughout the cluster.
pub(crate) fn check_policies_survive_join(ours: &[Entry], theirs: &[Entry]) -> Result<(), Error> {
    let ours = policies_in(ours)?;
    if ours.is_empty() {
        return Ok(());
    }

    let theirs = policies_in(theirs)?;
    let lost: Vec<&str> =
        ours.iter().filter(|policy| !has_equivalent(&theirs, policy)).map(|policy| policy.name.as_str()).collect();
    if lost.is_empty() {
        return Ok(());
    }

    let hint = "apply them in the cluster first, or remove them on this host with `trunkline policy rm NAME`";
    let message = format!("this host has policies that the cluster lacks: {}; hint: {hint}", lost.join(", "));
    Err(Error::Conflict(ErrorCode::StoreConflict, message))
}

fn has_equivalent(policies: &[Policy], policy: &Policy) -> bool {
    policies.iter().any(|other| other.name == policy.name && other.summary() == policy.summary())
}

fn policies_in(entries: &[Entry]) -> Result<Vec<Policy>, Error> {
    let Some(entry) = entries.iter().find(|entry| entry.key == POLICY) else { return Ok(Vec::new()) };
    let record = PolicyRecord::parse(&entry.value)?;
    Ok(record.policies)
}
