//! The life of an endpoint, which connects a container to a network. Start with [`attach::pipeline`].
//!
//! Every runtime attaches through [`attach`]: it validates the [request](crate::request), reserves a name and
//! addresses, commits the record and creates the interface. [`driver_links`] hides the differences between drivers, and
//! the managers [configure the container's namespace](crate::managers::sandbox_setup) before its first packet. Later
//! changes to the record go through [`crate::persist`]. [`sysctls`] records the container's own IPv6 settings.
//!
//! A [`detach`], a failed attach and crash recovery all end in [`teardown`], which is safe to retry. [`failed_starts`]
//! remembers the containers that stayed stopped, and [`reloads`] those that Podman has left without their interface.
//! [`orphans`] tracks the interfaces that have lost their records.
//!
//! [`target`] finds what a request refers to, and [`permission`] and [`rootless`] limit what users other than root can
//! do. [`run_sandboxes`] keeps the processes of `trunkline run`. Docker's additional steps are in [`crate::docker`].

pub(crate) mod attach;
pub(crate) mod bridge_ports;
pub(crate) mod detach;
pub(crate) mod driver_links;
pub(crate) mod evicted;
pub(crate) mod exposed;
pub(crate) mod failed_starts;
pub(crate) mod orphans;
pub(crate) mod permission;
pub(crate) mod readiness;
pub(crate) mod reloads;
pub(crate) mod rootless;
pub(crate) mod run_sandboxes;
pub(crate) mod sysctls;
pub(crate) mod target;
pub(crate) mod teardown;
