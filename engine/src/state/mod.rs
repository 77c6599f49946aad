//! The engine's memory: the store's records, indexed, and the address plan made of them. Every method
//! is quick and does no I/O; the lock around it is never held across a call to the kernel or the store.

pub(crate) mod address_plan;
pub(crate) mod addresses;
pub(crate) mod advertised;
pub(crate) mod apply;
pub(crate) mod changes;
pub(crate) mod egress;
pub(crate) mod endpoints;
pub(crate) mod engine_networks;
pub(crate) mod engines;
pub(crate) mod followed;
pub(crate) mod former;
pub(crate) mod hosts;
pub(crate) mod in_use;
pub(crate) mod kept_free;
pub(crate) mod lazy_entries;
pub(crate) mod leases;
pub(crate) mod needed;
pub(crate) mod network_record;
pub(crate) mod networks;
pub(crate) mod outbox;
pub(crate) mod outsiders;
pub(crate) mod overlay_namespaces;
pub(crate) mod phase;
pub(crate) mod pools;
pub(crate) mod quarantine;
pub(crate) mod remote;
pub(crate) mod request;
pub(crate) mod reserved_addresses;
pub(crate) mod returning;
pub(crate) mod reuse;
pub(crate) mod sandboxes;
pub(crate) mod sync;
pub(crate) mod unknown_links;

use crate::state::addresses::Addresses;
use crate::state::endpoints::LocalEndpoints;
use crate::state::engines::EngineObjects;
use crate::state::former::FormerEndpoints;
use crate::state::hosts::HostState;
use crate::state::networks::KnownNetworks;
use crate::state::outbox::Outbox;
use crate::state::overlay_namespaces::OverlayNamespaces;
use crate::state::phase::Phase;
use crate::state::quarantine::Quarantine;
use crate::state::remote::RemoteEndpoints;
use crate::state::reserved_addresses::ReservedAddress;
use crate::state::sandboxes::Sandboxes;
use crate::state::sync::SyncState;
use crate::state::unknown_links::UnknownLinks;
use crate::{Error, ObjectKind, reference};
use ipam::Family;
use model::{Endpoint, EndpointId, HostId, LinkName, Network, NetworkId, ProvisionedLink, Sandbox, Timestamp, Vni};
use std::collections::BTreeMap;
use std::net::IpAddr;

#[derive(Debug, Clone, Default)]
pub(crate) struct State {
    /// This host's identifier and name.
    pub(crate) this_host: Option<(HostId, String)>,
    pub(crate) networks: KnownNetworks,
    /// This host's endpoints.
    pub(crate) endpoints: LocalEndpoints,
    pub(crate) remote: RemoteEndpoints,
    /// The hosts that share the store, this one too.
    pub(crate) hosts: BTreeMap<HostId, HostState>,
    pub(crate) addresses: Addresses,
    pub(crate) former: FormerEndpoints,
    /// The links that were made to be parents.
    pub(crate) parents: BTreeMap<LinkName, ProvisionedLink>,
    /// The overlays whose namespaces stand here.
    pub(crate) overlay_namespaces: OverlayNamespaces,
    pub(crate) sandboxes: Sandboxes,
    /// What the shared store has not received yet.
    pub(crate) outbox: Outbox,
    pub(crate) sync: SyncState,
    pub(crate) engines: EngineObjects,
    pub(crate) unknown_links: UnknownLinks,
    pub(crate) quarantine: Quarantine,
}

impl State {
    /// Returns whether an endpoint that is not loaded may be missing only because a record is invalid.
    pub(crate) fn may_be_skipped(&self, network: &NetworkId, endpoint: &EndpointId) -> bool {
        self.quarantine.mentions(endpoint.as_str()) || self.quarantine.mentions(network.as_str())
    }

    /// Adds a network and its pools. On an error nothing is added.
    pub(crate) fn add_network(&mut self, network: &Network, phase: Phase) -> Result<(), Error> {
        self.addresses
            .plan
            .add_network(network.name.clone(), &crate::state::pools::pools(network))
            .map_err(Error::ipam(&network.name))?;
        self.networks.insert(network.clone(), phase);
        self.refresh_outsiders();
        Ok(())
    }

    /// Claims the host's own addresses on a network, for its record.
    pub(crate) fn claim_shim(&mut self, network: &mut Network) -> Result<(), Error> {
        for (family, wanted) in [(Family::V4, network.ipv4()), (Family::V6, network.ipv6())] {
            if wanted {
                let claimed = self.addresses.plan.claim_dynamic(&network.name, family);
                network.host_access_addresses.push(claimed.map_err(Error::ipam(&network.name))?.address);
                self.networks
                    .get_mut(&network.id)
                    .into_iter()
                    .for_each(|known| known.host_access_addresses.clone_from(&network.host_access_addresses));
            }
        }
        Ok(())
    }

