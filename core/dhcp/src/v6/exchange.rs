//! The DHCPv6 client state machine.

use std::net::Ipv6Addr;
use std::time::Duration;

use dhcproto::v6::MessageType;
use model::{Duid, Lease6, LeaseClient, Timestamp};

use super::message::{ClientMessage, Kind, Reply};
use crate::{Action, Disposition, StateMachine};

/// The first retransmission timeout, which doubles on each retry (RFC 8415 section 15).
const INITIAL_RETRY_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of Request messages to send before soliciting again.
const MAX_REQUEST_ATTEMPTS: u32 = 3;

/// The purpose of a DHCPv6 exchange.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Goal {
    /// Obtain a new lease.
    Obtain,
    /// Extend a lease with the server that granted it.
    Renew(Lease6),
    /// Extend a lease with any server.
    Rebind(Lease6),
}

/// The result of a DHCPv6 exchange.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// A lease was granted. After a renewal, its address may differ from the previous one.
    Lease(Lease6),
    /// The lease's own server revoked its address, and no other lease was granted before the timeout.
    Revoked,
    /// No lease was granted before the timeout. Contains the last error status from a server, if any.
    TimedOut(Option<String>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Phase {
    Soliciting,
    /// Requesting an advertised address from the server with the given DUID.
    Requesting(Vec<u8>, Ipv6Addr),
    Extending(Ipv6Addr, Option<Vec<u8>>),
    Done(Outcome),
}

/// The client state of one DHCPv6 exchange. All durations are relative to its start.
#[derive(Debug, Clone)]
pub struct Exchange {
    client: LeaseClient,
    xid: [u8; 3],
    started_at: Timestamp,
    timeout: Duration,
    phase: Phase,
    /// The lease that is being extended.
    held: Option<Lease6>,
    /// Whether the server of `held` has revoked its address.
    is_revoked: bool,
    /// The number of times that the current message has been sent.
    attempts: u32,
    first_sent: Duration,
    last_sent: Duration,
    next_send: Duration,
    reason: Option<String>,
}

impl Exchange {
    /// Starts an exchange. `xid` must be a random transaction ID.
    pub fn new(client: LeaseClient, goal: Goal, xid: [u8; 3], started_at: Timestamp, timeout: Duration) -> Self {
        let (phase, held) = match goal {
            Goal::Obtain => (Phase::Soliciting, None),
            Goal::Renew(lease) => (Phase::Extending(lease.address, Some(lease.server.0.clone())), Some(lease)),
            Goal::Rebind(lease) => (Phase::Extending(lease.address, None), Some(lease)),
        };

        Self {
            client,
            xid,
            started_at,
            timeout,
            phase,
            held,
            is_revoked: false,
            attempts: 0,
            first_sent: Duration::ZERO,
            last_sent: Duration::ZERO,
            next_send: Duration::ZERO,
            reason: None,
        }
    }

    fn enter_phase(&mut self, phase: Phase, at: Duration) {
        self.phase = phase;
        self.attempts = 0;
        self.next_send = at;
    }

    /// Converts a reply to a lease that starts when the request was sent.
    fn lease(&self, address: Ipv6Addr, seconds: u32, reply: Reply) -> Lease6 {
        let last_sent = u64::try_from(self.last_sent.as_millis()).unwrap_or_default();
        Lease6 {
            client: self.client.clone(),
            address,
            server: Duid(reply.server),
            since: Timestamp(self.started_at.0.saturating_add(last_sent)),
            seconds,
            renew_after: if (1..seconds).contains(&reply.renew_after) { reply.renew_after } else { seconds / 2 },
        }
    }
}

impl StateMachine for Exchange {
    type Outcome = Outcome;

    fn poll(&mut self, now: Duration) -> Action<Outcome> {
        if !matches!(self.phase, Phase::Done(_)) && now >= self.timeout {
            let outcome = if self.is_revoked { Outcome::Revoked } else { Outcome::TimedOut(self.reason.take()) };
            self.phase = Phase::Done(outcome);
        }
        if matches!(self.phase, Phase::Requesting(..)) && now >= self.next_send && self.attempts >= MAX_REQUEST_ATTEMPTS
        {
            self.enter_phase(Phase::Soliciting, now);
        }

        let (kind, server, address) = match &self.phase {
            Phase::Done(outcome) => return Action::Done(outcome.clone()),
            Phase::Soliciting => (MessageType::Solicit, None, None),
            Phase::Requesting(server, address) => (MessageType::Request, Some(&server[..]), Some(*address)),
            Phase::Extending(address, Some(server)) => (MessageType::Renew, Some(&server[..]), Some(*address)),
            Phase::Extending(address, None) => (MessageType::Rebind, None, Some(*address)),
        };
        if now < self.next_send {
            return Action::Wait(self.next_send.min(self.timeout));
        }

        if self.attempts == 0 {
            self.first_sent = now;
        }
        let elapsed = u16::try_from((now - self.first_sent).as_millis() / 10).unwrap_or(u16::MAX);
        let frame = ClientMessage { kind, xid: self.xid, elapsed, server, address }.frame(&self.client);

        // Add up to 255 ms of jitter because many containers may start at the same time.
        let jitter = Duration::from_millis(u64::from(self.xid[2]));
        self.next_send = now + INITIAL_RETRY_TIMEOUT * 2_u32.pow(self.attempts.min(6)) + jitter;
        self.attempts += 1;
        self.last_sent = now;
        Action::Send(frame)
    }

    fn handle_frame(&mut self, now: Duration, frame: &[u8]) -> Disposition {
        let Some(reply) = Reply::read(frame) else {
            return Disposition::ignored("it is not an Advertise or a Reply with a client ID and a server ID");
        };
        if reply.is_unrelated(&self.client, self.xid) {
            return Disposition::Unrelated;
        }
        if !reply.matches(&self.client, self.xid) {
            return Disposition::ignored("it is for another client or transaction");
        }
        if matches!(&self.phase, Phase::Extending(_, Some(server)) if *server != reply.server) {
            return Disposition::ignored("the lease is from another server");
        }
        let is_from_own_server = self.held.as_ref().is_some_and(|held| held.server.0 == reply.server);
        if is_from_own_server && reply.kind == Kind::Reply {
            self.is_revoked |= self.held.as_ref().is_some_and(|held| reply.revoked.contains(&held.address));
        }
        if reply.reason.is_some() {
            self.reason.clone_from(&reply.reason);
        }

        match (&self.phase, reply.kind, reply.address) {
            (Phase::Soliciting, Kind::Advertise, Some((address, _))) => {
                self.enter_phase(Phase::Requesting(reply.server, address), now);
            }
            (Phase::Requesting(..) | Phase::Extending(..), Kind::Reply, Some((address, seconds))) => {
                self.phase = Phase::Done(Outcome::Lease(self.lease(address, seconds, reply)));
            }
            // Another server was faster to refuse a Rebind.
            (Phase::Soliciting, Kind::Reply, Some((address, seconds))) if is_from_own_server => {
                self.phase = Phase::Done(Outcome::Lease(self.lease(address, seconds, reply)));
            }
            // The server has no binding or returned a zero lifetime, so start over (RFC 8415 section 18.2.10.1).
            (Phase::Requesting(..) | Phase::Extending(..), Kind::Reply, None) => {
                self.enter_phase(Phase::Soliciting, now + INITIAL_RETRY_TIMEOUT / 2);
            }
            (Phase::Soliciting, Kind::Advertise, None) => return Disposition::ignored("it has no usable address"),
            _ => return Disposition::ignored("it does not answer the pending message"),
        }
        Disposition::Accepted
    }
}
