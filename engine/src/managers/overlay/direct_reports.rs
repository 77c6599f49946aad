//! Accepts the endpoints that other hosts report directly. A client of a managed cluster is not trusted, so a report
//! must not take an address from any other host.

use std::net::IpAddr;

use model::{EndpointId, HostId, Network, NetworkId};
use plan::Peer;
use plan::multicast::with_link_local;

use crate::context::Context;
use crate::managers::overlay::OverlayManager;
use crate::managers::overlay::tables::{self, PeerTables};
use crate::registry::Registry;
use crate::registry::addresses::overlay_hosts;
use crate::registry::announced::AnnouncedEndpoint;
use crate::schema::ownership;
use crate::{request, schema};

/// Maximum number of endpoints that are accepted from one host.
const MAX_ENDPOINTS_PER_HOST: usize = 1024;
/// Maximum number of IP addresses of one endpoint.
const MAX_ADDRESSES: usize = 16;

impl OverlayManager {
    /// Replaces what `host` has announced with those of `endpoints` that have no record and agree with the store.
    pub(crate) fn accept_announced(&self, cx: &Context, host: &HostId, mut endpoints: Vec<AnnouncedEndpoint>) {
        let is_outage = cx.records.outage().is_some();
        let tables = self.tables.lock();
        let mut registry = cx.registry.lock();

        endpoints.retain(|endpoint| !registry.remote.contains_key(&endpoint.id));
        endpoints.truncate(MAX_ENDPOINTS_PER_HOST);
        endpoints.retain(|endpoint| self.is_acceptable(&tables, &registry, host, endpoint, is_outage));
        let revision = registry.sync.revision.saturating_add(1);
        registry.announced.replace(host, endpoints, revision);
    }

    /// Returns the peer for the announced endpoint `id`, if there is one on `network`.
    pub(super) fn announced_peer(
        &self,
        registry: &Registry,
        network: &NetworkId,
        id: &EndpointId,
        revision: u64,
    ) -> Option<Peer> {
        let (host, endpoint) = registry.announced.get(id).filter(|(_, endpoint)| endpoint.network == *network)?;
        let network = registry.networks.get(network)?;
        let vtep = self.peer_address_of(registry, network, host)?;
        let peer = Peer { addresses: endpoint.addresses.clone(), mac: endpoint.mac, vtep, revision };
        Some(with_link_local(network, peer))
    }

    /// Returns the address to which this host sends the packets of `network` for `host`, unless that has failed.
    fn peer_address_of(&self, registry: &Registry, network: &Network, host: &HostId) -> Option<IpAddr> {
        let known = registry.hosts.get(host).filter(|known| !known.has_failed())?;
        self.underlay.peer_address(network, Some(host), known.host.vtep)
    }

    fn is_acceptable(
        &self,
        tables: &PeerTables,
        registry: &Registry,
        host: &HostId,
        endpoint: &AnnouncedEndpoint,
        is_outage: bool,
    ) -> bool {
        let AnnouncedEndpoint { id, network, addresses, mac } = endpoint;
        let Some(network) = registry.networks.get(network) else { return false };
        let Some(vtep) = self.peer_address_of(registry, network, host) else { return false };
        let is_own_id = id.is_on(host) && !overlay_hosts::is_peer_id(&network.id, id);
        let is_wanted = network.settings.driver.has_stored_peers() && registry.is_on(&network.id);
        if !is_own_id || !is_wanted || addresses.len() > MAX_ADDRESSES {
            return false;
        }

        let behind_mac = ownership::address_behind(network, *mac);
        addresses.iter().copied().chain(behind_mac).all(|address| may_have(registry, network, host, address, is_outage))
            && !ownership::is_reserved_mac(network, *mac)
            && request::mac_holder(registry, network, *mac).is_none_or(|(holder, _)| holder.host == *host)
            && !diverts_traffic(tables, endpoint, vtep)
    }
}

/// Returns whether an address of `endpoint` leads to another host than the one at `vtep`.
fn diverts_traffic(tables: &PeerTables, endpoint: &AnnouncedEndpoint, vtep: IpAddr) -> bool {
    let Some(table) = tables.peers(&endpoint.network) else { return false };
    let Some(link) = tables::vxlan() else { return false };

    let neighbors = endpoint.addresses.iter().filter_map(|address| table.neighbor(&link, *address));
    let mut macs = neighbors.map(|neighbor| neighbor.mac()).chain([endpoint.mac]);
    macs.any(|mac| table.vtep_of(mac).is_some_and(|known| known != vtep))
}

fn may_have(registry: &Registry, network: &Network, host: &HostId, address: IpAddr, is_outage: bool) -> bool {
    let key = schema::claim_key(network, address);
    if !ownership::is_assignable(network, address) || registry.ledger().get(&key).is_some() {
        return false;
    }

    if registry.addresses.is_remote_claim(&key) {
        registry.addresses.claimant(&key) == Some(host)
    } else {
        // The other host may still reach the store, and allocate addresses.
        is_outage && !ownership::is_foreign_gateway(network, address, host)
    }
}
