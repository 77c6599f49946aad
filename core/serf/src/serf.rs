//! The [`Serf`] state machine and its input and output methods.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::clock::Clock;
use crate::config::Config;
use crate::error::Result;
use crate::event::Event;
use crate::event_buffer::EventBuffer;
use crate::exchange::{Stream, StreamAction, StreamId};
use crate::member::{Member, MemberState, Status};
use crate::membership::BufferedIntent;
use crate::message::kind;
use crate::names::{NameMap, SeededState};
use crate::random::Random;
use crate::snapshot::Snapshot;
use crate::stats::Stats;
use crate::swim::{Swim, Transmit};
use crate::tags::Tags;
use crate::timers::Timers;
use crate::wire::{self, compound};

#[derive(Debug)]
pub(crate) enum Timer {
    PushPull,
    Reap,
    Reconnect,
    /// Times out a stream.
    Stream(StreamId),
    /// Prunes the named member after its leave has propagated.
    Prune(Arc<str>),
    /// Discards the previous keys if no host uses them.
    RetireKeys,
}

/// The local member of a Serf cluster, as a sans-I/O state machine.
///
/// Feed it input with [`Self::handle_datagram`] and the `handle_stream_*` methods, and call [`Self::handle_timeout`] at
/// the time returned by [`Self::poll_timeout`]. After each mutating call, drain [`Self::poll_transmit`],
/// [`Self::poll_stream`] and [`Self::poll_event`]. The `now` arguments are monotonic times since an arbitrary epoch.
pub struct Serf {
    pub(crate) config: Config,
    pub(crate) swim: Swim,
    pub(crate) members: NameMap<MemberState>,
    pub(crate) intents: NameMap<BufferedIntent>,
    pub(crate) clock: Clock,
    pub(crate) event_clock: Clock,
    pub(crate) event_buffer: EventBuffer,
    pub(crate) streams: BTreeMap<StreamId, Stream>,
    pub(crate) next_stream: u64,
    pub(crate) actions: VecDeque<StreamAction>,
    /// Addresses from the snapshot that remain to be tried for rejoining.
    pub(crate) rejoin: VecDeque<SocketAddr>,
    pub(crate) events: VecDeque<Event>,
    pub(crate) timers: Timers<Timer>,
    pub(crate) revision: u64,
    /// Time of the last [`Event::NameTaken`], for rate limiting.
    pub(crate) last_conflict_report: Option<Duration>,
    /// Earliest time at which the previous keys may be discarded.
    pub(crate) retire_keys_at: Duration,
}

impl Serf {
    /// Creates a member. If `snapshot` is given, starts rejoining the members listed in it.
    ///
    /// `random` must be cryptographically secure if a keyring is configured.
    ///
    /// # Errors
    /// Returns [`crate::Error::Name`], [`crate::Error::Advertise`] or [`crate::Error::TooLong`] if the configuration
    /// is invalid.
    pub fn new(now: Duration, config: Config, random: Box<dyn Random>, snapshot: Option<&Snapshot>) -> Result<Self> {
        let envelope = config.check()?;
        let meta = config.metadata()?;
        let incarnation = snapshot.map_or(0, |snapshot| snapshot.incarnation);
        let mut swim = Swim::new(now, &config, envelope, meta, incarnation, random);
        let hasher = SeededState::new(&mut *swim.random);

        let mut serf = Self {
            swim,
            members: NameMap::with_hasher(hasher),
            intents: NameMap::with_hasher(hasher),
            clock: Clock::new(),
            event_clock: Clock::new(),
            event_buffer: EventBuffer::default(),
            streams: BTreeMap::new(),
            next_stream: 0,
            actions: VecDeque::new(),
            rejoin: VecDeque::new(),
            events: VecDeque::new(),
            timers: Timers::new(),
            revision: 0,
            last_conflict_report: None,
            retire_keys_at: Duration::ZERO,
            config,
        };

        let timing = &serf.config.timing;
        let jitter = timing.push_pull_interval.mul_f64(serf.swim.random.below(1000) as f64 / 1000.0);
        serf.timers.set(now + jitter + timing.push_pull_interval, Timer::PushPull);
        serf.timers.set(now + timing.reap_interval, Timer::Reap);
        serf.timers.set(now + timing.reconnect_interval, Timer::Reconnect);

        serf.process_pending(now);
        if let Some(snapshot) = snapshot {
            serf.restore(now, snapshot);
        }
        Ok(serf)
    }

    /// Processes a received datagram. Invalid messages are dropped and counted in [`Stats::rejected`].
    pub fn handle_datagram(&mut self, now: Duration, from: SocketAddr, datagram: &[u8]) {
        self.swim.stats.datagrams_in += 1;
        self.swim.stats.bytes_in += datagram.len() as u64;
        if self.try_datagram(now, from, datagram).is_err() {
            self.swim.stats.rejected += 1;
        }
        self.process_pending(now);
    }

