//! The rule behind `trunkline expose`, which turns a runtime's containers into desired endpoints on the LAN.
//!
//! [`plan()`] takes the [`Container`]s and the user's [`Choices`], and returns a [`Service`] for each container. It
//! guesses the web port (`ports`) and the name (`names`) from the configuration alone, and never probes.
//! [`changes()`] compares the result with the existing endpoints. See `design/expose.md`.

#![forbid(unsafe_code)]

mod changes;
mod choices;
mod container;
mod history;
mod host_ports;
mod names;
mod plan;
mod ports;
mod request;
mod sidecars;
mod target;
pub mod view;

pub use changes::{Change, Situation, changes};
pub use choices::{Choices, DEFAULT_NETWORK, SidecarPorts};
pub use container::{Container, Namespace, UNVERIFIED_NAME_LABEL};
pub use history::NameHistory;
pub use host_ports::{Listener, NamedPort, named_ports};
pub use plan::{Decision, Lan, Service, Skip, plan};
pub use ports::may_serve_web;
pub use request::Error;
pub use target::Target;
