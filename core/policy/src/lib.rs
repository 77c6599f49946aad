//! Network policy: the file format, its meaning, and its compilation to lookup tables.
//!
//! [`parse()`] reads policies in the vocabulary of Kubernetes NetworkPolicy. [`evaluate()`] defines what they mean for
//! one packet, as simply as possible. [`Tables`] computes the equivalent lookup tables for the kernel, and updates them
//! as containers come and go. This crate performs no I/O.
//!
//! ```
//! use trunkline_policy::{Compiled, Direction, Identity, Workload, parse};
//!
//! let policies = parse(
//!     "{apiVersion: trunkline/v1, kind: NetworkPolicy, metadata: {name: db}, \
//!      spec: {containerSelector: {matchNames: [db]}, ingress: [{ports: [{port: 5432}]}]}}",
//! )?;
//! let compiled = Compiled::new(policies, Default::default());
//! let container = Workload { name: "db".into(), namespace: "default".into(), labels: Default::default() };
//! let db = Identity { network: "backend".into(), container: Some(container) };
//! assert!(compiled.isolates(&db, Direction::Ingress));
//! assert!(!compiled.isolates(&db, Direction::Egress));
//! # Ok::<(), trunkline_policy::ParseError>(())
//! ```

#![forbid(unsafe_code)]

mod compile;
mod disjoint;
mod evaluate;
pub mod internet;
mod parse;
mod policy;
#[cfg(any(test, feature = "random"))]
pub mod random;
mod selector;
mod services;
mod tables;
pub mod view;

pub use compile::Compiled;
pub use disjoint::Block;
pub use evaluate::{Packet, Verdict, evaluate};
pub use parse::{MAX_COMBINATIONS, MAX_FILE_BYTES, ParseError, parse, parse_stored};
pub use policy::{Direction, Peer, Policy, Rule, Subnets};
pub use selector::{Identity, Selector, Workload};
pub use services::Services;
pub use tables::{ClassId, Grant, ProfileId, Tables, Update};
