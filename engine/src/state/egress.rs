//! The egress bridge: its addresses, which endpoints of overlays leave their host by, and how it was seen last.

use crate::Error;
use ipam::{AddressSpace, Family};
use ipnet::IpNet;
use model::{Name, NameKind, Network};
use plan::egress::EgressRules;
use std::net::IpAddr;

/// What the last look at the host's rules has shown.
#[derive(Debug, Default)]
pub(crate) struct EgressLook {
    /// Rules that keep packets from leaving and that only others can change.
    pub(crate) refused: Vec<String>,
    /// How often in a row something was missing and put back.
    pub(crate) tries: u32,
    /// The rules that the kernel was given last; none: the bridge does not stand.
    pub(crate) rules: Option<EgressRules>,
}

pub(crate) fn owner() -> Result<Name, Error> {
    Ok(Name::new(NameKind::Network, plan::overlay::GATEWAY_BRIDGE)?)
}

/// Gives an endpoint's address on the bridge back.
pub(crate) fn release(space: &mut AddressSpace<Name>, address: IpNet) {
    if let Ok(owner) = owner()
        && let Err(error) = space.release(&owner, address.addr())
    {
        tracing::debug!(%address, %error, "failed to release egress address");
    }
}

/// Takes an endpoint's recorded address on the bridge.
pub(crate) fn replay(space: &mut AddressSpace<Name>, address: IpNet) {
    if let Ok(owner) = owner()
        && let Err(error) = space.replay(&owner, address.addr())
    {
        tracing::warn!(%address, %error, "failed to restore egress address allocation");
    }
}

/// Addresses on the bridge for an endpoint of this network: IPv4 always, IPv6 if the network has it.
pub(crate) fn claim(space: &mut AddressSpace<Name>, network: &Network) -> Result<Vec<IpNet>, Error> {
    let owner = owner()?;
    let v4 = space.claim_dynamic(&owner, Family::V4).map_err(Error::ipam(&owner))?;
    let mut taken = vec![v4.cidr()];
    let subnets = space.subnets(&owner).map_err(Error::ipam(&owner))?;
    let v6 = subnets.iter().find_map(|subnet| match (subnet, v4.address) {
        (IpNet::V6(prefix), IpAddr::V4(beside)) => Some(plan::overlay::gateway_ipv6(prefix, beside)),
        _ => None,
    });
    if let Some(address) = v6.filter(|_| network.ipv6()) {
        taken.extend(space.claim(&owner, address.into()).map(|claim| claim.cidr()));
    }
    Ok(taken)
}
