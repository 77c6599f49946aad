//! Membership and failure detection, following memberlist: SWIM with the Lifeguard extensions.

mod awareness;
mod gossip;
pub(crate) mod origin;
mod probe;
mod queue;
mod rekey;
mod state;
mod suspicion;
pub(crate) mod table;

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use awareness::Awareness;
use probe::{AckHandler, Probe};
use queue::Queue;
use table::Table;

use crate::config::Timing;
use crate::names::SeededState;
use crate::random::Random;
use crate::secret::Secret;
use crate::stats::Stats;
use crate::timers::Timers;
use crate::wire::envelope::Envelope;
use crate::wire::message::Source;

/// A datagram to be sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transmit {
    /// Destination address.
    pub to: SocketAddr,
    /// UDP payload.
    pub bytes: Vec<u8>,
}

/// A notification from the memberlist layer to the Serf layer.
#[derive(Debug)]
pub(crate) enum Notification {
    /// A new or previously dead node became alive.
    Joined(Arc<str>),
    /// A node died or left.
    Gone(Arc<str>),
    /// A node's metadata or address changed.
    Updated(Arc<str>),
    /// A node turned out to belong to a different cluster.
    Excluded(Arc<str>),
    /// The node at this address claims the local name.
    NameTaken(SocketAddr),
    /// A UDP ping timed out and should be retried over TCP.
    TcpPing { sequence: u32, to: SocketAddr, name: Arc<str>, deadline: Duration },
}

#[derive(Debug)]
enum Timer {
    Probe,
    /// Timeout of the direct ping with this sequence number.
    Escalate(u32),
    /// Final deadline of the probe with this sequence number.
    ProbeEnd(u32),
    /// Timeout of a ping sent on behalf of another node.
    Forward(u32),
    Gossip,
    /// Sends new events ahead of the regular gossip round.
    EagerGossip,
    Suspicion(Arc<str>),
}

/// Selects a broadcast queue. Queues fill a datagram in declaration order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Topic {
    Event,
    Membership,
    Intent,
}

/// State of the memberlist layer.
pub(crate) struct Swim {
    pub(crate) name: Arc<str>,
    pub(crate) advertise: SocketAddr,
    pub(crate) timing: Timing,
    pub(crate) envelope: Envelope,
    secret: Option<Secret>,
    pub(crate) random: Box<dyn Random>,
    pub(crate) table: Table,
    pub(crate) stats: Stats,
    pub(crate) notifications: VecDeque<Notification>,
    max_members: usize,
    incarnation: u32,
    awareness: Awareness,
    queues: [Queue; 3],
    sequence: u32,
    ack_handlers: BTreeMap<u32, AckHandler>,
    probe: Option<Probe>,
    probe_position: usize,
    timers: Timers<Timer>,
    gossip_scheduled: bool,
    last_gossip: Option<Duration>,
    eager_scheduled: bool,
    /// Whether a locally originated event is waiting for its first transmission.
    has_local_events: bool,
    last_eager: Option<Duration>,
    out: VecDeque<Transmit>,
}

impl Swim {
    /// Creates the local node. `incarnation` is the last value used before a restart, or 0 on first start.
    pub(crate) fn new(
        now: Duration,
        config: &crate::Config,
        envelope: Envelope,
        meta: Vec<u8>,
        incarnation: u32,
        mut random: Box<dyn Random>,
    ) -> Self {
        let mut timers = Timers::new();
        let jitter = config.timing.probe_interval.mul_f64(random.below(1000) as f64 / 1000.0);
        timers.set(now + jitter, Timer::Probe);

        let hasher = SeededState::new(&mut *random);
        let mut swim = Self {
            name: config.name.as_str().into(),
            advertise: config.advertise,
            timing: config.timing.clone(),
            envelope,
            secret: config.secret.clone(),
            random,
            table: Table::new(hasher),
            stats: Stats::default(),
            notifications: VecDeque::new(),
            max_members: config.max_members.max(1),
            incarnation,
            awareness: Awareness::new(config.timing.awareness_limit),
            queues: std::array::from_fn(|_| Queue::new(hasher)),
            sequence: 0,
            ack_handlers: BTreeMap::new(),
            probe: None,
            probe_position: 0,
            timers,
            gossip_scheduled: false,
            last_gossip: None,
            eager_scheduled: false,
            has_local_events: false,
            last_eager: None,
            out: VecDeque::new(),
        };
        swim.announce(now, meta);
        swim
    }

    pub(crate) fn poll_transmit(&mut self) -> Option<Transmit> {
        self.out.pop_front()
    }

    pub(crate) fn poll_timeout(&self) -> Option<Duration> {
        self.timers.next()
    }

    pub(crate) fn handle_timeout(&mut self, now: Duration) {
        while let Some(timer) = self.timers.due(now) {
            match timer {
                Timer::Probe => self.probe_tick(now),
                Timer::Escalate(sequence) => self.escalate(sequence),
                Timer::ProbeEnd(sequence) => self.probe_end(now, sequence),
                Timer::Forward(sequence) => self.forward_end(sequence),
                Timer::Gossip => self.gossip(now),
                Timer::EagerGossip => self.eager_gossip(now),
                Timer::Suspicion(name) => self.suspicion_due(now, &name),
            }
        }
        self.schedule_gossip(now);
    }

    /// Returns the cluster size used to scale timeouts and retransmissions, including recently dead nodes.
    pub(crate) fn size(&self) -> usize {
        self.table.len()
    }

    pub(crate) fn health(&self) -> u32 {
        self.awareness.score()
    }

    pub(crate) fn incarnation(&self) -> u32 {
        self.incarnation
    }

    pub(crate) fn queued(&self) -> usize {
        self.queues.iter().map(Queue::len).sum()
    }

    fn source(&self) -> Source<'_> {
        Source { address: self.advertise, name: &self.name }
    }
}
