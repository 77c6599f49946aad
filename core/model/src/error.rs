//! Validation errors. Each message is one line that identifies the invalid value and may end with a hint.

use ipnet::IpNet;

/// An error caused by invalid user input.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A name has an invalid character or length.
    #[error("invalid {kind} name {name:?}: {reason}")]
    Name {
        /// The object type: `network`, `endpoint` or `sandbox`.
        kind: &'static str,
        /// The rejected input.
        name: String,
        /// The violated rule.
        reason: &'static str,
    },
    /// An interface name would be rejected by the kernel (`dev_valid_name` in net/core/dev.c).
    #[error("invalid interface name {name:?}: {reason}")]
    LinkName {
        /// The rejected input.
        name: String,
        /// The violated rule.
        reason: &'static str,
    },
    /// A string is not a valid unicast MAC address.
    #[error("invalid MAC address {text:?}: {reason}")]
    Mac {
        /// The rejected input.
        text: String,
        /// The violated rule.
        reason: &'static str,
    },
    /// A VLAN id outside 1-4094.
    #[error("invalid VLAN ID {text:?}: must be between 1 and 4094")]
    VlanId {
        /// The rejected input.
        text: String,
    },
    /// A VNI that does not fit into 24 bits, or 0.
    #[error("invalid VNI {text:?}: must be between 1 and 16777215")]
    Vni {
        /// The rejected input.
        text: String,
    },
    /// An identifier that is not 64 hexadecimal digits.
    #[error("invalid ID {text:?}: expected 64 hexadecimal digits")]
    Id {
        /// The rejected input.
        text: String,
    },
    /// A prefix or an address that does not parse.
    #[error("invalid {what} {text:?}: {expected}")]
    Syntax {
        /// The argument name.
        what: &'static str,
        /// The rejected input.
        text: String,
        /// A description of the expected format.
        expected: &'static str,
    },
    /// A prefix with bits set beyond its mask.
    #[error("invalid {what} {given}: it should be {meant}")]
    HostBits {
        /// The argument name.
        what: &'static str,
        /// The rejected input.
        given: IpNet,
        /// The prefix with its host bits cleared.
        meant: IpNet,
    },
    /// A gateway is outside all subnets, and `onlink` is not set.
    #[error("no matching subnet for gateway {gateway}; hint: to use a gateway outside the subnet, add -o onlink=true")]
    GatewayNotInSubnet {
        /// The gateway.
        gateway: std::net::IpAddr,
    },
    /// No subnet contains a gateway, range or auxiliary address.
    #[error("no matching subnet for {what} {value}")]
    NoMatchingSubnet {
        /// The argument name: `gateway`, `range` or `aux-address`.
        what: &'static str,
        /// The rejected input.
        value: String,
    },
    /// Two gateways for one subnet.
    #[error("cannot configure multiple gateways ({first}, {second}) on the same subnet ({subnet})")]
    RepeatedGateway {
        /// The first gateway.
        first: std::net::IpAddr,
        /// The conflicting gateway.
        second: std::net::IpAddr,
        /// The subnet that both gateways apply to.
        subnet: IpNet,
    },
    /// Two ranges of one subnet that overlap.
    #[error("IP ranges {first} and {second} overlap")]
    OverlappingRanges {
        /// The first range.
        first: crate::AddressRange,
        /// The range that overlaps `first`.
        second: crate::AddressRange,
    },
    /// Two subnets of one network that overlap.
    #[error("multiple overlapping subnet configuration is not supported: {first} and {second}")]
    OverlappingSubnets {
        /// The first subnet.
        first: IpNet,
        /// The subnet that overlaps `first`.
        second: IpNet,
    },
    /// A driver name that Trunkline does not know.
    #[error("unknown driver {name:?}; hint: use macvlan, ipvlan or overlay")]
    Driver {
        /// The rejected input.
        name: String,
    },
    /// An option has an invalid value.
    #[error("invalid value {value:?} for option {option}: {expected}")]
    OptionValue {
        /// The option's key.
        option: String,
        /// The rejected input.
        value: String,
        /// A description of the accepted values.
        expected: String,
    },
    /// An option's key is unknown.
    #[error(
        "unknown option {option:?} for {scope}{}",
        hint.as_ref().map(|hint| format!("; hint: {hint}")).unwrap_or_default()
    )]
    UnknownOption {
        /// The rejected input.
        option: String,
        /// What the option was given for, such as `driver macvlan`.
        scope: String,
        /// A similarly spelled option or the valid options, as a phrase.
        hint: Option<String>,
    },
    /// Options conflict, or an option requires another that is missing.
    #[error("{0}")]
    Options(String),
    /// The parent is the loopback interface.
    #[error("loopback interface is not a valid {driver} parent; hint: use an Ethernet interface, such as eth0")]
    LoopbackParent {
        /// The network's driver.
        driver: String,
    },
}
