//! Serf's push/pull state: clocks, intents and recent user events.

use super::event::MAX_EVENT_BYTES;
use super::kind;
use crate::error::Result;
use crate::msgpack::{Reader, Writer};
use crate::wire::push_pull::MAX_NODES;
use crate::{error, msgpack};

/// Maximum number of event buffer slots accepted in a push/pull. Serf sends 512.
const MAX_SLOTS: usize = 4096;

/// Maximum number of events accepted per event buffer slot.
const MAX_EVENTS: usize = 16384;

/// User events that share a Lamport time.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct EventsAt<'a> {
    pub(crate) time: u64,
    /// Name and payload of each event.
    pub(crate) events: Vec<(&'a str, &'a [u8])>,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct UserState<'a> {
    pub(crate) time: u64,
    /// Lamport time of each member's latest intent.
    pub(crate) status_times: Vec<(&'a str, u64)>,
    pub(crate) left: Vec<&'a str>,
    pub(crate) event_time: u64,
    pub(crate) events: Vec<EventsAt<'a>>,
}

impl<'a> UserState<'a> {
    /// Decodes the state, including its leading type byte.
    pub(crate) fn decode(bytes: &'a [u8]) -> Result<Self> {
        let Some((&kind::PUSH_PULL, body)) = bytes.split_first() else { return error::malformed("user state") };

        let mut state = Self::default();
        Reader(body).fields(|key, value| {
            match key {
                b"LTime" => state.time = value.u64()?,
                b"EventLTime" => state.event_time = value.u64()?,
                b"LeftMembers" => {
                    state.left.clear();
                    for _ in 0..check_count(value.array()?, MAX_NODES)? {
                        state.left.push(value.str()?);
                    }
                }
                b"StatusLTimes" => {
                    state.status_times.clear();
                    for _ in 0..check_count(value.map()?, MAX_NODES)? {
                        state.status_times.push((value.str()?, value.u64()?));
                    }
                }
                b"Events" => {
                    for _ in 0..check_count(value.array()?, MAX_SLOTS)? {
                        if !value.nil() {
                            state.events.push(events_at(value)?);
                        }
                    }
                }
                _ => value.skip()?,
            }
            Ok(())
        })?;
        Ok(state)
    }

    /// Encodes the state, including its type byte. Omits empty event slots, because Serf does not require all 512.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut writer = Writer::message(kind::PUSH_PULL);
        writer.map(5);
        writer.str("EventLTime").uint(self.event_time);
        writer.str("Events").array(self.events.len());
        for at in &self.events {
            writer.map(2);
            writer.str("Events").array(at.events.len());
            for (name, payload) in &at.events {
                writer.map(2);
                writer.str("Name").str(name);
                writer.str("Payload").raw(payload);
            }
            writer.str("LTime").uint(at.time);
        }

        writer.str("LTime").uint(self.time);
        writer.str("LeftMembers").array(self.left.len());
        for name in &self.left {
            writer.str(name);
        }

        writer.str("StatusLTimes").map(self.status_times.len());
        for (name, time) in &self.status_times {
            writer.str(name).uint(*time);
        }
        writer.0
    }
}

fn check_count(items: usize, limit: usize) -> Result<usize> {
    if items > limit { error::malformed("user state: size limit exceeded") } else { Ok(items) }
}

fn events_at<'a>(value: &mut Reader<'a>) -> Result<EventsAt<'a>> {
    let mut time = 0;
    let mut events = Vec::new();

    value.fields(|key, value| {
        match key {
            b"LTime" => time = value.u64()?,
            b"Events" => {
                for _ in 0..check_count(value.array()?, MAX_EVENTS)? {
                    events.push(event(value)?);
                }
            }
            _ => value.skip()?,
        }
        Ok(())
    })?;
    Ok(EventsAt { time, events })
}

fn event<'a>(value: &mut Reader<'a>) -> Result<(&'a str, &'a [u8])> {
    let mut name = "";
    let mut payload = &[][..];

    value.fields(|key, value| {
        match key {
            b"Name" => name = value.str()?,
            b"Payload" => payload = value.raw()?,
            _ => value.skip()?,
        }
        Ok(())
    })?;

    msgpack::check_len(name.as_bytes(), "event name", MAX_EVENT_BYTES)?;
    msgpack::check_len(payload, "event payload", MAX_EVENT_BYTES)?;
    Ok((name, payload))
}
