//! Keeps one table and its accept rules in the host's other firewalls in line with its declaration.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ipnet::IpNet;
use kernel::{Error, ForwardingStatus, Kernel, Netns};
use model::{FindingCode, LinkName, Problem};
use parking_lot::Mutex;
use plan::nft::{Element, Observed, Table};

use crate::findings::AUTO_REPAIR_HINT;

/// Maximum consecutive attempts to restore accept rules before leaving them to the next audit.
const MAX_RESTORE_ATTEMPTS: u32 = 5;

/// The state of one table, which is locked while the kernel is called. Taken after the managers' locks, and before the
/// registry lock.
pub(super) type Slot = Arc<Mutex<Option<Declared>>>;

/// A table's desired state, and what is known about the kernel's.
pub(super) struct Declared {
    pub(super) netns: Netns,
    pub(super) table: Table,
    /// The reason why the kernel could not be brought up to date.
    error: Option<Error>,
    /// Whether the rules were found missing since the table was last declared.
    was_missing: bool,
    /// Whether the kernel's table was rewritten since the latest repair began.
    was_rewritten: bool,
    /// The interfaces that have accept rules in other firewalls.
    allowed: BTreeMap<LinkName, Vec<IpNet>>,
    restore_attempts: u32,
    /// The foreign rules that block forwarding and have been logged.
    blocked: Vec<String>,
}

impl Declared {
    pub(super) fn new(netns: Netns, table: Table) -> Self {
        Self {
            netns,
            table,
            error: None,
            was_missing: false,
            was_rewritten: false,
            allowed: BTreeMap::new(),
            restore_attempts: 0,
            blocked: Vec::new(),
        }
    }

    /// Returns whether there is nothing left to maintain.
    pub(super) fn is_finished(&self) -> bool {
        match &self.error {
            Some(error) => error.is_namespace_gone(),
            None => !self.table.is_needed,
        }
    }

    /// Compares and updates the kernel, and returns whether the rules were missing.
    pub(super) fn install(&mut self, kernel: &dyn Kernel) -> Result<bool, Error> {
        self.sync(kernel)?;
        Ok(std::mem::take(&mut self.was_missing))
    }

    /// Works like [`Self::install`] with another version of the table, but trusts the kernel to have the current one.
    pub(super) fn replace(&mut self, kernel: &dyn Kernel, table: Table) -> Result<bool, Error> {
        if table.is_needed && self.table.is_needed && table.rules == self.table.rules {
            let remove = self.table.elements.difference(&table.elements).cloned().collect();
            let add = table.elements.difference(&self.table.elements).cloned().collect();
            self.update(kernel, remove, add)?;
            return Ok(std::mem::take(&mut self.was_missing));
        }

        let was_missing = self.was_missing || self.error.is_some();
        self.table = table;
        self.install(kernel)?;
        Ok(was_missing)
    }

    pub(super) fn update(&mut self, kernel: &dyn Kernel, remove: Vec<Element>, add: Vec<Element>) -> Result<(), Error> {
        let changes = self.table.update(remove, add);
        if self.error.is_some() {
            return self.sync(kernel);
        }

        if !changes.is_empty() {
            // The transaction fails if another program has deleted what it refers to.
            let updated = kernel.update_sets(&self.netns, &self.table, &changes);
            if updated.is_err() {
                return self.sync(kernel);
            }
        }
        Ok(())
    }

    /// Restores the table, and returns whether another program had changed it.
    pub(super) fn repair(&mut self, kernel: &dyn Kernel) -> bool {
        self.was_rewritten = false;
        let previous = self.error.clone();
        if let Err(error) = self.try_repair(kernel)
            && !error.is_namespace_gone()
            && previous.as_ref() != Some(&error)
        {
            tracing::warn!(table = %self.table.name, %error, "failed to repair nftables table; will retry");
        }
        self.was_rewritten && previous.is_none()
    }

    fn try_repair(&mut self, kernel: &dyn Kernel) -> Result<(), Error> {
        self.sync(kernel)?;
        self.restore_accept_rules(kernel)
    }

    pub(super) fn check(&self, kernel: &dyn Kernel) -> Vec<Problem> {
        if let Some(error) = self.error.as_ref().map(Error::to_string) {
            let hint = "; hint: check that the kernel has nftables and connection tracking";
            let message = if error.contains("; hint: ") { error } else { error + hint };
            return vec![Problem::new(self.table.code, message)];
        }

        match self.inspect(kernel) {
            Ok(problems) => problems,
            // Other checks report a namespace that is gone.
            Err(error) if error.is_namespace_gone() => Vec::new(),
            Err(error) => vec![Problem::new(FindingCode::InspectionFailed, error)],
        }
    }

