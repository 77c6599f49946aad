//! Makes the other hosts' own interfaces on an overlay with host access its peers, like remote endpoints.

use model::{HostId, NetworkId};
use plan::Peer;

use crate::managers::overlay::OverlayManager;
use crate::managers::overlay::tables::{PeerSource, PeerTables};
use crate::registry::Registry;
use crate::registry::addresses::overlay_hosts;
use crate::registry::change::Change;
use crate::schema::host_addresses;

impl OverlayManager {
    /// Updates the desired peers of hosts for one registry change.
    pub(super) fn apply_host_change(&self, tables: &mut PeerTables, registry: &Registry, change: &Change) {
        let hosts = &registry.overlay_hosts;
        match change {
            Change::Record(event) => {
                if let Some((network, host)) = host_addresses::parse_key(&event.key) {
                    self.update_host_peer(tables, registry, &network, &host);
                }
            }
            Change::Host(host) => {
                for network in hosts.networks() {
                    self.update_host_peer(tables, registry, network, host);
                }
            }
            // A host's addresses can arrive before its VTEP is known.
            Change::Members => {
                for network in hosts.networks() {
                    for (host, _) in hosts.on(network) {
                        self.add_host_peer(tables, registry, network, host);
                    }
                }
            }
            _ => {}
        }
    }

    /// Adds, changes or removes the peer for `host`.
    fn update_host_peer(&self, tables: &mut PeerTables, registry: &Registry, network: &NetworkId, host: &HostId) {
        let Some(id) = overlay_hosts::peer_id(network, host) else { return };
        let peer = self.host_peer(registry, network, host);
        if peer.is_some() || tables.peer(network, &id).is_some() {
            tables.submit(PeerSource::Store, network, &id, peer);
        }
    }

    /// Adds the peer for `host` if it is missing.
    fn add_host_peer(&self, tables: &mut PeerTables, registry: &Registry, network: &NetworkId, host: &HostId) {
        let Some(id) = overlay_hosts::peer_id(network, host) else { return };
        let peer = self.host_peer(registry, network, host);
        if peer.is_some() && tables.peer(network, &id).is_none() {
            tables.submit(PeerSource::Store, network, &id, peer);
        }
    }

    /// Returns the peer for `host`, or `None` if it has no addresses on `network`, or is unknown or has failed.
    fn host_peer(&self, registry: &Registry, network: &NetworkId, host: &HostId) -> Option<Peer> {
        let record = registry.overlay_hosts.get(network, host)?;
        let network = registry.networks.get(network).filter(|network| network.settings.driver.has_stored_peers())?;
        let state = registry.hosts.get(host).filter(|state| !state.has_failed())?;

        let peer = Peer {
            addresses: record.addresses.clone(),
            mac: plan::host_access_mac(&record.addresses)?,
            vtep: self.underlay.peer_address(network, Some(host), state.host.vtep)?,
            revision: record.revision,
        };
        Some(plan::multicast::with_link_local(network, peer))
    }
}
