//! What the engine tells by the gossip, and what it makes of what it hears there ([`crate::gossip`]).

use crate::context::Context;
use crate::gossip::{Hint, PEER_LOOKUP, event_name, read_hint};
use crate::managers::overlay::OverlayManager;
use crate::managers::overlay::peers::update_peers;
use crate::managers::overlay::tables::{LearnedByGossip, PeerSource, PeerTables, vxlan};
use crate::registry::Registry;
use ipnet::IpNet;
use model::{Endpoint, HostId, MacAddr, Network, NetworkId};
use plan::{Peer, PeerEntry};
use std::net::IpAddr;
use std::time::Duration;

/// How long a query for a peer may take, as libnetwork's.
const PATIENCE: Duration = Duration::from_secs(1);
/// How many endpoints are remembered that the gossip told of.
const MOST_HINTS: usize = 65_536;

/// Notes a hint, if it is news: from a host on record, about an endpoint of its own, and later than what is known.
fn note(tables: &mut PeerTables, registry: &Registry, hint: &Hint) -> bool {
    let vtep_of = |host: &HostId| registry.hosts().get(host).map(|h| h.host.vtep);
    let is_its_hosts = match registry.remote.get(&hint.endpoint) {
        Some(endpoint) => vtep_of(&endpoint.host) == Some(hint.vtep),
        None => registry.hosts().values().any(|h| h.host.vtep == hint.vtep),
    };
    let stored = tables.peers(&hint.network).and_then(|table| table.get(&hint.endpoint)).map(|peer| peer.revision);
    let is_known = tables.gossiped.contains_key(&hint.endpoint);
    let is_old = !is_known && stored.is_some_and(|stored| stored > hint.revision.saturating_add(1));
    if !is_its_hosts || is_old || !is_known && tables.gossiped.len() >= MOST_HINTS {
        return false;
    }
    let new = LearnedByGossip { joined: 0, left: 0 };
    let known = tables.gossiped.entry(hint.endpoint.clone()).or_insert(new);
    // Events overtake each other, and each of an endpoint's addresses has its own.
    match hint.joins {
        true if hint.number > known.left => known.joined = known.joined.max(hint.number),
        false if hint.number > known.joined => known.left = known.left.max(hint.number),
        _ => return false,
    }
    true
}

/// Tells the others of an endpoint that joined or left.
pub(super) fn tell_gossip(cx: &Context, network: &Network, endpoint: &Endpoint, word: &str) {
    let (Some(gossip), true) = (cx.gossip.get(), network.settings.driver.has_stored_peers()) else { return };
    let (Some(vtep), Some(mac)) = (endpoint.locator, endpoint.ep_iface.mac) else { return };
    let revision = cx.registry.lock().sync.seen();
    for address in endpoint.ep_iface.addresses() {
        let number = cx.gossip.next_number();
        let payload = format!("{word} {} {} {mac}\n{revision} {number}", address.addr(), address.netmask());
        gossip.user_event(&event_name(vtep, endpoint), payload.as_bytes());
    }
}

/// A signed user event of another member. While the store answers, its watch tells the same and more; only while
/// it is away are the tables changed by it.
pub(crate) fn heard_event(manager: &OverlayManager, cx: &Context, name: &str, payload: &[u8]) {
    let Some(hint) = read_hint(name, payload) else { return };
    let Some(reason) = cx.records.outage().filter(|_| Some(hint.vtep) != cx.this_host.vtep()) else { return };
    // The store's connections know sooner than an operation that waits for its time. What is learnt here is
    // forgotten when the store is listed again, which happens after this note.
    let operation = "reach";
    cx.records.report_failure(&store::Error::Unavailable { operation, object: "the store".into(), reason });
    update_peers(manager, cx, |tables, registry| {
        let network = registry.networks.get(&hint.network).filter(|n| n.settings.driver.has_stored_peers());
        let Some(vtep) = network.and_then(|network| manager.underlay.peer_address(network, hint.vtep)) else { return };
        if !note(tables, registry, &hint) {
            let endpoint = hint.endpoint.short();
            return tracing::debug!(endpoint, ?hint, "ignoring a gossip update that is stale or from the wrong host");
        }
        let peer = hint.joins.then(|| {
            let known = tables.peer(&hint.network, &hint.endpoint).into_iter().flat_map(|peer| &peer.addresses);
            let addresses = known.copied().filter(|address| *address != hint.address).chain([hint.address]).collect();
            Peer { addresses, mac: hint.mac, vtep, revision: hint.revision.saturating_add(1) }
        });
        tables.submit(PeerSource::Gossip, &hint.network, &hint.endpoint, peer);
    });
}

