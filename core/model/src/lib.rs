//! Domain types for networks, endpoints, sandboxes, parent interfaces and subnets, with parsing and validation.
//!
//! Frontends parse user input into these types, the engine operates on them, and the store persists them. This crate
//! performs no I/O and does not read the clock.
//!
//! # Example
//!
//! ```
//! use trunkline_model::{PortProtocol, PublishedPorts};
//!
//! let ports: PublishedPorts = "5353:53/udp".parse()?;
//! assert_eq!((ports.host, ports.endpoint, ports.protocol), (5353, 53, PortProtocol::Udp));
//! assert!("70000:53".parse::<PublishedPorts>().is_err());
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

#![forbid(unsafe_code)]

mod bandwidth;
pub mod capture;
pub mod cluster;
mod code;
pub mod compose;
mod container;
pub mod dns;
mod driver;
pub mod encryption;
mod endpoint;
mod endpoint_options;
mod error;
mod exposed;
mod family;
mod handoff;
mod hex;
mod host;
mod id;
mod installation;
mod label;
mod lease;
mod lease6;
mod link;
pub mod lookup;
mod mac;
pub mod mdns;
mod name;
mod network;
pub mod option;
mod owner;
mod parent;
mod port;
mod problem;
mod range;
pub mod request;
mod resolver;
pub mod rootless;
mod sandbox;
mod secret_labels;
pub mod setup;
mod spec;
mod subject;
mod subnet;
mod sysctl;
mod time;
pub mod traffic;
pub mod update;
pub mod view;
mod vlan;
mod vni;
pub mod web;

pub use bandwidth::{Bandwidth, Limit};
pub use code::{ErrorCode, FindingCode, Severity, join_hint, split_hint};
pub use container::Container;
pub use driver::{
    Driver, DriverKind, DriverTraits, IpvlanFlag, IpvlanMode, MacPolicy, MacvlanMode, PeersMode, Resolution,
};
pub use endpoint::{
    Attachment, Endpoint, EndpointInterface, EndpointRoute, NamespaceRoute, RouteSettings, RouteTarget,
};
pub use endpoint_options::EndpointOptions;
pub use error::Error;
pub use exposed::{ExposedTarget, Forward};
pub use family::Family;
pub use handoff::{Handoff, HandoffInterface, Stage};
pub use host::{Host, Shutdown};
pub use id::{EndpointId, HostId, NetworkId, SandboxId};
pub use installation::Installation;
pub use label::Labels;
pub use lease::{DhcpSettings, Lease, LeaseClient, LeaseRoute, VendorClass};
pub use lease6::{Duid, Lease6};
pub use link::LinkName;
pub use mac::MacAddr;
pub use name::{Name, NameKind};
pub use network::{Advertise, BroadcastQueue, Network, Settings};
pub use owner::{Owner, Runtime};
pub use parent::{Parent, ProvisionedKind, ProvisionedLink, VlanStep};
pub use port::{PortMap, PortProtocol, PublishedPorts};
pub use problem::Problem;
pub use range::AddressRange;
pub use resolver::{ResolvConf, Resolver};
pub use sandbox::{NamespaceId, Sandbox, SandboxProcess, SandboxStatus};
pub use secret_labels::SecretLabels;
pub use spec::{MIN_IPV6_MTU, NetworkSpec, Resolved};
pub use subject::Subject;
pub use subnet::{ClaimPrefix, Subnet, SubnetSpace};
pub use sysctl::{Ipv6Sysctl, Ipv6Sysctls};
pub use time::Timestamp;
pub use vlan::{VlanId, VlanProtocol, VlanTag};
pub use vni::Vni;
