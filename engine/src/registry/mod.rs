//! The engine's memory: the store's records, indexed, and the address plan made of them. Every method
//! is quick and does no I/O; the lock around it is never held across a call to the kernel or the store.

pub(crate) mod address_space;
mod addresses;
pub(crate) mod allocate;
pub(crate) mod apply;
mod apply_hosts;
pub(crate) mod change;
mod endpoints;
pub(crate) mod excluded_addresses;
pub(crate) mod hosts;
pub(crate) mod in_use;
pub(crate) mod learned_subnets;
pub(crate) mod needed_networks;
pub(crate) mod network_record;
mod networks;
pub(crate) mod orphans;
pub(crate) mod outbox;
pub(crate) mod phase;
pub(crate) mod pools;
mod previous_assignments;
pub(crate) mod quarantine;
mod remote;
pub(crate) mod request;
pub(crate) mod reserved_addresses;
pub(crate) mod reuse;
pub(crate) mod runtime_networks;
mod runtimes;
mod sandboxes;
pub(crate) mod sticky;
mod sync;
pub(crate) mod watch_scope;

use crate::registry::addresses::Addresses;
use crate::registry::change::{Change, ChangeFeed};
use crate::registry::endpoints::LocalEndpoints;
use crate::registry::excluded_addresses::{Outsiders, probed_lan};
use crate::registry::hosts::HostState;
use crate::registry::networks::KnownNetworks;
use crate::registry::orphans::UnknownLinks;
use crate::registry::outbox::Outbox;
use crate::registry::phase::Phase;
use crate::registry::previous_assignments::FormerEndpoints;
use crate::registry::quarantine::Quarantine;
use crate::registry::remote::RemoteEndpoints;
use crate::registry::reserved_addresses::ReservedAddress;
use crate::registry::runtimes::RuntimeObjects;
use crate::registry::sandboxes::Sandboxes;
use crate::registry::sync::SyncState;
use crate::this_host::ThisHost;
use crate::{Error, ObjectKind, reference, schema};
use ipam::{ExternalDevice, Family};
use model::{Endpoint, EndpointId, HostId, LinkName, Network, NetworkId, ProvisionedLink, Sandbox, Timestamp, Vni};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

#[derive(Debug, Clone, Default)]
pub(crate) struct Registry {
    /// This host's identifier and name.
    this_host: Option<(HostId, String)>,
    pub(crate) networks: KnownNetworks,
    /// This host's endpoints.
    pub(crate) endpoints: LocalEndpoints,
    pub(crate) remote: RemoteEndpoints,
    /// The hosts that share the store, this one too.
    hosts: BTreeMap<HostId, HostState>,
    pub(crate) addresses: Addresses,
    pub(crate) former: FormerEndpoints,
    /// The links that were made to be parents.
    parents: BTreeMap<LinkName, ProvisionedLink>,
    pub(crate) sandboxes: Sandboxes,
    /// What the shared store has not received yet.
    pub(crate) outbox: Outbox,
    pub(crate) sync: SyncState,
    pub(crate) runtimes: RuntimeObjects,
    pub(crate) unknown_links: UnknownLinks,
    pub(crate) quarantine: Quarantine,
    changes: Arc<ChangeFeed>,
}

impl Registry {
    /// Creates an empty registry that publishes to `changes` and does not allocate the addresses of `services`.
    pub(crate) fn new(host: &ThisHost, services: Vec<(IpAddr, String)>, changes: &Arc<ChangeFeed>) -> Self {
        Self {
            this_host: Some((host.id.clone(), host.name.clone())),
            endpoints: LocalEndpoints::new(Arc::clone(changes)),
            remote: RemoteEndpoints::new(Arc::clone(changes)),
            addresses: Addresses::beside(Outsiders { services, ..Outsiders::default() }),
            changes: Arc::clone(changes),
            ..Self::default()
        }
    }

    pub(crate) fn hosts(&self) -> &BTreeMap<HostId, HostState> {
        &self.hosts
    }

    pub(crate) fn put_host(&mut self, host: HostState) {
        self.hosts.insert(host.host.id.clone(), host);
    }

