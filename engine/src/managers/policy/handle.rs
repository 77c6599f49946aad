//! The public interface to network policy.

use std::sync::Arc;

use model::ErrorCode;
use policy::view::{ApplyPolicies, PoliciesChanged, PolicyView, RemovePolicies};
use policy::{Compiled, Policy};
use store::Txn;

use crate::Error;
use crate::context::Context;
use crate::managers::policy::{PolicyManager, coverage, impact};
use crate::schema::{POLICY, SNAPSHOT, access};

/// Reads and changes the network policies of the host or its cluster.
pub struct Policies<'a> {
    manager: &'a PolicyManager,
    cx: &'a Context,
}

impl<'a> Policies<'a> {
    pub(crate) fn new(manager: &'a PolicyManager, cx: &'a Context) -> Self {
        Self { manager, cx }
    }

    /// Lists the policies by name. During a store outage, it lists the ones that this host last saw.
    pub fn list(&self) -> Vec<PolicyView> {
        let compiled = self.manager.source.compiled(self.cx);
        if compiled.is_empty() {
            return Vec::new();
        }

        let members = impact::known_members(self.cx);
        compiled.policies().iter().map(|policy| impact::describe(policy, &members)).collect()
    }

    /// Creates or replaces the policies of a file, all in one transaction. Call [`Self::sync`] afterward.
    ///
    /// # Errors
    ///
    /// Fails and changes nothing if the file is invalid, if a host could not enforce it, or if the store is unusable.
    pub fn apply(&self, request: &ApplyPolicies) -> Result<PoliciesChanged, Error> {
        let parsed = policy::parse(&request.source);
        let policies = parsed.map_err(|error| Error::Invalid(ErrorCode::InvalidPolicy, error.to_string()))?;
        reject_network_ids(self.cx, &policies, &request.source)?;
        // In a cluster, the policies may be meant for other hosts.
        if self.cx.records.is_standalone() {
            self.cx.filters.load().map_err(Error::kernel("apply", "the network policies"))?;
        }

        let edits = policies.into_iter().map(|policy| (policy.name.clone(), Some(policy))).collect();
        self.manager.edit(self.cx, &edits, request.dry_run)
    }

    /// Removes policies, all in one transaction. Call [`Self::sync`] afterward.
    ///
    /// # Errors
    ///
    /// Fails and changes nothing if a policy does not exist, or if the store is unusable.
    pub fn remove(&self, request: &RemovePolicies) -> Result<PoliciesChanged, Error> {
        let edits = request.names.iter().map(|name| (name.clone(), None)).collect();
        self.manager.edit(self.cx, &edits, request.dry_run)
    }

    /// Returns the policies that this host enforces.
    pub fn compiled(&self) -> Arc<Compiled> {
        self.manager.source.compiled(self.cx)
    }

    /// Returns the name of this host.
    pub fn host_name(&self) -> &str {
        &self.cx.this_host.name
    }

    /// Returns the version of the policies that this host knows. It increases with every change.
    pub fn generation(&self) -> u64 {
        self.manager.source.record().generation
    }

    /// Enforces the policies on this host, after reading them from the store if `generation` has not arrived yet.
    ///
    /// # Errors
    ///
    /// Fails if the policies are not in force on this host.
    pub fn sync(&self, generation: u64) -> Result<(), Error> {
        let Self { manager, cx } = *self;
        if self.generation() < generation {
            manager.source.refresh(cx)?;
        }
        let record = manager.source.record();
        if record.generation < generation {
            return Err(Error::record(POLICY, "this host cannot read the latest policies"));
        }

        manager.sync(cx)?;
        manager.dns.await_confirmation(cx.changes.cursor());
        manager.refresh_unprotected(cx);

        if !cx.records.is_standalone() && record.generation > 0 {
            // The watch caches the record later, and a restart during an outage must not undo a confirmed change.
            let txn = Txn::new().put(format!("{SNAPSHOT}{POLICY}"), record.to_json());
            access::commit_to(&*cx.local, "cache", "the policies", txn)?;
        }
        Ok(())
    }

    /// Checks that the policies with these `names` cover every network of the local containers that they isolate.
    ///
    /// # Errors
    ///
    /// Fails if a policy for all networks selects a container that is also on a network of another driver.
    pub fn require_coverage(&self, names: &[String]) -> Result<(), Error> {
        coverage::require(self.cx, self.compiled().policies().iter().filter(|policy| names.contains(&policy.name)))
    }
}

/// Fails if a policy has the ID of a network where its name belongs, because the policy would silently miss it.
fn reject_network_ids(cx: &Context, policies: &[Policy], source: &str) -> Result<(), Error> {
    let registry = cx.registry.lock();
    let names = policies.iter().flat_map(|policy| policy.networks.iter().flatten().chain(policy.peer_networks()));
    for name in names.filter(|name| registry.networks.named(name).is_none()) {
        if let Ok(network) = registry.network(name)
            && name.starts_with(network.id.short())
        {
            let line = 1 + source.lines().position(|line| line.contains(name.as_str())).unwrap_or_default();
            let message = format!("line {line}: {name} is a network's ID; hint: use its name, {}", network.name);
            return Err(Error::Invalid(ErrorCode::InvalidPolicy, message));
        }
    }
    Ok(())
}
