//! The engine's in-memory state: indexed store records and the IP address allocator.
//!
//! Nothing here performs I/O. Never hold the registry lock across a call to the kernel or the store.
//!
//! Start with [`Registry`]. Each of its fields is defined in this folder, even if only one topic writes it, and
//! [`change`] is the feed of their changes. Files such as [`trust`] and [`in_use`] answer questions about that state.

pub(crate) mod addresses;
pub(crate) mod announced;
pub(crate) mod change;
pub(crate) mod endpoints;
pub(crate) mod hint_index;
pub(crate) mod host_gateway;
pub(crate) mod host_state;
pub(crate) mod in_use;
pub(crate) mod index;
pub(crate) mod lineage;
pub(crate) mod liveness;
pub(crate) mod mirror;
pub(crate) mod networks;
pub(crate) mod orphaned_links;
pub(crate) mod pending_updates;
pub(crate) mod phase;
pub(crate) mod quarantine;
pub(crate) mod reference;
mod remote;
pub(crate) mod runtime_networks;
pub(crate) mod runtimes;
mod sandboxes;
pub(crate) mod sweep;
pub(crate) mod sync_state;
pub(crate) mod trust;
pub(crate) mod watch_set;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use ledger::{Effect, Input, Leases, Ledger, Place};
use model::{Endpoint, EndpointId, Host, HostId, LinkName, Network, NetworkId, Parent, ProvisionedLink, Sandbox, Vni};

use crate::registry::addresses::allocator::Addresses;
use crate::registry::addresses::contention::Contention;
use crate::registry::addresses::overlay_hosts::OverlayHosts;
use crate::registry::addresses::pools;
use crate::registry::announced::AnnouncedEndpoints;
use crate::registry::change::{Change, ChangeFeed};
use crate::registry::endpoints::LocalEndpoints;
use crate::registry::hint_index::Hints;
use crate::registry::host_state::HostState;
use crate::registry::index::Key;
use crate::registry::liveness::Lease;
use crate::registry::networks::KnownNetworks;
use crate::registry::orphaned_links::OrphanedLinks;
use crate::registry::pending_updates::PendingUpdates;
use crate::registry::phase::Phase;
use crate::registry::quarantine::Quarantine;
use crate::registry::remote::RemoteEndpoints;
use crate::registry::runtimes::RuntimeObjects;
use crate::registry::sandboxes::Sandboxes;
use crate::registry::sweep::SweepSchedule;
use crate::registry::sync_state::SyncState;
use crate::{Error, ObjectKind, schema, system};

/// The arguments with which to repeat the teardown of an endpoint.
#[derive(Debug, Clone)]
pub(crate) struct FailedTeardown {
    pub(crate) network: Network,
    pub(crate) endpoint: Endpoint,
    pub(crate) has_run: bool,
}

/// The networks, endpoints and hosts that this host knows. One lock guards them, so reservations are atomic.
#[derive(Debug, Clone, Default)]
pub(crate) struct Registry {
    /// This host's ID and name.
    pub(crate) this_host: Option<(HostId, String)>,
    pub(crate) networks: KnownNetworks,
    /// The updates that have not been applied to this host's kernel yet.
    pub(crate) updates: PendingUpdates,
    /// This host's endpoints.
    pub(crate) endpoints: LocalEndpoints,
    pub(crate) remote: RemoteEndpoints,
    pub(crate) announced: AnnouncedEndpoints,
    /// The hosts in the cluster, including this one.
    pub(crate) hosts: BTreeMap<HostId, HostState>,
    pub(crate) overlay_hosts: OverlayHosts,
    pub(crate) addresses: Addresses,
    pub(crate) contention: Contention,
    pub(crate) hints: Hints,
    /// The parent interfaces that Trunkline created.
    parents: BTreeMap<LinkName, ProvisionedLink>,
    /// The parents that this host has chosen, which take the place of those in the networks' records.
    local_parents: BTreeMap<NetworkId, Parent>,
    /// The networks whose parent was missing or down at startup, and until when attaches wait for it.
    pub(crate) late_parents: BTreeMap<NetworkId, Instant>,
    pub(crate) sandboxes: Sandboxes,
    /// The addresses that the store has granted to this host, and the containers that have had each address.
    ledger: Ledger,
    /// The DHCP leases that are over, and that the DHCP manager has yet to return to their servers.
    pub(crate) ended_leases: Vec<(Place, Leases)>,
    /// This host's endpoints that no longer exist, but may still have a record in the shared store.
    pub(crate) obsolete: BTreeMap<EndpointId, Endpoint>,
    /// The endpoints whose containers have stopped, but whose removal has failed.
    pub(crate) failed_teardowns: BTreeMap<EndpointId, FailedTeardown>,
    /// Whether startup has found all running containers, including those whose records are lost.
    pub(crate) is_recovered: bool,
    /// Another running host that has replaced this one's registration, because it has the same ID.
    pub(crate) twin: Option<Host>,
    pub(crate) sync: SyncState,
    pub(crate) sweeps: SweepSchedule,
    pub(crate) runtimes: RuntimeObjects,
    pub(crate) orphans: OrphanedLinks,
    pub(crate) quarantine: Quarantine,
    pub(crate) changes: Arc<ChangeFeed>,
}

