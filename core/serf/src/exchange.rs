//! TCP stream handling: push/pull state sync and fallback pings.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use crate::error;
use crate::error::{Error, Result};
use crate::event::Event;
use crate::member::Status;
use crate::message::event::UserEventMessage;
use crate::message::intent::Intent;
use crate::message::state::{EventsAt, UserState};
use crate::serf::{Serf, Timer};
use crate::wire::framer::Framer;
use crate::wire::message::Ping;
use crate::wire::push_pull::{PushPull, RemoteNode, State};
use crate::wire::{framer, kind, message};

/// Maximum number of concurrent incoming streams.
const MAX_INCOMING: usize = 64;

/// Maximum number of concurrent outgoing streams.
const MAX_OUTGOING: usize = 128;

/// Maximum bytes buffered across all streams.
const MAX_BUFFERED_BYTES: usize = 16 << 20;

/// The largest cluster that uses the base push/pull interval.
const PUSH_PULL_SCALE_THRESHOLD: usize = 32;

/// Identifies a TCP connection in calls between [`Serf`] and its I/O driver.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(u64);

/// A TCP operation that the caller must perform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StreamAction {
    /// Open a connection, then call [`Serf::handle_stream_connected`] on success or [`Serf::handle_stream_closed`] on
    /// failure.
    Connect {
        /// ID assigned to the new stream.
        id: StreamId,
        /// Address to connect to.
        to: SocketAddr,
    },
    /// Write a message. Each stream carries at most one outgoing message.
    Send {
        /// Stream to write to.
        id: StreamId,
        /// Encoded message.
        bytes: Vec<u8>,
    },
    /// Flush pending data and close the connection. The stream ID is no longer valid.
    Close {
        /// Stream to close.
        id: StreamId,
    },
}

/// The reason a stream was opened.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Purpose {
    /// Opened by a peer, whose message determines the operation.
    Incoming,
    /// Periodic push/pull.
    Sync,
    /// Push/pull to join a cluster.
    Join,
    /// Push/pull to reconnect to a failed member.
    Reconnect,
    /// Push/pull with a member listed in the snapshot, after a restart.
    Rejoin,
    /// TCP fallback for an unacknowledged UDP ping.
    Ping { sequence: u32, message: Vec<u8> },
}

#[derive(Debug)]
pub(crate) struct Stream {
    purpose: Purpose,
    peer: SocketAddr,
    framer: Framer,
}

impl Serf {
    /// Joins a cluster by starting a push/pull with each address. Each attempt emits an [`Event::Joined`].
    pub fn join(&mut self, now: Duration, addresses: &[SocketAddr]) {
        for address in addresses {
            self.push_pull(now, *address, Purpose::Join);
        }
    }

    /// Opens a stream for a full state sync with the member at `to`.
    pub(crate) fn push_pull(&mut self, now: Duration, to: SocketAddr, purpose: Purpose) {
        self.open_stream(now, to, purpose, now + self.config.timing.stream_timeout);
    }

    fn open_stream(&mut self, now: Duration, to: SocketAddr, purpose: Purpose, deadline: Duration) {
        let id = StreamId(self.next_stream);
        self.next_stream += 1;
        let outgoing = self.streams.values().filter(|stream| stream.purpose != Purpose::Incoming).count();
        self.streams.insert(id, Stream { purpose, peer: to, framer: Framer::new() });
        if outgoing >= MAX_OUTGOING {
            let error = Error::TooMany { what: "streams", limit: MAX_OUTGOING };
            self.end_stream(now, id, Err(error.to_string()));
            return;
        }

        self.timers.set(deadline, Timer::Stream(id));
        self.actions.push_back(StreamAction::Connect { id, to });
    }

    pub(crate) fn tcp_ping(&mut self, now: Duration, sequence: u32, to: SocketAddr, name: &str, deadline: Duration) {
        let message = Ping { sequence, node: name, source: None }.encode();
        self.open_stream(now, to, Purpose::Ping { sequence, message }, deadline);
    }

    /// Registers an incoming connection. Returns `None` if the stream limit is reached, in which case the caller must
    /// close the connection.
    pub fn handle_stream_accepted(&mut self, now: Duration, from: SocketAddr) -> Option<StreamId> {
        let incoming = self.streams.values().filter(|stream| stream.purpose == Purpose::Incoming).count();
        if incoming >= MAX_INCOMING {
            return None;
        }

        let id = StreamId(self.next_stream);
        self.next_stream += 1;
        self.streams.insert(id, Stream { purpose: Purpose::Incoming, peer: from, framer: Framer::new() });
        self.timers.set(now + self.config.timing.stream_timeout, Timer::Stream(id));
        Some(id)
    }

    /// Reports that a [`StreamAction::Connect`] succeeded, which queues the stream's request.
    pub fn handle_stream_connected(&mut self, now: Duration, id: StreamId) {
        let Some(stream) = self.streams.get(&id) else { return };
        let message = match &stream.purpose {
            Purpose::Incoming => return,
            Purpose::Ping { message, .. } => message.clone(),
            purpose => {
                let join = *purpose != Purpose::Sync;
                self.local_state(join)
            }
        };

        self.send_stream(id, message);
        self.process_pending(now);
    }

