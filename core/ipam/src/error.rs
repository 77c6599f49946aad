//! IPAM errors. Messages match Docker's where an equivalent exists.

use std::net::IpAddr;

use ipnet::IpNet;
use model::AddressRange;

use crate::{Family, Holder};

/// An error from an IPAM operation. The address space is left unchanged.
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
        /// The subnet being configured.
        subnet: IpNet,
    },
    /// Two IP ranges of one subnet overlap.
    #[error("IP ranges {other} and {range} overlap")]
    RangeOverlap {
        /// The range.
        range: AddressRange,
        /// An earlier range that overlaps `range`.
        other: AddressRange,
    },
    /// An IP range is outside its subnet or in a different address family.
    #[error("invalid ip-range {range}: parent subnet {subnet} doesn't contain ip-range")]
    RangeOutside {
        /// The range.
        range: AddressRange,
        /// The subnet being configured.
        subnet: IpNet,
    },
    /// A gateway's address family differs from its subnet's.
    #[error("invalid gateway {gateway}: address family does not match subnet {subnet}")]
    GatewayFamily {
        /// The gateway.
        gateway: IpAddr,
        /// The subnet being configured.
        subnet: IpNet,
    },
    /// An auxiliary address outside its subnet.
    #[error("auxiliary address: ({name}:{address}) must belong to the master pool: {subnet}")]
    AuxiliaryOutside {
        /// The name of the auxiliary address.
        name: String,
        /// The address.
        address: IpAddr,
        /// The subnet being configured.
        subnet: IpNet,
    },
    /// A network specifies the same address more than once among its gateway and auxiliary addresses.
    #[error("address {address} is specified as both {first} and {second}")]
    NamedTwice {
        /// The address.
        address: IpAddr,
        /// The first use of the address, such as `gateway` or `auxiliary address "k"`.
        first: String,
        /// The conflicting use of the address.
        second: String,
    },
    /// Two subnets overlap within one network or between overlays.
    #[error("subnet {subnet} overlaps with {other} of network {network}; hint: choose a different subnet")]
    Overlap {
        /// The requested subnet.
        subnet: IpNet,
        /// The existing subnet.
        other: IpNet,
        /// The network that owns the existing subnet.
        network: String,
    },
    /// The network has already been added.
    #[error("address pools for network {network} already exist")]
    NetworkExists {
        /// The network.
        network: String,
    },
    /// The network has not been added.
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
        /// The requested subnet.
        subnet: IpNet,
    },
    /// The network has no subnet of the requested address family.
    #[error("network {network} has no {family} subnet")]
    NoSubnet {
        /// The network.
        network: String,
        /// The requested address family.
        family: Family,
    },
    /// All addresses in the dynamic ranges are in use.
    #[error(
        "no available {family} addresses on this network's address pools: {network} ({}); hint: all addresses are in \
         use by containers or other devices on the LAN; {}",
        list(ranges),
        exhaustion_hint(network, ranges, subnets)
    )]
    Exhausted {
        /// The network.
        network: String,
        /// The requested address family.
        family: Family,
        /// The network's subnets in that family.
        subnets: Vec<IpNet>,
        /// The ranges (or whole subnets) that were tried, in order.
        ranges: Vec<AddressRange>,
    },
    /// A static address is outside all of the network's subnets.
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
        /// The current holder of the address.
        by: Holder<String>,
    },
    /// The address to release is not claimed by an endpoint of the network.
    #[error("address {address} is not allocated to a container on network {network}{}", holder(by))]
    NotClaimed {
        /// The address.
        address: IpAddr,
        /// The network.
        network: String,
        /// The current holder of the address, if any.
        by: Option<Holder<String>>,
    },
    /// The network cannot be removed because it still has claimed addresses.
    #[error("network {network} still has {claims} allocated addresses; hint: disconnect its containers first")]
    HasClaims {
        /// The network.
        network: String,
        /// The number of claimed addresses.
        claims: u64,
    },
    /// No default pool has a free block left.
    #[error("all predefined address pools have been fully subnetted; hint: specify a subnet with --subnet")]
    DefaultsExhausted,
    /// A default pool cannot be split into subnets of the requested size.
    #[error(
        "invalid default address pool {base}: subnet size /{size} must be between /{} and /{}",
        base.prefix_len(), base.max_prefix_len()
    )]
    InvalidSplit {
        /// The pool's prefix.
        base: IpNet,
        /// The requested prefix length.
        size: u8,
    },
    /// A prefix is not a locally assigned unique local prefix (RFC 4193) of at most 64 bits.
    #[error(
        "invalid ULA prefix {prefix}: must be within fd00::/8 and have a prefix length of at most 64 (typically 48)"
    )]
    NotUla {
        /// The prefix.
        prefix: IpNet,
    },
}

/// The result of an IPAM operation.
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

/// Returns how to get more addresses on a `network` that allocates from `ranges` of its `subnets`.
pub fn exhaustion_hint(network: &str, ranges: &[AddressRange], subnets: &[IpNet]) -> String {
    if subnets.iter().all(|subnet| ranges.contains(&AddressRange::from(*subnet))) {
        return "remove a container, or create a new network with a larger subnet".into();
    }
    format!("remove a container, or widen the range with `trunkline network update --ip-range RANGE {network}`")
}
