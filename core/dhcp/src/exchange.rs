//! The DHCPv4 client state machine.

use crate::offer::{Reply, ReplyKind, Unusable};
use crate::request::{discover, request};
use ipnet::Ipv4Net;
use model::{Lease, LeaseClient, Timestamp};
use std::net::Ipv4Addr;
use std::time::Duration;

/// The first retransmission timeout, which doubles on each retry.
///
/// RFC 2131 section 4.1 suggests four seconds, which is too long for container startup.
const INITIAL_RETRY_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of DHCPREQUESTs to send for an offer before restarting discovery.
const MAX_REQUEST_ATTEMPTS: u32 = 3;
/// The delay before restarting discovery after a DHCPNAK.
const NAK_BACKOFF: Duration = Duration::from_millis(500);

/// The purpose of a DHCPv4 exchange.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Goal {
    /// Get an offer without leasing the address.
    Discover,
    /// Obtain a lease, preferably for the given address.
    Obtain(Option<Ipv4Addr>),
    /// Extend the lease on the given address (RFC 2131 section 3.2).
    Extend(Ipv4Addr),
}

/// A DHCPv4 or DHCPv6 client state machine. All times are relative to the start of the exchange.
pub trait StateMachine {
    /// The result of a completed exchange.
    type Outcome;

    /// Advances the state machine to `now` and returns the caller's next action.
    fn poll(&mut self, now: Duration) -> Action<Self::Outcome>;

    /// Handles a received Ethernet frame. Frames that do not belong to this exchange are ignored.
    fn handle_frame(&mut self, now: Duration, frame: &[u8]);
}

/// The next action for the caller that drives an exchange.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action<O = Outcome> {
    /// Send this frame, then poll again.
    Send(Vec<u8>),
    /// Receive frames until this time, measured from the start of the exchange.
    Wait(Duration),
    /// The exchange is complete.
    Done(O),
}

