//! The netavark plugin for Podman (`plugin-API.md` in netavark).
//!
//! Netavark finds drivers by file name, so one binary is installed as `trunkline-macvlan`, `trunkline-ipvlan` and
//! `trunkline-overlay`. The plugin is stateless: [`spec`] translates the types in [`document`] into API requests, and
//! [`verb`] sends them to the daemon.
//!
//! A Trunkline network is created along with the Podman network of the same name, and is recreated if it is missing
//! when a container starts. Podman does not notify drivers when it removes a network, so the user must run `trunkline
//! network rm` or `trunkline network prune`.

#![forbid(unsafe_code)]

mod ancestry;
pub mod creation;
pub mod document;
mod error;
pub mod rootless;
mod routes;
pub mod spec;
mod unit;
pub mod verb;

pub use error::Error;

/// The netavark plugin API version that this crate implements.
pub const API_VERSION: &str = "1.0.0";
