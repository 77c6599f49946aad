//! The DHCPv4 client state machine.

use std::net::Ipv4Addr;
use std::time::Duration;

use model::{Lease, LeaseClient, Timestamp};

use crate::offer::{Reply, ReplyKind, Unusable};
use crate::request::Header;
use crate::{Policy, request};

/// The first retransmission timeout, which doubles on each retry.
///
/// RFC 2131 section 4.1 suggests four seconds, which is too long for container startup.
const INITIAL_RETRY_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest retransmission timeout. It is short so that a port that starts forwarding is noticed promptly.
const MAX_RETRY_TIMEOUT: Duration = Duration::from_secs(4);
/// The number of DHCPREQUESTs to send to a server before restarting discovery.
const MAX_REQUEST_ATTEMPTS: u32 = 3;
/// The delay before restarting discovery after a DHCPNAK.
const NAK_BACKOFF: Duration = Duration::from_millis(500);
/// How long a renewal still waits for a DHCPACK after a DHCPNAK, which may come from an unrelated server.
const NAK_GRACE: Duration = Duration::from_secs(2);
/// How long an offer from an unknown subnet waits for a better one, so that a rogue server cannot win by responding
/// first. dnsmasq takes three seconds to make an offer.
const FALLBACK_DELAY: Duration = Duration::from_secs(5);

/// The number of DHCPNAKs that an exchange records. Any device can send them.
const MAX_REFUSALS: usize = 16;

/// The purpose of a DHCPv4 exchange.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Goal {
    /// Get an offer without leasing the address.
    Discover,
    /// Obtain a lease, preferably for the given address.
    Obtain(Option<Ipv4Addr>),
    /// Extend the lease on the given address (RFC 2131 section 3.2).
    Extend(Ipv4Addr),
    /// Get the previous address of a client that starts again, or else obtain any lease (RFC 2131 section 3.2).
    ///
    /// A server confirms an address at once, whereas it may spend seconds on checking one before it makes an offer.
    Confirm {
        /// The previous address.
        address: Ipv4Addr,
        /// The server that leased it.
        server: Ipv4Addr,
    },
    /// Get a new lease for an address that is still in use. Accept another address only if a server refuses this one.
    ///
    /// Discovery alone would change the address: a server pings an address before it offers it, and the container
    /// replies. Servers do not ping in response to a DHCPREQUEST.
    Reclaim {
        /// The address in use.
        address: Ipv4Addr,
        /// The server that leased it.
        server: Ipv4Addr,
    },
}

/// A DHCPv4 or DHCPv6 client state machine. All times are relative to the start of the exchange.
pub trait StateMachine {
    /// The result of a completed exchange.
    type Outcome;

    /// Advances the state machine to `now` and returns the caller's next action.
    fn poll(&mut self, now: Duration) -> Action<Self::Outcome>;

    /// Handles a received Ethernet frame. Frames that do not belong to this exchange are ignored.
    fn handle_frame(&mut self, now: Duration, frame: &[u8]) -> Disposition;
}

/// What an exchange did with a received frame, for the caller's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Disposition {
    /// The exchange acted on the message.
    Accepted,
    /// The exchange did not, for this reason.
    Ignored(String),
    /// The message is part of another client's exchange. Every exchange on a LAN receives the replies that a server
    /// broadcasts, and only the one that they answer should log them.
    Unrelated,
}

impl Disposition {
    pub(crate) fn ignored(reason: impl ToString) -> Self {
        Self::Ignored(reason.to_string())
    }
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

/// A DHCPNAK.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// The server that sent it.
    pub server: Ipv4Addr,
    /// The address that the client had requested.
    pub address: Ipv4Addr,
    /// The server's error message.
    pub reason: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Phase {
    /// Waiting for offers (SELECTING).
    Discovering,
    /// Requesting an address from one server (REQUESTING).
    Requesting {
        address: Ipv4Addr,
        server: Ipv4Addr,
    },
    /// Requesting a previous address from any server (REBOOTING).
    Rebooting {
        address: Ipv4Addr,
    },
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
    policy: Policy,
    /// The first offer outside the policy's subnets, and the time at which to request it.
    fallback: Option<(Lease, Duration)>,
    phase: Phase,
    /// The number of times that the current message has been sent.
    attempts: u32,
    next_send: Duration,
    /// The address that was requested last, and the time of the first request for it.
    requested: Option<(Ipv4Addr, Duration)>,
    /// The request to make next if the selected server stops responding.
    runner_up: Option<Phase>,
    /// Whether a server has made a usable offer.
    has_offer: bool,
    last_nak: Option<(Ipv4Addr, Option<String>)>,
    refusals: Vec<Refusal>,
    unusable: Option<Unusable>,
}

impl Exchange {
    /// Starts an exchange. `xid` must be random because it sets both the transaction ID and the retransmission jitter.
    pub fn new(client: LeaseClient, goal: Goal, xid: u32, started_at: Timestamp, timeout: Duration) -> Self {
        let phase = match goal {
            Goal::Extend(address) | Goal::Confirm { address, .. } => Phase::Rebooting { address },
            Goal::Reclaim { address, server } => Phase::Requesting { address, server },
            Goal::Discover | Goal::Obtain(_) => Phase::Discovering,
        };

        Self {
            client,
            goal,
            xid,
            started_at,
            timeout,
            policy: Policy::default(),
            fallback: None,
            phase,
            attempts: 0,
            next_send: Duration::ZERO,
            requested: None,
            runner_up: None,
            has_offer: false,
            last_nak: None,
            refusals: Vec::new(),
            unusable: None,
        }
    }

