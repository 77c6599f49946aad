//! Assigns subnets to address spaces. An IP address is unique within its address space.
//!
//! Overlapping subnets are assumed to be on the same LAN and share an address space, which at worst rejects a free
//! address. They are separated only if one host uses them on different parents, or one is an overlay or isolated.

use std::collections::BTreeSet;

use ipnet::IpNet;
use model::{HostId, LinkName, Network, Settings, Subnet};

use crate::Error;
use crate::registry::Registry;

/// The properties of a network that determine the address spaces of its new subnets.
pub(crate) struct NetworkPlacement<'a> {
    pub(crate) name: &'a str,
    pub(crate) settings: &'a Settings,
    /// The parent interface, or `None` for an overlay.
    pub(crate) parent: Option<&'a LinkName>,
    /// Whether the parent is a dummy interface created for this network.
    pub(crate) isolated: bool,
}

impl<'a> From<&'a Network> for NetworkPlacement<'a> {
    fn from(network: &'a Network) -> Self {
        Self {
            name: network.name.as_str(),
            settings: &network.settings,
            parent: network.parent.as_ref(),
            isolated: network.has_own_dummy(),
        }
    }
}

/// Whether two networks are on the same LAN.
#[derive(PartialEq, Eq)]
enum LanRelation {
    Same,
    Other,
    Unknown,
}

/// Assigns an address space to each of `subnets`. Fails if an overlay's subnet overlaps an existing subnet.
pub(crate) fn choose(
    registry: &Registry,
    origin: Option<&HostId>,
    new: &NetworkPlacement<'_>,
    subnets: &mut [Subnet],
) -> Result<(), Error> {
    for subnet in subnets {
        subnet.space.host = origin.cloned();
        let all = registry.networks.values().flat_map(|n| n.subnets.iter().map(move |s| (n, s)));
        let overlapping: Vec<(&Network, &Subnet)> = all.filter(|(_, s)| overlap(&s.prefix, &subnet.prefix)).collect();
        if new.settings.driver.is_overlay()
            && let Some((other, existing)) = overlapping.first()
        {
            let subnet = subnet.prefix;
            let network = other.name.to_string();
            let error = ipam::Error::Overlap { subnet, other: existing.prefix, network };
            return Err(Error::ipam(new.name)(error));
        }

        let known: Vec<(LanRelation, &Subnet)> =
            overlapping.into_iter().map(|(network, other)| (compare(registry, origin, new, network), other)).collect();
        let space = choose_space(&known);
        subnet.space.number = space;
        for (_, other) in known.iter().filter(|(_, other)| other.space.number == space) {
            subnet.share_claims(other);
        }
    }
    Ok(())
}

/// Returns the space of an overlapping subnet that is, or else may be, on the same LAN. Otherwise returns a free one.
fn choose_space(overlapping: &[(LanRelation, &Subnet)]) -> u32 {
    let mut taken = BTreeSet::new();
    let mut elsewhere = BTreeSet::new();
    for (lan, subnet) in overlapping {
        if *lan == LanRelation::Same {
            return subnet.space.number;
        }
        if *lan == LanRelation::Other {
            elsewhere.insert(subnet.space.number);
        }
        taken.insert(subnet.space.number);
    }

    match taken.difference(&elsewhere).next() {
        Some(space) => *space,
        None => (0..).find(|space| !taken.contains(space)).unwrap_or_default(),
    }
}

fn compare(registry: &Registry, origin: Option<&HostId>, new: &NetworkPlacement<'_>, other: &Network) -> LanRelation {
    if other.settings.driver.is_overlay() || other.has_own_dummy() || new.isolated {
        return LanRelation::Other;
    }
    if other.parent.as_ref() == new.parent {
        return LanRelation::Same;
    }

    // Interface names differ between hosts, so another host's parent name does not identify a LAN here.
    let created_locally = originates_from(other, origin);
    let used_locally = registry.endpoints.count_on(&other.id) > 0;
    if created_locally || used_locally { LanRelation::Other } else { LanRelation::Unknown }
}

/// Returns a subnet of `other` that cannot coexist with `subnet` of `network`, if their spaces were chosen separately.
///
/// As in [`choose`], subnets on a LAN may overlap, provided that two claims on one address have the same key.
pub(crate) fn incompatible_overlap(network: &Network, subnet: &Subnet, other: &Network) -> Option<IpNet> {
    let has_overlay = network.settings.driver.is_overlay() || other.settings.driver.is_overlay();
    let mut overlapping = other.subnets.iter().filter(|theirs| overlap(&theirs.prefix, &subnet.prefix));
    overlapping.find(|theirs| has_overlay || !has_same_claims(subnet, theirs)).map(|theirs| theirs.prefix)
}

/// Returns whether a new subnet in the common part of two overlapping ones would get the same keys from either.
pub(crate) fn has_same_claims(a: &Subnet, b: &Subnet) -> bool {
    let common = if a.prefix.contains(&b.prefix) { b.prefix } else { a.prefix };
    let keys_from = |existing: &Subnet| {
        let mut new = Subnet::bare(common);
        new.share_claims(existing);
        (existing.space.number, new.space.claims)
    };
    keys_from(a) == keys_from(b)
}

pub(crate) fn overlap(a: &IpNet, b: &IpNet) -> bool {
    a.contains(b) || b.contains(a)
}

/// The label with the ID of the host whose Docker created a network, if no subnet shows that.
///
/// Such a network either has no addresses, or uses DHCP, where any host may be first to learn its subnet.
pub(crate) const DOCKER_HOST_LABEL: &str = "docker.host";

/// Returns whether `network` was created on the host `origin`. Without an origin, every network matches.
pub(crate) fn originates_from(network: &Network, origin: Option<&HostId>) -> bool {
    let Some(origin) = origin else { return true };
    if network.is_from_other_client(origin) {
        return false;
    }

    match network.labels.get(DOCKER_HOST_LABEL) {
        Some(host) => host == origin.as_str(),
        None => network.subnets.iter().any(|subnet| subnet.space.host.as_ref() == Some(origin)),
    }
}

/// Returns the host that created `network`, if that is recorded.
pub(crate) fn origin_of(network: &Network) -> Option<HostId> {
    match network.labels.get(DOCKER_HOST_LABEL) {
        Some(host) => host.parse().ok(),
        None => network.subnets.iter().find_map(|subnet| subnet.space.host.clone()),
    }
}
