//! Sends and applies the join and leave events of [`crate::context::gossip`].

use std::net::IpAddr;

use model::{Endpoint, Network};
use plan::Peer;
use plan::multicast::with_link_local;

use crate::context::gossip::PeerEvent;
use crate::context::{Context, gossip};
use crate::managers::overlay::OverlayManager;
use crate::managers::overlay::tables::{GossipSequence, PeerSource, PeerTables};
use crate::registry::Registry;

/// Maximum number of endpoints whose gossip events are tracked.
const MAX_GOSSIPED_ENDPOINTS: usize = 65_536;

/// Records the sequence number of a gossip event and returns whether the event should be applied.
///
/// The event must come from a registered host, concern one of that host's endpoints, and not be stale.
fn accept_event(tables: &mut PeerTables, registry: &Registry, hint: &PeerEvent) -> bool {
    let is_from_owner = match registry.remote.get(&hint.endpoint) {
        Some(endpoint) => registry.hosts.get(&endpoint.host).is_some_and(|state| state.host.vtep == hint.vtep),
        None => is_registered_vtep(registry, hint.vtep),
    };
    let stored = tables.peers(&hint.network).and_then(|table| table.get(&hint.endpoint)).map(|peer| peer.revision);
    let is_known = tables.gossiped.contains_key(&hint.endpoint);
    let is_old = !is_known && stored.is_some_and(|stored| stored > hint.revision.saturating_add(1));
    let is_over_limit = !is_known && tables.gossiped.len() >= MAX_GOSSIPED_ENDPOINTS;
    if !is_from_owner || is_old || is_over_limit {
        return false;
    }

    let new = GossipSequence { joined: 0, left: 0 };
    let known = tables.gossiped.entry(hint.endpoint.clone()).or_insert(new);
    // Events can arrive out of order, and each address of an endpoint has a separate event.
    if hint.joins && hint.number > known.left {
        known.joined = known.joined.max(hint.number);
    } else if !hint.joins && hint.number > known.joined {
        known.left = known.left.max(hint.number);
    } else {
        return false;
    }
    true
}

fn is_registered_vtep(registry: &Registry, vtep: IpAddr) -> bool {
    registry.hosts.values().any(|state| state.host.vtep == vtep)
}

/// Returns the peer that a join event describes, including the addresses from its earlier events.
fn joined_peer(tables: &PeerTables, network: &Network, hint: &PeerEvent, vtep: IpAddr) -> Peer {
    let known = tables.peer(&hint.network, &hint.endpoint);
    let mut addresses = known.map(|peer| peer.addresses.clone()).unwrap_or_default();
    addresses.retain(|address| *address != hint.address);
    addresses.push(hint.address);

    with_link_local(network, Peer { addresses, mac: hint.mac, vtep, revision: hint.revision.saturating_add(1) })
}

/// Broadcasts an endpoint's addresses to the other hosts. `action` is `join` or `leave`.
fn broadcast_endpoint(cx: &Context, endpoint: &Endpoint, action: &str) {
    let Some(gossip) = cx.gossip.get() else { return };
    let Some(vtep) = endpoint.locator else { return };
    let Some(mac) = endpoint.ep_iface.mac else { return };

    let revision = cx.registry.lock().sync.revision;
    for address in endpoint.ep_iface.addresses() {
        let number = cx.gossip.next_number(cx.config.clock.now());
        let payload = format!("{action} {} {} {mac}\n{revision} {number}", address.addr(), address.netmask());
        gossip.user_event(&gossip::event_name(vtep, endpoint), payload.as_bytes());
    }
}

impl OverlayManager {
    /// Tells the other hosts that an endpoint was attached or detached. `action` is `join` or `leave`.
    pub(crate) fn announce_endpoint(&self, cx: &Context, network: &Network, endpoint: &Endpoint, action: &str) {
        if !network.settings.driver.has_stored_peers() {
            return;
        }

        broadcast_endpoint(cx, endpoint, action);
        let is_deferred = cx.registry.lock().endpoints.deferred().contains(&endpoint.id);
        if is_deferred || cx.records.outage().is_some() {
            self.lookups.request(|requests| requests.has_changes = true);
        }
    }

    /// Applies an authenticated join or leave event from another host.
    ///
    /// Events are ignored while the store is reachable, because the store watch delivers the same information.
    pub(crate) fn handle_gossip_event(&self, cx: &Context, name: &str, payload: &[u8]) {
        let Some(hint) = gossip::parse_peer_event(name, payload) else { return };
        let Some(reason) = cx.records.outage() else { return };
        if cx.this_host.vtep() == Some(hint.vtep) {
            return;
        }

        // The store client can detect an outage before any operation times out. Reporting it here guarantees a later
        // resync, which discards the peers learned from gossip.
        cx.records.report_outage(reason);
        self.update_peers(cx, |tables, registry| self.apply_peer_event(tables, registry, &hint));
    }

    fn apply_peer_event(&self, tables: &mut PeerTables, registry: &Registry, hint: &PeerEvent) {
        let Some(network) = registry.networks.get(&hint.network) else { return };
        if !network.settings.driver.has_stored_peers() {
            return;
        }
        let host = registry.hosts.keys().find(|host| hint.endpoint.is_on(host));
        let Some(vtep) = self.underlay.peer_address(network, host, hint.vtep) else { return };

        let is_accepted = accept_event(tables, registry, hint);
        if !is_accepted {
            let endpoint = hint.endpoint.short();
            tracing::debug!(endpoint, ?hint, "ignoring a gossip update that is stale or from the wrong host");
            return;
        }

        // The next listing discards the peers from gossip, but an announced one must last until its record arrives.
        if hint.joins && registry.announced.get(&hint.endpoint).is_some() {
            return;
        }

        let peer = hint.joins.then(|| joined_peer(tables, network, hint, vtep));
        tables.submit(PeerSource::Gossip, &hint.network, &hint.endpoint, peer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_parser_accepts_libnetwork_format_and_rejects_malformed_input() {
        let network = "4".repeat(64);
        let endpoint = "a".repeat(64);
        let name = format!("jl 192.168.56.11 {network} {endpoint}");
        let hint =
            gossip::parse_peer_event(&name, b"join 192.168.0.100 255.255.255.0 02:42:c0:a8:00:64\n12 34").unwrap();
        assert!(hint.joins);
        assert!(hint.address == IpAddr::from([192, 168, 0, 100]));
        assert_eq!((hint.vtep, hint.revision, hint.number), (IpAddr::from([192, 168, 56, 11]), 12, 34));
        for (name, payload) in [
            ("jl", "join 1.2.3.4 255.0.0.0 02:42:c0:a8:00:64\n1 2"),
            (name.as_str(), "joins 1.2.3.4 255.0.0.0 02:42:c0:a8:00:64\n1 2"),
            (name.as_str(), "join 1.2.3.4 02:42:c0:a8:00:64\n1 2"),
            (name.as_str(), "join 1.2.3.4 255.0.0.0 02:42:c0:a8:00:64"),
            ("deploy", ""),
        ] {
            assert_eq!(gossip::parse_peer_event(name, payload.as_bytes()), None, "{name} {payload}");
        }
    }
}
