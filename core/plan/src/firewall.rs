//! The contents of the firewalls that enforce network policies.
//!
//! A firewall's rules never change. Policies, containers and peers are all [`Element`]s of its lookup tables, which
//! every packet of a guarded interface passes in this order:
//!
//! ```text
//! interface            -> profile      Element::Profile
//! peer address         -> class        Element::Peer, then Element::Ranges
//! profile, class       -> services     Element::Grant
//! services, port       -> accept       Element::Service
//! ```
//!
//! Profiles, classes and lists of services are identified by numbers, which must not be below [`FIRST_ID`].

use crate::LinkTag;
use std::net::IpAddr;
use std::ops::{AddAssign, RangeInclusive};

/// The profile of an interface that is not isolated in a direction, and the list of services that allows everything.
pub const UNRESTRICTED: u32 = 1;

/// The lowest ID that has no special meaning.
pub const FIRST_ID: u32 = 2;

/// The bridge through which Docker gives egress to containers whose networks have no gateway.
pub const DOCKER_BRIDGE: &str = "docker_gwbridge";

/// The path on which a firewall filters packets.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Site {
    /// The ports of an overlay's bridge, which are identified by [`Subject::Link`].
    Overlay,
    /// The host's egress bridge, whose containers are identified by [`Subject::Address`].
    Egress,
    /// A macvlan or ipvlan interface in its sandbox, which is identified by [`Subject::Link`].
    Sandbox {
        /// The interface's tag.
        tag: LinkTag,
        /// The protection against raw and packet sockets, if the interface's egress is isolated.
        seal: Option<Seal>,
    },
    /// The traffic of [`DOCKER_BRIDGE`], whose containers are identified by [`Subject::Address`].
    DockerEgress,
    /// The ports of [`DOCKER_BRIDGE`]. This firewall has only the elements from [`Element::Hold`] on.
    DockerPorts,
}

/// Lets an interface transmit only ARP, announcements, DHCP requests and the packets that its firewall has allowed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Seal {
    /// The interface's name.
    pub interface: String,
    /// The first half of a secret that identifies allowed packets.
    pub mark: u32,
    /// The second half of the secret.
    pub priority: u32,
}

/// The key by which a firewall recognizes the packets of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// The interface with this tag. Unlike its name and index, the tag is known before the interface exists.
    Link(LinkTag),
    /// One of the container's addresses, which other containers must be unable to use.
    Address(IpAddr),
}

/// The ports of a protocol that one [`Element::Service`] allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ports {
    /// Every packet of the protocol, which need not have ports.
    All,
    /// The 256 ports that have this high byte.
    Block(u8),
    /// One port.
    One(u16),
}

impl Ports {
    /// Splits a range into at most 764 parts that can be found by hashing.
    pub fn split(range: &RangeInclusive<u16>) -> Vec<Self> {
        if *range == (0..=u16::MAX) {
            return vec![Self::All];
        }
        let blocks = range.start().to_be_bytes()[0]..=range.end().to_be_bytes()[0];
        let parts = blocks.flat_map(|block| {
            let (first, last) = (u16::from_be_bytes([block, 0]), u16::from_be_bytes([block, u8::MAX]));
            match range.contains(&first) && range.contains(&last) {
                true => vec![Self::Block(block)],
                false => (first.max(*range.start())..=last.min(*range.end())).map(Self::One).collect(),
            }
        });
        parts.collect()
    }
}

/// Consecutive addresses of one family that belong to the same class.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct AddressRange {
    /// The first address.
    pub first: IpAddr,
    /// The last address.
    pub last: IpAddr,
    /// The class.
    pub class: u32,
}

/// An entry in one of a firewall's lookup tables.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Element {
    /// Subjects a container's packets to the firewall. Without a [`Self::Profile`], they are dropped.
    Guarded(Subject),
    /// Selects the grants that apply to a container.
    Profile {
        /// The container.
        subject: Subject,
        /// The profile for connections to the container, or [`UNRESTRICTED`].
        ingress: u32,
        /// The profile for connections from the container, or [`UNRESTRICTED`].
        egress: u32,
    },
    /// Assigns a container's address to a class.
    Peer {
        /// The address.
        address: IpAddr,
        /// The class.
        class: u32,
    },
    /// Assigns disjoint, sorted ranges to classes. A firewall has at most one such element.
    Ranges(Vec<AddressRange>),
    /// Allows connections between the containers of a profile and the addresses of a class.
    Grant {
        /// The profile.
        profile: u32,
        /// The class.
        class: u32,
        /// The list of allowed services, or [`UNRESTRICTED`].
        services: u32,
    },
    /// Adds destination ports to a list of services.
    Service {
        /// The list.
        services: u32,
        /// The IP protocol number.
        protocol: u8,
        /// The ports.
        ports: Ports,
    },
    /// Lets every container send DNS queries to this address.
    Resolver(IpAddr),
    /// Cuts the ports of [`DOCKER_BRIDGE`] off from the host, unless they are known.
    Hold,
    /// Exempts the port with this name from [`Self::Hold`].
    KnownPort(String),
    /// Limits the port with this name to traffic between the host and the port's addresses.
    GuardedPort(String),
    /// Lets a guarded port send from a MAC address.
    PortMac {
        /// The port's name.
        port: String,
        /// The address.
        mac: model::MacAddr,
    },
    /// Lets a guarded port use an IP address.
    PortAddress {
        /// The port's name.
        port: String,
        /// The address.
        address: IpAddr,
    },
}

/// The numbers of packets that a firewall has dropped since its rules were installed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Drops {
    /// Packets that no ingress rule allowed.
    pub ingress: u64,
    /// Packets that no egress rule allowed.
    pub egress: u64,
}

impl AddAssign for Drops {
    fn add_assign(&mut self, other: Self) {
        self.ingress += other.ingress;
        self.egress += other.egress;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn split_covers_exactly_the_range() {
        for range in [0..=0, 80..=80, 255..=256, 256..=511, 1..=65534, 1000..=2000, 0..=65535, 65280..=65535] {
            let expand = |ports| match ports {
                Ports::All => 0..=u16::MAX,
                Ports::Block(block) => u16::from(block) << 8..=u16::from(block) << 8 | 0xff,
                Ports::One(port) => port..=port,
            };
            let parts = Ports::split(&range);
            assert!(parts.len() <= 764);
            assert!(parts.into_iter().flat_map(expand).eq(range.clone()), "{range:?}");
        }
    }
}