/// The answer to another member's `peerlookup`; none: this host does not know.
pub(crate) fn answer_peer_lookup(cx: &Context, payload: &[u8]) -> Option<Vec<u8>> {
    let mut words = std::str::from_utf8(payload).ok()?.split_ascii_whitespace();
    let (network, address) = (words.next()?.parse::<NetworkId>().ok()?, words.next()?.parse::<IpAddr>().ok()?);
    let registry = cx.registry.lock();
    let known = registry.networks.get(&network)?;
    let mask = IpNet::new(address, known.subnet_of(address)?.prefix.prefix_len()).ok()?.netmask();
    let has = |e: &&&Endpoint| e.ep_iface.addresses().any(|a| a.addr() == address);
    let endpoint = registry.endpoints.on(&network).into_iter().find(|e| has(&e)).cloned();
    let endpoint = endpoint.or_else(|| registry.remote.on(&network).into_iter().find(|e| has(&e)).cloned())?;
    Some(format!("{} {mask} {}", endpoint.ep_iface.mac?, registry.vtep_of(&endpoint)?).into_bytes())
}

/// Whether the others are to be asked for a peer: only while the store is away.
pub(super) fn gossip_is_asked(cx: &Context, network: &Network, address: IpAddr) -> bool {
    cx.records.outage().is_some() && cx.gossip.get().is_some() && network.subnet_of(address).is_some()
}

/// Asks the others for a peer that the store did not tell of. Takes up to a second.
pub(super) fn ask_gossip(manager: &OverlayManager, cx: &Context, network: &Network, address: IpAddr) -> Vec<PeerEntry> {
    let (Some(gossip), Some(link)) = (cx.gossip.get(), vxlan()) else { return Vec::new() };
    let Some(answer) = gossip.query(PEER_LOOKUP, format!("{} {address}", network.id).as_bytes(), PATIENCE) else {
        return Vec::new();
    };
    read_answer(&answer)
        .filter(|(_, vtep)| cx.registry.lock().hosts().values().any(|h| h.host.vtep == *vtep))
        .and_then(|(mac, vtep)| Some((mac, manager.underlay.peer_address(network, vtep)?)))
        .map(|(mac, vtep)| {
            vec![PeerEntry::Neighbour { link: link.clone(), address, mac }, PeerEntry::Fdb { link, mac, vtep }]
        })
        .unwrap_or_default()
}

fn read_answer(answer: &[u8]) -> Option<(MacAddr, IpAddr)> {
    let mut words = std::str::from_utf8(answer).ok()?.split_ascii_whitespace();
    let (mac, _mask, vtep) = (words.next()?, words.next()?, words.next()?);
    Some((mac.parse().ok()?, vtep.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libnetworks_words() {
        let (network, endpoint) = ("4".repeat(64), "a".repeat(64));
        let name = format!("jl 192.168.56.11 {network} {endpoint}");
        let hint = read_hint(&name, b"join 192.168.0.100 255.255.255.0 02:42:c0:a8:00:64\n12 34").unwrap();
        assert!(hint.joins && hint.address == IpAddr::from([192, 168, 0, 100]));
        assert_eq!((hint.vtep, hint.revision, hint.number), (IpAddr::from([192, 168, 56, 11]), 12, 34));
        for (name, payload) in [
            ("jl", "join 1.2.3.4 255.0.0.0 02:42:c0:a8:00:64\n1 2"),
            (name.as_str(), "joins 1.2.3.4 255.0.0.0 02:42:c0:a8:00:64\n1 2"),
            (name.as_str(), "join 1.2.3.4 02:42:c0:a8:00:64\n1 2"),
            (name.as_str(), "join 1.2.3.4 255.0.0.0 02:42:c0:a8:00:64"),
            ("deploy", ""),
        ] {
            assert_eq!(read_hint(name, payload.as_bytes()), None, "{name} {payload}");
        }
    }

    #[test]
    fn answers() {
        let read = read_answer(b"02:42:c0:a8:00:64 255.255.255.0 192.168.56.11");
        assert_eq!(read.unwrap().1, IpAddr::from([192, 168, 56, 11]));
        assert_eq!(read_answer(b"02:42:c0:a8:00:64 255.255.255.0"), None);
        assert_eq!(read_answer(b"\xff"), None);
    }
}