    /// Accepts only the leases that `policy` allows.
    #[must_use]
    pub fn with_policy(self, policy: Policy) -> Self {
        Self { policy, ..self }
    }

    /// Returns the DHCPNAKs received so far, without repetitions. They do not rule out a lease as the outcome.
    pub fn refusals(&self) -> &[Refusal] {
        &self.refusals
    }

    fn enter_phase(&mut self, phase: Phase, at: Duration) {
        self.phase = phase;
        self.attempts = 0;
        self.next_send = at;
    }

    /// Converts a reply to a lease that starts at `since`. Records the reason if the reply is unusable.
    fn validate(&mut self, reply: Reply, since: Duration) -> Result<Lease, Unusable> {
        let since = Timestamp(self.started_at.0.saturating_add(u64::try_from(since.as_millis()).unwrap_or_default()));
        let result = reply.lease(&self.client, since, &self.policy);
        if let Err(unusable) = &result {
            self.unusable = Some(unusable.clone());
        }
        result
    }

    fn handle_offer(&mut self, now: Duration, reply: Reply) -> Disposition {
        if self.policy.subnet_of(reply.address).is_some() {
            // The subnet is still served, so the LAN was not renumbered, even if this offer is never confirmed.
            self.policy.allow_other_subnets = false;
            self.fallback = None;
        } else if self.policy.allow_other_subnets && self.fallback.is_none() {
            let anywhere = Policy { subnets: Vec::new(), ..self.policy.clone() };
            let offer = reply.clone().lease(&self.client, self.started_at, &anywhere).ok();
            self.fallback = offer.map(|offer| (offer, now + FALLBACK_DELAY));
        }

        let is_discovering = self.phase == Phase::Discovering;
        if !is_discovering && !matches!(self.phase, Phase::Requesting { server, .. } if server != reply.server) {
            return Disposition::ignored("an address has already been requested");
        }
        let offer = match self.validate(reply, now) {
            Ok(offer) => offer,
            Err(unusable) => return Disposition::ignored(unusable),
        };
        self.has_offer = true;

        let address = match self.goal {
            Goal::Discover => {
                self.phase = Phase::Done(Outcome::Lease(offer));
                return Disposition::Accepted;
            }
            // A /31 or /32 says nothing about the server's pool.
            Goal::Reclaim { address, .. } if offer.address.contains(&address) || offer.address.prefix_len() >= 31 => {
                address
            }
            _ => offer.address.addr(),
        };

        let request = Phase::Requesting { address, server: offer.server };
        if is_discovering {
            self.enter_phase(request, now);
            Disposition::Accepted
        } else {
            self.runner_up = Some(request);
            Disposition::ignored("another server was faster, so this offer is used only if that one fails")
        }
    }

    /// Accepts a DHCPACK for the requested address even if discovery has restarted, because a busy server replies late.
    fn handle_ack(&mut self, reply: Reply) -> Disposition {
        let Some((_, since)) = self.requested.filter(|(address, _)| *address == reply.address) else {
            return Disposition::ignored("that address was not requested");
        };
        match self.validate(reply, since) {
            Ok(lease) => {
                self.phase = Phase::Done(Outcome::Lease(lease));
                Disposition::Accepted
            }
            Err(unusable) => Disposition::ignored(unusable),
        }
    }

    fn handle_nak(&mut self, now: Duration, reply: Reply) -> Disposition {
        if let Some((address, _)) = self.requested {
            let refusal = Refusal { server: reply.server, address, reason: reply.reason.clone() };
            if self.refusals.len() < MAX_REFUSALS && !self.refusals.contains(&refusal) {
                self.refusals.push(refusal);
            }
        }

        match (&self.phase, &self.goal) {
            (Phase::Rebooting { .. }, Goal::Confirm { server, .. }) => {
                // Another server must not win by responding first, but it may have replaced the lease's own.
                if reply.server != *server {
                    self.timeout = self.timeout.max(now + INITIAL_RETRY_TIMEOUT + FALLBACK_DELAY);
                    return Disposition::ignored("the lease is from another server");
                }
                self.enter_phase(Phase::Discovering, now);
            }
            (Phase::Rebooting { .. }, _) => self.timeout = self.timeout.min(now + NAK_GRACE),
            // Some servers reject any request that follows no offer, so this DHCPNAK is not a refusal of the address.
            (Phase::Requesting { .. }, Goal::Reclaim { .. }) if !self.has_offer => {
                self.enter_phase(Phase::Discovering, now);
            }
            (Phase::Requesting { server, .. }, goal) if reply.server == *server => {
                if let Goal::Reclaim { address, .. } = goal {
                    self.goal = Goal::Obtain(Some(*address));
                }
                self.enter_phase(Phase::Discovering, now + NAK_BACKOFF);
            }
            _ => return Disposition::ignored("no request to that server is pending"),
        }

        self.last_nak = Some((reply.server, reply.reason));
        Disposition::Accepted
    }

