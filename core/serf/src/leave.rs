//! State machine for leaving the cluster gracefully.

use crate::event::Event;
use crate::member::Status;
use crate::message::intent::Intent;
use crate::serf::{Serf, Timer};
use crate::swim::Topic;
use std::time::Duration;

/// Interval between checks for whether a leave broadcast has finished transmitting.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Lifecycle stage of the local member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Participating in the cluster.
    Member,
    /// Broadcasting Serf's leave intent. `until` is the deadline.
    Intent { broadcast_id: u64, until: Duration },
    /// Broadcasting memberlist's dead message for the local node. `until` is the deadline.
    Dead { broadcast_id: u64, until: Duration },
    /// Still responding to peers while the leave propagates.
    Lingering,
    /// The leave is complete.
    Left,
}

impl Serf {
    /// Starts a graceful leave, which emits [`Event::Left`] within 11 s at the default timing. Repeated calls have no
    /// effect.
    pub fn leave(&mut self, now: Duration) {
        if self.stage != Stage::Member {
            return;
        }
        let name = self.swim.name.clone();
        let intent = Intent { leave: true, time: self.clock.tick(), node: &name, prune: false };
        self.stage = Stage::Intent { broadcast_id: 0, until: now };
        self.handle_intent(now, &intent);
        if self.others_alive() {
            let broadcast_id = self.swim.broadcast(Topic::Intent, Self::wrap_user_message(&intent.encode()));
            self.stage = Stage::Intent { broadcast_id, until: now + self.config.timing.broadcast_timeout };
        }
        self.leave_step(now);
        self.process_pending(now);
    }

    fn others_alive(&self) -> bool {
        self.members.iter().any(|(name, record)| *name != self.swim.name && record.status == Status::Alive)
    }

    pub(crate) fn leave_step(&mut self, now: Duration) {
        match self.stage {
            Stage::Intent { broadcast_id, until }
                if now < until && self.swim.is_queued(Topic::Intent, broadcast_id) => {}
            Stage::Intent { .. } => {
                let broadcast_id = self.swim.leave(now);
                let until = if self.others_alive() { now + self.config.timing.broadcast_timeout } else { now };
                self.stage = Stage::Dead { broadcast_id, until };
                self.process_notifications(now);
                return self.leave_step(now);
            }
            Stage::Dead { broadcast_id, until }
                if now < until && self.swim.is_queued(Topic::Membership, broadcast_id) => {}
            Stage::Dead { .. } => {
                self.stage = Stage::Lingering;
                let linger = if self.others_alive() { self.config.timing.leave_propagate } else { Duration::ZERO };
                return self.timers.set(now + linger, Timer::Leave);
            }
            Stage::Lingering => return self.stop(now, Event::Left),
            Stage::Member | Stage::Left => return,
        }
        self.timers.set(now + POLL_INTERVAL, Timer::Leave);
    }

    /// Closes all streams, finishes pending queries and emits `event` as the final event.
    pub(crate) fn stop(&mut self, now: Duration, event: Event) {
        self.stage = Stage::Left;
        let streams: Vec<_> = self.streams.keys().copied().collect();
        streams.into_iter().for_each(|id| self.end_stream(now, id, Err("this member has left the cluster".to_owned())));
        for (time, _) in std::mem::take(&mut self.pending_queries) {
            self.events.push_back(Event::QueryFinished { query: crate::query::QueryId(time) });
        }
        self.events.push_back(event);
    }

    /// Returns whether this member has finished leaving and stopped processing input.
    pub fn has_left(&self) -> bool {
        self.stage == Stage::Left
    }
}
