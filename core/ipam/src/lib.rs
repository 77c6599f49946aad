//! In-memory IP address management (IPAM): pools, ranges, reservations and claims.
//!
//! [`AddressSpace`] is deterministic and performs no I/O. The engine stores only networks and claims, and rebuilds the
//! state at startup with [`AddressSpace::add_network`] and [`AddressSpace::replay`]. A failed call leaves the state
//! unchanged.
//!
//! Allocation follows Moby's default IPAM driver, with three deliberate differences:
//!
//! - [`AddressSpace::claim_dynamic`] picks the lowest never-used address, then the least recently released one. Moby
//!   uses a rotating cursor.
//! - An IPv6 /127 has two usable addresses, and a /128 has one.
//! - Networks can have overlapping subnets and share gateways and auxiliary addresses.
//!
//! # Example
//!
//! ```
//! use trunkline_ipam::{AddressSpace, Family, PoolSpec};
//!
//! let mut space = AddressSpace::new();
//! space.add_network("link", &[PoolSpec::new("10.0.0.0/30".parse()?)])?;
//!
//! assert_eq!(space.claim_dynamic(&"link", Family::Ipv4)?.cidr().to_string(), "10.0.0.1/30");
//! assert_eq!(space.claim_dynamic(&"link", Family::Ipv4)?.cidr().to_string(), "10.0.0.2/30");
//! assert!(space.claim_dynamic(&"link", Family::Ipv4).is_err());
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

#![forbid(unsafe_code)]

mod address;
mod defaults;
mod dynamic;
mod error;
mod pool;
mod space;
mod spec;

pub use address::Family;
pub use defaults::{SplitPool, global_default_pools, local_default_pools, ula_pool};
pub use dynamic::Order;
pub use error::{Error, Result, exhaustion_hint};
pub use pool::{Counts, ExternalDevice, Holder};
pub use space::{AddressSpace, Claim, ExternalDevices, NetworkKey};
pub use spec::PoolSpec;
