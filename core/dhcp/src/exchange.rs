//! An exchange with the DHCP servers of a LAN, from the first question to the outcome.

use crate::offer::{Reply, ReplyKind, Unusable};
use crate::request::{discover, request};
use ipnet::Ipv4Net;
use model::{Lease, LeaseClient, Timestamp};
use std::net::Ipv4Addr;
use std::time::Duration;

/// How long the first answer is waited for; each wait is twice the one before. RFC 2131 section 4.1 has four seconds
/// for the first: nobody waits that long for a container.
const FIRST: Duration = Duration::from_secs(1);
/// How often an offer is asked for before the others' count again.
const TRIES: u32 = 3;
/// The pause before a new start after a refusal.
const PAUSE: Duration = Duration::from_millis(500);

/// What is wanted of the servers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Goal {
    /// To know what they would give. Nothing is leased.
    Look,
    /// An address, and this one if it is free.
    Obtain(Option<Ipv4Addr>),
    /// More time for this address (RFC 2131 section 3.2).
    Extend(Ipv4Addr),
}

/// A client's exchange with DHCP servers, of IPv4 or IPv6. All times count from its start.
pub trait Conversation {
    /// How it may end.
    type Outcome;

    /// What to do at this time.
    fn turn(&mut self, now: Duration) -> Turn<Self::Outcome>;

    /// Takes a frame that somebody on the LAN has sent. Most are none of its business.
    fn hear(&mut self, now: Duration, frame: &[u8]);
}

/// What to do now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Turn<O = Outcome> {
    /// Send this frame, and ask again.
    Send(Vec<u8>),
    /// Wait for frames until then.
    Wait(Duration),
    /// It is over.
    Done(O),
}