impl Registry {
    /// Creates an empty registry that publishes to `changes` and does not allocate the addresses of `services`.
    pub(crate) fn new(this_host: (HostId, String), services: Vec<(IpAddr, String)>, changes: &Arc<ChangeFeed>) -> Self {
        Self {
            this_host: Some(this_host),
            endpoints: LocalEndpoints::new(Arc::clone(changes)),
            remote: RemoteEndpoints::new(Arc::clone(changes)),
            announced: AnnouncedEndpoints::new(Arc::clone(changes)),
            addresses: Addresses::new(services),
            changes: Arc::clone(changes),
            ..Self::default()
        }
    }

    pub(crate) fn put_host(&mut self, host: HostState) {
        self.hosts.insert(host.host.id.clone(), host);
    }

    /// Updates the liveness of a host from new evidence. Returns whether the host has failed or recovered just now.
    pub(crate) fn judge_host(&mut self, id: &HostId, lease: Lease, responds: Option<bool>) -> bool {
        let Some(host) = self.hosts.get_mut(id) else { return false };
        let had_failed = host.has_failed();
        host.liveness = host.liveness.judge(lease, responds);
        if host.has_failed() == had_failed {
            return false;
        }

        self.changes.publish(Change::Host(id.clone()));
        true
    }

    /// Returns whether a host was shut down cleanly, and no local container shares a network with those that it ran.
    /// A client that fell silent without containers, such as a sleeping laptop, counts too.
    pub(crate) fn is_stopped(&self, known: &HostState) -> bool {
        let Some(shutdown) = &known.host.shutdown else {
            return known.is_idle == Some(true) && known.liveness.is_down();
        };
        known.missing_since.is_some() && shutdown.networks.iter().all(|network| self.endpoints.count_on(network) == 0)
    }

    pub(crate) fn parents(&self) -> &BTreeMap<LinkName, ProvisionedLink> {
        &self.parents
    }

    /// Returns the managed link named `top`, if there is one, followed by the managed links below it.
    pub(crate) fn parent_chain(&self, top: Option<&LinkName>) -> impl Iterator<Item = &ProvisionedLink> + use<'_> {
        std::iter::successors(top.and_then(|name| self.parents.get(name)), |link| self.parents.get(link.lower()?))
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

    /// Like [`Self::endpoint_with_network`], but skips endpoints that are being created or removed.
    pub(crate) fn committed_endpoint(&self, id: &EndpointId) -> Option<(Network, Endpoint)> {
        if self.endpoints.is_changing(id) {
            return None;
        }
        self.endpoint_with_network(id)
    }

    /// Returns copies of the local endpoints on `network` that are not being created or removed.
    pub(crate) fn ready_endpoints(&self, network: &NetworkId) -> Vec<Endpoint> {
        self.endpoints.on(network).into_iter().filter(|e| !self.endpoints.is_changing(&e.id)).cloned().collect()
    }