    pub(crate) fn remove_host(&mut self, id: &HostId) {
        self.hosts.remove(id);
    }

    /// Marks a host as failed or recovered, and returns whether that is a change. A registered host cannot fail.
    pub(crate) fn set_host_failed(&mut self, id: &HostId, failed: bool) -> bool {
        let applies = |host: &&mut HostState| host.withdrawn != failed && (!failed || host.missing_since.is_some());
        let Some(host) = self.hosts.get_mut(id).filter(applies) else { return false };
        host.withdrawn = failed;
        self.changes.publish(Change::Host(id.clone()));
        true
    }

    pub(crate) fn parents(&self) -> &BTreeMap<LinkName, ProvisionedLink> {
        &self.parents
    }

    pub(crate) fn add_parents(&mut self, links: &[ProvisionedLink]) {
        self.parents.extend(links.iter().map(|link| (link.name.clone(), link.clone())));
    }

    pub(crate) fn remove_parents(&mut self, links: &[ProvisionedLink]) {
        self.parents.retain(|name, _| links.iter().all(|link| link.name != *name));
    }

    /// Returns copies of a local endpoint and its network.
    pub(crate) fn endpoint_with_network(&self, id: &EndpointId) -> Option<(Network, Endpoint)> {
        let endpoint = self.endpoints.get(id)?;
        Some((self.networks.get(&endpoint.network)?.clone(), endpoint.clone()))
    }

    /// Returns copies of the local endpoints on `network` that are not being created or removed.
    pub(crate) fn ready_endpoints(&self, network: &NetworkId) -> Vec<Endpoint> {
        self.endpoints.on(network).into_iter().filter(|e| !self.endpoints.is_changing(&e.id)).cloned().collect()
    }

    /// Excludes this host's addresses (with their interface names) and its gateways from allocation.
    pub(crate) fn set_host_addresses(&mut self, local: Vec<(String, IpAddr)>, routers: Vec<IpAddr>) {
        (self.addresses.outsiders.own, self.addresses.outsiders.routers) = (local, routers);
        self.refresh_outsiders();
    }

    /// Returns whether an endpoint that is not loaded may be missing only because a record is invalid.
    pub(crate) fn may_be_skipped(&self, network: &NetworkId, endpoint: &EndpointId) -> bool {
        self.quarantine.mentions(endpoint.as_str()) || self.quarantine.mentions(network.as_str())
    }

