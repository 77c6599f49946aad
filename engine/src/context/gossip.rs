//! The gossip events that announce overlay endpoints. Only hosts with an external store gossip.
//!
//! The format follows libnetwork (drivers/overlay/ov_serf.go), so a stock `serf agent` can observe it: the user event
//! `jl <vtep> <network> <endpoint>` has the payload `join|leave <ip> <mask> <mac>`.
//!
//! The [`Gossip`] transport verifies signatures, but a signed event can still be replayed. Each event therefore has a
//! second line, `<revision> <number>`. The sender's store revision decides between competing owners of an address, and
//! the sequence number orders the events of one sender. Clocks of different hosts are never compared.

use std::net::IpAddr;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use model::{Endpoint, EndpointId, MacAddr, NetworkId, Timestamp};

/// The gossip transport. Implementations deliver only events signed with the cluster's key, and do not block.
pub trait Gossip: Send + Sync + std::fmt::Debug {
    /// Broadcasts an event to all members.
    fn user_event(&self, name: &str, payload: &[u8]);

    /// Returns the reason why the transport does not work, with a hint.
    fn failure(&self) -> Option<String> {
        None
    }
}

/// Holds the gossip transport, which is attached after startup, and the sequence number of the last event sent.
#[derive(Debug, Default)]
pub(crate) struct GossipSlot {
    gossip: OnceLock<Box<dyn Gossip>>,
    last: AtomicU64,
}

impl GossipSlot {
    pub(crate) fn get(&self) -> Option<&dyn Gossip> {
        self.gossip.get().map(AsRef::as_ref)
    }

    /// Sets the transport. Later calls log an error and have no effect.
    pub(crate) fn set(&self, gossip: Box<dyn Gossip>) {
        if self.gossip.set(gossip).is_err() {
            tracing::error!("gossip is already initialized");
        }
    }

    /// Returns the next event sequence number. It is based on the clock, so it also increases across restarts unless
    /// the clock is set back.
    pub(crate) fn next_number(&self, now: Timestamp) -> u64 {
        let now = now.0;
        let last = self.last.try_update(Ordering::SeqCst, Ordering::SeqCst, |last| Some(now.max(last + 1)));
        last.map_or(now, |last| now.max(last + 1))
    }
}

/// An endpoint join or leave event received through gossip.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PeerEvent {
    pub(crate) network: NetworkId,
    pub(crate) endpoint: EndpointId,
    pub(crate) joins: bool,
    pub(crate) address: IpAddr,
    pub(crate) mac: MacAddr,
    pub(crate) vtep: IpAddr,
    /// The latest store revision that the sender had applied.
    pub(crate) revision: u64,
    /// The sender's sequence number for this event.
    pub(crate) number: u64,
}

pub(crate) fn event_name(vtep: IpAddr, endpoint: &Endpoint) -> String {
    format!("jl {vtep} {} {}", endpoint.network, endpoint.id)
}

/// Parses a join or leave event. Returns `None` if the event is malformed or of another type.
pub(crate) fn parse_peer_event(name: &str, payload: &[u8]) -> Option<PeerEvent> {
    let mut fields = name.split(' ');
    if fields.next() != Some("jl") {
        return None;
    }
    let vtep = fields.next()?;
    let network = fields.next()?;
    let endpoint = fields.next()?;

    let mut parts = std::str::from_utf8(payload).ok()?.split_ascii_whitespace();
    let joins = match parts.next()? {
        "join" => true,
        "leave" => false,
        _ => return None,
    };
    let address = parts.next()?;
    let _mask = parts.next()?;
    let mac = parts.next()?;
    let revision = parts.next()?;
    let number = parts.next()?;

    Some(PeerEvent {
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
