//! DNS resolution of endpoint names (RFC 1034 and RFC 1035).
//!
//! This crate performs no I/O. Given a [`Query`] and its client, [`reply`] either builds a response from the [`Table`]
//! or directs the caller to forward the query upstream. `frontends/dns` owns the sockets.

#![forbid(unsafe_code)]

mod docker;
mod domain;
pub mod mdns;
mod message;
mod query;
mod reverse;
mod scope;
mod table;
mod wire;

pub use docker::{DockerDirectory, Owner, Records};
pub use domain::Domain;
pub use message::{
    Outcome, Overrides, Reply, address_response, answered_addresses, is_dockers_own, is_response_to, outcome,
    ownership_queries, probe, reply, shuffle,
};
pub use query::{MAX_QUERY_BYTES, Query, Rejected};
pub use scope::Client;
pub use table::Table;
