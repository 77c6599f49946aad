//! Outgoing datagrams: gossip rounds and broadcasts piggybacked on other messages.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::queue::{Queue, TakeOptions};
use super::table::Node;
use super::{Swim, Timer, Topic, Transmit, queue};
use crate::config::MAX_DATAGRAM_BYTES;
use crate::wire::message::SuspectOrDead;
use crate::wire::push_pull::State;
use crate::wire::{compound, message};

/// Maximum number of back-to-back eager rounds per timer tick.
const MAX_ROUNDS: usize = 8;

/// Which of the queued broadcasts to send.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Selection {
    All,
    /// The events that have never been sent.
    Fresh,
}

/// Takes broadcasts from each queue in order and returns the remaining space in bytes.
fn take_all(queues: &mut [Queue], into: &mut Vec<Vec<u8>>, mut space: usize, limit: u32, take: TakeOptions) -> usize {
    for queue in queues {
        space = queue.take(into, space, limit, take);
    }
    space
}

impl Swim {
    /// Queues an alive message, replacing any queued broadcast about the same node.
    pub(super) fn broadcast_alive(&mut self, name: Arc<str>, alive: Vec<u8>) {
        self.queues[Topic::Membership as usize].push(Some(name), alive);
    }

    pub(super) fn broadcast_suspect_or_dead(&mut self, name: Arc<str>, kind: u8, message: &SuspectOrDead<'_>) {
        self.queues[Topic::Membership as usize].push(Some(name), message.encode(kind));
    }

    /// Queues a user message, which must include its type byte.
    pub(crate) fn broadcast(&mut self, topic: Topic, message: Vec<u8>) {
        self.queues[topic as usize].push(None, message);
    }

    fn space(&self) -> usize {
        MAX_DATAGRAM_BYTES - self.envelope.overhead() - compound::HEADER
    }

    /// Sends a message and piggybacks as many queued broadcasts as fit in the datagram.
    pub(crate) fn send(&mut self, to: SocketAddr, message: Vec<u8>, checksum: bool) {
        let mut messages = vec![message];
        let used = messages[0].len() + compound::PART_OVERHEAD;
        if let Some(space) = self.space().checked_sub(used) {
            self.take_broadcasts(&mut messages, space, Selection::All);
        }
        self.transmit(to, &messages, checksum);
    }

    /// Sends messages in one datagram without piggybacking broadcasts.
    pub(crate) fn transmit(&mut self, to: SocketAddr, messages: &[Vec<u8>], checksum: bool) {
        if !message::is_unicast(to.ip()) || to.port() == 0 {
            return;
        }

        let bytes = self.envelope.seal_datagram(&mut *self.random, compound::join(messages), checksum);
        self.stats.datagrams_out += 1;
        self.stats.bytes_out += bytes.len() as u64;
        self.out.push_back(Transmit { to, bytes });
    }

    /// Picks up to `n` random peers that match `filter`. With a secret, picks up to `n` hosts plus up to `n` listeners,
    /// so that fake listeners cannot displace hosts.
    pub(crate) fn pick(&mut self, n: usize, filter: impl Fn(&Node) -> bool) -> Vec<&Node> {
        let table = &self.table;
        let local_name = &self.name;
        let filter = |node: &Node| !Arc::ptr_eq(&node.name, local_name) && filter(node);
        if self.secret.is_none() {
            return table.pick(n, &mut *self.random, filter);
        }

        let mut picked = table.pick(n, &mut *self.random, |node| node.is_host && filter(node));
        picked.extend(table.pick(n, &mut *self.random, |node| !node.is_host && filter(node)));
        picked
    }