    /// Returns this host's addresses on a ready overlay with host access. They are empty for any other network.
    pub(crate) fn host_addresses(&self, network: &NetworkId) -> &[IpAddr] {
        match self.networks.get(network) {
            Some(known) if self.networks.is_ready(network) => self.overlay_hosts.local(known),
            _ => &[],
        }
    }

    /// Returns whether this host has an endpoint on `network`, or is itself attached to that overlay.
    pub(crate) fn is_on(&self, network: &NetworkId) -> bool {
        self.endpoints.count_on(network) > 0 || !self.host_addresses(network).is_empty()
    }

    /// Excludes this host's addresses (with their interface names) and its gateways from allocation.
    pub(crate) fn exclude_host_and_routers(&mut self, local: Vec<(String, IpAddr)>, routers: Vec<IpAddr>) {
        self.addresses.excluded.exclude_host_and_routers(local, routers);
        self.refresh_exclusions();
    }

    /// Returns whether an endpoint that is not loaded may be missing only because a record is invalid.
    pub(crate) fn may_be_skipped(&self, network: &NetworkId, endpoint: &EndpointId) -> bool {
        self.quarantine.mentions(endpoint.as_str()) || self.quarantine.mentions(network.as_str())
    }

    /// Adds a network and its pools. On an error nothing is added.
    pub(crate) fn add_network(&mut self, network: &Network, phase: Phase) -> Result<(), Error> {
        self.addresses
            .allocator
            .add_network(network.name.clone(), &pools::pools(network))
            .map_err(Error::ipam(&network.name))?;

        let mut network = network.clone();
        if let Some(parent) = self.local_parents.get(&network.id) {
            network.parent = parent.name().cloned();
        }
        lineage::requeue_remembered(self, &network);
        self.networks.insert(network, phase);
        self.refresh_exclusions();
        Ok(())
    }

    /// Removes a network that has no local endpoints, releases its addresses and leaves a tombstone.
    pub(crate) fn remove_network(&mut self, network: &Network) {
        let claim_keys = self.addresses.remote_claims_on(&network.name);
        for key in &claim_keys {
            self.addresses.remove_remote_claim(key);
        }
        self.discard_addresses(&network.id);
        self.obsolete.retain(|_, endpoint| endpoint.network != network.id);

        self.remote.remove_network(&network.id);
        self.overlay_hosts.remove_network(&network.id, &self.changes);
        self.hints.remove_network(&network.id);
        if let Err(error) = self.addresses.allocator.remove_network(&network.name) {
            tracing::error!(network = %network.name, %error, "failed to remove the network's address pools");
        }
        let written = self.networks.remove(&network.id).unwrap_or_default();

        for key in claim_keys {
            // Another network of the same LAN may have an endpoint with the address.
            if let Some((other, address)) = schema::claimed(&key, self.networks.values()) {
                self.addresses.add_remote_claim(&key, &other.name, address);
            }
        }

        if self.sync.revision.max(written) > 0 {
            self.sync.tombstones.insert(network.id.clone());
        }
        self.changes.publish(Change::NetworkRemoved(network.id.clone()));
    }

    /// Returns the local endpoints that use `address` on `network` or on another network of the same LAN.
    pub(crate) fn holders(&self, network: &Network, address: IpAddr) -> Vec<Endpoint> {
        let key = schema::claim_key(network, address);
        self.endpoints
            .with(Key::Address(address))
            .filter(|endpoint| {
                self.networks.get(&endpoint.network).is_some_and(|own| schema::claim_key(own, address) == key)
            })
            .cloned()
            .collect()
    }

    /// Adds an endpoint whose addresses are claimed.
    pub(crate) fn add_endpoint(&mut self, endpoint: &Endpoint, phase: Phase) {
        let mut endpoint = endpoint.clone();
        if let Some(attachment) = self.runtimes.handoffs.get(&endpoint.id).and_then(|h| h.attachment.clone()) {
            endpoint.attachment = attachment;
        }
        self.endpoints.insert(endpoint, phase);
    }