/// How an exchange ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// With a lease; with [`Goal::Look`] it is only an offer.
    Lease(Lease),
    /// The server that the address is from, or the only one that answered, says that it is no longer the client's.
    Refused {
        /// The server.
        server: Ipv4Addr,
        /// Its words.
        reason: Option<String>,
    },
    /// Nobody gave an address in time. Why not, if somebody offered one.
    Unanswered(Option<Unusable>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Phase {
    /// Looking for offers (SELECTING).
    Discovering,
    /// Asking for an address: one that was offered by this server (REQUESTING), or an earlier one (REBOOTING).
    Requesting(Ipv4Addr, Option<Ipv4Addr>),
    Ended(Outcome),
}

/// An exchange.
#[derive(Debug, Clone)]
pub struct Exchange {
    client: LeaseClient,
    goal: Goal,
    xid: u32,
    began: Timestamp,
    patience: Duration,
    within: Option<Ipv4Net>,
    /// Whether an address outside that subnet is taken where nobody offers one in it.
    may_move: bool,
    /// The latest offer of such an address.
    elsewhere: Option<Lease>,
    phase: Phase,
    /// How often the question was asked, when last, and when it is to be asked next.
    asked: u32,
    asked_at: Duration,
    next: Duration,
    refused: Option<(Ipv4Addr, Option<String>)>,
    unusable: Option<Unusable>,
}

impl Exchange {
    /// Begins one. `xid` is random: it tells its answers from others', and spreads the questions of many clients.
    pub fn new(client: LeaseClient, goal: Goal, xid: u32, began: Timestamp, patience: Duration) -> Self {
        let phase = match goal {
            Goal::Extend(address) => Phase::Requesting(address, None),
            Goal::Look | Goal::Obtain(_) => Phase::Discovering,
        };
        Self {
            client,
            goal,
            xid,
            began,
            patience,
            within: None,
            may_move: false,
            elsewhere: None,
            phase,
            asked: 0,
            asked_at: Duration::ZERO,
            next: Duration::ZERO,
            refused: None,
            unusable: None,
        }
    }

    /// Has it take no address outside a subnet.
    #[must_use]
    pub fn within(mut self, subnet: Option<Ipv4Net>) -> Self {
        self.within = subnet;
        self
    }

    /// Has it take an address outside a subnet only if nobody has offered one in it after half of the time: the LAN was
    /// renumbered. Before that, the offer may be of a server that does not belong there.
    #[must_use]
    pub fn preferring(self, subnet: Option<Ipv4Net>) -> Self {
        Self { may_move: true, ..self.within(subnet) }
    }

    fn ask(&mut self, phase: Phase, at: Duration) {
        (self.phase, self.asked, self.next) = (phase, 0, at);
    }

    /// The lease of an answer, from when its question was asked.
    fn usable(&mut self, reply: Reply) -> Option<Lease> {
        let asked_at = u64::try_from(self.asked_at.as_millis()).unwrap_or_default();
        let since = Timestamp(self.began.0.saturating_add(asked_at));
        let outside = self.within.is_some_and(|subnet| !subnet.contains(&reply.address));
        if outside && self.may_move && reply.kind == ReplyKind::Offer {
            self.elsewhere = reply.clone().lease(&self.client, since, None).ok();
        }
        reply.lease(&self.client, since, self.within).map_err(|unusable| self.unusable = Some(unusable)).ok()
    }

    /// The subnet that the servers have now, if nobody offers an address in the one of before.
    fn move_on(&mut self, now: Duration) {
        if self.phase != Phase::Discovering || now < self.patience / 2 {
            return;
        }
        if let Some(offer) = self.elsewhere.take() {
            self.within = None;
            self.ask(Phase::Requesting(offer.address.addr(), Some(offer.server)), now);
        }
    }
}

impl Conversation for Exchange {
    type Outcome = Outcome;

    fn turn(&mut self, now: Duration) -> Turn {
        if !matches!(self.phase, Phase::Ended(_)) && now >= self.patience {
            self.phase = Phase::Ended(match self.refused.take() {
                Some((server, reason)) => Outcome::Refused { server, reason },
                None => Outcome::Unanswered(self.unusable.take()),
            });
        }
        if matches!(self.phase, Phase::Requesting(_, Some(_))) && now >= self.next && self.asked >= TRIES {
            // The server that made the offer is gone: others may be there.
            self.ask(Phase::Discovering, now);
        }
        self.move_on(now);
        if let Phase::Ended(outcome) = &self.phase {
            return Turn::Done(outcome.clone());
        }
        if now < self.next {
            let half = self.elsewhere.as_ref().map(|_| self.patience / 2).filter(|half| now < *half);
            return Turn::Wait(self.next.min(half.unwrap_or(self.patience)));
        }
        // Up to a quarter of a second more: many containers may have started at once.
        let spread = Duration::from_millis(u64::from(self.xid % 256));
        self.next = now + FIRST * 2_u32.pow(self.asked.min(6)) + spread;
        (self.asked, self.asked_at) = (self.asked + 1, now);
        let seconds = u16::try_from(now.as_secs()).unwrap_or(u16::MAX);
        Turn::Send(match &self.phase {
            Phase::Requesting(address, server) => request(&self.client, self.xid, seconds, *address, *server),
            Phase::Discovering | Phase::Ended(_) => {
                let wanted = if let Goal::Obtain(wanted) = self.goal { wanted } else { None };
                discover(&self.client, self.xid, seconds, wanted)
            }
        })
    }

    fn hear(&mut self, now: Duration, frame: &[u8]) {
        let Some(reply) = Reply::read(frame).filter(|r| r.xid == self.xid && r.mac == self.client.mac) else { return };
        if reply.kind == ReplyKind::Offer && self.within.is_some_and(|subnet| subnet.contains(&reply.address)) {
            // The subnet is still served, so the LAN was not renumbered, even if this offer is never confirmed.
            (self.may_move, self.elsewhere) = (false, None);
        }
        match (&self.phase, reply.kind) {
            (Phase::Discovering, ReplyKind::Offer) => {
                let Some(offer) = self.usable(reply) else { return };
                match self.goal {
                    Goal::Look => self.phase = Phase::Ended(Outcome::Lease(offer)),
                    _ => self.ask(Phase::Requesting(offer.address.addr(), Some(offer.server)), now),
                }
            }
            (Phase::Requesting(address, server), ReplyKind::Ack)
                if reply.address == *address && (server.is_none() || reply.server == *server) =>
            {
                if let Some(lease) = self.usable(reply) {
                    self.phase = Phase::Ended(Outcome::Lease(lease));
                }
            }
            (Phase::Requesting(_, Some(server)), ReplyKind::Nak) if reply.server == Some(*server) => {
                self.refused = Some((*server, reply.reason));
                self.ask(Phase::Discovering, now + PAUSE);
            }
            // Another server than the one that gave the address may not know of it: that one has time to speak up.
            (Phase::Requesting(_, None), ReplyKind::Nak) => {
                self.refused = Some((reply.server.unwrap_or(Ipv4Addr::UNSPECIFIED), reply.reason));
            }
            _ => {}
        }
    }
}
