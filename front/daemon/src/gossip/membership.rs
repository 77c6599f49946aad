//! This host as a member, for whoever asks or tells the others something.
//!
//! Members may be anybody: a plain `serf agent` can listen. What hosts say to each other is therefore signed with the
//! key of their store, questions with a number of their own, so that no recorded answer fits another question.

use crate::Error;
use engine::GossipKey;
use model::view::MemberView;
use std::net::SocketAddr;
use std::sync::{PoisonError, RwLock, RwLockReadGuard};
use std::time::{Duration, Instant};
use transport::{Answer, Filter, Purpose, Query, QueryOptions, Secret, Stats, Status, Transport};

/// This host as a member.
pub(crate) struct Membership {
    /// None while it moves to another address.
    transport: RwLock<Option<Transport>>,
    secret: RwLock<Option<Secret>>,
}

impl std::fmt::Debug for Membership {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Membership").field("advertise", &self.advertise()).finish()
    }
}

fn read<T>(lock: &RwLock<T>) -> RwLockReadGuard<'_, T> {
    lock.read().unwrap_or_else(PoisonError::into_inner)
}

fn write<T>(lock: &RwLock<T>, value: T) -> T {
    std::mem::replace(&mut *lock.write().unwrap_or_else(PoisonError::into_inner), value)
}

/// A query that came, as far as it can be believed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Question {
    pub(crate) text: Vec<u8>,
    /// Whether another host of this store asks.
    pub(crate) is_signed: bool,
}

impl Membership {
    pub(crate) fn new(transport: Transport, key: Option<GossipKey>) -> Self {
        Self { transport: RwLock::new(Some(transport)), secret: RwLock::new(key.map(Secret::new)) }
    }

    /// Goes on by another transport, which `start` makes when the old one has ended.
    pub(crate) fn replace<T>(&self, start: impl FnOnce() -> Result<(Transport, T), Error>) -> Result<T, Error> {
        drop(write(&self.transport, None));
        let (transport, rest) = start()?;
        write(&self.transport, Some(transport));
        Ok(rest)
    }

    /// Believes those from now on who have this key.
    pub(crate) fn set_key(&self, key: GossipKey) {
        let secret = Secret::new(key);
        write(&self.secret, Some(secret.clone()));
        if let Some(Err(error)) = self.with(|transport| transport.set_secret(secret)) {
            tracing::warn!(%error, "gossip: failed to apply the key from the store");
        }
    }

    fn with<T>(&self, work: impl FnOnce(&Transport) -> T) -> Option<T> {
        read(&self.transport).as_ref().map(work)
    }

    fn secret(&self) -> Option<Secret> {
        read(&self.secret).clone()
    }

    /// Whether a host of this store is a member that counts as alive.
    pub(crate) fn is_alive(&self, host: &str) -> bool {
        // One that only is said to leave still answers.
        let alive = |member: transport::Member| matches!(member.status, Status::Alive | Status::Leaving);
        self.with(|transport| transport.is_host(host) && transport.member(host).is_some_and(alive)).unwrap_or(false)
    }

    /// Whether a member has proved to be a host of this store.
    pub(crate) fn is_host(&self, member: &str) -> bool {
        self.with(|transport| transport.is_host(member)).unwrap_or(false)
    }

    /// Whether somebody answers there who has not proved to be a host: one of an earlier version, or a forged member.
    pub(crate) fn has_unproved(&self, host: &str, address: SocketAddr) -> bool {
        let member = self.with(|transport| transport.member(host)).flatten();
        member.is_some_and(|member| member.status == Status::Alive && member.address == address)
    }

    pub(crate) fn join(&self, addresses: &[String]) {
        if let Some(Err(error)) = self.with(|transport| transport.join(addresses)) {
            tracing::warn!(%error, "gossip: failed to join the hosts listed in the store");
        }
    }

    /// Where others send gossip to.
    pub(crate) fn advertise(&self) -> Option<SocketAddr> {
        self.with(Transport::advertise)
    }

    /// Every member that is known.
    pub(crate) fn members(&self) -> Vec<MemberView> {
        let view = |member: transport::Member| MemberView {
            name: member.name,
            address: member.address,
            status: member.status.to_string(),
            tags: member.tags.into_iter().collect(),
        };
        self.with(Transport::members).unwrap_or_default().into_iter().map(view).collect()
    }

