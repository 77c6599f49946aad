//! What the engine tells by the gossip, and what it makes of what it hears there ([`crate::parts::gossip`]).

use crate::parts::gossip::{Gossip, Hint, LearnedByGossip, PEER_LOOKUP, event_name, read_hint};
use crate::parts::threads;
use crate::state::State;
use crate::state::apply::{Changes, vxlan};
use crate::{Engine, Error};
use ipnet::IpNet;
use model::{Endpoint, HostId, MacAddr, Network, NetworkId};
use plan::{Peer, PeerEntry};
use std::net::IpAddr;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

/// How long a query for a peer may take, as libnetwork's.
const PATIENCE: Duration = Duration::from_secs(1);

/// How many endpoints are remembered that the gossip told of.
const MOST_HINTS: usize = 65_536;

/// How many are asked at once.
const AT_ONCE: usize = 4;

/// Starts the threads that ask.
pub(crate) fn start(engine: &Arc<Engine>) -> Result<Vec<JoinHandle<()>>, Error> {
    let one = |_| {
        let (peer_queries, engine) = (Arc::clone(&engine.peer_queries), Arc::downgrade(engine));
        let ask = move || {
            while let Some(question) = peer_queries.next() {
                let Some(engine) = engine.upgrade() else { return };
                engine.query_peer(&question);
                peer_queries.done(&question);
            }
        };
        threads::start("lookup", ask)
    };
    (0..AT_ONCE).map(one).collect()
}

/// Notes a hint, if it is news: from a host on record, about an endpoint of its own, and later than what is known.
fn note(state: &mut State, hint: &Hint) -> bool {
    let vtep_of = |host: &HostId| state.hosts.get(host).map(|h| h.host.vtep);
    let is_its_hosts = match state.remote.get(&hint.endpoint) {
        Some(endpoint) => vtep_of(&endpoint.host) == Some(hint.vtep),
        None => state.hosts.values().any(|h| h.host.vtep == hint.vtep),
    };
    let stored =
        state.networks.peers(&hint.network).and_then(|table| table.get(&hint.endpoint)).map(|peer| peer.revision);
    let is_known = state.sync.learned_by_gossip.contains_key(&hint.endpoint);
    let is_old = !is_known && stored.is_some_and(|stored| stored > hint.revision.saturating_add(1));
    if !is_its_hosts || is_old || !is_known && state.sync.learned_by_gossip.len() >= MOST_HINTS {
        return false;
    }
    let new = LearnedByGossip { network: hint.network.clone(), joined: 0, left: 0 };
    let known = state.sync.learned_by_gossip.entry(hint.endpoint.clone()).or_insert(new);
    // Events overtake each other, and each of an endpoint's addresses has its own.
    match hint.joins {
        true if hint.number > known.left => known.joined = known.joined.max(hint.number),
        false if hint.number > known.joined => known.left = known.left.max(hint.number),
        _ => return false,
    }
    true
}

impl Engine {
    pub(crate) fn gossip_calls_alive(&self, host: &str) -> bool {
        self.gossip.get().is_some_and(|gossip| gossip.is_alive(host))
    }

    /// Joins the engine to the gossip; once.
    pub fn attach_gossip(&self, gossip: Box<dyn Gossip>) {
        self.gossip.set(gossip);
    }

    /// Tells the others of an endpoint that joined or left.
    pub(crate) fn tell_gossip(&self, network: &Network, endpoint: &Endpoint, word: &str) {
        let (Some(gossip), true) = (self.gossip.get(), network.settings.driver.has_stored_peers()) else { return };
        let (Some(vtep), Some(mac)) = (endpoint.locator, endpoint.ep_iface.mac) else { return };
        let revision = self.state().sync.seen;
        for address in endpoint.ep_iface.addresses() {
            let number = self.gossip.next_number();
            let payload = format!("{word} {} {} {mac}\n{revision} {number}", address.addr(), address.netmask());
            gossip.user_event(&event_name(vtep, endpoint), payload.as_bytes());
        }
    }

