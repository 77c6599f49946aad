//! Stateless access to this host's addresses, interfaces and namespaces, shared by managers and operations.

pub(crate) mod addresses;
pub(crate) mod drift;
pub(crate) mod guard;
pub(crate) mod lan;
pub(crate) mod links;
pub(crate) mod mac_filter;
pub(crate) mod namespaces;
pub(crate) mod netns;
pub(crate) mod obsolete;
pub(crate) mod persist;
pub(crate) mod port_filter;
pub(crate) mod ports;
pub(crate) mod queries;
pub(crate) mod sandbox;
pub(crate) mod test_link;
