//! Serf queries: broadcast requests that collect responses until a deadline.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use crate::error::{Error, Result};
use crate::event::Event;
use crate::member::Status;
use crate::message::filter::Filter;
use crate::message::query::{ACK, NO_BROADCAST, QueryMessage, Response};
use crate::message::relay::Relay;
use crate::serf::{Serf, Timer};
use crate::swim::Topic;
use crate::{error, msgpack};

/// Maximum number of concurrent locally issued queries.
const MAX_QUERIES: usize = 1024;

/// Maximum number of responses delivered per query.
const MAX_RESPONSES: usize = 4096;

/// Maximum encoded size of an outgoing query or response, in bytes. It fits in one datagram with any envelope.
const MAX_MESSAGE_BYTES: usize = 1024;

/// Maximum number of query IDs recorded per Lamport time.
const MAX_IDS_PER_TIME: usize = 1024;

/// Default query timeout in gossip intervals, scaled by log₁₀ of the cluster size (Serf's `QueryTimeoutMult`).
const TIMEOUT_FACTOR: u32 = 16;

/// Upper bound on the timeout of both local and received queries.
const MAX_TIMEOUT: Duration = Duration::from_secs(3600);

/// The first version of Serf's protocol that relays responses.
const MIN_RELAY_VERSION: u8 = 5;

/// The Lamport time of direct queries, which no broadcast has. Only their recipient sees them, so real times would let
/// the members' clocks drift apart until broadcasts look stale.
const DIRECT_TIME: u64 = 0;

/// The bit that distinguishes the key of a direct query from a Lamport time.
const DIRECT_KEY_FLAG: u64 = 1 << 63;

/// The number of random bits in a query ID, as in Serf.
const ID_BITS: u32 = 31;

/// Returns the key of a pending query. Direct queries all have the same time, so they are told apart by their IDs.
fn pending_key(time: u64, id: u32) -> u64 {
    if time == DIRECT_TIME { DIRECT_KEY_FLAG | u64::from(id) } else { time }
}

/// Name prefix of queries that are handled internally and not delivered to the application.
const INTERNAL_PREFIX: &str = "_serf_";

/// Identifies a locally issued query.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct QueryId(pub(crate) u64);

/// Options for [`Serf::query`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QueryOptions {
    /// Filters that a member must all match. An empty list selects every member.
    pub filters: Vec<Filter>,
    /// Number of members that relay a redundant copy of each response.
    pub relay_factor: u8,
    /// How long to accept responses. `None` scales with the cluster size (3.2 s for up to nine members).
    pub timeout: Option<Duration>,
    /// The address of the only member to send the query to, in one packet. If `None`, the query is broadcast.
    pub direct: Option<SocketAddr>,
}

/// A received query. Pass it to [`Serf::respond`] to reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Query {
    /// Lamport time of the query.
    pub time: u64,
    /// Application-defined query name.
    pub name: String,
    /// Opaque application data.
    pub payload: Vec<u8>,
    /// Name of the originating member, or empty if the message omits it.
    pub source: String,
    /// Deadline for sending a response.
    pub deadline: Duration,
    id: u32,
    address: SocketAddr,
    relay_factor: u8,
}

/// What a member sends back to the originator of a query.
enum Reply<'a> {
    Ack,
    Payload(&'a [u8]),
}

/// Tracks the responses received for a locally issued query.
#[derive(Debug)]
pub(crate) struct PendingQuery {
    id: u32,
    /// Sender name and payload checksum of each response. Including the checksum prevents a forged response from
    /// suppressing the real one as a duplicate.
    responses: BTreeSet<(String, u32)>,
}

/// Recently received query IDs, used for deduplication.
#[derive(Debug, Default)]
pub(crate) struct QueryBuffer {
    times: BTreeMap<u64, BTreeSet<u32>>,
    min_time: u64,
}

impl QueryBuffer {
    pub(crate) fn raise_min_time(&mut self, time: u64) {
        self.min_time = self.min_time.max(time);
        self.times = self.times.split_off(&self.min_time);
    }

    fn insert(&mut self, clock: u64, time: u64, id: u32) -> bool {
        let window_start = clock.saturating_sub(crate::event_buffer::TIME_WINDOW);
        if window_start > self.min_time {
            self.raise_min_time(window_start);
        }

        if time < self.min_time {
            return false;
        }

        let ids = self.times.entry(time).or_default();
        if ids.len() >= MAX_IDS_PER_TIME {
            return false;
        }
        ids.insert(id)
    }
}

