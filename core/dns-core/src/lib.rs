//! DNS resolution of endpoint names (RFC 1034 and RFC 1035).
//!
//! This crate performs no I/O. Given a [`Query`] and its client, [`reply`] either builds a response from the [`Table`]
//! or directs the caller to forward the query upstream. `frontends/dns` owns the sockets.
//!
//! # Example
//!
//! ```
//! use trunkline_dns_core::{Query, address_response, answered_addresses, mdns};
//!
//! let datagram = mdns::one_shot_query("web", false).unwrap();
//! let Ok(query) = Query::parse(&datagram, false) else { panic!("the query is invalid") };
//!
//! let addresses = vec!["192.168.1.50".parse()?];
//! let response = address_response(&query, Some(addresses.clone())).unwrap();
//! assert_eq!(answered_addresses(&response), addresses);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

#![forbid(unsafe_code)]

mod docker;
mod domain;
mod edns;
pub mod mdns;
mod message;
pub mod podman;
mod query;
mod reverse;
mod scope;
mod table;
pub mod upstream;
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