    /// Returns the parent that this host has chosen for `network`, if any.
    pub(crate) fn local_parent(&self, network: &NetworkId) -> Option<&Parent> {
        self.local_parents.get(network)
    }

    /// Returns the definition of the parent that this host uses for `network`.
    pub(crate) fn current_parent(&self, network: &Network) -> Parent {
        self.local_parent(&network.id).cloned().unwrap_or_else(|| network.requested_parent())
    }

    /// Sets the parent that this host uses for `network`, which need not be loaded yet.
    pub(crate) fn set_local_parent(&mut self, network: &NetworkId, parent: Parent) {
        if let Some(known) = self.networks.get_mut(network) {
            known.parent = parent.name().cloned();
            self.refresh_exclusions();
        }
        self.local_parents.insert(network.clone(), parent);
    }

    pub(crate) fn remove_local_parent(&mut self, network: &NetworkId) {
        self.local_parents.remove(network);
    }

    /// Returns the parent for the shared record of `network`, from which other hosts must not get this host's choice.
    pub(crate) fn shared_parent(&self, network: &Network) -> Option<LinkName> {
        let requested = network.requested_parent();
        if self.local_parents.contains_key(&network.id) && !requested.is_auto() {
            return requested.name().cloned();
        }
        network.parent.clone()
    }

    /// Removes an endpoint, and leaves its addresses to the ledger.
    pub(crate) fn remove_endpoint(&mut self, id: &EndpointId) {
        self.endpoints.remove(id);
        for key in self.claims_of(id) {
            self.update_ledger(Input::Detached(key));
        }
    }

    /// Returns the keys of the claims that a local endpoint uses.
    pub(crate) fn claims_of(&self, id: &EndpointId) -> Vec<String> {
        self.ledger.used_by(id).map(|slot| slot.place.key.clone()).collect()
    }

    /// Ends the offers on `network`, and stops keeping its addresses.
    pub(crate) fn discard_addresses(&mut self, network: &NetworkId) {
        let offered = self.ledger.unattached(network).filter(|slot| slot.offer.is_some());
        let keys: Vec<String> = offered.map(|slot| slot.place.key.clone()).collect();
        for key in keys {
            self.update_ledger(Input::Withdraw(key));
        }
        self.update_ledger(Input::EndReservations(network.clone()));
    }

    pub(crate) fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// Changes the ledger, keeps the allocator in step, and returns the effects that need a store.
    pub(crate) fn update_ledger(&mut self, input: Input) -> Vec<Effect> {
        let mut remaining = Vec::new();
        for effect in self.ledger.handle(system::uptime(), input) {
            match effect {
                Effect::Vacate(place) => {
                    let Some(network) = self.networks.get(&place.network) else { continue };
                    // The host can use an auxiliary address, which stays reserved.
                    if !network.subnets.iter().any(|subnet| subnet.aux.values().any(|aux| *aux == place.address)) {
                        self.addresses.release(network, place.address);
                    }
                }
                Effect::Requeue { place, is_expected } => {
                    let Some(network) = self.networks.get(&place.network) else { continue };
                    self.addresses.requeue(network, place.address, is_expected);
                }
                Effect::ReleaseLeases(place, leases) => self.ended_leases.push((place, *leases)),
                effect => remaining.push(effect),
            }
        }
        remaining
    }

    /// Returns the underlay address of a remote endpoint's host. Falls back to the locator, which may be stale.
    pub(crate) fn vtep_of(&self, endpoint: &Endpoint) -> Option<IpAddr> {
        let registered = self.hosts.get(&endpoint.host).map(|h| h.host.vtep).filter(|vtep| !vtep.is_unspecified());
        registered.or(endpoint.locator)
    }

    /// Returns the lowest unused VNI, starting at `first`.
    pub(crate) fn free_vni(&self, first: Vni) -> Option<Vni> {
        let mut taken = self.orphans.vnis().clone();
        taken.extend(self.networks.values().filter_map(|n| n.vni));

        let mut vni = first;
        while taken.contains(&vni) {
            vni = vni.next()?;
        }
        Some(vni)
    }

