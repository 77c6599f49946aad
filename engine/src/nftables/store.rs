//! The table that protects a managed cluster's etcd, which starts before the engine and outlives it.

use std::sync::Arc;

use kernel::{Error, Kernel, Netns};
use plan::nft::store::StoreAccess;

use crate::nftables::declared::{Declared, Slot};

/// Declares the table. An engine that has this in its configuration repairs and reports it like any other.
pub struct StoreFirewall {
    kernel: Arc<dyn Kernel>,
    pub(super) slot: Slot,
}

impl StoreFirewall {
    /// Creates the handle without changing the kernel.
    pub fn new(kernel: Arc<dyn Kernel>) -> Self {
        Self { kernel, slot: Slot::default() }
    }

    /// Admits only what `access` lists. If it has no ports, removes the table.
    ///
    /// # Errors
    ///
    /// Fails if the kernel rejects the table. It is still declared, so `check` reports it and audits retry.
    pub fn set(&self, access: &StoreAccess) -> Result<(), Error> {
        let mut slot = self.slot.lock();
        let result = match &mut *slot {
            Some(declared) => declared.replace(&*self.kernel, access.table()),
            None => slot.insert(Declared::new(Netns::Host, access.table())).install(&*self.kernel),
        };
        slot.take_if(|declared| declared.is_finished());
        result.map(drop)
    }
}

impl std::fmt::Debug for StoreFirewall {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StoreFirewall").finish_non_exhaustive()
    }
}
