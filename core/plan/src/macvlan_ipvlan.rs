//! The two drivers that put an endpoint directly on a parent interface, and the kernel's rules for sharing one.
//!
//! A macvlan interface has its own MAC address. An ipvlan interface shares the parent's, and the kernel tells its
//! packets apart by IP address. Their addresses and routes are planned alike, by [`endpoint`](crate::endpoint()).

use model::{Driver, LinkName, MacvlanMode};

use crate::error::Error;
use crate::object::LinkKind;
use crate::observed::ObservedKind;

/// Returns the type of an interface of `driver` on its parent, or `None` for an overlay.
pub(crate) fn link_kind(driver: Driver) -> Option<LinkKind> {
    match driver {
        Driver::Macvlan { mode } => Some(LinkKind::Macvlan(mode)),
        Driver::Ipvlan { mode, flag } => Some(LinkKind::Ipvlan(mode, flag)),
        Driver::Overlay { .. } => None,
    }
}

/// A network that already uses a parent interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tenant {
    /// The network name.
    pub network: String,
    /// The network's driver.
    pub driver: Driver,
}

/// Checks that a network with `driver` can share `parent` with the existing networks.
///
/// # Errors
/// Returns [`Error::ParentTaken`] if the drivers or modes are incompatible.
pub fn check_sharing(parent: &LinkName, driver: Driver, tenants: &[Tenant]) -> Result<(), Error> {
    for tenant in tenants {
        let reason = match (driver, tenant.driver) {
            (Driver::Macvlan { mode: MacvlanMode::Passthru }, _)
            | (_, Driver::Macvlan { mode: MacvlanMode::Passthru }) => {
                "passthru mode requires exclusive use of the parent"
            }
            (Driver::Macvlan { .. }, Driver::Macvlan { .. }) => continue,
            (Driver::Ipvlan { mode: a, .. }, Driver::Ipvlan { mode: b, .. }) if a != b => {
                "all ipvlan networks on a parent must use the same mode"
            }
            (Driver::Ipvlan { flag: a, .. }, Driver::Ipvlan { flag: b, .. }) if a != b => {
                "all ipvlan networks on a parent must use the same flag"
            }
            (Driver::Ipvlan { .. }, Driver::Ipvlan { .. }) => continue,
            // An overlay uses the parent only for IP transport, so it never conflicts.
            (Driver::Overlay { .. }, _) | (_, Driver::Overlay { .. }) => continue,
            _ => "macvlan and ipvlan cannot share a parent",
        };

        return Err(Error::ParentTaken {
            parent: parent.clone(),
            driver: driver.to_string(),
            tenant: format!("network {} ({})", tenant.network, tenant.driver),
            reason,
        });
    }
    Ok(())
}

/// Returns whether `driver` cannot share a parent with an existing link of type `sibling`.
pub(crate) fn conflicts(driver: Driver, sibling: &ObservedKind) -> bool {
    match (driver, sibling) {
        (Driver::Macvlan { mode }, ObservedKind::Macvlan(other_mode)) => {
            mode == MacvlanMode::Passthru || *other_mode == MacvlanMode::Passthru
        }
        (Driver::Ipvlan { mode, flag }, ObservedKind::Ipvlan(other_mode, other_flag)) => {
            mode != *other_mode || flag != *other_flag
        }
        (Driver::Macvlan { .. }, ObservedKind::Ipvlan(..)) | (Driver::Ipvlan { .. }, ObservedKind::Macvlan(_)) => true,
        _ => false,
    }
}
