//! Reads and changes links, addresses, routes and nftables tables over netlink, in the host namespace and in sandboxes.
//! This crate contains most of the project's `unsafe` code; `cargo xtask deps` restricts where else it may appear.
//!
//! [`Rtnl`] implements [`Kernel`] for the running kernel. For tests, the `fake` feature adds the in-memory
//! `fake::FakeKernel` and the fault-injecting wrapper `faulty::FaultyKernel`.

pub mod aardvark;
pub mod child;
mod describe;
pub mod docker;
mod error;
mod event;
#[cfg(any(test, feature = "fake"))]
pub mod fake;
#[cfg(any(test, feature = "fake"))]
pub mod faulty;
pub mod file;
pub mod flows;
mod forwarding;
mod hardware;
mod limits;
mod multicast;
mod namespace;
mod netns;
mod port_filter;
mod ports;
mod program;
mod release;
mod rtnl;
pub mod service;
mod stream;
pub mod sys;
mod sysctl;
mod traits;
mod user_namespace;
pub mod watchdog;
mod workers;

pub use error::Error;
pub use event::{KernelEvent, MissTarget};
pub use hardware::machine;
pub use limits::{Limit, explain_limit};
pub use multicast::{Multicast, Snooped};
pub use namespace::Namespace;
pub use netns::{Netns, SandboxPath};
pub use port_filter::{Connection, PortFilter};
pub use ports::PortReservation;
pub use release::too_old;
pub use rtnl::connections::parse_proc_socket;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub use rtnl::fuzzing;
pub use rtnl::{Rtnl, inspect};
pub use stream::{CloseGuard, Events};
pub use traits::{
    AddressOwner, Announcement, CountedLink, ExportedRoute, ForwardingStatus, HostAddress, HostRoute, HostSettings,
    Kernel, LanInterface, LanProber, LanSocket, LinkRef, RouteTo, WireguardLink,
};

/// Low-level rtnetlink access, for test networks.
pub mod raw {
    pub use crate::rtnl::port_filter::Program as PortFilterProgram;
    pub use crate::rtnl::socket::{NetlinkError, Socket};

    /// Builders for link, address and route requests.
    pub mod message {
        pub use crate::rtnl::addresses::add as new_address;
        pub use crate::rtnl::links::{
            create as new_link, delete as delete_link, set_alias as set_link_alias, set_up as set_link_up,
        };
        pub use crate::rtnl::routes::add as new_route;
    }
}

/// Returns the system's current hostname (uname(2)).
pub fn hostname() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}
