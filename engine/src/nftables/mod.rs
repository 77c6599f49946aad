//! The desired state of all nftables tables, and the only code that installs, compares, repairs and reports them.
//!
//! A feature declares a table with [`Nftables::set`], and changes its elements with [`Nftables::update`]. Both assume
//! that the kernel still has what they last sent. Audits and `check` compare the two.

mod declared;
pub(crate) mod store;

use std::collections::BTreeMap;
use std::sync::Arc;

use kernel::{Error, Kernel, Netns};
use model::{EndpointId, NamespaceId, NetworkId, Problem, Subject};
use parking_lot::Mutex;
use plan::nft::{Element, Table};

use crate::findings::repairs::RepairLog;
use crate::nftables::declared::{Declared, Slot};
use crate::nftables::store::StoreFirewall;

/// The object with which a table is audited and reported.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Owner {
    Host,
    Overlay(NetworkId),
    Endpoint(EndpointId),
    /// A container, for a table that its endpoints share.
    Sandbox(NamespaceId),
    /// The routing of a container on several networks.
    Routing(NamespaceId),
    /// The namespace of the exposed addresses.
    Exposed,
}

impl Owner {
    /// Names the owner's `table` in a finding.
    fn describe(&self, table: &str) -> String {
        match self {
            Self::Host => table.to_owned(),
            Self::Exposed => format!("{table} of the exposed addresses"),
            Self::Overlay(id) => format!("{table} of network {}", id.short()),
            Self::Endpoint(id) => format!("{table} of endpoint {}", id.short()),
            Self::Sandbox(id) | Self::Routing(id) => format!("{table} of namespace {}", id.inode),
        }
    }
}

/// The declared tables, by owner and name.
pub(crate) struct Nftables {
    kernel: Arc<dyn Kernel>,
    repairs: Arc<RepairLog>,
    slots: Mutex<BTreeMap<(Owner, String), Slot>>,
}

impl Nftables {
    pub(crate) fn new(kernel: Arc<dyn Kernel>, repairs: Arc<RepairLog>, store: Option<&StoreFirewall>) -> Self {
        let mut slots = BTreeMap::new();
        if let Some(store) = store {
            slots.insert((Owner::Host, plan::nft::store::NAME.to_owned()), Arc::clone(&store.slot));
        }
        Self { kernel, repairs, slots: Mutex::new(slots) }
    }

    /// Makes the kernel's table match `table`, and keeps it that way. Runs `nft` only if the rules differ. After an
    /// error, the table is still declared, so `check` reports it and every later call retries.
    ///
    /// Returns whether the rules were missing at some time since the previous call.
    pub(crate) fn set(&self, owner: &Owner, netns: &Netns, table: Table) -> Result<bool, Error> {
        self.set_with(owner, netns, &table.name.to_string(), || table)
    }

    /// Works like [`Self::set`], but no concurrent update can be lost while `build` computes the table.
    pub(crate) fn set_with(
        &self,
        owner: &Owner,
        netns: &Netns,
        name: &str,
        build: impl FnOnce() -> Table,
    ) -> Result<bool, Error> {
        self.with_slot(owner, name, |slot| match slot.as_mut().filter(|declared| declared.netns == *netns) {
            Some(declared) => declared.replace(&*self.kernel, build()),
            None => slot.insert(Declared::new(netns.clone(), build())).install(&*self.kernel),
        })
    }

    /// Removes and adds elements in one transaction, at a cost that does not depend on the other elements. Returns
    /// `None` if the table is not declared.
    pub(crate) fn update(
        &self,
        owner: &Owner,
        name: &str,
        remove: Vec<Element>,
        add: Vec<Element>,
    ) -> Option<Result<(), Error>> {
        self.with_slot(owner, name, |slot| Some(slot.as_mut()?.update(&*self.kernel, remove, add)))
    }

    /// Restores the tables of `owner` that another program has changed. Failures are logged.
    pub(crate) fn repair(&self, owner: &Owner) {
        let names = self.names(owner);
        // Restore the tables that only restrict traffic before those that open a path for it.
        for forwards in [false, true] {
            for name in &names {
                self.with_slot(owner, name, |slot| {
                    if let Some(declared) = slot
                        && declared.table.forwarded.is_empty() != forwards
                    {
                        let was_changed = declared.repair(&*self.kernel);
                        if was_changed {
                            self.repairs.record(Subject::Table, &owner.describe(name));
                        }
                    }
                });
            }
        }
    }

    /// Reports the tables of `owner` that differ from the kernel's.
    pub(crate) fn check(&self, owner: &Owner) -> Vec<Problem> {
        let mut problems = Vec::new();
        for name in &self.names(owner) {
            self.with_slot(owner, name, |slot| {
                if let Some(declared) = slot {
                    problems.extend(declared.check(&*self.kernel));
                }
            });
        }
        problems
    }

    /// Drops the tables of `owner` without changing the kernel, because their namespace is gone. A later namespace can
    /// have the same ID.
    pub(crate) fn forget(&self, owner: &Owner) {
        for name in &self.names(owner) {
            self.with_slot(owner, name, |slot| *slot = None);
        }
    }

    fn names(&self, owner: &Owner) -> Vec<String> {
        let slots = self.slots.lock();
        let keys = slots.range((owner.clone(), String::new())..).map(|(key, _)| key);
        keys.take_while(|(other, _)| other == owner).map(|(_, name)| name.clone()).collect()
    }

    fn with_slot<T>(&self, owner: &Owner, name: &str, work: impl FnOnce(&mut Option<Declared>) -> T) -> T {
        let key = (owner.clone(), name.to_owned());
        let slot = Arc::clone(self.slots.lock().entry(key.clone()).or_default());
        let result = {
            let mut declared = slot.lock();
            let result = work(&mut declared);
            declared.take_if(|declared| declared.is_finished());
            result
        };
        drop(slot);

        // A slot that no other thread refers to cannot be locked.
        let mut slots = self.slots.lock();
        if slots.get(&key).is_some_and(|slot| Arc::strong_count(slot) == 1 && slot.lock().is_none()) {
            slots.remove(&key);
        }
        result
    }
}
