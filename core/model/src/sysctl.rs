//! The IPv6 sysctls that Trunkline writes on a container's interface, and that the container may set itself.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Values of IPv6 sysctls, such as those of one interface.
pub type Ipv6Sysctls = BTreeMap<Ipv6Sysctl, i64>;

/// A sysctl in `net.ipv6.conf.INTERFACE` (Documentation/networking/ip-sysctl.rst).
///
/// They are listed in the order in which to write them. On an interface that is already up, the limits must be in place
/// before the first router advertisement is accepted, and a refusal must be in place before IPv6 is enabled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Ipv6Sysctl {
    /// The metric of an advertised default route.
    RaDefrtrMetric,
    /// The shortest prefix that an advertised route may have.
    AcceptRaRtInfoMinPlen,
    /// The longest prefix that an advertised route may have.
    AcceptRaRtInfoMaxPlen,
    /// Whether router advertisements are accepted.
    AcceptRa,
    /// Whether advertised prefixes yield addresses.
    Autoconf,
    /// Whether IPv6 is off.
    DisableIpv6,
}

impl Ipv6Sysctl {
    /// All of these sysctls.
    pub const ALL: [Self; 6] = [
        Self::RaDefrtrMetric,
        Self::AcceptRaRtInfoMinPlen,
        Self::AcceptRaRtInfoMaxPlen,
        Self::AcceptRa,
        Self::Autoconf,
        Self::DisableIpv6,
    ];

    /// Returns the name of its file in `/proc/sys`.
    pub fn key(self) -> &'static str {
        match self {
            Self::RaDefrtrMetric => "ra_defrtr_metric",
            Self::AcceptRaRtInfoMinPlen => "accept_ra_rt_info_min_plen",
            Self::AcceptRaRtInfoMaxPlen => "accept_ra_rt_info_max_plen",
            Self::DisableIpv6 => "disable_ipv6",
            Self::AcceptRa => "accept_ra",
            Self::Autoconf => "autoconf",
        }
    }

    /// Returns its value in a new network namespace (`ipv6_devconf_dflt` in net/ipv6/addrconf.c).
    pub fn kernel_default(self) -> i64 {
        match self {
            Self::RaDefrtrMetric => 1024,
            Self::AcceptRaRtInfoMinPlen | Self::AcceptRaRtInfoMaxPlen | Self::DisableIpv6 => 0,
            Self::AcceptRa | Self::Autoconf => 1,
        }
    }

    /// Returns whether `sysctls` has this one, with a value other than 0.
    pub fn is_on(self, sysctls: &Ipv6Sysctls) -> bool {
        sysctls.get(&self).is_some_and(|value| *value != 0)
    }
}
