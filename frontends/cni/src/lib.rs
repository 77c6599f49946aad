//! The daemon's implementation of the CNI specification, versions 0.1.0 to 1.1.0.
//!
//! Container runtimes execute the binary in `frontends/cni-shim`, which forwards each request to the daemon. This crate
//! translates the request into one engine call and formats the result.
//!
//! - Parsing: [`mod@call`], [`environment`], [`config`], [`version`] and [`address`].
//! - Translation: [`definition`] builds the network specification, and [`request`] builds the endpoint specification.
//! - Responses: [`result`], [`resolv`] (DNS settings), [`comparison`] (CHECK) and [`error`].

#![forbid(unsafe_code)]

pub mod address;
mod bandwidth;
pub mod call;
pub mod comparison;
pub mod config;
pub mod definition;
mod delegate;
pub mod environment;
pub mod error;
mod keys;
mod range;
pub mod request;
pub mod resolv;
pub mod result;
mod subnets;
mod verbs;
pub mod version;

pub use call::{Call, Response, call};
pub use config::Config;
pub use environment::{Environment, Verb};
pub use error::Error;
pub use version::Version;