    /// Counters and gauges.
    pub(crate) fn stats(&self) -> Stats {
        self.with(Transport::stats).unwrap_or_default()
    }

    /// Tells all that a member will not come back.
    pub(crate) fn forget(&self, member: &str) {
        if let Some(Err(error)) = self.with(|transport| transport.force_leave(member, true)) {
            tracing::debug!(member, %error, "gossip: failed to remove member");
        }
    }

    /// Tells all members. As libnetwork sent them, events may be coalesced: a listener needs the last of each name
    /// only.
    pub(crate) fn tell(&self, name: &str, payload: &[u8]) {
        let signed = self.secret().map(|secret| secret.seal(Purpose::Event, name.as_bytes(), payload));
        let payload = signed.as_deref().unwrap_or(payload);
        if let Some(Err(error)) = self.with(|transport| transport.user_event(name, payload, true)) {
            tracing::debug!(name, %error, "gossip: failed to broadcast event");
        }
    }

    /// An event's payload, if a host of this store has signed it.
    pub(crate) fn verified<'a>(&self, name: &str, payload: &'a [u8]) -> Option<&'a [u8]> {
        self.secret()?.open(Purpose::Event, name.as_bytes(), payload)
    }

    /// What a query asks, without signature and number.
    pub(crate) fn question(&self, query: &Query) -> Question {
        let signed = self.secret().and_then(|secret| {
            let text = secret.open(Purpose::Question, query.name.as_bytes(), &query.payload)?;
            let end = text.iter().rposition(|byte| *byte == b' ')?;
            Some(text[..end].to_vec())
        });
        match signed {
            Some(text) => Question { text, is_signed: true },
            None => Question { text: query.payload.clone(), is_signed: false },
        }
    }

    /// Answers a query; with a signature where a host asks, in plain words everybody else.
    pub(crate) fn answer(&self, query: &Query, question: &Question, answer: &[u8]) {
        let signed = self.secret().filter(|_| question.is_signed);
        let signed = signed.map(|secret| secret.seal(Purpose::Answer, &query.payload, answer));
        let answer = signed.as_deref().unwrap_or(answer);
        if let Some(Err(error)) = self.with(|transport| transport.respond(query, answer)) {
            tracing::debug!(query = query.name, %error, "gossip: failed to respond to query");
        }
    }

    /// Asks one member, whose answer is waited for so long.
    pub(crate) fn ask(&self, member: &str, query: &str, text: &[u8], timeout: Duration) -> Option<Vec<u8>> {
        let filters = vec![Filter::Nodes(vec![member.to_owned()])];
        self.ask_with(query, text, QueryOptions { filters, ..QueryOptions::default() }, timeout)
    }

    /// Asks all members; the first answer of a host that has the store's key, if there is one in this time.
    pub(crate) fn ask_all(&self, query: &str, text: &[u8], timeout: Duration) -> Option<Vec<u8>> {
        self.ask_with(query, text, QueryOptions::default(), timeout)
    }

    fn ask_with(&self, name: &str, text: &[u8], options: QueryOptions, timeout: Duration) -> Option<Vec<u8>> {
        let secret = self.secret()?;
        let mut number = [0; 8];
        getrandom::fill(&mut number).ok()?;
        let text = [text, format!(" {:016x}", u64::from_be_bytes(number)).as_bytes()].concat();
        let question = secret.seal(Purpose::Question, name.as_bytes(), &text);
        let options = QueryOptions { timeout: Some(timeout), ..options };
        let answers = match self.with(|transport| transport.query(name, &question, &options))? {
            Ok(answers) => answers,
            Err(error) => {
                tracing::warn!(query = name, %error, "gossip: failed to send query");
                return None;
            }
        };
        let until = Instant::now() + timeout;
        loop {
            let answer = answers.next_within(until.saturating_duration_since(Instant::now()))?;
            if let Answer::Response { payload, .. } = answer
                && let Some(answer) = secret.open(Purpose::Answer, &question, &payload)
            {
                return Some(answer.to_vec());
            }
        }
    }
}
