//! What the drivers refuse, before anything is touched.

use model::LinkName;

/// A network that can't be.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Something in the request itself.
    #[error(transparent)]
    Model(#[from] model::Error),
    /// No parent where one is needed.
    #[error("no parent interface specified; hint: add -o parent=INTERFACE")]
    NoParent,
    /// The parent is not there.
    #[error(
        "parent interface {name} was not found on this host; hint: run `trunkline parent ls` to list interfaces; for \
         a VLAN, append its ID, as in eth0.10"
    )]
    ParentMissing {
        /// Its name.
        name: LinkName,
    },
    /// A link has the parent's name, but is something else.
    #[error(
        "parent interface {name} already exists but is {found} (expected {wanted}); hint: rename the interface, or \
         choose a different name with -o parent=NAME -o link=INTERFACE -o vlan=ID"
    )]
    ParentMismatch {
        /// Its name.
        name: LinkName,
        /// What it should be.
        wanted: String,
        /// What it is.
        found: String,
    },
    /// Another network on the parent does not go with this one.
    #[error("cannot use {driver} on parent interface {parent}, which is in use by {tenant}: {reason}")]
    ParentTaken {
        /// The parent.
        parent: LinkName,
        /// The driver asked for.
        driver: String,
        /// Who has it.
        tenant: String,
        /// Why both can't be.
        reason: &'static str,
    },
    /// The link can't carry the driver.
    #[error("cannot use {driver} on parent interface {parent}: {reason}; hint: {remedy}")]
    ParentUnfit {
        /// The parent.
        parent: String,
        /// The driver asked for.
        driver: String,
        /// Why.
        reason: String,
        /// What to do.
        remedy: &'static str,
    },
}
