//! The rule behind `trunkline expose`, which turns a runtime's containers into desired endpoints on the LAN.
//!
//! [`plan()`] takes the [`Container`]s and the user's [`Choices`], and returns a [`Service`] for each container. It
//! guesses the web port (`ports`) and the name (`names`) from the configuration alone, and never probes. See
//! `design/expose.md`.

#![forbid(unsafe_code)]

mod choices;
mod container;
mod names;
mod plan;
mod ports;
mod sidecars;
pub mod view;

pub use choices::{Choices, DEFAULT_NETWORK, Error};
pub use container::{Container, Namespace};
pub use plan::{Decision, Lan, Service, Skip, plan};
pub use ports::may_serve_web;