impl Serf {
    /// Broadcasts a query. Responses are delivered as events until [`Event::QueryFinished`].
    ///
    /// # Errors
    /// Returns [`Error::TooLong`] if the query exceeds the size limit, or [`Error::TooMany`] if too many queries are
    /// pending.
    pub fn query(&mut self, now: Duration, name: &str, payload: &[u8], options: &QueryOptions) -> Result<QueryId> {
        if self.pending_queries.len() >= MAX_QUERIES {
            return Err(Error::TooMany { what: "queries", limit: MAX_QUERIES });
        }

        let timeout = options.timeout.unwrap_or_else(|| self.default_timeout()).min(MAX_TIMEOUT);
        let filters: Vec<Vec<u8>> = options.filters.iter().map(Filter::encode).collect();
        let source_node = self.swim.name.clone();
        let message = QueryMessage {
            time: if options.direct.is_some() { DIRECT_TIME } else { self.query_clock.time() },
            id: (self.swim.random.bits() >> (u64::BITS - ID_BITS)) as u32,
            source: self.config.advertise,
            source_node: &source_node,
            filters: filters.iter().map(Vec::as_slice).collect(),
            flags: if options.direct.is_some() { NO_BROADCAST } else { 0 },
            relay_factor: options.relay_factor,
            timeout,
            name,
            payload,
        };
        let bytes = message.encode();
        msgpack::check_len(&bytes, "encoded query", MAX_MESSAGE_BYTES)?;

        let key = if options.direct.is_some() { pending_key(DIRECT_TIME, message.id) } else { self.query_clock.tick() };
        self.pending_queries.insert(key, PendingQuery { id: message.id, responses: BTreeSet::new() });
        self.timers.set(now + timeout, Timer::QueryEnd(key));

        if let Some(address) = options.direct {
            self.send_user_message(address, &bytes);
        } else {
            self.handle_query(now, &message)?;
            self.swim.broadcast_local(Topic::Query, Self::wrap_user_message(&bytes));
        }
        self.process_pending(now);
        Ok(QueryId(key))
    }

    /// Sends a Serf message without a checksum, which the recipient may not support.
    fn send_user_message(&mut self, to: SocketAddr, message: &[u8]) {
        let checksum = false;
        self.swim.send(to, Self::wrap_user_message(message), checksum);
    }

    fn default_timeout(&self) -> Duration {
        let scale = ((self.swim.size() + 1) as f64).log10().ceil() as u32;
        self.config.timing.gossip_interval * TIMEOUT_FACTOR * scale.max(1)
    }

    /// Stops accepting responses to a query without emitting [`Event::QueryFinished`].
    pub fn cancel_query(&mut self, query: QueryId) {
        self.pending_queries.remove(&query.0);
    }

    pub(crate) fn query_end(&mut self, key: u64) {
        if self.pending_queries.remove(&key).is_some() {
            self.events.push_back(Event::QueryFinished { query: QueryId(key) });
        }
    }

    pub(crate) fn handle_query_message(&mut self, now: Duration, message: &[u8], body: &[u8]) -> Result<()> {
        let query = QueryMessage::decode(body)?;
        if !self.query_clock.witness(query.time) {
            return error::malformed("Lamport time");
        }

        let is_new = self.handle_query(now, &query)?;
        if is_new && query.flags & NO_BROADCAST == 0 {
            self.swim.broadcast(Topic::Query, Self::wrap_user_message(message));
        }
        Ok(())
    }

    /// Processes a query unless it is a duplicate. Returns `true` if the query is new.
    fn handle_query(&mut self, now: Duration, message: &QueryMessage<'_>) -> Result<bool> {
        let is_direct = message.time == DIRECT_TIME && message.flags & NO_BROADCAST != 0;
        if !is_direct {
            let is_new = self.query_buffer.insert(self.query_clock.time(), message.time, message.id);
            if !is_new {
                return Ok(false);
            }
        }

        for filter in &message.filters {
            // Treat an invalid filter as a mismatch, but rebroadcast the query because other members may support it.
            let Ok(filter) = Filter::decode(filter) else { return Ok(true) };
            let is_admitted = self.expressions.admit(now, &filter);
            if !is_admitted || filter.matches(&self.swim.name, &self.config.tags) != Ok(true) {
                return Ok(true);
            }
        }

        let query = Query {
            time: message.time,
            name: message.name.to_owned(),
            payload: message.payload.to_vec(),
            source: message.source_node.to_owned(),
            deadline: now + message.timeout.min(MAX_TIMEOUT),
            id: message.id,
            address: message.source,
            relay_factor: message.relay_factor,
        };
        if message.flags & ACK != 0 {
            self.send_response(&query, Reply::Ack)?;
        }

        self.swim.stats.queries += 1;
        match query.name.strip_prefix(INTERNAL_PREFIX) {
            Some(internal) => self.internal_query(now, internal, &query),
            None => self.events.push_back(Event::Query(query)),
        }
        Ok(true)
    }