    /// Adds a network and its pools. On an error nothing is added.
    pub(crate) fn add_network(&mut self, network: &Network, phase: Phase) -> Result<(), Error> {
        self.addresses
            .plan
            .add_network(network.name.clone(), &pools::pools(network))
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
            let other = schema::claimed(&key, self.networks.values());
            if let Some((name, address)) = other.map(|(other, address)| (other.name.clone(), address)) {
                self.addresses.note_others_claim(&key, &name, address);
            }
        }
        if let revision @ 1.. = self.sync.seen.max(written) {
            self.sync.add_tombstone(&network.id, revision);
        }
        self.changes.publish(Change::NetworkRemoved(network.id.clone()));
    }

    /// The endpoints of this host that have an address of a network, be it by another network of the same LAN.
    pub(crate) fn holders(&self, network: &Network, address: IpAddr) -> Vec<Endpoint> {
        let key = schema::claim_key(network, address);
        let has = |e: &&Endpoint| {
            let own = self.networks.get(&e.network);
            let claimed = |own: &Network| schema::claim_key(own, address) == key;
            e.ep_iface.addresses().any(|a| a.addr() == address) && own.is_some_and(claimed)
        };
        self.endpoints.values().filter(has).cloned().collect()
    }

    /// Adds an endpoint whose addresses are claimed.
    pub(crate) fn add_endpoint(&mut self, endpoint: &Endpoint, phase: Phase) {
        let mut endpoint = endpoint.clone();
        if let Some(attachment) = self.runtimes.handoffs().get(&endpoint.id).and_then(|h| h.attachment.clone()) {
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
        let found = schema::claimed(key, self.networks.values()).map(|(network, address)| (network.clone(), address));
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
            let (key, fixed) = (schema::claim_key(network, address), endpoint.fixed);
            let network = network.id.clone();
            let claim = ReservedAddress { network, address, revision, since, fixed, called: None };
            self.addresses.reserved.insert(key, claim);
        }
    }

    /// Forgets an endpoint; its addresses stay claimed. False if it was not known.
    pub(crate) fn forget_link(&mut self, endpoint: &Endpoint) -> bool {
        let was_known = self.endpoints.remove(&endpoint.id).is_some();
        if was_known {
            self.outbox.forget_successor(&endpoint.id);
        }
        was_known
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

    /// Has the address plan follow what is known of outsiders, networks and hosts.
    pub(crate) fn refresh_outsiders(&mut self) {
        let mut all = ipam::ExternalDevices::new();
        let known = &self.addresses.outsiders;
        // A name server, or a store, may run in a container of ours: who asks for its address gets it.
        let mut keep = |address: IpAddr, who: &str| {
            all.insert((None, address), ExternalDevice { description: who.to_owned(), strict: false });
        };
        known.services.iter().for_each(|(address, who)| keep(*address, who));
        self.hosts.values().for_each(|host| keep(host.host.vtep, "assigned to another host in the cluster"));
        known.routers.iter().for_each(|address| keep(*address, "used by one of this host's gateways"));
        known.own.iter().for_each(|(_, address)| keep(*address, "assigned to this host"));
        for network in self.networks.values() {
            for (link, address) in self.own_addresses_on(network) {
                if let Some(subnet) = network.subnet_of(*address).filter(|_| !network.settings.driver.is_overlay()) {
                    let who = format!("assigned to this host on {link}");
                    all.insert((Some(subnet.plan.number), *address), ExternalDevice { description: who, strict: true });
                }
            }
        }
        for link in self.unknown_links.links.iter().filter(|link| link.way_out.is_empty()) {
            for address in link.addresses.iter().map(ipnet::IpNet::addr) {
                for subnet in self.networks.values().filter_map(|network| network.subnet_of(address)) {
                    let who = format!("assigned to {}, which is missing from the store", link.description);
                    all.insert((Some(subnet.plan.number), address), ExternalDevice { description: who, strict: true });
                }
            }
        }
        for ((plan, address), who) in &known.heard {
            all.insert((Some(*plan), *address), ExternalDevice { description: who.clone(), strict: true });
        }
        self.addresses.plan.set_external_devices(all);
    }

    /// This host's addresses that count on a network's LAN, with their links. Linux answers ARP on each link for the
    /// addresses of all links (ip-sysctl: arp_ignore), such as a service address on `lo`. The links of other networks
    /// may be on other LANs with the same subnet.
    pub(crate) fn own_addresses_on(&self, network: &Network) -> impl Iterator<Item = &(String, IpAddr)> {
        let is_parent = |of: &Network, link: &str| of.parent.as_ref().is_some_and(|parent| parent.as_str() == link);
        let is_anothers =
            move |link: &str| self.networks.values().any(|n| is_parent(n, link) || plan::host_access_name(n) == link);
        let inside = self.addresses.outsiders.own.iter().filter(|(_, address)| network.subnet_of(*address).is_some());
        inside.filter(move |(link, _)| is_parent(network, link) || probed_lan(network).is_some() && !is_anothers(link))
    }

    /// Notes who has an address on the LAN of a network's parent.
    pub(crate) fn note_outsider(&mut self, network: &Network, address: IpAddr, who: String) {
        if let Some(subnet) = network.subnet_of(address) {
            self.addresses.outsiders.heard.insert((subnet.plan.number, address), who);
            self.refresh_outsiders();
        }
    }

    /// Notes that nobody has it any more.
    pub(crate) fn forget_outsider(&mut self, network: &Network, address: IpAddr) {
        if let Some(subnet) = network.subnet_of(address) {
            self.addresses.outsiders.heard.remove(&(subnet.plan.number, address));
            self.refresh_outsiders();
        }
    }
}
