//! Serf's member list. Combines memberlist notifications with intents to distinguish leaves from failures.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::config::Timing;
use crate::error::{Error, Result};
use crate::event::{Change, Event};
use crate::member::{MemberState, Status};
use crate::message::intent::Intent;
use crate::serf::{Serf, Timer};
use crate::swim::origin::MAX_DEAD_LISTENERS;
use crate::swim::{Notification, Topic};

/// Maximum number of buffered intents for unknown members.
const MAX_INTENTS: usize = 4096;

/// Minimum interval between [`Event::NameTaken`] events.
const CONFLICT_REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// The latest intent received for a member that is not yet in the member list.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BufferedIntent {
    pub(crate) leave: bool,
    pub(crate) time: u64,
    pub(crate) at: Duration,
}

impl Serf {
    pub(crate) fn process_notifications(&mut self, now: Duration) {
        while let Some(notification) = self.swim.notifications.pop_front() {
            match notification {
                Notification::Joined(name) => self.member_joined(&name),
                Notification::Gone(name) => self.member_gone(now, &name),
                Notification::Updated(name) => self.member_updated(&name),
                Notification::Excluded(name) => self.member_excluded(&name),
                Notification::NameTaken(address) => self.report_name_conflict(now, address),
                Notification::TcpPing { sequence, to, name, deadline } => {
                    self.tcp_ping(now, sequence, to, &name, deadline);
                }
            }
        }
    }

    /// Emits a rate-limited event when another member claims the local name.
    ///
    /// Serf holds a vote and shuts down the loser. This implementation only reports the conflict, because forged votes
    /// would let an attacker shut down any host.
    fn report_name_conflict(&mut self, now: Duration, address: SocketAddr) {
        if self.last_conflict_report.is_none_or(|reported| now.saturating_sub(reported) >= CONFLICT_REPORT_INTERVAL) {
            self.last_conflict_report = Some(now);
            self.events.push_back(Event::NameTaken { address });
        }
    }

    pub(crate) fn emit_member_event(&mut self, change: Change, name: &str) {
        if let Some(record) = self.members.get(name) {
            let member = record.to_member(name);
            self.revision += 1;
            self.events.push_back(Event::Member { change, member });
        }
    }

    fn member_joined(&mut self, name: &Arc<str>) {
        let Some(node) = self.swim.table.get(name) else { return };
        let address = node.address;
        let meta = node.meta.clone();
        let is_host = node.is_host;

        match self.members.get_mut(name) {
            Some(record) => {
                record.address = address;
                record.meta = meta;
                record.is_host = is_host;
                record.status = Status::Alive;
            }
            None => {
                self.evict_if_full();
                let intent = self.intents.get(name);
                let leaving = intent.is_some_and(|intent| intent.leave);
                let record = MemberState {
                    address,
                    meta,
                    is_host,
                    status: if leaving { Status::Leaving } else { Status::Alive },
                    status_time: intent.map_or(0, |intent| intent.time),
                    gone_at: Duration::ZERO,
                    prune: false,
                };
                self.members.insert(name.clone(), record);
            }
        }

        self.emit_member_event(Change::Join, name);
    }

    /// Evicts the member that failed or left earliest if the list is full. The SWIM layer limits live members.
    fn evict_if_full(&mut self) {
        let dead_listeners = self.members.values().filter(|record| !record.is_host && is_dead_or_left(record));
        let at_listener_limit = self.config.secret.is_some() && dead_listeners.count() >= MAX_DEAD_LISTENERS;
        if !at_listener_limit && self.members.len() < 2 * self.config.max_members {
            return;
        }

        let gone =
            self.members.iter().filter(|(_, record)| is_dead_or_left(record) && !(at_listener_limit && record.is_host));
        if let Some(name) = gone.min_by_key(|(_, record)| record.gone_at).map(|(name, _)| name.clone()) {
            self.erase(&name);
        }
    }

