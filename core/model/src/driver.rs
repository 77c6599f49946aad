//! The drivers and their modes.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::{Error, option};

/// Defines the enum for an option of type [`crate::option::Values::Choice`]. The first variant is the default.
macro_rules! mode {
    ($(#[$doc:meta])* $name:ident, $option:ident,
        { $($(#[$vdoc:meta])* $variant:ident = $text:literal),+ $(,)? }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
        #[serde(rename_all = "lowercase")]
        pub enum $name { $($(#[$vdoc])* $variant),+ }

        impl $name {
            /// All values, in documentation order.
            pub const ALL: &'static [Self] = &[$(Self::$variant),+];

            /// The names of all values.
            pub(crate) const NAMES: &'static [&'static str] = &[$($text),+];

            /// Returns the name used on the command line and by `ip`.
            pub fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $text),+ }
            }
        }

        impl Default for $name {
            fn default() -> Self {
                Self::ALL[0]
            }
        }

        impl FromStr for $name {
            type Err = Error;

            /// Parses a mode name. An empty string selects the default, as in Docker.
            fn from_str(text: &str) -> Result<Self, Error> {
                match text {
                    "" => Ok(Self::default()),
                    $($text => Ok(Self::$variant),)+
                    _ => Err(option::$option.invalid(text, &format!("one of {}", Self::NAMES.join(", ")))),
                }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(self.as_str())
            }
        }
    };
}

mode! {
    /// How macvlan interfaces on the same parent interface communicate.
    MacvlanMode, MACVLAN_MODE, {
        /// Interfaces communicate directly.
        Bridge = "bridge",
        /// Interfaces are isolated from each other.
        Private = "private",
        /// All traffic goes through the external switch, which must support hairpin forwarding.
        Vepa = "vepa",
        /// A single interface takes over the parent interface and its MAC address.
        Passthru = "passthru",
        /// An interface receives only the frames whose source MAC address is on its allowlist, which starts empty.
        Source = "source",
    }
}

mode! {
    /// The ipvlan forwarding mode. All interfaces on a parent interface must use the same mode, because the kernel
    /// applies a change to all of them.
    IpvlanMode, IPVLAN_MODE, {
        /// Layer 2 switching with the parent interface's MAC address. Supports ARP and broadcast.
        L2 = "l2",
        /// Layer 3 routing in the host's namespace, without ARP, broadcast or host netfilter processing.
        L3 = "l3",
        /// Like `l3`, but packets pass through the host's netfilter rules.
        L3s = "l3s",
    }
}

mode! {
    /// How ipvlan interfaces on the same parent interface communicate.
    IpvlanFlag, IPVLAN_FLAG, {
        /// Interfaces communicate directly.
        Bridge = "bridge",
        /// Interfaces are isolated from each other.
        Private = "private",
        /// All traffic goes through the external switch, which must support hairpin forwarding.
        Vepa = "vepa",
    }
}

mode! {
    /// When remote endpoints are added to the kernel's tables (`-o peers`).
    PeersMode, PEERS, {
        /// In advance, before any traffic is sent.
        Eager = "eager",
        /// On demand, when the kernel reports a lookup miss (l2miss or l3miss).
        Lazy = "lazy",
    }
}

mode! {
    /// How a MAC address is generated when none is specified.
    MacPolicy, MAC, {
        /// `02:42` followed by the IPv4 address. Random if the endpoint has no IPv4 address.
        Ipv4 = "ipv4",
        /// A random address.
        Random = "random",
    }
}

/// The name of a network driver.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum DriverKind {
    /// Each endpoint has its own MAC address on the parent interface.
    Macvlan,
    /// Endpoints share the MAC address of the parent interface.
    Ipvlan,
    /// A VXLAN network that spans hosts.
    Overlay,
}

impl FromStr for DriverKind {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        match text {
            "macvlan" => Ok(Self::Macvlan),
            "ipvlan" => Ok(Self::Ipvlan),
            "overlay" => Ok(Self::Overlay),
            _ => Err(Error::Driver { name: text.into() }),
        }
    }
}

impl fmt::Display for DriverKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Macvlan => "macvlan",
            Self::Ipvlan => "ipvlan",
            Self::Overlay => "overlay",
        })
    }
}