    /// Compares the table and the accept rules with the kernel's.
    fn inspect(&self, kernel: &dyn Kernel) -> Result<Vec<Problem>, Error> {
        let Table { name, code, .. } = &self.table;
        let repairable = |problem: String| Problem::new(*code, format!("{problem}; hint: {AUTO_REPAIR_HINT}"));
        let mut problems = Vec::new();

        let observed = kernel.read_table(&self.netns, &self.table)?;
        let is_intact = observed.is_some_and(|observed| observed.has_rules && self.table.delta(&observed).is_empty());
        if !is_intact {
            problems.push(repairable(format!("nftables table {name} is missing or was modified")));
        }

        let ForwardingStatus { missing, blocked } = self.inspect_accept_rules(kernel)?;
        problems.extend(missing.iter().map(|rule| repairable(format!("missing {rule}"))));
        problems.extend(blocked.iter().map(|reason| Problem::new(FindingCode::EgressBlocked, reason)));
        Ok(problems)
    }

    /// Brings the kernel up to date, without assumptions about its table.
    fn sync(&mut self, kernel: &dyn Kernel) -> Result<(), Error> {
        let result = self.converge(kernel);
        self.error = result.clone().err();
        match result {
            Err(error) if error.is_namespace_gone() && !self.table.is_needed => Ok(()),
            result => result,
        }
    }

    fn converge(&mut self, kernel: &dyn Kernel) -> Result<(), Error> {
        let mut observed = kernel.read_table(&self.netns, &self.table)?;
        if !self.table.is_needed {
            self.revoke_accept_rules(kernel, observed.as_ref())?;
            if observed.is_some() {
                kernel.delete_table(&self.netns, &self.table)?;
            }
            return Ok(());
        }

        if observed.as_ref().is_none_or(|observed| !observed.has_rules) {
            tracing::debug!(table = %self.table.name, "loading nftables table");
            self.revoke_accept_rules(kernel, observed.as_ref())?;
            self.was_missing = true;
            self.was_rewritten = true;
            kernel.load_table(&self.netns, &self.table)?;
            observed = kernel.read_table(&self.netns, &self.table)?;
        }
        if let Some(observed) = observed {
            let changes = self.table.delta(&observed);
            if !changes.is_empty() {
                kernel.update_sets(&self.netns, &self.table, &changes)?;
                self.was_rewritten = true;
            }
        }

        for (link, subnets) in &self.table.forwarded {
            if self.allowed.get(link) != Some(subnets) {
                kernel.allow_forwarding(link, subnets)?;
                self.allowed.insert(link.clone(), subnets.clone());
            }
        }
        Ok(())
    }

    /// Removes the accept rules that are no longer needed, including those that an earlier process added.
    fn revoke_accept_rules(&mut self, kernel: &dyn Kernel, observed: Option<&Observed>) -> Result<(), Error> {
        let mut links: BTreeSet<LinkName> = self.allowed.keys().chain(self.table.forwarded.keys()).cloned().collect();
        if let Some(observed) = observed {
            links.extend(observed.forwarded());
        }

        for link in links.iter().filter(|link| !self.table.is_needed || !self.table.forwarded.contains_key(link)) {
            kernel.revoke_forwarding(link)?;
            self.allowed.remove(link);
        }
        Ok(())
    }

    fn inspect_accept_rules(&self, kernel: &dyn Kernel) -> Result<ForwardingStatus, Error> {
        let mut all = ForwardingStatus::default();
        for (link, subnets) in &self.allowed {
            let status = kernel.inspect_forwarding(link, subnets)?;
            all.missing.extend(status.missing);
            all.blocked.extend(status.blocked);
        }
        Ok(all)
    }

    fn restore_accept_rules(&mut self, kernel: &dyn Kernel) -> Result<(), Error> {
        let ForwardingStatus { missing, blocked } = self.inspect_accept_rules(kernel)?;
        for reason in blocked.iter().filter(|reason| !self.blocked.contains(reason)) {
            tracing::warn!(reason, "host firewall may be blocking overlay traffic");
        }
        self.blocked = blocked;

        // Restoring rules triggers another notification, so limit the attempts to avoid an endless loop.
        let attempts = std::mem::take(&mut self.restore_attempts);
        if missing.is_empty() || attempts >= MAX_RESTORE_ATTEMPTS {
            return Ok(());
        }

        tracing::info!(rules = missing.join(", "), "adding missing firewall rules");
        self.restore_attempts = attempts + 1;
        for (link, subnets) in &self.allowed {
            kernel.allow_forwarding(link, subnets)?;
        }
        let status = self.inspect_accept_rules(kernel)?;
        if status.missing.is_empty() {
            self.restore_attempts = 0;
        }
        Ok(())
    }
}