    fn send_stream(&mut self, id: StreamId, message: Vec<u8>) {
        let bytes = self.swim.envelope.seal_stream(&mut *self.swim.random, message);
        self.swim.stats.stream_bytes_out += bytes.len() as u64;
        self.actions.push_back(StreamAction::Send { id, bytes });
    }

    /// Processes bytes received on a stream.
    pub fn handle_stream_data(&mut self, now: Duration, id: StreamId, bytes: &[u8]) {
        let buffered: usize = self.streams.values().map(|stream| stream.framer.buffered()).sum();
        let Some(stream) = self.streams.get_mut(&id) else { return };
        self.swim.stats.stream_bytes_in += bytes.len() as u64;

        let fed = if buffered + bytes.len() > MAX_BUFFERED_BYTES {
            Err(Error::TooLong { what: "total buffered stream data", limit: MAX_BUFFERED_BYTES })
        } else {
            stream.framer.feed(&self.swim.envelope, bytes)
        };
        match fed {
            Ok(None) => {}
            Ok(Some(message)) => match self.handle_stream_message(now, id, &message) {
                Ok(()) => self.end_stream(now, id, Ok(())),
                Err(error) => self.reject_stream(now, id, &error),
            },
            Err(error) => self.reject_stream(now, id, &error),
        }

        self.process_pending(now);
    }

    /// Ends a stream whose data is invalid, and tells the peer why if it opened the stream.
    fn reject_stream(&mut self, now: Duration, id: StreamId, error: &Error) {
        self.swim.stats.rejected += 1;
        if self.streams.get(&id).is_some_and(|stream| stream.purpose == Purpose::Incoming) {
            self.send_stream(id, message::encode_error(&error.to_string()));
        }
        self.end_stream(now, id, Err(error.to_string()));
    }

    /// Reports that a stream closed or failed to connect. `reason` is the I/O error, or `None` for a clean EOF.
    pub fn handle_stream_closed(&mut self, now: Duration, id: StreamId, reason: Option<&str>) {
        let Some(stream) = self.streams.get(&id) else { return };

        let reason = reason.unwrap_or("the peer closed the connection without responding").to_owned();
        // An incoming connection that closes without sending data does not count as a failure.
        let unused = stream.purpose == Purpose::Incoming && stream.framer.buffered() == 0;
        self.end_stream(now, id, if unused { Ok(()) } else { Err(reason) });
        self.process_pending(now);
    }

    pub(crate) fn stream_timeout(&mut self, now: Duration, id: StreamId) {
        self.end_stream(now, id, Err("timed out waiting for a response".to_owned()));
    }

    fn end_stream(&mut self, now: Duration, id: StreamId, result: std::result::Result<(), String>) {
        let Some(stream) = self.streams.remove(&id) else { return };
        self.actions.push_back(StreamAction::Close { id });
        if result.is_err() {
            self.swim.stats.stream_failures += 1;
        }

        match stream.purpose {
            Purpose::Join => {
                if result.is_ok() {
                    self.broadcast_join(now);
                }
                self.events.push_back(Event::Joined { address: stream.peer, result });
            }
            Purpose::Reconnect if result.is_ok() => self.broadcast_join(now),
            Purpose::Rejoin if result.is_ok() => {
                self.rejoin.clear();
                self.broadcast_join(now);
            }
            Purpose::Rejoin => self.rejoin_next(now),
            _ => {}
        }
    }

    /// Attempts to rejoin through the next member listed in the snapshot.
    pub(crate) fn rejoin_next(&mut self, now: Duration) {
        if let Some(address) = self.rejoin.pop_front() {
            self.push_pull(now, address, Purpose::Rejoin);
        }
    }

    /// Handles a complete, decrypted message received on a stream.
    fn handle_stream_message(&mut self, now: Duration, id: StreamId, message: &[u8]) -> Result<()> {
        let Some((&kind, body)) = message.split_first() else { return error::malformed("stream: empty") };
        let Some(stream) = self.streams.get(&id) else { return Ok(()) };

        match (kind, &stream.purpose) {
            (kind::ERR, _) => Err(Error::Rejected { reason: message::decode_error(body)? }),
            (kind::PING, Purpose::Incoming) => {
                let ping = Ping::decode(body)?;
                if ping.node.is_empty() || *ping.node == *self.swim.name {
                    self.send_stream(id, message::encode_ack(ping.sequence));
                }
                Ok(())
            }
            (kind::USER, Purpose::Incoming) => self.handle_user_message(now, framer::user_message(body)?),
            (kind::ACK, Purpose::Ping { sequence, .. }) => {
                let sequence = *sequence;
                if message::decode_sequence(body)? == sequence {
                    self.swim.handle_ack(sequence);
                }
                Ok(())
            }
            (kind::PUSH_PULL, Purpose::Ping { .. }) => error::malformed("ping response"),
            (kind::PUSH_PULL, Purpose::Incoming) => {
                let remote = PushPull::decode(body)?;
                let state = UserState::decode(remote.user_state)?;
                self.check_cluster(&remote, stream.peer)?;

                let local = self.local_state(remote.join);
                self.send_stream(id, local);
                self.merge(now, &remote, &state, None);
                Ok(())
            }
            (kind::PUSH_PULL, _) => {
                let peer = stream.peer;
                let remote = PushPull::decode(body)?;
                let state = UserState::decode(remote.user_state)?;
                self.check_cluster(&remote, peer)?;
                self.merge(now, &remote, &state, Some(peer));
                Ok(())
            }
            _ => error::malformed("stream: unexpected message type"),
        }
    }