/// The result of a DHCPv4 exchange.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// A lease was granted or, with [`Goal::Discover`], offered.
    Lease(Lease),
    /// A server sent a DHCPNAK, and no server granted a lease before the timeout.
    Rejected {
        /// The server that sent the DHCPNAK.
        server: Ipv4Addr,
        /// The server's error message.
        reason: Option<String>,
    },
    /// No usable lease arrived before the timeout. Contains the reason if an offer was rejected.
    TimedOut(Option<Unusable>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Phase {
    /// Waiting for offers (SELECTING).
    Discovering,
    /// Requesting an offered address from the given server (REQUESTING), or a previous one from any server (REBOOTING).
    Requesting(Ipv4Addr, Option<Ipv4Addr>),
    Done(Outcome),
}

/// The client state of one DHCPv4 exchange.
#[derive(Debug, Clone)]
pub struct Exchange {
    client: LeaseClient,
    goal: Goal,
    xid: u32,
    started_at: Timestamp,
    timeout: Duration,
    within: Option<Ipv4Net>,
    /// Whether to accept an address outside `within` if no server offers one inside it.
    allow_fallback: bool,
    /// The latest offer outside `within`.
    fallback_offer: Option<Lease>,
    phase: Phase,
    /// The number of times that the current message has been sent.
    attempts: u32,
    last_sent: Duration,
    next_send: Duration,
    last_nak: Option<(Ipv4Addr, Option<String>)>,
    unusable: Option<Unusable>,
}

impl Exchange {
    /// Starts an exchange. `xid` must be random because it sets both the transaction ID and the retransmission jitter.
    pub fn new(client: LeaseClient, goal: Goal, xid: u32, started_at: Timestamp, timeout: Duration) -> Self {
        let phase = match goal {
            Goal::Extend(address) => Phase::Requesting(address, None),
            Goal::Discover | Goal::Obtain(_) => Phase::Discovering,
        };
        Self {
            client,
            goal,
            xid,
            started_at,
            timeout,
            within: None,
            allow_fallback: false,
            fallback_offer: None,
            phase,
            attempts: 0,
            last_sent: Duration::ZERO,
            next_send: Duration::ZERO,
            last_nak: None,
            unusable: None,
        }
    }

    /// Rejects addresses outside `subnet`.
    #[must_use]
    pub fn within(mut self, subnet: Option<Ipv4Net>) -> Self {
        self.within = subnet;
        self
    }

    /// Prefers addresses in `subnet`, but accepts others if none is offered within half of the timeout.
    ///
    /// The fallback handles a renumbered LAN. The delay keeps a rogue server from winning by responding first.
    #[must_use]
    pub fn preferring(self, subnet: Option<Ipv4Net>) -> Self {
        Self { allow_fallback: true, ..self.within(subnet) }
    }

    fn enter_phase(&mut self, phase: Phase, at: Duration) {
        (self.phase, self.attempts, self.next_send) = (phase, 0, at);
    }

    /// Converts a reply to a lease that starts when the request was sent. Records the reason if the reply is unusable.
    fn validate(&mut self, reply: Reply) -> Option<Lease> {
        let last_sent = u64::try_from(self.last_sent.as_millis()).unwrap_or_default();
        let since = Timestamp(self.started_at.0.saturating_add(last_sent));
        let outside = self.within.is_some_and(|subnet| !subnet.contains(&reply.address));
        if outside && self.allow_fallback && reply.kind == ReplyKind::Offer {
            self.fallback_offer = reply.clone().lease(&self.client, since, None).ok();
        }
        reply.lease(&self.client, since, self.within).map_err(|unusable| self.unusable = Some(unusable)).ok()
    }

    /// Requests the fallback offer once half of the timeout has passed without an offer in the preferred subnet.
    fn try_fallback(&mut self, now: Duration) {
        if self.phase != Phase::Discovering || now < self.timeout / 2 {
            return;
        }
        if let Some(offer) = self.fallback_offer.take() {
            self.within = None;
            self.enter_phase(Phase::Requesting(offer.address.addr(), Some(offer.server)), now);
        }
    }
}

impl StateMachine for Exchange {
    type Outcome = Outcome;

    fn poll(&mut self, now: Duration) -> Action {
        if !matches!(self.phase, Phase::Done(_)) && now >= self.timeout {
            self.phase = Phase::Done(match self.last_nak.take() {
                Some((server, reason)) => Outcome::Rejected { server, reason },
                None => Outcome::TimedOut(self.unusable.take()),
            });
        }
        if matches!(self.phase, Phase::Requesting(_, Some(_)))
            && now >= self.next_send
            && self.attempts >= MAX_REQUEST_ATTEMPTS
        {
            // The server stopped responding, so restart discovery to find another.
            self.enter_phase(Phase::Discovering, now);
        }
        self.try_fallback(now);
        if let Phase::Done(outcome) = &self.phase {
            return Action::Done(outcome.clone());
        }
        if now < self.next_send {
            let half = self.fallback_offer.as_ref().map(|_| self.timeout / 2).filter(|half| now < *half);
            return Action::Wait(self.next_send.min(half.unwrap_or(self.timeout)));
        }
        // Add up to 255 ms of jitter because many containers may start at the same time.
        let jitter = Duration::from_millis(u64::from(self.xid % 256));
        self.next_send = now + INITIAL_RETRY_TIMEOUT * 2_u32.pow(self.attempts.min(6)) + jitter;
        (self.attempts, self.last_sent) = (self.attempts + 1, now);
        let seconds = u16::try_from(now.as_secs()).unwrap_or(u16::MAX);
        Action::Send(match &self.phase {
            Phase::Requesting(address, server) => request(&self.client, self.xid, seconds, *address, *server),
            Phase::Discovering | Phase::Done(_) => {
                let preferred = if let Goal::Obtain(preferred) = self.goal { preferred } else { None };
                discover(&self.client, self.xid, seconds, preferred)
            }
        })
    }

    fn handle_frame(&mut self, now: Duration, frame: &[u8]) {
        let Some(reply) = Reply::read(frame).filter(|r| r.xid == self.xid && r.mac == self.client.mac) else { return };
        if reply.kind == ReplyKind::Offer && self.within.is_some_and(|subnet| subnet.contains(&reply.address)) {
            // The subnet is still served, so the LAN was not renumbered, even if this offer is never confirmed.
            (self.allow_fallback, self.fallback_offer) = (false, None);
        }
        match (&self.phase, reply.kind) {
            (Phase::Discovering, ReplyKind::Offer) => {
                let Some(offer) = self.validate(reply) else { return };
                match self.goal {
                    Goal::Discover => self.phase = Phase::Done(Outcome::Lease(offer)),
                    _ => self.enter_phase(Phase::Requesting(offer.address.addr(), Some(offer.server)), now),
                }
            }
            (Phase::Requesting(address, server), ReplyKind::Ack)
                if reply.address == *address && (server.is_none() || reply.server == *server) =>
            {
                if let Some(lease) = self.validate(reply) {
                    self.phase = Phase::Done(Outcome::Lease(lease));
                }
            }
            (Phase::Requesting(_, Some(server)), ReplyKind::Nak) if reply.server == Some(*server) => {
                self.last_nak = Some((*server, reply.reason));
                self.enter_phase(Phase::Discovering, now + NAK_BACKOFF);
            }
            // The NAK may come from a server that did not issue the lease, so keep waiting for an ACK.
            (Phase::Requesting(_, None), ReplyKind::Nak) => {
                self.last_nak = Some((reply.server.unwrap_or(Ipv4Addr::UNSPECIFIED), reply.reason));
            }
            _ => {}
        }
    }
}