    fn internal_query(&mut self, now: Duration, name: &str, query: &Query) {
        // There is no caller to report an error to. The originator times out instead.
        let _ = match name {
            // A ping query needs only the ack, which has already been sent.
            "ping" => Ok(()),
            "conflict" => self.handle_conflict_query(now, query),
            "install-key" | "use-key" | "remove-key" | "list-keys" => self.handle_key_query(now, name, query),
            _ => Ok(()),
        };
    }

    /// Sends a response to a query. Call this at most once per query.
    ///
    /// # Errors
    /// Returns [`Error::QueryExpired`] after the deadline, or [`Error::TooLong`] if the response is too large.
    pub fn respond(&mut self, now: Duration, query: &Query, payload: &[u8]) -> Result<()> {
        if now > query.deadline {
            return Err(Error::QueryExpired { name: query.name.clone() });
        }

        self.send_response(query, Reply::Payload(payload))?;
        self.process_pending(now);
        Ok(())
    }

    /// Returns whether a response with this payload is within the size limit.
    pub(crate) fn response_fits(&self, query: &Query, payload: &[u8]) -> bool {
        let response = Response { time: query.time, id: query.id, from: &self.swim.name, ack: false, payload }.encode();
        response.len() <= MAX_MESSAGE_BYTES
    }

    fn send_response(&mut self, query: &Query, reply: Reply<'_>) -> Result<()> {
        let from = self.swim.name.clone();
        let response = match reply {
            Reply::Ack => Response { time: query.time, id: query.id, from: &from, ack: true, payload: &[] },
            Reply::Payload(payload) => Response { time: query.time, id: query.id, from: &from, ack: false, payload },
        };
        let bytes = response.encode();
        msgpack::check_len(&bytes, "encoded query response", MAX_MESSAGE_BYTES)?;

        if query.address == self.config.advertise {
            self.handle_response(&response);
            return Ok(());
        }
        self.send_user_message(query.address, &bytes);
        self.relay(query, &bytes);
        Ok(())
    }

    /// Relays copies of a response through `relay_factor` random members, if the cluster is large enough.
    fn relay(&mut self, query: &Query, response: &[u8]) {
        let factor = usize::from(query.relay_factor);
        if factor == 0 || self.members.len() <= factor {
            return;
        }

        let mut others = Vec::new();
        for (name, record) in &self.members {
            let [_, _, _, _, serf_max, _] = record.versions;
            let can_relay = record.status == Status::Alive && serf_max >= MIN_RELAY_VERSION;
            if can_relay && *name != self.swim.name && **name != *query.source {
                others.push(record.address);
            }
        }

        let relay = Relay { to: query.address, name: &query.source, message: response };
        let message = relay.encode();
        for _ in 0..factor.min(others.len()) {
            let to = others.swap_remove(self.swim.random.below(others.len()));
            self.send_user_message(to, &message);
        }
    }

    pub(crate) fn handle_relay_message(&mut self, body: &[u8]) -> Result<()> {
        let relay = Relay::decode(body)?;
        self.send_user_message(relay.to, relay.message);
        Ok(())
    }

    pub(crate) fn handle_response_message(&mut self, body: &[u8]) -> Result<()> {
        let response = Response::decode(body)?;
        self.handle_response(&response);
        Ok(())
    }

    fn handle_response(&mut self, response: &Response<'_>) {
        let query = QueryId(pending_key(response.time, response.id));
        let Some(pending) = self.pending_queries.get_mut(&query.0) else { return };
        // Local queries never request acks.
        if pending.id != response.id || response.ack || pending.responses.len() >= MAX_RESPONSES {
            return;
        }

        let from = response.from.to_owned();
        let is_new = pending.responses.insert((from.clone(), crc32fast::hash(response.payload)));
        if is_new {
            self.events.push_back(Event::Response { query, from, payload: response.payload.to_vec() });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::QueryBuffer;

    #[test]
    fn stale_queries_take_no_memory() {
        let mut buffer = QueryBuffer::default();
        for time in 0..100 {
            assert!(!buffer.insert(1_000_000, time, 1));
        }
        assert_eq!(buffer.times.len(), 0);
    }
}
