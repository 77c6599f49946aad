//! Subnets and their gateways, ranges and reserved addresses.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::{AddressRange, Error, HostId};

/// The number of addresses that are considered for a default gateway.
const MAX_GATEWAY_CANDIDATES: usize = 1024;

/// A subnet of a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Subnet {
    /// Subnet in CIDR notation, with no host bits set.
    pub prefix: IpNet,
    /// Default gateway for endpoints. A gateway outside the subnet is treated as on-link.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gateway: Option<IpAddr>,
    /// Whether the user asked for no gateway, by naming the subnet's own address as one. None is then assumed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_gateway: bool,
    /// Disjoint ranges for dynamic allocation, in order of preference. If empty, the whole subnet is used.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ranges: Vec<AddressRange>,
    /// IP addresses excluded from allocation, keyed by a descriptive name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub aux: BTreeMap<String, IpAddr>,
    /// Address space that the subnet belongs to.
    #[serde(default, skip_serializing_if = "SubnetSpace::is_default")]
    pub space: SubnetSpace,
    /// Whether the subnet was learned from DHCP. If so, subnets that the server offers later are added too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub learned: bool,
}

/// An IPAM address space. Networks on the same LAN share one across all hosts. Separate LANs have separate address
/// spaces, so their subnets can overlap.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct SubnetSpace {
    /// Address space number: 0 by default, higher for additional LANs with an overlapping subnet.
    #[serde(skip_serializing_if = "is_zero")]
    pub number: u32,
    /// Host that created the network and inspected its parent interface. Set only with a shared store.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<HostId>,
    /// Whether a client of a managed cluster added the subnet to an existing DHCP network.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub from_client: bool,
    /// Parts of the subnet whose allocations are stored under an older, overlapping subnet.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub claims: Vec<ClaimPrefix>,
}

/// A part of a subnet whose IP allocations are stored under another subnet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ClaimPrefix {
    /// Overlapping part of the subnet.
    pub part: IpNet,
    /// Subnet under which the allocations are stored.
    pub under: IpNet,
}

impl SubnetSpace {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(number: &u32) -> bool {
    *number == 0
}

impl Subnet {
    /// Creates a subnet with no gateway, range or auxiliary addresses.
    pub fn bare(prefix: IpNet) -> Self {
        Self {
            prefix,
            gateway: None,
            no_gateway: false,
            ranges: Vec::new(),
            aux: BTreeMap::new(),
            space: SubnetSpace::default(),
            learned: false,
        }
    }

    /// Returns whether `address` is in one of the ranges for dynamic allocation.
    pub fn is_dynamic(&self, address: IpAddr) -> bool {
        self.prefix.contains(&address) && (self.ranges.is_empty() || self.ranges.iter().any(|r| r.contains(&address)))
    }

    /// Sets a missing gateway to the first unreserved host address. Skips subnets with only one or two addresses.
    pub fn assign_default_gateway(&mut self) {
        if self.gateway.is_some() || self.is_tiny() {
            return;
        }

        let mut candidates = self.prefix.hosts().take(MAX_GATEWAY_CANDIDATES);
        // The first address of an IPv6 prefix is the subnet-router anycast address (RFC 4291 section 2.6.1).
        self.gateway = candidates.find(|host| *host != self.prefix.addr() && !self.is_auxiliary(*host));
    }

    fn is_auxiliary(&self, address: IpAddr) -> bool {
        self.aux.values().any(|aux| *aux == address)
    }

    /// Returns the first host address, which is conventionally the router's.
    ///
    /// Returns `None` if the subnet has only one or two addresses, or if the user asked for no gateway.
    pub fn presumed_router(&self) -> Option<IpAddr> {
        if self.is_tiny() || self.no_gateway {
            return None;
        }
        self.prefix.hosts().take(2).find(|host| *host != self.prefix.addr())
    }

    /// Interprets a gateway at the subnet's own address, which no router can have, as a request for none.
    pub(crate) fn resolve_no_gateway(&mut self) {
        if self.gateway == Some(self.prefix.addr()) && !self.is_tiny() {
            self.gateway = None;
            self.no_gateway = true;
        }
    }

