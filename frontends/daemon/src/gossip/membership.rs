//! Sends and verifies gossip events.
//!
//! Any Serf agent can join the cluster, so hosts sign their events with a key from the shared store.

use std::net::SocketAddr;

use engine::GossipKey;
use model::view::MemberView;
use parking_lot::RwLock;
use serf_net::{Purpose, Secret, Stats, Status, Transport};

use crate::Error;

/// This host's handle to the gossip cluster.
#[derive(Default)]
pub(crate) struct Membership {
    /// `None` until this host's address and the port are usable, and while the transport is restarting.
    transport: RwLock<Option<Transport>>,
    /// The reason why the last attempt to start the transport failed.
    failure: RwLock<Option<String>>,
}

impl std::fmt::Debug for Membership {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Membership").field("advertise", &self.advertise()).finish()
    }
}

impl Membership {
    /// Shuts down the current transport, then replaces it with the one that `start` returns. Logs a failure.
    pub(crate) fn replace<T>(&self, start: impl FnOnce() -> Result<(Transport, T), Error>) -> Result<T, Error> {
        // Release the lock before the old transport shuts down.
        let old = self.transport.write().take();
        drop(old);

        let started = start();
        let failure = started.as_ref().err().map(Error::to_string);
        let previous = std::mem::replace(&mut *self.failure.write(), failure.clone());
        if failure != previous
            && let Some(error) = failure
        {
            tracing::warn!(%error, "failed to start gossip");
        }

        let (transport, events) = started?;
        *self.transport.write() = Some(transport);
        Ok(events)
    }

    pub(crate) fn failure(&self) -> Option<String> {
        self.failure.read().clone()
    }

    /// Sets the key for signing and verifying messages.
    pub(crate) fn set_key(&self, key: GossipKey) {
        if let Some(Err(error)) = self.with_transport(|transport| transport.set_secret(Secret::new(key))) {
            tracing::warn!(%error, "gossip: failed to apply the key from the store");
        }
    }

    /// Removes the members that still use a previous key, except those for which `keep` returns `true`.
    pub(crate) fn expel_outdated(&self, keep: impl Fn(&str) -> bool) {
        if let Some(Err(error)) = self.with_transport(|transport| transport.expel_outdated(keep)) {
            tracing::debug!(%error, "gossip: failed to remove members that use a previous key");
        }
    }

    fn with_transport<T>(&self, work: impl FnOnce(&Transport) -> T) -> Option<T> {
        self.transport.read().as_ref().map(work)
    }

    fn secret(&self) -> Option<Secret> {
        self.with_transport(Transport::secret).flatten()
    }

    /// Returns whether `host` is an authenticated member and is alive.
    pub(crate) fn is_alive(&self, host: &str) -> bool {
        // A member that is marked as leaving still responds.
        self.with_transport(|transport| {
            transport.is_host(host)
                && transport.member(host).is_some_and(|member| matches!(member.status, Status::Alive | Status::Leaving))
        })
        .unwrap_or(false)
    }

    /// Returns whether `member` has proved that it has the shared store's key.
    pub(crate) fn is_host(&self, member: &str) -> bool {
        self.with_transport(|transport| transport.is_host(member)).unwrap_or(false)
    }

    pub(crate) fn join(&self, addresses: &[String]) {
        if let Some(Err(error)) = self.with_transport(|transport| transport.join(addresses)) {
            tracing::warn!(%error, "gossip: failed to join the hosts listed in the store");
        }
    }

    /// Returns the advertised gossip address, or `None` while the transport is restarting.
    pub(crate) fn advertise(&self) -> Option<SocketAddr> {
        self.with_transport(Transport::advertise)
    }

    /// Returns all known members, in any state.
    pub(crate) fn members(&self) -> Vec<MemberView> {
        let members = self.with_transport(Transport::members).unwrap_or_default();
        members
            .into_iter()
            .map(|member| MemberView {
                name: member.name,
                address: member.address,
                status: member.status.to_string(),
                tags: member.tags.into_iter().collect(),
            })
            .collect()
    }

    /// Returns the transport's statistics, or zeros while it is restarting.
    pub(crate) fn stats(&self) -> Stats {
        self.with_transport(Transport::stats).unwrap_or_default()
    }

    /// Announces that a member has left the cluster permanently.
    pub(crate) fn force_leave(&self, member: &str) {
        let prune = true;
        if let Some(Err(error)) = self.with_transport(|transport| transport.force_leave(member, prune)) {
            tracing::debug!(member, %error, "gossip: failed to remove member");
        }
    }

    /// Broadcasts a user event, signed if a key is set. As in libnetwork, receivers may coalesce events that have the
    /// same name.
    pub(crate) fn broadcast(&self, name: &str, payload: &[u8]) {
        let signed = self.secret().map(|secret| secret.seal(Purpose::Event, name.as_bytes(), payload));
        let payload = signed.as_deref().unwrap_or(payload);
        let coalesce = true;
        if let Some(Err(error)) = self.with_transport(|transport| transport.user_event(name, payload, coalesce)) {
            tracing::debug!(name, %error, "gossip: failed to broadcast event");
        }
    }

    /// Returns an event's payload without its signature, or `None` if the signature cannot be verified.
    pub(crate) fn verify_event<'a>(&self, name: &str, payload: &'a [u8]) -> Option<&'a [u8]> {
        self.secret()?.open(Purpose::Event, name.as_bytes(), payload)
    }
}
