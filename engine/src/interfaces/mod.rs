//! Stateless helpers for this host's interfaces, addresses and namespaces, which several topics and managers share.
//! Start with [`links`]. [`sandbox`] and [`guards`] find an endpoint's interfaces, [`drift`] compares interfaces with
//! their plans, and [`protect`] attaches the port filter to them.
//!
//! The interfaces of a network, an endpoint or a feature are created by the module of that topic.

pub(crate) mod auto_parent;
pub(crate) mod drift;
pub(crate) mod guards;
pub(crate) mod host_ip;
pub(crate) mod lan;
pub(crate) mod links;
pub(crate) mod mac_filter;
pub(crate) mod namespaces;
pub(crate) mod podman_files;
pub(crate) mod protect;
pub(crate) mod replacement;
pub(crate) mod sandbox;
pub(crate) mod test_link;