/// How an overlay locates endpoints on other hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Resolution {
    /// Looks up the VTEP in the store and answers ARP requests locally.
    #[default]
    Store,
    /// Sends all traffic to this VTEP (`-o remote`). Does not need a shared store.
    Remote(IpAddr),
    /// Floods to this multicast group until the VTEP is learned (`-o group`). Does not need a shared store.
    Group(IpAddr),
}

/// A network driver and its settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(tag = "kind", rename_all = "lowercase")]
pub enum Driver {
    /// The macvlan driver.
    Macvlan {
        /// Macvlan mode.
        mode: MacvlanMode,
    },
    /// The ipvlan driver.
    Ipvlan {
        /// Forwarding mode.
        mode: IpvlanMode,
        /// Isolation between interfaces.
        flag: IpvlanFlag,
    },
    /// The overlay driver.
    Overlay {
        /// When remote endpoints are added to the kernel's tables.
        peers: PeersMode,
        /// VXLAN UDP port.
        port: u16,
        /// How remote endpoints are located.
        resolution: Resolution,
    },
}

impl Driver {
    /// Returns the driver type without its settings.
    pub fn kind(self) -> DriverKind {
        match self {
            Self::Macvlan { .. } => DriverKind::Macvlan,
            Self::Ipvlan { .. } => DriverKind::Ipvlan,
            Self::Overlay { .. } => DriverKind::Overlay,
        }
    }

    /// Returns the driver's capabilities, so that callers need not match on the driver and mode.
    ///
    /// See CONTRIBUTING.md for how to add a driver.
    pub fn traits(self) -> DriverTraits {
        let base = DriverTraits { has_own_mac: true, is_routed: false, takes_parent: false, has_stored_peers: false };
        match self {
            Self::Macvlan { mode: MacvlanMode::Passthru } => {
                DriverTraits { has_own_mac: false, takes_parent: true, ..base }
            }
            Self::Macvlan {
                mode: MacvlanMode::Bridge | MacvlanMode::Private | MacvlanMode::Vepa | MacvlanMode::Source,
            } => base,
            Self::Ipvlan { mode, .. } => {
                let is_routed = match mode {
                    IpvlanMode::L2 => false,
                    IpvlanMode::L3 | IpvlanMode::L3s => true,
                };
                DriverTraits { has_own_mac: false, is_routed, ..base }
            }
            Self::Overlay { resolution: Resolution::Store, .. } => DriverTraits { has_stored_peers: true, ..base },
            Self::Overlay { resolution: Resolution::Remote(_) | Resolution::Group(_), .. } => base,
        }
    }

    /// Returns whether interfaces are routed (ipvlan L3 or L3S). Routed interfaces use neither ARP nor gateways.
    pub fn is_routed(self) -> bool {
        self.traits().is_routed
    }

    /// Returns whether this is the overlay driver.
    pub fn is_overlay(self) -> bool {
        matches!(self, Self::Overlay { .. })
    }

    /// Returns whether this is an overlay that discovers peers through the store (no `remote` or `group`).
    pub fn has_stored_peers(self) -> bool {
        self.traits().has_stored_peers
    }
}

/// The capabilities of a driver in a given mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DriverTraits {
    /// Whether each endpoint has its own MAC address instead of sharing the parent's.
    pub has_own_mac: bool,
    /// Links are routed rather than switched.
    pub is_routed: bool,
    /// Whether one endpoint has exclusive use of the parent interface.
    pub takes_parent: bool,
    /// Whether remote endpoints are discovered through the store.
    pub has_stored_peers: bool,
}

impl fmt::Display for Driver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Macvlan { mode } => write!(f, "macvlan mode {mode}"),
            Self::Ipvlan { mode, flag } => write!(f, "ipvlan mode {mode} flag {flag}"),
            Self::Overlay { peers, port, resolution } => match resolution {
                Resolution::Store => write!(f, "overlay peers {peers} port {port}"),
                Resolution::Remote(vtep) => write!(f, "overlay remote {vtep} port {port}"),
                Resolution::Group(group) => write!(f, "overlay group {group} port {port}"),
            },
        }
    }
}
