//! Stateless helpers for this host's interfaces, addresses and namespaces, which several topics and managers share.
//! Start with [`links`].
//!
//! The interfaces of a network, an endpoint or a feature are created by the module of that topic.

pub(crate) mod host_ip;
pub(crate) mod lan;
pub(crate) mod links;
pub(crate) mod namespaces;
