//! DNS resolution of endpoint names (RFC 1034 and RFC 1035).
//!
//! This crate performs no I/O. Given a query and its client, [`reply`] either builds a response from the [`Table`] or
//! directs the caller to forward the query upstream. `frontends/dns` owns the sockets.

#![forbid(unsafe_code)]

mod domain;
mod message;
mod reverse;
mod table;

pub use domain::Domain;
pub use message::{Reply, is_response_to, query_name, reply, servfail};
pub use table::{Client, Lookup, Table};