    /// A signed user event of another member. While the store answers, its watch tells the same and more; only while
    /// it is away are the tables changed by it.
    pub fn heard_event(&self, name: &str, payload: &[u8]) {
        let Some(hint) = read_hint(name, payload) else { return };
        let Some(reason) = self.away().filter(|_| Some(hint.vtep) != self.vtep()) else { return };
        // The store's connections know sooner than an operation that waits for its time. What is learnt here is
        // forgotten when the store is listed again, which happens after this note.
        let operation = "reach";
        self.store_failed(&store::Error::Unavailable { operation, object: "the store".into(), reason });
        let Some(link) = vxlan() else { return };
        let mut tables = self.peer_tables();
        let mut changes = Changes::default();
        {
            let mut state = self.state();
            if !state.networks.get(&hint.network).is_some_and(|n| n.settings.driver.has_stored_peers()) {
                return;
            }
            if !note(&mut state, &hint) {
                tracing::debug!(
                    endpoint = hint.endpoint.short(),
                    ?hint,
                    "ignoring a gossip update that is stale or from the wrong host"
                );
                return;
            }
            let Some(table) = state.networks.peers_mut(&hint.network) else { return };
            let ops = match hint.joins {
                true => {
                    let mut addresses = table.get(&hint.endpoint).map(|p| p.addresses.clone()).unwrap_or_default();
                    addresses.retain(|a| *a != hint.address);
                    addresses.push(hint.address);
                    let peer =
                        Peer { addresses, mac: hint.mac, vtep: hint.vtep, revision: hint.revision.saturating_add(1) };
                    table.put(&link, &hint.endpoint, peer)
                }
                false => table.remove(&link, &hint.endpoint),
            };
            changes.peers.insert(hint.network.clone(), ops);
        }
        for (network, ops) in &changes.peers {
            self.program_peers(&mut tables, network, ops);
        }
    }

    /// The answer to another member's `peerlookup`; none: this host does not know.
    pub fn answer_peer_lookup(&self, payload: &[u8]) -> Option<Vec<u8>> {
        let mut words = std::str::from_utf8(payload).ok()?.split_ascii_whitespace();
        let (network, address) = (words.next()?.parse::<NetworkId>().ok()?, words.next()?.parse::<IpAddr>().ok()?);
        let state = self.state();
        let known = state.networks.get(&network)?;
        let mask = IpNet::new(address, known.subnet_of(address)?.prefix.prefix_len()).ok()?.netmask();
        let has = |e: &&&Endpoint| e.ep_iface.addresses().any(|a| a.addr() == address);
        let endpoint = state.endpoints.on(&network).into_iter().find(|e| has(&e)).cloned();
        let endpoint = endpoint.or_else(|| state.remote.on(&network).into_iter().find(|e| has(&e)).cloned())?;
        Some(format!("{} {mask} {}", endpoint.ep_iface.mac?, state.vtep_of(&endpoint)?).into_bytes())
    }

    /// Whether the others are to be asked for a peer: only while the store is away.
    pub(crate) fn gossip_is_asked(&self, network: &Network, address: IpAddr) -> bool {
        self.away().is_some() && self.gossip.get().is_some() && network.subnet_of(address).is_some()
    }

    /// Asks the others for a peer that the store did not tell of. Takes up to a second.
    pub(crate) fn ask_gossip(&self, network: &Network, address: IpAddr) -> Vec<PeerEntry> {
        let (Some(gossip), Some(link)) = (self.gossip.get(), vxlan()) else { return Vec::new() };
        let Some(answer) = gossip.query(PEER_LOOKUP, format!("{} {address}", network.id).as_bytes(), PATIENCE) else {
            return Vec::new();
        };
        read_answer(&answer)
            .filter(|(_, vtep)| self.state().hosts.values().any(|h| h.host.vtep == *vtep))
            .map(|(mac, vtep)| {
                vec![PeerEntry::Neighbour { link: link.clone(), address, mac }, PeerEntry::Fdb { link, mac, vtep }]
            })
            .unwrap_or_default()
    }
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
