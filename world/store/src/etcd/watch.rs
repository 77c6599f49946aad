//! Watches: one stream each, with a watch of etcd's own for each prefix. The stream is opened anew after the last
//! revisions that were handed on.

use hyper::body::Bytes;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use super::grpc::{Asked, Channel, Failure, frame};
use super::messages::{self, Changed, Range, range_end};
use super::wire::Writer;
use super::{Etcd, fault, malformed};
use crate::prefix::OWN;
use crate::remote::{Fault, Sender};
use crate::{Batch, Error, Event, EventKind};

const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// How far a watch has come below each of its prefixes.
pub(crate) struct Place(Vec<Part>);

#[derive(Debug, Clone)]
struct Part {
    /// As etcd knows it.
    prefix: String,
    after: u64,
}

impl Part {
    /// `WatchCreateRequest`, in `WatchRequest`.
    fn ask(&self, asked: &UnboundedSender<Bytes>) {
        let end = range_end(self.prefix.as_bytes());
        let key = if self.prefix.is_empty() { "\0" } else { &self.prefix };
        let create = Writer::new().bytes(1, key.as_bytes()).bytes(2, &end).number(3, self.after + 1);
        // Nobody takes it when the connection has ended, and then the answers end, too.
        let _ = asked.send(frame(Writer::new().message(1, create)));
    }
}

impl Etcd {
    /// Later revisions than `after` are to be seen; that one must have been reached.
    pub(super) async fn begin_watch(
        &self,
        channel: &Channel,
        prefix: &str,
        after: Option<u64>,
    ) -> Result<Place, Fault> {
        let prefix = self.prefix.full(prefix);
        if let Some(after) = after
            && after <= self.seen.highest()
        {
            return Ok(Place(vec![Part { prefix, after }]));
        }
        let key = self.prefix.full(&format!("{OWN}probe"));
        let current = self.range(channel, &Range { key: &key, ..Range::default() }).await?.revision;
        match after {
            Some(asked) if asked > current => Err(Fault::Answer(Error::Receded { asked, current })),
            after => Ok(Place(vec![Part { prefix, after: after.unwrap_or(current) }])),
        }
    }

    pub(super) async fn follow_watch(&self, channel: &Channel, place: &mut Place, sender: &Sender) -> Fault {
        match self.stream(channel, place, sender).await {
            Ok(()) => Fault::Lost("etcd closed the watch stream".to_owned()),
            Err(fault) => fault,
        }
    }

    async fn stream(&self, channel: &Channel, place: &mut Place, sender: &Sender) -> Result<(), Fault> {
        let (asked, messages) = unbounded_channel();
        place.0.iter().for_each(|part| part.ask(&asked));
        let mut answers = channel.open(WATCH, Asked::Stream(messages)).await.map_err(fault)?;
        // etcd numbers the watches of a stream, and answers in the order in which they were asked for.
        let mut numbers = Vec::new();
        loop {
            let message = tokio::select! {
                answer = answers.next() => match answer.map_err(fault)? {
                    Some(message) => message,
                    None => return Ok(()),
                },
                added = sender.added() => {
                    for (prefix, after) in added {
                        let part = Part { prefix: self.prefix.full(&prefix), after };
                        part.ask(&asked);
                        place.0.push(part);
                    }
                    continue;
                }
            };
            let watched = messages::watched(&message).map_err(malformed)?;
            if watched.compact_revision != 0 {
                return Err(Fault::Answer(Error::Compacted { oldest: watched.compact_revision }));
            }
            if watched.canceled {
                return Err(fault(Failure::Lost(format!("etcd canceled the watch: {}", watched.reason))));
            }
            if watched.created {
                numbers.push(watched.id);
                sender.connected(true);
            }
            let part = numbers.iter().position(|number| *number == watched.id).and_then(|at| place.0.get_mut(at));
            if let Some(part) = part {
                self.hand_on(watched.events, part, sender).await;
            }
        }
    }

    /// The place moves last: while it waits for room, this may be given up for another member, which then tells it
    /// again.
    async fn hand_on(&self, events: Vec<Changed>, part: &mut Part, sender: &Sender) {
        for batch in self.batches(events) {
            let revision = batch.revision;
            // What a member sends again after it was restored is not news.
            if revision <= part.after {
                continue;
            }
            if !batch.events.is_empty() {
                sender.push(batch).await;
            }
            part.after = revision;
            self.seen.reached(revision);
        }
    }

    /// Events of one revision are one transaction's.
    fn batches(&self, events: Vec<Changed>) -> Vec<Batch> {
        let mut batches: Vec<Batch> = Vec::new();
        for Changed { deleted, kv } in events {
            let revision = kv.mod_revision;
            if batches.last().is_none_or(|batch| batch.revision != revision) {
                batches.push(Batch { revision, events: Vec::new() });
            }
            if !deleted {
                self.seen.saw(&kv.key, revision);
            }
            let Some(key) = self.prefix.strip(&kv.key) else { continue };
            let kind = if deleted { EventKind::Delete } else { EventKind::Put(kv.value) };
            if let Some(batch) = batches.last_mut() {
                batch.events.push(Event { key, kind, revision });
            }
        }
        batches
    }
}
