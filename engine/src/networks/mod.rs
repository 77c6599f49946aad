//! The life of a network. Start with [`create`].
//!
//! A new network is checked against the host ([`inspect`], [`mistakes`]), turned into a record ([`draft`]) and given
//! its [`parent`] interface. CNI and Podman send a definition with each request instead, which [`define`] turns into a
//! creation or an update. A network that another host created is validated before its [`first_use`] here, and each host
//! chooses its own parent for it ([`local_parent`]).
//!
//! [`update`] replaces the record, and each host then applies the new version to its interfaces. [`remove`] removes and
//! prunes networks, with the steps in [`dismantle`], which can all be retried.
//!
//! What a feature adds to a network, such as an overlay's VXLAN interface, belongs to its module in
//! [`crate::managers`].

pub(crate) mod arrival;
pub(crate) mod bridge_vlan;
pub(crate) mod create;
pub(crate) mod default_subnet;
pub(crate) mod define;
pub(crate) mod dismantle;
mod draft;
pub(crate) mod first_use;
pub(crate) mod inspect;
pub(crate) mod late_parent;
pub(crate) mod local_parent;
pub(crate) mod mistakes;
pub(crate) mod parent;
pub(crate) mod podman;
pub(crate) mod relocate;
pub(crate) mod remove;
#[cfg(test)]
mod tests;
pub(crate) mod update;
pub(crate) mod uplink;
