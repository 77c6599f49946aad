//! IP address allocation state for all networks.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipam::AddressSpace;
use model::{HostId, Name, Network};

use crate::registry::addresses::excluded_addresses::ExcludedAddresses;
use crate::{Error, schema};

/// Another host's claim of an address.
#[derive(Debug, Clone)]
struct RemoteClaim {
    network: Name,
    address: IpAddr,
    /// Whether the allocator holds the address for this claim. False until its previous local owner releases it.
    allocated: bool,
    /// The host whose ledger has the address, if that is known.
    host: Option<HostId>,
    revision: u64,
}

/// The IP address allocator, with remote claims and excluded addresses.
///
/// It counts an idle address of the ledger as free, so only [`crate::addresses::choice`] may pick dynamic addresses.
#[derive(Debug, Clone, Default)]
pub(crate) struct Addresses {
    pub(crate) allocator: AddressSpace<Name>,
    /// The revision of `address-space/`, at which a subnet was last allocated, if that key exists.
    pub(crate) revision: Option<u64>,
    /// Claims of other hosts, by store key.
    remote_claims: BTreeMap<String, RemoteClaim>,
    pub(crate) excluded: ExcludedAddresses,
}

impl Addresses {
    /// Creates an empty allocator that excludes the addresses of `services`.
    pub(crate) fn new(services: Vec<(IpAddr, String)>) -> Self {
        Self { excluded: ExcludedAddresses::new(services), ..Self::default() }
    }

    /// Returns whether `address` is allocated or reserved in `network`. Use by an external device does not count.
    pub(crate) fn has_claim(&self, network: &Network, address: IpAddr) -> bool {
        self.allocator
            .holder_for(&network.name, address)
            .is_some_and(|by| !matches!(by, ipam::Holder::ExternalDevice(_)))
    }

    /// Claims a static address. Fails if it is in use or outside the network's subnets.
    pub(crate) fn claim(&mut self, network: &Network, address: IpAddr) -> Result<ipam::Claim, Error> {
        self.allocator.claim(&network.name, address).map_err(|error| {
            // Networks on one LAN share claims, so the error cannot name the network that the other host uses.
            let elsewhere =
                self.remote_claims.get(&schema::claim_key(network, address)).is_some_and(|other| other.allocated);
            match error {
                ipam::Error::InUse { .. } if elsewhere => Error::claimed_elsewhere(network, address),
                error => Error::ipam(&network.name)(error),
            }
        })
    }

    /// Transfers a network's pools and claims to its new name. Fails if another network has that name.
    pub(crate) fn rename_network(&mut self, from: &Name, to: &Name) -> Result<(), Error> {
        self.allocator.rename_network(from, to.clone()).map_err(Error::ipam(from))?;
        let claims = self.remote_claims.values_mut().filter(|claim| claim.network == *from);
        for claim in claims {
            claim.network = to.clone();
        }
        Ok(())
    }

    /// Releases `address` in the allocator. Logs failures.
    pub(crate) fn release(&mut self, network: &Network, address: IpAddr) {
        if let Err(error) = self.allocator.release(&network.name, address) {
            tracing::error!(network = %network.name, %address, %error, "failed to release IP address");
        }

        // Keep the address allocated if another host has already claimed it.
        if let Some(other) = self.remote_claims.get_mut(&schema::claim_key(network, address))
            && !other.allocated
        {
            other.allocated = self.allocator.claim_recorded(&other.network, other.address).is_ok();
        }
    }

    /// Delays the reuse of a free address, for as long as possible if a container `is_expected` back.
    pub(crate) fn requeue(&mut self, network: &Network, address: IpAddr, is_expected: bool) {
        if is_expected {
            self.allocator.deprioritize(&network.name, address);
        } else {
            self.allocator.mark_released(&network.name, address);
        }
    }

    pub(crate) fn describe_remote_claim(&mut self, key: &str, host: Option<HostId>, revision: u64) {
        if let Some(claim) = self.remote_claims.get_mut(key) {
            claim.host = host;
            claim.revision = revision;
        }
    }

    /// Returns the other host whose ledger has the claim `key`.
    pub(crate) fn claimant(&self, key: &str) -> Option<&HostId> {
        self.remote_claims.get(key)?.host.as_ref()
    }

    /// Returns the revision of another host's claim, or 0 if it is unknown.
    pub(crate) fn remote_revision(&self, key: &str) -> u64 {
        self.remote_claims.get(key).map_or(0, |claim| claim.revision)
    }

    /// Returns the addresses under the key `prefix` that are in the ledgers of other hosts.
    pub(crate) fn remote_owners(&self, prefix: &str) -> impl Iterator<Item = (IpAddr, &HostId)> {
        let claims = self.remote_claims.range(prefix.to_owned()..).take_while(move |(key, _)| key.starts_with(prefix));
        claims.filter_map(|(_, claim)| Some((claim.address, claim.host.as_ref()?)))
    }

    /// Returns whether another host owns the claim at `key`.
    pub(crate) fn is_remote_claim(&self, key: &str) -> bool {
        self.remote_claims.contains_key(key)
    }

    /// Returns the store keys of other hosts' claims.
    pub(crate) fn remote_claims(&self) -> impl Iterator<Item = &String> {
        self.remote_claims.keys()
    }

    /// Returns the store keys of other hosts' claims on `network`.
    pub(crate) fn remote_claims_on(&self, network: &Name) -> Vec<String> {
        let claims = self.remote_claims.iter().filter(|(_, claim)| claim.network == *network);
        claims.map(|(key, _)| key.clone()).collect()
    }

    /// Records that another host has claimed `address`.
    pub(crate) fn add_remote_claim(&mut self, key: &str, network: &Name, address: IpAddr) {
        if !self.remote_claims.contains_key(key) {
            let allocated = self.allocator.claim_recorded(network, address).is_ok();
            self.remote_claims.insert(
                key.to_owned(),
                RemoteClaim { network: network.clone(), address, allocated, host: None, revision: 0 },
            );
        }
    }

    /// Removes another host's claim and releases its address.
    pub(crate) fn remove_remote_claim(&mut self, key: &str) {
        if let Some(RemoteClaim { network, address, allocated: true, .. }) = self.remote_claims.remove(key)
            && let Err(error) = self.allocator.release(&network, address)
        {
            tracing::debug!(%network, %address, %error, "failed to release another host's IP allocation");
        }
    }
}