    /// Returns whether the subnet has at most two addresses, all of which are usable (RFC 3021).
    pub fn is_tiny(&self) -> bool {
        self.prefix.prefix_len() >= self.prefix.max_prefix_len() - 1
    }

    /// Returns the prefix under which the claim for `address` is stored.
    pub fn claim_prefix(&self, address: IpAddr) -> IpNet {
        let other = self.space.claims.iter().find(|c| c.part.contains(&address));
        other.map_or(self.prefix, |c| c.under)
    }

    /// Adopts `other`'s store prefix for claims on addresses that are in both subnets.
    ///
    /// With different prefixes, two hosts could allocate the same address. Call this for each existing subnet that
    /// overlaps. The order does not matter because existing subnets already agree.
    pub fn share_claims(&mut self, other: &Subnet) {
        let whole = [ClaimPrefix { part: other.prefix, under: other.prefix }];
        for ClaimPrefix { part, under } in other.space.claims.iter().chain(&whole) {
            // The intersection of two overlapping prefixes is the longer prefix.
            let common = if part.contains(&self.prefix) { self.prefix } else { *part };
            let overlap = self.prefix.contains(&common);
            let known = self.space.claims.iter().any(|c| c.part.contains(&common));
            if overlap && !known {
                self.space.claims.push(ClaimPrefix { part: common, under: *under });
            }
        }

        if self.space.claims.iter().all(|c| c.under == self.prefix) {
            self.space.claims.clear();
        }
    }

    /// Returns whether `gateway` is plausible enough to accept without `onlink`. One of the following must hold:
    ///
    /// - The gateway is in the subnet or its enclosing /24 or /64, the typical size of a LAN.
    /// - The gateway is an IPv6 link-local address.
    /// - The subnet is too small to contain a router, as is common at hosting providers.
    fn is_plausible_gateway(&self, gateway: IpAddr) -> bool {
        if self.is_ipv6() != gateway.is_ipv6() {
            return false;
        }

        let is_link_local = matches!(gateway, IpAddr::V6(address) if address.is_unicast_link_local());
        let lan_length = if gateway.is_ipv6() { 64 } else { 24 };
        let lan = IpNet::new(self.prefix.addr(), self.prefix.prefix_len().min(lan_length)).unwrap_or(self.prefix);
        is_link_local || self.is_tiny() || lan.contains(&gateway)
    }