    fn member_gone(&mut self, now: Duration, name: &str) {
        let Some(record) = self.members.get_mut(name) else { return };
        let change = match record.status {
            Status::Leaving => Change::Leave,
            Status::Alive => Change::Failed,
            Status::Left | Status::Failed => return,
        };

        record.status = if change == Change::Leave { Status::Left } else { Status::Failed };
        record.gone_at = now;
        self.emit_member_event(change, name);
    }

    /// Removes a member of another cluster without a tombstone, so that its name is free for reuse.
    fn member_excluded(&mut self, name: &str) {
        if let Some(record) = self.members.get_mut(name) {
            record.status = Status::Left;
            self.emit_member_event(Change::Leave, name);
            self.members.remove(name);
        }
    }

    fn member_updated(&mut self, name: &str) {
        let Some(node) = self.swim.table.get(name) else { return };
        let Some(record) = self.members.get_mut(name) else { return };

        record.address = node.address;
        record.meta = node.meta.clone();
        record.is_host = node.is_host;
        self.emit_member_event(Change::Update, name);
    }

    pub(crate) fn handle_intent_message(
        &mut self,
        now: Duration,
        leave: bool,
        message: &[u8],
        body: &[u8],
    ) -> Result<()> {
        let intent = Intent::decode(leave, body)?;
        let should_rebroadcast = self.handle_intent(now, &intent);
        if should_rebroadcast {
            self.swim.broadcast(Topic::Intent, Self::wrap_user_message(message));
        }
        Ok(())
    }

    /// Applies a join or leave intent. Returns `true` if it should be rebroadcast.
    pub(crate) fn handle_intent(&mut self, now: Duration, intent: &Intent<'_>) -> bool {
        if !self.clock.witness(intent.time) {
            return false;
        }

        let Some(record) = self.members.get(intent.node) else { return self.buffer_intent(now, intent) };
        // Ignore stale intents.
        if intent.time <= record.status_time {
            return false;
        }

        if intent.leave { self.leave_intent(now, intent) } else { self.join_intent(intent) }
    }

    fn buffer_intent(&mut self, now: Duration, intent: &Intent<'_>) -> bool {
        let known = BufferedIntent { leave: intent.leave, time: intent.time, at: now };
        if let Some(older) = self.intents.get_mut(intent.node) {
            let is_new = older.time < intent.time;
            if is_new {
                *older = known;
            }
            return is_new;
        }

        let has_capacity = self.intents.len() < MAX_INTENTS;
        if has_capacity {
            self.intents.insert(intent.node.into(), known);
        }
        has_capacity
    }

    fn join_intent(&mut self, intent: &Intent<'_>) -> bool {
        let Some(record) = self.members.get_mut(intent.node) else { return false };
        record.status_time = intent.time;
        // This join is newer than the leave intent, so it cancels the leave.
        if record.status == Status::Leaving {
            record.status = Status::Alive;
        }
        record.prune = false;
        true
    }

    fn leave_intent(&mut self, now: Duration, intent: &Intent<'_>) -> bool {
        let name = intent.node;
        let Some(record) = self.members.get_mut(name) else { return false };
        if *name == *self.swim.name {
            // Refute a leave intent about the local member. It predates a restart or comes from a force-leave.
            self.broadcast_join(now);
            return false;
        }

        // Update the time for every status, or a repeated leave is rebroadcast forever (hashicorp/consul#8179).
        record.status_time = intent.time;
        record.prune |= intent.prune;
        match record.status {
            Status::Alive => {
                record.status = Status::Leaving;
            }
            Status::Failed => {
                record.status = Status::Left;
                self.emit_member_event(Change::Leave, name);
            }
            Status::Leaving | Status::Left => {}
        }

        if intent.prune {
            self.prune(now, name);
        }
        true
    }