    /// Forgets a network that has no endpoints.
    pub(crate) fn forget_network(&mut self, network: &Network) {
        for address in &network.host_access_addresses {
            if let Err(error) = self.addresses.plan.release(&network.name, *address) {
                tracing::error!(network = %network.name, %error, "failed to release the host access address");
            }
        }
        let on_it = self.addresses.others_claims_of(&network.name);
        on_it.iter().for_each(|key| self.addresses.forget_others_claim(key));
        let reserved = self.addresses.reserved.values().filter(|claim| claim.network == network.id);
        let reserved: Vec<IpAddr> = reserved.map(|claim| claim.address).collect();
        reserved.into_iter().for_each(|address| self.addresses.release(network, address));
        self.remote.forget_network(&network.id);
        self.former.forget_network(&network.id);
        if let Err(error) = self.addresses.plan.remove_network(&network.name) {
            tracing::error!(network = %network.name, %error, "failed to remove the network's address pools");
        }
        let written = self.networks.remove(&network.id).unwrap_or_default();
        for key in on_it {
            // Another network of the same LAN may have an endpoint with the address.
            let other = crate::records::claimed(&key, self.networks.values());
            if let Some((name, address)) = other.map(|(other, address)| (other.name.clone(), address)) {
                self.addresses.note_others_claim(&key, &name, address);
            }
        }
        self.addresses.shims.remove(&network.id);
        if self.sync.shared {
            self.sync.tombstones.insert(network.id.clone(), self.sync.seen.max(written));
        }
    }

    /// The endpoints of this host that have an address of a network, be it by another network of the same LAN.
    pub(crate) fn holders(&self, network: &Network, address: IpAddr) -> Vec<Endpoint> {
        let key = crate::records::claim_key(network, address);
        let has = |e: &&Endpoint| {
            let own = self.networks.get(&e.network);
            let claimed = |own: &Network| crate::records::claim_key(own, address) == key;
            e.ep_iface.addresses().any(|a| a.addr() == address) && own.is_some_and(claimed)
        };
        self.endpoints.values().filter(has).cloned().collect()
    }

    /// Adds an endpoint whose addresses are claimed.
    pub(crate) fn add_endpoint(&mut self, endpoint: &Endpoint, phase: Phase) {
        let mut endpoint = endpoint.clone();
        if let Some(attachment) = self.engines.handoff.get(&endpoint.id).and_then(|h| h.attachment.clone()) {
            endpoint.attachment = attachment;
        }
        self.endpoints.insert(endpoint, phase);
    }

    /// Forgets an endpoint and releases its addresses.
    pub(crate) fn forget_endpoint(&mut self, network: &Network, endpoint: &Endpoint) {
        if self.forget_link(endpoint) {
            self.release_addresses(network, endpoint);
        }
    }

    pub(crate) fn release_addresses(&mut self, network: &Network, endpoint: &Endpoint) {
        for address in endpoint.ep_iface.addresses() {
            self.release_claim(&network.id, address.addr(), endpoint.fixed);
        }
    }

    /// Releases a network's address in the address plan. A network that is gone has none there any more. `fixed`: it
    /// was asked for by name, and may be again.
    pub(crate) fn release_claim(&mut self, network: &NetworkId, address: IpAddr, fixed: bool) {
        let Self { networks, addresses, .. } = self;
        if let Some(network) = networks.get(network) {
            addresses.release(network, address);
            if fixed {
                addresses.plan.deprioritize(&network.name, address);
            }
        }
    }

    /// Takes over a claim that the store has for this host, at the start.
    pub(crate) fn load_claim(&mut self, key: &str, revision: u64, since: Timestamp) {
        let found =
            crate::records::claimed(key, self.networks.values()).map(|(network, address)| (network.clone(), address));
        let Some((network, address)) = found else { return };
        match self.addresses.plan.replay(&network.name, address) {
            Ok(_) => {
                self.addresses.reserved.insert(
                    key.into(),
                    ReservedAddress { network: network.id, address, revision, since, fixed: false, called: None },
                );
            }
            Err(error) => tracing::error!(key, %error, "failed to load IP allocation"),
        }
    }

