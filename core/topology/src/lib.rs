//! The map of a cluster: its hosts, interfaces, networks and endpoints, with each problem attached to the object that
//! it concerns.
//!
//! Each host describes itself in a [`Report`]. The host that serves a request collects the reports and passes them to
//! [`Topology::assemble`], together with the store's [`Inventory`] for the hosts that did not respond.
//!
//! # Example
//!
//! ```
//! use model::view::StoreState;
//! use trunkline_topology::{Inventory, Sources, Topology};
//!
//! let topology = Topology::assemble(&Sources {
//!     clustered: true,
//!     redacted: false,
//!     store_name: "etcd://192.168.1.5:2379".into(),
//!     store_state: StoreState::Reachable { since: model::Timestamp(0) },
//!     // Each host comes with its report, or with the reason that there is none.
//!     hosts: Vec::new(),
//!     stored: &Inventory::default(),
//! });
//! assert!(topology.networks.is_empty());
//! ```

#![forbid(unsafe_code)]

mod assemble;
mod events;
mod findings;
mod map;
mod report;
mod service;
mod service_list;
mod subnet;
#[cfg(test)]
mod tests;
mod urls;

pub use assemble::{Reply, Sources};
pub use events::MAX_EVENTS;
pub use map::{Attachment, Endpoint, Finding, Host, HostEvent, Interface, Network, Store, Topology};
pub use report::{Inventory, Report};
pub use service::{Audience, OpenPorts, Service, ServiceState, served_urls};
pub use service_list::mark_problems;
pub use subnet::{Purpose, Range, Reserved, Subnet};