    /// Removes a member after a force-leave. If it is still leaving, waits for the leave to propagate first.
    fn prune(&mut self, now: Duration, name: &str) {
        let Some(record) = self.members.get(name) else { return };
        if record.status == Status::Leaving {
            let timing = &self.config.timing;
            self.timers.set(now + timing.broadcast_timeout + timing.leave_propagate, Timer::Prune(name.into()));
        } else {
            self.erase(name);
        }
    }

    pub(crate) fn prune_due(&mut self, name: &str) {
        // Do not prune a member that the failure detector still considers alive.
        let is_responsive = self.swim.table.get(name).is_some_and(|node| !node.is_dead_or_left());
        let is_prunable = self.members.get(name).is_some_and(|record| record.prune && record.status != Status::Alive);
        if !is_responsive && is_prunable {
            self.erase(name);
        }
    }

    pub(crate) fn erase(&mut self, name: &str) {
        self.emit_member_event(Change::Reap, name);
        self.members.remove(name);
    }

    /// Broadcasts a join intent for the local member, superseding any earlier leave intent.
    pub(crate) fn broadcast_join(&mut self, now: Duration) {
        let time = self.clock.time();
        let name = self.swim.name.clone();
        let intent = Intent { leave: false, time, node: &name, prune: false };
        self.handle_intent(now, &intent);
        self.swim.broadcast(Topic::Intent, Self::wrap_user_message(&intent.encode()));
    }

    /// Marks a failed member as left, which stops reconnection attempts. `prune` also removes it from the member list.
    /// A live member refutes the leave and stays in the cluster.
    ///
    /// # Errors
    /// Returns [`Error::UnknownMember`] if `name` is unknown.
    pub fn force_leave(&mut self, now: Duration, name: &str, prune: bool) -> Result<()> {
        if !self.members.contains_key(name) {
            return Err(Error::UnknownMember { name: name.to_owned() });
        }

        let intent = Intent { leave: true, time: self.clock.tick(), node: name, prune };
        self.handle_intent(now, &intent);
        self.swim.broadcast(Topic::Intent, Self::wrap_user_message(&intent.encode()));
        self.process_pending(now);
        Ok(())
    }

    /// Removes expired members and buffered intents.
    pub(crate) fn reap_tick(&mut self, now: Duration) {
        let timing = &self.config.timing;
        self.timers.set(now + timing.reap_interval, Timer::Reap);

        let local_name = &self.swim.name;
        let expired: Vec<_> = self
            .members
            .iter()
            .filter(|(name, record)| *name != local_name && is_expired(record, now, timing))
            .map(|(name, _)| name.clone())
            .collect();

        self.intents.retain(|_, intent| now.saturating_sub(intent.at) <= timing.intent_timeout);
        for name in &expired {
            self.erase(name);
        }
    }

    /// Attempts to reconnect to a random failed member. The attempt is probabilistic, so that each failed member is
    /// contacted about once per interval across the cluster.
    pub(crate) fn reconnect_tick(&mut self, now: Duration) {
        self.timers.set(now + self.config.timing.reconnect_interval, Timer::Reconnect);

        let failed: Vec<_> = self
            .members
            .values()
            .filter(|record| record.status == Status::Failed)
            .map(|record| record.address)
            .collect();
        if failed.is_empty() {
            return;
        }

        let present = self.count(Status::Alive) + self.count(Status::Leaving);
        if self.swim.random.below(present.max(1)) < failed.len() {
            let to = failed[self.swim.random.below(failed.len())];
            self.push_pull(now, to, crate::exchange::Purpose::Reconnect);
        }
    }
}

fn is_dead_or_left(record: &MemberState) -> bool {
    matches!(record.status, Status::Left | Status::Failed)
}

/// Returns whether a member has been gone for long enough to be reaped.
fn is_expired(record: &MemberState, now: Duration, timing: &Timing) -> bool {
    let gone_for = now.saturating_sub(record.gone_at);
    match record.status {
        Status::Failed => gone_for > timing.reconnect_timeout,
        Status::Left => gone_for > timing.tombstone_timeout,
        Status::Alive | Status::Leaving => false,
    }
}