    /// An address that stands alone, for a network that asks for it. Several networks of one LAN share its claim, and
    /// at the start nobody tells for which of them an engine had asked: here it becomes this one's.
    pub(crate) fn reserved_for(&mut self, network: &NetworkId, key: &str) -> Option<&mut ReservedAddress> {
        let claim = self.addresses.reserved.get_mut(key)?;
        if claim.network != *network {
            let earlier = self
                .networks
                .get(&claim.network)
                .map(|earlier| self.addresses.plan.release(&earlier.name, claim.address));
            let now = self.networks.get(network).map(|now| self.addresses.plan.replay(&now.name, claim.address));
            tracing::debug!(key, ?earlier, ?now, "moving IP allocation to another network on the same LAN");
            claim.network = network.clone();
        }
        Some(claim)
    }

    /// Forgets an endpoint whose addresses stand alone again.
    pub(crate) fn forget_returned(&mut self, network: &Network, endpoint: &Endpoint, revision: u64, since: Timestamp) {
        if !self.forget_link(endpoint) {
            return;
        }
        for address in endpoint.ep_iface.addresses().map(|a| a.addr()) {
            let (key, fixed) = (crate::records::claim_key(network, address), endpoint.fixed);
            let network = network.id.clone();
            let claim = ReservedAddress { network, address, revision, since, fixed, called: None };
            self.addresses.reserved.insert(key, claim);
        }
    }

    /// Forgets an endpoint; its addresses stay claimed. False if it was not known.
    pub(crate) fn forget_link(&mut self, endpoint: &Endpoint) -> bool {
        // As it is known: where its link is may have changed.
        let Some(endpoint) = self.endpoints.remove(&endpoint.id) else { return false };
        let endpoint = &endpoint;
        for address in &endpoint.egress {
            crate::state::egress::release(&mut self.addresses.egress, *address);
        }
        self.outbox.forget_successor(&endpoint.id);
        true
    }

    /// Where packets for an endpoint of another host are sent: that host's address on the underlay, as it is now. The
    /// endpoint's own record may have an earlier one.
    pub(crate) fn vtep_of(&self, endpoint: &Endpoint) -> Option<IpAddr> {
        let registered = self.hosts.get(&endpoint.host).map(|h| h.host.vtep).filter(|vtep| !vtep.is_unspecified());
        registered.or(endpoint.locator)
    }

    /// The lowest VNI from this one on that no network has.
    pub(crate) fn free_vni(&self, first: Vni) -> Option<Vni> {
        let mut taken = self.unknown_links.vnis.clone();
        taken.extend(self.networks.values().filter_map(|n| n.vni));
        let mut next = Some(first);
        while let Some(vni) = next.filter(|vni| taken.contains(vni)) {
            next = vni.next();
        }
        next
    }

    /// The networks that nobody is making or removing.
    pub(crate) fn ready_networks(&self) -> impl Iterator<Item = &Network> {
        self.networks.values().filter(|n| self.networks.is_ready(&n.id))
    }

    /// Whether a network is being removed. One that has endpoints here is only being asked about: it stays.
    pub(crate) fn is_being_removed(&self, network: &NetworkId) -> bool {
        !self.networks.is_ready(network) && self.endpoints.on(network).is_empty()
    }

    /// A network by its name or identifier.
    pub(crate) fn network(&self, reference: &str) -> Result<&Network, Error> {
        if let Some(network) = self.networks.named(reference).filter(|n| self.networks.is_ready(&n.id)) {
            return Ok(network);
        }
        let all = self.ready_networks().map(|n| (n.id.as_str(), n.name.as_str(), n));
        reference::find(ObjectKind::Network, reference, all, "; hint: list networks with `trunkline network ls`")
    }

    /// A sandbox by its name or identifier.
    pub(crate) fn sandbox(&self, reference: &str) -> Result<&Sandbox, Error> {
        let all = self.sandboxes.ready().map(|s| (s.id.as_str(), s.name.as_str(), s));
        reference::find(
            ObjectKind::Sandbox,
            reference,
            all,
            "; hint: list sandboxes with `trunkline ps -a`; use docker or podman to manage their containers",
        )
    }

    /// The provisioned links that nothing needs once `leaving` is gone, the topmost first.
    pub(crate) fn unneeded_parents(&self, leaving: &Network) -> Vec<ProvisionedLink> {
        let mut unneeded: Vec<ProvisionedLink> = Vec::new();
        let mut next = leaving.parent.as_ref().filter(|_| !self.quarantine.may_need_parents(&self.networks));
        while let Some(record) = next.and_then(|name| self.parents.get(name)) {
            let used = self.networks.values().any(|n| n.id != leaving.id && n.parent.as_ref() == Some(&record.name));
            let gone = |r: &ProvisionedLink| unneeded.iter().any(|u| u.name == r.name);
            let stacked = self.parents.values().any(|r| r.lower() == Some(&record.name) && !gone(r));
            if used || stacked {
                break;
            }
            unneeded.push(record.clone());
            next = record.lower();
        }
        unneeded
    }
}