    fn try_datagram(&mut self, now: Duration, from: SocketAddr, datagram: &[u8]) -> Result<()> {
        let message = self.swim.envelope.open_datagram(datagram)?;

        let mut rejected = 0;
        let result = compound::for_each(&message, &mut |message| {
            let handled = match message.split_first() {
                Some((&wire::kind::USER, message)) => self.handle_user_message(now, message),
                _ => self.swim.handle_message(now, from, message),
            };
            if handled.is_err() {
                rejected += 1;
            }
            // Apply membership changes after each message to preserve their order relative to Serf messages.
            self.process_notifications(now);
        });
        self.swim.stats.rejected += rejected;
        result
    }

    /// Dispatches a Serf message received over UDP or TCP.
    pub(crate) fn handle_user_message(&mut self, now: Duration, message: &[u8]) -> Result<()> {
        let Some((&kind, body)) = message.split_first() else { return crate::error::malformed("user message") };
        match kind {
            kind::LEAVE | kind::JOIN => self.handle_intent_message(now, kind == kind::LEAVE, message, body),
            kind::USER_EVENT => self.handle_user_event_message(message, body),
            // These are valid messages from a stock agent, so they do not count as rejected.
            kind::QUERY | kind::QUERY_RESPONSE | kind::RELAY => Ok(()),
            _ => crate::error::malformed("Serf message type"),
        }
    }

    /// Runs all timers that are due at `now`.
    pub fn handle_timeout(&mut self, now: Duration) {
        self.swim.handle_timeout(now);
        self.process_notifications(now);

        while let Some(timer) = self.timers.due(now) {
            match timer {
                Timer::PushPull => self.push_pull_tick(now),
                Timer::Reap => self.reap_tick(now),
                Timer::Reconnect => self.reconnect_tick(now),
                Timer::Stream(id) => self.stream_timeout(now, id),
                Timer::Prune(name) => self.prune_due(&name),
                Timer::RetireKeys => self.retire_keys(now),
            }
        }

        self.process_pending(now);
    }

    /// Returns the time at which to call [`Self::handle_timeout`].
    pub fn poll_timeout(&self) -> Option<Duration> {
        [self.swim.poll_timeout(), self.timers.next()].into_iter().flatten().min()
    }

    /// Returns the next datagram to send.
    pub fn poll_transmit(&mut self) -> Option<Transmit> {
        self.swim.poll_transmit()
    }

    /// Returns the next TCP operation to perform.
    pub fn poll_stream(&mut self) -> Option<StreamAction> {
        self.actions.pop_front()
    }

    /// Returns the next event for the application.
    pub fn poll_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// Applies pending memberlist notifications and schedules gossip. Must run after every state change.
    pub(crate) fn process_pending(&mut self, now: Duration) {
        self.process_notifications(now);
        self.swim.schedule_gossip(now);
    }

    /// Returns all known members, including the local one, sorted by name.
    pub fn members(&self) -> Vec<Member> {
        let mut members: Vec<_> = self.members.iter().map(|(name, record)| record.to_member(name)).collect();
        members.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        members
    }

    /// Returns the named member, or `None` if it is unknown.
    pub fn member(&self, name: &str) -> Option<Member> {
        self.members.get(name).map(|record| record.to_member(name))
    }

    /// Returns the number of members with the given status.
    pub fn count(&self, status: Status) -> usize {
        self.members.values().filter(|record| record.status == status).count()
    }

    /// Replaces the local member's tags and broadcasts the update.
    ///
    /// # Errors
    /// Returns [`crate::Error::TooLong`] if the tags exceed the size limit.
    pub fn set_tags(&mut self, now: Duration, tags: Tags) -> Result<()> {
        let old = std::mem::replace(&mut self.config.tags, tags);
        let meta = match self.config.metadata() {
            Ok(meta) => meta,
            Err(error) => {
                self.config.tags = old;
                return Err(error);
            }
        };

        self.swim.announce(now, meta);
        self.process_pending(now);
        Ok(())
    }

    /// Returns whether the named member is authenticated by the cluster secret. Always `false` without a secret.
    pub fn is_host(&self, name: &str) -> bool {
        self.swim.table.get(name).is_some_and(|node| node.is_host)
    }

    /// Returns the current protocol counters and gauges.
    pub fn stats(&self) -> Stats {
        Stats {
            health: self.swim.health(),
            queued: self.swim.queued(),
            alive: self.count(Status::Alive),
            failed: self.count(Status::Failed),
            left: self.count(Status::Left),
            ..self.swim.stats
        }
    }

    /// Wraps a Serf message in a memberlist user message.
    pub(crate) fn wrap_user_message(message: &[u8]) -> Vec<u8> {
        [&[wire::kind::USER], message].concat()
    }
}

impl std::fmt::Debug for Serf {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Serf")
            .field("name", &self.config.name)
            .field("members", &self.members.len())
            .finish_non_exhaustive()
    }
}