    fn take_broadcasts(&mut self, into: &mut Vec<Vec<u8>>, mut space: usize, selection: Selection) {
        let fresh = selection == Selection::Fresh;
        let limit = queue::transmit_limit(self.timing.retransmit_factor, self.size());
        let take = TakeOptions { overhead: compound::PART_OVERHEAD, fresh };

        // Reserve half of the space for events. Otherwise a mass join would fill every datagram with
        // membership updates for about 30 s. Eager rounds carry only events.
        let (events, members) = self.queues.split_at_mut(Topic::Membership as usize);
        let events_only = fresh || members.iter().all(Queue::is_empty);
        let reserved = if events_only { space } else { space / 2 };
        let unused = take_all(events, into, reserved, limit, take);
        space -= reserved - unused;
        if !events_only {
            take_all(members, into, space, limit, take);
        }

        // Tiny broadcasts can exceed the compound message's count limit before they fill the datagram.
        into.truncate(compound::MAX_PARTS);
    }

    /// Runs a regular gossip round. Recently dead nodes are included so that they can refute a false failure.
    pub(super) fn gossip(&mut self, now: Duration) {
        self.gossip_scheduled = false;
        self.last_gossip = Some(now);

        let to_dead = self.timing.gossip_to_dead;
        self.round(self.timing.gossip_nodes, Selection::All, |since, state| match state {
            State::Alive | State::Suspect => true,
            State::Dead => now.saturating_sub(since) <= to_dead,
            State::Left => false,
        });
    }

    /// Sends new events ahead of the regular gossip round, in up to [`MAX_ROUNDS`] rounds.
    pub(super) fn eager_gossip(&mut self, now: Duration) {
        self.eager_scheduled = false;
        self.last_eager = Some(now);

        let timing = &self.timing;
        let receivers =
            if self.has_local_events { timing.event_nodes.max(timing.gossip_nodes) } else { timing.gossip_nodes };
        for _ in 0..MAX_ROUNDS {
            if self.has_unsent_events() {
                self.round(receivers, Selection::Fresh, |_, state| state == State::Alive);
            }
        }
        self.has_local_events &= self.has_unsent_events();
    }

    fn has_unsent_events(&self) -> bool {
        self.queues[..Topic::Membership as usize].iter().any(Queue::has_fresh)
    }

    /// Queues a locally originated event, whose first round uses the larger `event_nodes` fan-out.
    pub(crate) fn broadcast_local(&mut self, topic: Topic, message: Vec<u8>) {
        self.has_local_events = true;
        self.broadcast(topic, message);
    }

    /// Sends queued broadcasts to random peers.
    ///
    /// With [`Selection::Fresh`], all peers receive the same broadcasts, and that counts as a single transmission. With
    /// memberlist's retransmit limit alone, about 1 in 60 hosts in a small cluster misses a broadcast.
    fn round(&mut self, receivers: usize, selection: Selection, filter: impl Fn(Duration, State) -> bool) {
        let peers: Vec<(SocketAddr, bool)> = self
            .pick(receivers, |node| filter(node.since, node.state))
            .iter()
            .map(|node| (node.address, node.supports_checksum()))
            .collect();

        let mut messages = Vec::new();
        if selection == Selection::Fresh {
            self.take_broadcasts(&mut messages, self.space(), selection);
        }
        for (to, checksum) in peers {
            if selection == Selection::All {
                messages.clear();
                self.take_broadcasts(&mut messages, self.space(), selection);
            }
            if messages.is_empty() {
                return;
            }
            self.transmit(to, &messages, checksum);
        }
    }

    /// Schedules the next regular and eager rounds if there are queued broadcasts and at least one peer.
    pub(crate) fn schedule_gossip(&mut self, now: Duration) {
        if self.size() < 2 {
            return;
        }

        if !self.gossip_scheduled && self.queues.iter().any(|queue| !queue.is_empty()) {
            self.gossip_scheduled = true;
            let next = self.last_gossip.map_or(now, |last| last + self.timing.gossip_interval);
            self.timers.set(next.max(now), Timer::Gossip);
        }

        if !self.eager_scheduled && !self.timing.event_gap.is_zero() && self.has_unsent_events() {
            self.eager_scheduled = true;
            let next = self.last_eager.map_or(now, |last| last + self.timing.event_gap);
            self.timers.set(next.max(now), Timer::EagerGossip);
        }
    }
}
