//! Who has which address: the plan of all networks, and what it holds besides this host's endpoints.

use crate::registry::excluded_addresses::Outsiders;
use crate::registry::reserved_addresses::ReservedAddress;
use crate::{Error, schema};
use ipam::AddressSpace;
use model::{Endpoint, ErrorCode, Name, Network};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Another host's claim of an address.
#[derive(Debug, Clone)]
struct OthersClaim {
    network: Name,
    address: IpAddr,
    /// Whether the address is taken in the plan for it. Not while one of this host's has it there still, whose end
    /// the store knows already.
    taken: bool,
}

/// What is known of addresses.
#[derive(Debug, Clone, Default)]
pub(crate) struct Addresses {
    pub(super) plan: AddressSpace<Name>,
    /// The revision at which a subnet was last taken on a shared store.
    pub(super) revision: Option<u64>,
    /// Claims of other hosts by their keys.
    of_others: BTreeMap<String, OthersClaim>,
    /// Claims of this host's without an endpoint, by their keys.
    pub(super) reserved: BTreeMap<String, ReservedAddress>,
    pub(super) outsiders: Outsiders,
}

impl Addresses {
    /// None given out, beside these outsiders.
    pub(crate) fn beside(outsiders: Outsiders) -> Self {
        Self { outsiders, ..Self::default() }
    }

    /// Whether an address of a network is an endpoint's, or kept for somebody who is in the plan.
    pub(crate) fn has_claim(&self, network: &Network, address: IpAddr) -> bool {
        self.plan.holder_for(&network.name, address).is_some_and(|by| !matches!(by, ipam::Holder::ExternalDevice(_)))
    }

    /// Claims an address that was asked for by name.
    pub(crate) fn claim(&mut self, network: &Network, address: IpAddr) -> Result<ipam::Claim, Error> {
        self.plan.claim(&network.name, address).map_err(|error| {
            // Networks of one LAN share its claims, and nobody tells for which of them another host has one.
            let elsewhere = self.of_others.get(&schema::claim_key(network, address)).is_some_and(|other| other.taken);
            match error {
                ipam::Error::InUse { .. } if elsewhere => {
                    let name = &network.name;
                    Error::Conflict(
                        ErrorCode::AddressInUse,
                        format!("network {name}: address {address} is already in use on another host"),
                    )
                }
                error => Error::ipam(&network.name)(error),
            }
        })
    }

    /// Releases an address of a network in the plan.
    pub(crate) fn release(&mut self, network: &Network, address: IpAddr) {
        if let Err(error) = self.plan.release(&network.name, address) {
            tracing::error!(network = %network.name, %address, %error, "failed to release IP address");
        }
        // Another host may have it by now.
        if let Some(other) = self.of_others.get_mut(&schema::claim_key(network, address)) {
            other.taken = other.taken || self.plan.claim_recorded(&other.network, other.address).is_ok();
        }
    }

    /// Takes an endpoint's addresses in the plan, whosever they seem to be: the store is to decide.
    pub(crate) fn occupy(&mut self, network: &Network, endpoint: &Endpoint) {
        for address in endpoint.ep_iface.addresses() {
            if let Some(other) = self.of_others.get_mut(&schema::claim_key(network, address.addr()))
                && std::mem::replace(&mut other.taken, false)
                && let Err(error) = self.plan.release(&other.network, other.address)
            {
                // The claim may have been taken for another network of the same LAN.
                tracing::error!(%address, %error, "failed to release IP address from its previous network");
            }
            if let Err(error) = self.plan.replay(&network.name, address.addr()) {
                tracing::warn!(%address, %error, "failed to restore IP allocation");
            }
        }
    }

    /// Whether another host has the claim of this key.
    pub(crate) fn is_others(&self, key: &str) -> bool {
        self.of_others.contains_key(key)
    }

    /// The keys of other hosts' claims.
    pub(crate) fn others_claims(&self) -> impl Iterator<Item = &String> {
        self.of_others.keys()
    }

    /// Those of a network.
    pub(crate) fn others_claims_of(&self, network: &Name) -> Vec<String> {
        let of_it = self.of_others.iter().filter(|(_, claim)| claim.network == *network);
        of_it.map(|(key, _)| key.clone()).collect()
    }

    /// Notes that another host has claimed an address.
    pub(crate) fn note_others_claim(&mut self, key: &str, network: &Name, address: IpAddr) {
        if !self.of_others.contains_key(key) {
            let taken = self.plan.claim_recorded(network, address).is_ok();
            self.of_others.insert(key.to_owned(), OthersClaim { network: network.clone(), address, taken });
        }
    }

    /// Notes that another host has let an address go.
    pub(crate) fn forget_others_claim(&mut self, key: &str) {
        if let Some(OthersClaim { network, address, taken: true }) = self.of_others.remove(key)
            && let Err(error) = self.plan.release(&network, address)
        {
            tracing::debug!(%network, %address, %error, "failed to release another host's IP allocation");
        }
    }

    /// The claim of this key is this host's own, which has the address in the plan already.
    pub(crate) fn note_own_claim(&mut self, key: &str) {
        if self.of_others.get(key).is_some_and(|other| !other.taken) {
            self.of_others.remove(key);
        }
    }

    /// Returns the IP address allocator.
    pub(crate) fn plan(&self) -> &AddressSpace<Name> {
        &self.plan
    }

    pub(crate) fn plan_mut(&mut self) -> &mut AddressSpace<Name> {
        &mut self.plan
    }

    /// Returns the store revision of the `address-space/` key, if it exists.
    pub(crate) fn revision(&self) -> Option<u64> {
        self.revision
    }

    pub(crate) fn set_revision(&mut self, revision: Option<u64>) {
        self.revision = revision;
    }

    pub(crate) fn outsiders(&self) -> &Outsiders {
        &self.outsiders
    }

    /// Returns the addresses that a runtime has reserved and no endpoint uses, by claim key.
    pub(crate) fn reserved(&self) -> &BTreeMap<String, ReservedAddress> {
        &self.reserved
    }

    pub(crate) fn reserve(&mut self, key: String, reservation: ReservedAddress) {
        self.reserved.insert(key, reservation);
    }

    pub(crate) fn reservation_mut(&mut self, key: &str) -> Option<&mut ReservedAddress> {
        self.reserved.get_mut(key)
    }

    pub(crate) fn unreserve(&mut self, key: &str) {
        self.reserved.remove(key);
    }
}
