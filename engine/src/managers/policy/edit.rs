//! Applies and removes policies.
//!
//! The record is replaced in one conditional transaction, so concurrent changes are serialized and a crash leaves
//! either version.

use std::collections::{BTreeMap, BTreeSet};

use policy::view::{PoliciesChanged, PolicyAction, PolicyChange};
use policy::{Compiled, Policy};

use crate::Error;
use crate::context::Context;
use crate::context::events::EventKind;
use crate::error::code::ObjectKind;
use crate::managers::policy::docker_names::DockerNames;
use crate::managers::policy::{PolicyManager, coverage, impact};
use crate::schema::access;

/// The maximum number of attempts when other clients change the policies concurrently.
const MAX_ATTEMPTS: u32 = 64;

/// The new version of each policy that a request names, or `None` to remove it.
pub(super) type Edits = BTreeMap<String, Option<Policy>>;

impl PolicyManager {
    /// Changes the stored policies. With `dry_run`, only validates and reports the changes.
    pub(super) fn edit(&self, cx: &Context, edits: &Edits, dry_run: bool) -> Result<PoliciesChanged, Error> {
        if let Some(outage) = cx.records.outage() {
            return Err(Error::PoliciesOffline(outage));
        }

        let mut result = self.try_edit(cx, edits, dry_run);
        for _ in 1..MAX_ATTEMPTS {
            let is_conflict = result.as_ref().is_err_and(|error| error.conflicting_key().is_some());
            if !is_conflict {
                break;
            }
            result = self.try_edit(cx, edits, dry_run);
        }

        // After an error, the commit may have succeeded although its response was lost.
        if !dry_run && result.is_err() {
            let _ = self.source.refresh(cx);
        }
        result
    }

    fn try_edit(&self, cx: &Context, edits: &Edits, dry_run: bool) -> Result<PoliciesChanged, Error> {
        let entry = self.source.refresh(cx)?;
        let old = self.source.record();
        let is_invalid = self.source.is_invalid();

        let mut changes = Vec::new();
        for (name, edited) in edits {
            let current = old.policies.iter().find(|policy| policy.name == *name);
            let change = compare(name, current, edited.as_ref())?;
            changes.push(change);
        }
        let kept = old.policies.iter().filter(|policy| !edits.contains_key(&policy.name));
        let new = old.next(kept.chain(edits.values().flatten()).cloned().collect(), cx.config.clock.now())?;

        let before = effective(cx, &old.policies);
        let after = effective(cx, &new.policies);
        let applied: Vec<&Policy> = after.iter().filter(|policy| edits.contains_key(&policy.name)).collect();
        // Read the store, because the registry has only the endpoints of the networks that this host uses.
        let stored = access::stored_endpoints(&*cx.store)?;
        let members = impact::members(cx, stored);
        impact::check_enforceable(&applied, &members)?;

        let mut warnings: Vec<String> =
            applied.iter().flat_map(|policy| impact::warnings(cx, policy, &members)).collect();
        // After a real change, each host reports this about its own containers.
        if dry_run && let Err(error) = coverage::require(cx, applied.iter().copied()) {
            warnings.push(error.to_string());
        }
        if is_invalid {
            warnings.push(
                "this replaces an invalid policy record; hint: check the result with `trunkline policy ls`".into(),
            );
        }
        let endpoints = impact::affected(&before, &after, &members);

        if !dry_run && (is_invalid || new.policies != old.policies) {
            cx.store.commit(new.replace(entry.as_ref())).map_err(cx.records.failed("write", "the policies"))?;
            self.source.adopt(new);
            for PolicyChange { name, action, .. } in &changes {
                let kind = match action {
                    PolicyAction::Created | PolicyAction::Updated => EventKind::POLICY_APPLY,
                    PolicyAction::Removed => EventKind::POLICY_REMOVE,
                    PolicyAction::Unchanged => continue,
                };
                cx.events.emit(kind, "", name, &[]);
            }
        }
        Ok(PoliciesChanged { policies: changes, endpoints, warnings, hosts: Vec::new() })
    }
}

fn effective(cx: &Context, policies: &[Policy]) -> Vec<Policy> {
    let names = DockerNames::find(&cx.registry.lock(), policies);
    Compiled::new(names.apply(policies), Default::default()).policies().to_vec()
}

fn compare(name: &str, old: Option<&Policy>, new: Option<&Policy>) -> Result<PolicyChange, Error> {
    let action = match (old, new) {
        (None, None) => return Err(not_found(name)),
        (None, Some(_)) => PolicyAction::Created,
        (Some(_), None) => PolicyAction::Removed,
        (Some(old), Some(new)) if old == new => PolicyAction::Unchanged,
        (Some(_), Some(_)) => PolicyAction::Updated,
    };

    let old = old.map(Policy::summary).unwrap_or_default();
    let new = new.map(Policy::summary).unwrap_or_default();
    Ok(PolicyChange { name: name.to_owned(), action, removed: without(&old, &new), added: without(&new, &old) })
}

/// Returns the `lines` that are not in `other`.
fn without(lines: &[String], other: &[String]) -> Vec<String> {
    let other: BTreeSet<&String> = other.iter().collect();
    lines.iter().filter(|line| !other.contains(line)).cloned().collect()
}

fn not_found(name: &str) -> Error {
    let hint = "; hint: list policies with `trunkline policy ls`";
    Error::NotFound { object: ObjectKind::Policy, name: name.escape_debug().to_string(), hint }
}