    /// Makes the transitions that depend only on the time.
    fn advance(&mut self, now: Duration) {
        if matches!(self.phase, Phase::Done(_)) {
            return;
        }

        if now >= self.timeout {
            self.phase = Phase::Done(match self.last_nak.take() {
                Some((server, reason)) => Outcome::Rejected { server, reason },
                None => Outcome::TimedOut(self.unusable.take()),
            });
        } else if matches!(self.phase, Phase::Requesting { .. })
            && now >= self.next_send
            && self.attempts >= MAX_REQUEST_ATTEMPTS
        {
            // The server stopped responding, and would win a new discovery again if it is the fastest.
            let next = self.runner_up.take().unwrap_or(Phase::Discovering);
            self.enter_phase(next, now);
        } else if matches!((&self.phase, &self.goal), (Phase::Rebooting { .. }, Goal::Confirm { .. }))
            && now >= self.next_send
            && self.attempts > 0
        {
            // A server ignores the request if it has forgotten the lease (RFC 2131 section 4.3.2).
            self.enter_phase(Phase::Discovering, now);
        }

        if self.phase != Phase::Discovering {
            return;
        }
        if let Some((offer, _)) = self.fallback.take_if(|(_, at)| now >= *at) {
            self.policy.subnets.clear();
            self.policy.allow_other_subnets = false;
            self.has_offer = true;
            self.enter_phase(Phase::Requesting { address: offer.address.addr(), server: offer.server }, now);
        }
    }

    /// Builds the current phase's message and schedules its retransmission.
    fn next_message(&mut self, now: Duration) -> Vec<u8> {
        // Alternate the flag, because some LANs lose broadcast replies and others lose unicast ones.
        let broadcast = self.attempts.is_multiple_of(2);
        let header = Header { xid: self.xid, seconds: u16::try_from(now.as_secs()).unwrap_or(u16::MAX), broadcast };

        // Add up to 255 ms of jitter because many containers may start at the same time.
        let jitter = Duration::from_millis(u64::from(self.xid % 256));
        let backoff = INITIAL_RETRY_TIMEOUT.saturating_mul(2_u32.saturating_pow(self.attempts));
        self.next_send = now + backoff.min(MAX_RETRY_TIMEOUT) + jitter;
        self.attempts += 1;

        match (&self.phase, &self.goal) {
            (&Phase::Requesting { address, server }, _) => self.request(now, header, address, Some(server)),
            (&Phase::Rebooting { address }, _) => self.request(now, header, address, None),
            (_, Goal::Obtain(Some(address)) | Goal::Confirm { address, .. } | Goal::Reclaim { address, .. }) => {
                request::discover(&self.client, header, Some(*address))
            }
            _ => request::discover(&self.client, header, None),
        }
    }

    fn request(&mut self, now: Duration, header: Header, address: Ipv4Addr, server: Option<Ipv4Addr>) -> Vec<u8> {
        if self.requested.is_none_or(|(known, _)| known != address) {
            self.requested = Some((address, now));
        }
        request::request(&self.client, header, address, server)
    }
}

impl StateMachine for Exchange {
    type Outcome = Outcome;

    fn poll(&mut self, now: Duration) -> Action {
        self.advance(now);
        if let Phase::Done(outcome) = &self.phase {
            return Action::Done(outcome.clone());
        }
        if now >= self.next_send {
            return Action::Send(self.next_message(now));
        }

        let mut wake_at = self.next_send.min(self.timeout);
        if let Some((_, fallback_at)) = self.fallback
            && now < fallback_at
        {
            wake_at = wake_at.min(fallback_at);
        }
        Action::Wait(wake_at)
    }

    fn handle_frame(&mut self, now: Duration, frame: &[u8]) -> Disposition {
        let Some(reply) = Reply::read(frame) else {
            return Disposition::ignored("it is not a valid DHCPOFFER, DHCPACK or DHCPNAK");
        };
        if reply.mac != self.client.mac && reply.xid != self.xid {
            return Disposition::Unrelated;
        }
        if reply.mac != self.client.mac {
            return Disposition::ignored("it is for another client");
        }
        if reply.xid != self.xid || matches!(self.phase, Phase::Done(_)) {
            return Disposition::ignored("it belongs to no pending transaction");
        }

        if !self.policy.allows_server(reply.server) {
            if reply.kind == ReplyKind::Offer {
                self.unusable.get_or_insert(Unusable::ServerNotAllowed { server: reply.server });
            }
            return Disposition::ignored("the server is not in the network's dhcp_servers option");
        }

        match reply.kind {
            ReplyKind::Offer => self.handle_offer(now, reply),
            ReplyKind::Ack => self.handle_ack(reply),
            ReplyKind::Nak => self.handle_nak(now, reply),
        }
    }
}
