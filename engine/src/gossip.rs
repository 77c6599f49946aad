//! What the engine says over the gossip, and what it makes of what it hears there: hints. The words are those of
//! libnetwork's overlay (drivers/overlay/ov_serf.go), so that a `serf agent` of anybody's can listen and ask.
//!
//! A user event `jl <vtep> <network> <endpoint>` with the payload `join|leave <ip> <mask> <mac>`; a query
//! `peerlookup` with the payload `<network> <ip>`, answered with `<mac> <mask> <vtep>`.
//!
//! Anybody can send such messages, so what comes in here is signed ([`Gossip`]). A signed event can still be sent a
//! second time by somebody who recorded it. Its second line says how old it is, `<revision> <number>`: how much of the
//! store its host had seen, which settles who has an address as it does for records, and a number that grows from
//! event to event of one host. No clocks of two hosts are compared.

use crate::system::now;
use model::{Endpoint, EndpointId, MacAddr, NetworkId};
use std::net::IpAddr;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The name of the query for an address's vtep.
pub const PEER_LOOKUP: &str = "peerlookup";

/// The cluster's gossip, as far as the engine needs it: what it brings was signed by a host that has the store's key.
/// Calls return at once but [`Gossip::query`].
pub trait Gossip: Send + Sync + std::fmt::Debug {
    /// Tells all members.
    fn user_event(&self, name: &str, payload: &[u8]);

    /// Whether the host of this name is a member that counts as alive.
    fn is_alive(&self, host: &str) -> bool;

    /// Asks all members; the first answer, if there is one in this time.
    fn query(&self, name: &str, payload: &[u8], timeout: Duration) -> Option<Vec<u8>>;
}

/// The gossip, once it is there, and the number of the last event that was told by it.
#[derive(Debug, Default)]
pub(crate) struct GossipSlot {
    gossip: OnceLock<Box<dyn Gossip>>,
    last: AtomicU64,
}

impl GossipSlot {
    pub(crate) fn get(&self) -> Option<&dyn Gossip> {
        self.gossip.get().map(AsRef::as_ref)
    }

    pub(crate) fn is_attached(&self) -> bool {
        self.gossip.get().is_some()
    }

    /// Takes the gossip; once.
    pub(crate) fn set(&self, gossip: Box<dyn Gossip>) {
        if self.gossip.set(gossip).is_err() {
            tracing::error!("gossip is already initialized");
        }
    }

    /// The next event's number: greater than all before, also than those of before a restart, unless this host's own
    /// clock went back.
    pub(crate) fn next_number(&self) -> u64 {
        let now = now().0;
        let last = self.last.fetch_update(Ordering::SeqCst, Ordering::SeqCst, |last| Some(now.max(last + 1)));
        last.map_or(now, |last| now.max(last + 1))
    }
}

/// A join or leave that was heard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Hint {
    pub(crate) network: NetworkId,
    pub(crate) endpoint: EndpointId,
    pub(crate) joins: bool,
    pub(crate) address: IpAddr,
    pub(crate) mac: MacAddr,
    pub(crate) vtep: IpAddr,
    /// The store's revision that its host had seen.
    pub(crate) revision: u64,
    pub(crate) number: u64,
}

pub(crate) fn event_name(vtep: IpAddr, endpoint: &Endpoint) -> String {
    format!("jl {vtep} {} {}", endpoint.network, endpoint.id)
}

/// Reads an event; none: it is somebody else's.
pub(crate) fn read_hint(name: &str, payload: &[u8]) -> Option<Hint> {
    let mut words = name.split(' ');
    let payload = std::str::from_utf8(payload).ok()?;
    let mut parts = payload.split_ascii_whitespace();
    if words.next()? != "jl" {
        return None;
    }
    let (vtep, network, endpoint) = (words.next()?, words.next()?, words.next()?);
    let joins = match parts.next()? {
        "join" => true,
        "leave" => false,
        _ => return None,
    };
    let (address, _mask, mac) = (parts.next()?, parts.next()?, parts.next()?);
    let (revision, number) = (parts.next()?, parts.next()?);
    Some(Hint {
        network: network.parse().ok()?,
        endpoint: endpoint.parse().ok()?,
        joins,
        address: address.parse().ok()?,
        mac: mac.parse().ok()?,
        vtep: vtep.parse().ok()?,
        revision: revision.parse().ok()?,
        number: number.parse().ok()?,
    })
}

/// A key of 32 bytes, which stands in the store as 64 hexadecimal digits.
pub type GossipKey = [u8; 32];

pub(crate) fn read_key(value: &[u8]) -> Option<GossipKey> {
    let text = std::str::from_utf8(value).ok().map(str::trim).filter(|text| text.len() == 64)?;
    let mut key = [0; 32];
    for (at, byte) in key.iter_mut().enumerate() {
        let digits = text.get(2 * at..2 * at + 2).filter(|digits| digits.bytes().all(|b| b.is_ascii_hexdigit()))?;
        *byte = u8::from_str_radix(digits, 16).ok()?;
    }
    Some(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_64_digits() {
        assert_eq!(read_key("0f".repeat(32).as_bytes()), Some([15; 32]));
        assert_eq!(read_key(format!("{}\n", "0F".repeat(32)).as_bytes()), Some([15; 32]));
        for wrong in ["", "0f", &"0g".repeat(32), &"+1".repeat(32), &"0f".repeat(33), &"é".repeat(32)] {
            assert_eq!(read_key(wrong.as_bytes()), None, "{wrong}");
        }
    }
}