    /// Returns the networks that are not being created or removed.
    pub(crate) fn ready_networks(&self) -> impl Iterator<Item = &Network> {
        self.networks.values().filter(|n| self.networks.is_ready(&n.id))
    }

    /// Returns whether a network is being removed. Returns `false` if local endpoints will make the removal fail.
    pub(crate) fn is_being_removed(&self, network: &NetworkId) -> bool {
        !self.networks.is_ready(network) && self.endpoints.count_on(network) == 0
    }

    /// Looks up a ready network by name or ID.
    pub(crate) fn network(&self, reference: &str) -> Result<&Network, Error> {
        if let Some(network) = self.networks.named(reference).filter(|n| self.networks.is_ready(&n.id)) {
            return Ok(network);
        }

        let all = self.ready_networks().map(|n| (n.id.as_str(), n.name.as_str(), n));
        reference::find(ObjectKind::Network, reference, all, "; hint: list networks with `trunkline network ls`")
            .or_else(|error| self.network_by_docker_name(reference).ok_or(error))
    }

    /// Looks up the only ready network that Docker knows as `name`, or that had this generated name.
    fn network_by_docker_name(&self, name: &str) -> Option<&Network> {
        let mut matching = self
            .ready_networks()
            .filter(|network| self.runtimes.is_docker_name(network, name) && trust::is_accepted(self, network));
        let first = matching.next()?;
        if matching.next().is_some() { None } else { Some(first) }
    }

    /// Looks up a ready sandbox by name or ID.
    pub(crate) fn sandbox(&self, reference: &str) -> Result<&Sandbox, Error> {
        let all = self.sandboxes.ready().map(|s| (s.id.as_str(), s.name.as_str(), s));
        reference::find(
            ObjectKind::Sandbox,
            reference,
            all,
            "; hint: `trunkline ps -a` lists those of `trunkline run`; use docker or podman to manage theirs",
        )
    }

    /// Returns the managed parent interfaces that only `leaving` uses, lower devices first.
    pub(crate) fn unneeded_parents(&self, leaving: &Network) -> Vec<ProvisionedLink> {
        if self.quarantine.may_need_parents(&self.networks) {
            return Vec::new();
        }

        let mut unneeded: Vec<ProvisionedLink> = Vec::new();
        for record in self.parent_chain(leaving.parent.as_ref()) {
            let used = self.networks.values().any(|n| n.id != leaving.id && n.parent.as_ref() == Some(&record.name));
            let mut uppers = self.parents.values().filter(|upper| upper.lower() == Some(&record.name));
            let stacked = uppers.any(|upper| unneeded.iter().all(|link| link.name != upper.name));
            if used || stacked {
                break;
            }
            unneeded.insert(0, record.clone());
        }
        unneeded
    }

    /// Recomputes the addresses that the allocator must skip. Call this after hosts, networks or exclusions change.
    pub(crate) fn refresh_exclusions(&mut self) {
        let vteps = self.hosts.values().map(|state| state.host.vtep);
        let devices = self.addresses.excluded.external_devices(&self.networks, vteps, self.orphans.links());
        self.addresses.allocator.set_external_devices(devices);
    }

    /// Returns this host's addresses that would conflict on a network's LAN, with their interface names.
    pub(crate) fn host_addresses_on(&self, network: &Network) -> impl Iterator<Item = &(String, IpAddr)> {
        self.addresses.excluded.local_on(&self.networks, network)
    }

    /// Records which device uses each address on the network's LAN, or `None` for an address that is free again.
    ///
    /// This rebuilds the allocator's exclusions, so pass all changes in one call.
    pub(crate) fn update_external_devices(
        &mut self,
        network: &Network,
        changes: impl IntoIterator<Item = (IpAddr, Option<String>)>,
    ) {
        let mut is_changed = false;
        for (address, description) in changes {
            let Some(subnet) = network.subnet_of(address) else { continue };
            match description {
                Some(description) => self.addresses.excluded.add_device(subnet, address, description),
                None => self.addresses.excluded.remove_device(subnet, address),
            }
            is_changed = true;
        }

        if is_changed {
            self.refresh_exclusions();
        }
    }
}
