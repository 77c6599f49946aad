//! What can go wrong, in Docker's words where Docker has words for it.

use std::net::IpAddr;

use ipnet::IpNet;
use model::AddressRange;

use crate::{Family, Holder};

/// A refused operation on an address space. Nothing was changed.
///
/// Networks appear by the text of their key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A subnet with host bits set.
    #[error("invalid subnet {given}: it should be {canonical}")]
    SubnetHostBits {
        /// The subnet as given.
        given: IpNet,
        /// The same subnet without host bits.
        canonical: IpNet,
    },
    /// An ip-range with host bits set.
    #[error("invalid ip-range {given}: it should be {canonical}")]
    RangeHostBits {
        /// The range as given.
        given: IpNet,
        /// The same range without host bits.
        canonical: IpNet,
    },
    /// An ip-range with a shorter prefix than its subnet.
    #[error("invalid ip-range {range}: CIDR block is bigger than its parent subnet {subnet}")]
    RangeTooBig {
        /// The range.
        range: AddressRange,
        /// The subnet it was given for.
        subnet: IpNet,
    },
    /// An ip-range elsewhere than its subnet, or of the other family.
    #[error("invalid ip-range {range}: parent subnet {subnet} doesn't contain ip-range")]
    RangeOutside {
        /// The range.
        range: AddressRange,
        /// The subnet it was given for.
        subnet: IpNet,
    },
    /// A gateway of the other family.
    #[error("invalid gateway {gateway}: address family does not match subnet {subnet}")]
    GatewayFamily {
        /// The gateway.
        gateway: IpAddr,
        /// The subnet it was given for.
        subnet: IpNet,
    },
    /// An auxiliary address outside its subnet.
    #[error("auxiliary address: ({name}:{address}) must belong to the master pool: {subnet}")]
    AuxiliaryOutside {
        /// The name it was given.
        name: String,
        /// The address.
        address: IpAddr,
        /// The subnet it was given for.
        subnet: IpNet,
    },
    /// One network names an address twice, as gateway and auxiliary or under two auxiliary names.
    #[error("address {address} is specified as both {first} and {second}")]
    NamedTwice {
        /// The address.
        address: IpAddr,
        /// What it is named as: `gateway` or `auxiliary address "k"`.
        first: String,
        /// What it is named as besides.
        second: String,
    },
    /// Two subnets that have addresses in common where none may: of one network, or of overlays.
    #[error("subnet {subnet} overlaps with {other} of network {network}; hint: choose a different subnet")]
    Overlap {
        /// The subnet asked for.
        subnet: IpNet,
        /// The subnet that is there.
        other: IpNet,
        /// A network that has it.
        network: String,
    },
    /// The network is in the space already.
    #[error("address pools for network {network} already exist")]
    NetworkExists {
        /// The network.
        network: String,
    },
    /// The network is not in the space.
    #[error("network {network} has no address pools")]
    UnknownNetwork {
        /// The network.
        network: String,
    },
    /// The network does not have this subnet.
    #[error("subnet {subnet} does not belong to network {network}")]
    UnknownSubnet {
        /// The network.
        network: String,
        /// The subnet asked for.
        subnet: IpNet,
    },
    /// A dynamic address of a family of which the network has no subnet.
    #[error("network {network} has no {family} subnet")]
    NoSubnet {
        /// The network.
        network: String,
        /// The family asked for.
        family: Family,
    },
    /// Every address that dynamic claims may take is in use.
    #[error(
        "no available {family} addresses on this network's address pools: {network} ({}); hint: all addresses are in \
         use by endpoints or other devices on the LAN; detach an endpoint, or create a network with a different \
         --ip-range",
        list(ranges)
    )]
    Exhausted {
        /// The network.
        network: String,
        /// The family asked for.
        family: Family,
        /// The ranges (or whole subnets) that were tried, in order.
        ranges: Vec<AddressRange>,
    },
    /// An explicit address in none of the network's subnets.
    #[error("invalid address {address}: it does not belong to any of this network's subnets ({})", list(subnets))]
    NotInSubnets {
        /// The address.
        address: IpAddr,
        /// The network's subnets, in order.
        subnets: Vec<IpNet>,
    },
    /// The address is reserved or claimed.
    #[error("address {address} is already in use: {by}")]
    InUse {
        /// The address.
        address: IpAddr,
        /// What has it.
        by: Holder<String>,
    },
    /// A release of an address that no endpoint of the network has.
    #[error("address {address} is not allocated to an endpoint of network {network}{}", holder(by))]
    NotClaimed {
        /// The address.
        address: IpAddr,
        /// The network.
        network: String,
        /// What has it instead, if anything.
        by: Option<Holder<String>>,
    },
    /// The network cannot go while endpoints have its addresses.
    #[error("network {network} still has {claims} allocated addresses; hint: detach its endpoints first")]
    HasClaims {
        /// The network.
        network: String,
        /// How many.
        claims: u64,
    },
    /// No default pool has a free block left.
    #[error("all predefined address pools have been fully subnetted; hint: specify a subnet with --subnet")]
    DefaultsExhausted,
    /// A default pool that cannot be cut into blocks of the size asked for.
    #[error(
        "invalid default address pool {base}: subnet size /{size} must be between /{} and /{}",
        base.prefix_len(), base.max_prefix_len()
    )]
    InvalidSplit {
        /// The pool's prefix.
        base: IpNet,
        /// The prefix length of its blocks.
        size: u8,
    },
    /// A prefix that is not a locally assigned unique local one of at most 64 bits (RFC 4193).
    #[error(
        "invalid ULA prefix {prefix}: must be within fd00::/8 and have a prefix length of at most 64 (typically 48)"
    )]
    NotUla {
        /// The prefix.
        prefix: IpNet,
    },
}

/// What an operation on an address space gives.
pub type Result<T> = std::result::Result<T, Error>;

fn list(nets: &[impl ToString]) -> String {
    if nets.is_empty() {
        return "none".to_owned();
    }
    let texts: Vec<String> = nets.iter().map(ToString::to_string).collect();
    texts.join(", ")
}

fn holder(by: &Option<Holder<String>>) -> String {
    match by {
        Some(by) => format!(" (in use: {by})"),
        None => String::new(),
    }
}