    fn check_cluster(&self, remote: &PushPull<'_>, peer: SocketAddr) -> Result<()> {
        if self.swim.is_of_other_cluster(&remote.nodes, peer.ip()) {
            return Err(Error::OtherCluster);
        }
        Ok(())
    }

    /// Encodes the local state as a push/pull message.
    ///
    /// Unlike in Serf, a periodic exchange omits old events, which an idle cluster would otherwise resend forever. A
    /// join or reconnection includes them all.
    fn local_state(&self, join: bool) -> Vec<u8> {
        let left = self.members.iter().filter(|(_, record)| record.status == Status::Left);
        let events = self.event_buffer.iter().map(|(time, events)| {
            let sent = events.iter().filter(|event| join || self.event_buffer.is_recent(event));
            EventsAt { time, events: sent.map(|event| (&*event.name, &*event.payload)).collect() }
        });

        let state = UserState {
            time: self.clock.time(),
            status_times: self.members.iter().map(|(name, record)| (&**name, record.status_time)).collect(),
            left: left.map(|(name, _)| &**name).collect(),
            event_time: self.event_clock.time(),
            events: events.filter(|at| !at.events.is_empty()).collect(),
        };
        let user_state = state.encode();

        let nodes = self.swim.table.iter().map(|node| RemoteNode {
            name: &node.name,
            address: node.address.ip(),
            port: node.address.port(),
            meta: &node.meta,
            incarnation: node.incarnation,
            state: node.state,
            versions: Some(node.versions),
        });
        PushPull { join, nodes: nodes.collect(), user_state: &user_state }.encode()
    }

    fn merge(&mut self, now: Duration, remote: &PushPull<'_>, state: &UserState<'_>, dialed: Option<SocketAddr>) {
        self.swim.stats.exchanges += 1;
        self.swim.merge(now, &remote.nodes, dialed);
        self.process_notifications(now);
        self.merge_clocks(state);
        self.merge_intents(now, state);

        for at in &state.events {
            for (name, payload) in &at.events {
                if self.event_clock.witness(at.time) {
                    self.handle_user_event(&UserEventMessage { time: at.time, name, payload, coalesce: false });
                }
            }
        }
    }

    fn merge_clocks(&mut self, state: &UserState<'_>) {
        if self.clock.merge(state.time) {
            let now = self.clock.time();
            for record in self.members.values_mut() {
                record.status_time = record.status_time.min(now);
            }
            for intent in self.intents.values_mut() {
                intent.time = intent.time.min(now);
            }
        }

        if self.event_clock.merge(state.event_time) {
            self.event_buffer = Default::default();
        }
    }

    /// Replays the peer's intents, leaves first. Push/pull omits the time of a leave, so it is taken to be one tick
    /// after the member's status time.
    fn merge_intents(&mut self, now: Duration, state: &UserState<'_>) {
        let left: BTreeSet<&str> = state.left.iter().copied().collect();
        let valid = state.status_times.iter().filter(|(name, _)| message::name_is_valid(name));
        let (leaves, joins): (Vec<_>, Vec<_>) = valid.partition(|(name, _)| left.contains(name));

        for &(node, time) in leaves {
            self.handle_intent(now, &Intent { leave: true, time: time.saturating_add(1), node, prune: false });
        }
        for &(node, time) in joins {
            self.handle_intent(now, &Intent { leave: false, time, node, prune: false });
        }
    }

    /// Starts the periodic push/pull with a random alive member and schedules the next one.
    pub(crate) fn push_pull_tick(&mut self, now: Duration) {
        self.timers.set(now + self.push_pull_interval(), Timer::PushPull);
        self.event_buffer.next_round();

        let picked = self.swim.pick(1, |node| node.state == State::Alive);
        if let Some(to) = picked.first().map(|node| node.address) {
            self.push_pull(now, to, Purpose::Sync);
        }
    }

    /// Returns the push/pull interval, which grows by one base interval each time the cluster doubles beyond 32 members
    /// (memberlist's `pushPullScale`). In large clusters it grows linearly, like the size of the state, so that each
    /// member's traffic stays constant.
    fn push_pull_interval(&self) -> Duration {
        let base = self.config.timing.push_pull_interval;
        let members = self.swim.size();
        if members <= PUSH_PULL_SCALE_THRESHOLD {
            return base;
        }

        let doublings = (members as f64).log2() - (PUSH_PULL_SCALE_THRESHOLD as f64).log2();
        let logarithmic = doublings.ceil() as u32 + 1;
        let linear = (members / PUSH_PULL_SCALE_THRESHOLD) as u32;
        base * logarithmic.max(linear)
    }
}
