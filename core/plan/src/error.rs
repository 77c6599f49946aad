//! Errors detected during planning, before the kernel is modified.

use model::LinkName;

/// The reason that a network cannot be created on this host.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The network definition is invalid.
    #[error(transparent)]
    Model(#[from] model::Error),
    /// A required parent interface was not specified.
    #[error("no parent interface specified; hint: add -o parent=INTERFACE")]
    NoParent,
    /// The parent interface does not exist.
    #[error(
        "parent interface {name} was not found on this host; hint: run `trunkline parent ls` to list interfaces; for \
         a VLAN, append its ID, as in eth0.10"
    )]
    ParentMissing {
        /// The interface name.
        name: LinkName,
    },
    /// An interface with the parent's name exists but has a different configuration.
    #[error(
        "parent interface {name} already exists but is {found} (expected {expected}); hint: rename the interface, or \
         choose a different name with -o parent=NAME -o link=INTERFACE -o vlan=ID"
    )]
    ParentMismatch {
        /// The interface name.
        name: LinkName,
        /// A description of the expected interface.
        expected: String,
        /// A description of the existing interface.
        found: String,
    },
    /// An incompatible network already uses the parent interface.
    #[error("cannot use {driver} on parent interface {parent}, which is in use by {tenant}: {reason}")]
    ParentTaken {
        /// The parent interface name.
        parent: LinkName,
        /// The requested driver.
        driver: String,
        /// A description of the existing network.
        tenant: String,
        /// The reason that the networks conflict.
        reason: &'static str,
    },
    /// The parent interface does not support the driver.
    #[error("cannot use {driver} on parent interface {parent}: {reason}; hint: {hint}")]
    ParentUnfit {
        /// The parent interface name.
        parent: String,
        /// The requested driver.
        driver: String,
        /// The reason that the interface is unsuitable.
        reason: String,
        /// Advice for fixing the problem.
        hint: &'static str,
    },
}
