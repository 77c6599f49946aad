//! Which address plan the subnets of a network belong to. An address is unique in its plan.
//!
//! Networks whose subnets overlap are taken to be on one LAN, on whichever hosts they were made, and share a plan: at
//! worst an address is refused that is free. They are on different LANs only where that is certain: one host has them
//! on different links, or one of them is an overlay or has no parent at all.

use crate::Error;
use crate::registry::Registry;
use ipnet::IpNet;
use model::{HostId, LinkName, Network, Settings, Subnet};
use std::collections::BTreeSet;

/// The network that is to be made, as far as its plans depend on it.
pub(crate) struct Newcomer<'a> {
    pub(crate) name: &'a str,
    pub(crate) settings: &'a Settings,
    /// The parent; none: an overlay.
    pub(crate) parent: Option<&'a LinkName>,
    /// Whether that is a dummy of its own.
    pub(crate) isolated: bool,
}

impl<'a> From<&'a Network> for Newcomer<'a> {
    /// One that is there, and gets another subnet.
    fn from(network: &'a Network) -> Self {
        Self {
            name: network.name.as_str(),
            settings: &network.settings,
            parent: network.parent.as_ref(),
            isolated: network.has_own_dummy(),
        }
    }
}

/// What is known of two networks' LANs.
#[derive(PartialEq, Eq)]
enum LanRelation {
    Same,
    Other,
    Unknown,
}

/// Finds the plans of a new network's subnets.
pub(crate) fn choose(
    registry: &Registry,
    origin: Option<&HostId>,
    new: &Newcomer<'_>,
    subnets: &mut [Subnet],
) -> Result<(), Error> {
    for subnet in subnets {
        subnet.plan.host = origin.cloned();
        let all = registry.networks.values().flat_map(|n| n.subnets.iter().map(move |s| (n, s)));
        let met: Vec<(&Network, &Subnet)> = all.filter(|(_, s)| overlap(&s.prefix, &subnet.prefix)).collect();
        if let Some((other, theirs)) = met.first().filter(|_| new.settings.driver.is_overlay()) {
            let (subnet, network) = (subnet.prefix, other.name.to_string());
            let error = ipam::Error::Overlap { subnet, other: theirs.prefix, network };
            return Err(Error::ipam(new.name)(error));
        }
        let known: Vec<(LanRelation, &Subnet)> =
            met.into_iter().map(|(n, s)| (compare(registry, origin, new, n), s)).collect();
        let taken: BTreeSet<u32> = known.iter().map(|(_, s)| s.plan.number).collect();
        let elsewhere = |plan: &u32| known.iter().any(|(lan, s)| s.plan.number == *plan && *lan == LanRelation::Other);
        let same = known.iter().find(|(lan, _)| *lan == LanRelation::Same).map(|(_, s)| s.plan.number);
        let possible = same.or_else(|| taken.iter().copied().find(|plan| !elsewhere(plan)));
        let plan = possible.or_else(|| (0..).find(|plan| !taken.contains(plan))).unwrap_or_default();
        subnet.plan.number = plan;
        known.iter().filter(|(_, s)| s.plan.number == plan).for_each(|(_, s)| subnet.share_claims(s));
    }
    Ok(())
}

fn compare(registry: &Registry, origin: Option<&HostId>, new: &Newcomer<'_>, other: &Network) -> LanRelation {
    if other.settings.driver.is_overlay() || other.has_own_dummy() || new.isolated {
        return LanRelation::Other;
    }
    if other.parent.as_ref() == new.parent {
        return LanRelation::Same;
    }
    // Another host's network may have its parent by a name that means another card here.
    let made_here = originates_from(other, origin);
    let used_here = !registry.endpoints.on(&other.id).is_empty();
    if made_here || used_here { LanRelation::Other } else { LanRelation::Unknown }
}

fn overlap(a: &IpNet, b: &IpNet) -> bool {
    a.contains(b) || b.contains(a)
}

/// Returns whether `network` was created on the host `origin`. Without an origin, every network matches.
pub(crate) fn originates_from(network: &Network, origin: Option<&HostId>) -> bool {
    origin.is_none() || network.subnets.iter().any(|subnet| subnet.plan.host.as_ref() == origin)
}