    /// Returns whether this is an IPv6 subnet.
    pub fn is_ipv6(&self) -> bool {
        self.prefix.addr().is_ipv6()
    }
}

/// Parses a CIDR prefix. Like Docker, rejects a prefix with host bits set.
pub(crate) fn parse_prefix(what: &'static str, text: &str) -> Result<IpNet, Error> {
    let given: IpNet = text.parse().map_err(|_| Error::Syntax {
        what,
        text: text.into(),
        expected: "expected CIDR notation, such as 192.168.1.0/24 or fd00:1::/64",
    })?;

    let meant = given.trunc();
    if meant != given {
        return Err(Error::HostBits { what, given, meant });
    }
    Ok(given)
}

/// Parses an IP address. `what` is the argument name for error messages.
pub(crate) fn parse_address(what: &'static str, text: &str) -> Result<IpAddr, Error> {
    text.parse().map_err(|_| Error::Syntax {
        what,
        text: text.into(),
        expected: "expected an IP address, such as 192.168.1.20 or fd00:1::20",
    })
}

/// Groups gateways, ranges and auxiliary addresses by containing subnet, like `consolidateIpam` in docker/cli.
///
/// A gateway outside all subnets is assigned to the first compatible subnet that has no gateway. With `onlink`, every
/// subnet of the same address family is compatible.
pub(crate) fn consolidate(
    subnets: &[String],
    gateways: &[String],
    ranges: &[String],
    aux: &BTreeMap<String, String>,
    onlink: bool,
) -> Result<Vec<Subnet>, Error> {
    let mut found: Vec<Subnet> = Vec::with_capacity(subnets.len());
    for text in subnets {
        let prefix = parse_prefix("subnet", text)?;
        if let Some(other) = found.iter().find(|other| other.prefix.contains(&prefix) || prefix.contains(&other.prefix))
        {
            return Err(Error::OverlappingSubnets { first: other.prefix, second: prefix });
        }
        found.push(Subnet::bare(prefix));
    }

    for text in ranges {
        let range: AddressRange = text.parse()?;
        let matching = found.iter_mut().find(|s| range.is_in(&s.prefix));
        let subnet = matching.ok_or(Error::NoMatchingSubnet { what: "range", value: text.clone() })?;
        if let Some(first) = subnet.ranges.iter().find(|other| other.overlaps(&range)) {
            return Err(Error::OverlappingRanges { first: *first, second: range });
        }
        subnet.ranges.push(range);
    }

    let mut outside = Vec::new();
    for text in gateways {
        let gateway = parse_address("gateway", text)?;
        match found.iter_mut().find(|s| s.prefix.contains(&gateway)) {
            Some(subnet) => set_gateway(subnet, gateway)?,
            None => outside.push(gateway),
        }
    }
    for gateway in outside {
        set_outside_gateway(&mut found, gateway, onlink)?;
    }

    for (name, text) in aux {
        let address = parse_address("aux-address", text)?;
        let matching = found.iter_mut().find(|s| s.prefix.contains(&address));
        let subnet = matching.ok_or_else(|| Error::NoMatchingSubnet { what: "aux-address", value: text.clone() })?;
        subnet.aux.insert(name.clone(), address);
    }
    Ok(found)
}

/// Assigns a gateway that no subnet contains to a compatible subnet, preferably one without a gateway.
fn set_outside_gateway(subnets: &mut [Subnet], gateway: IpAddr, onlink: bool) -> Result<(), Error> {
    if !subnets.iter().any(|subnet| subnet.is_ipv6() == gateway.is_ipv6()) {
        return Err(Error::NoMatchingSubnet { what: "gateway", value: gateway.to_string() });
    }

    let subnet = subnets
        .iter_mut()
        .filter(|subnet| subnet.is_ipv6() == gateway.is_ipv6() && (onlink || subnet.is_plausible_gateway(gateway)))
        .min_by_key(|subnet| subnet.gateway.is_some())
        .ok_or(Error::GatewayNotInSubnet { gateway })?;
    set_gateway(subnet, gateway)
}

fn set_gateway(subnet: &mut Subnet, gateway: IpAddr) -> Result<(), Error> {
    if let Some(first) = subnet.gateway {
        return Err(Error::RepeatedGateway { first, second: gateway, subnet: subnet.prefix });
    }
    subnet.gateway = Some(gateway);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Overlapping subnets use the same claim prefix for an address, regardless of the order of creation and removal.
    #[test]
    fn overlapping_subnets_use_same_claim_prefix() {
        let all =
            ["10.0.0.0/24", "10.0.0.0/25", "10.0.0.128/25", "10.0.0.0/26", "10.0.0.0/16", "10.0.0.0/24", "10.0.1.0/24"];
        let addresses: Vec<IpAddr> = (0..8).map(|n| IpAddr::from([10, 0, n / 4, n % 4 * 64 + 5])).collect();
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..500 {
            let mut existing: Vec<Subnet> = Vec::new();
            for _ in 0..12 {
                let choice = random.usize(..);
                if choice.is_multiple_of(3) && !existing.is_empty() {
                    existing.remove(choice / 3 % existing.len());
                    continue;
                }
                let mut subnet = Subnet::bare(all[choice / 3 % all.len()].parse().unwrap());
                for other in &existing {
                    subnet.share_claims(other);
                }
                existing.push(subnet);
                for address in &addresses {
                    let mut under: Vec<IpNet> = existing
                        .iter()
                        .filter(|s| s.prefix.contains(address))
                        .map(|s| s.claim_prefix(*address))
                        .collect();
                    under.dedup();
                    assert!(under.len() <= 1, "{address} {existing:?}");
                }
            }
        }
    }
}
