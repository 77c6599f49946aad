//! What the rest of the daemon knows about the Serf agent and its cluster.

use model::view::MemberView;
use parking_lot::Mutex;

use super::rpc::{Access, Client};

/// The state of this host's agent. Reading it never waits for the agent.
#[derive(Default)]
pub(crate) struct Membership(Mutex<State>);

#[derive(Default)]
struct State {
    /// `None` unless the agent is running.
    access: Option<Access>,
    members: Vec<MemberView>,
    /// The reason why the agent is not running, with a hint.
    failure: Option<String>,
    /// Why the running agent is useless, with a hint, if it keeps failing to join any other.
    isolation: Option<String>,
}

impl std::fmt::Debug for Membership {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Membership").finish_non_exhaustive()
    }
}

impl Membership {
    pub(super) fn set_running(&self, access: Access) {
        let mut state = self.0.lock();
        state.access = Some(access);
        state.failure = None;
    }

    pub(super) fn set_members(&self, members: Vec<MemberView>) {
        self.0.lock().members = members;
    }

    pub(super) fn set_isolation(&self, isolation: Option<String>) {
        self.0.lock().isolation = isolation;
    }

    /// Records that the agent is not running, and logs a new `failure`.
    pub(super) fn set_stopped(&self, failure: Option<String>) {
        let previous = std::mem::replace(&mut *self.0.lock(), State { failure: failure.clone(), ..State::default() });
        if failure != previous.failure
            && let Some(error) = failure
        {
            tracing::warn!(%error, "gossip is not running");
        }
    }

    pub(super) fn access(&self) -> Option<Access> {
        self.0.lock().access.clone()
    }

    pub(super) fn failure(&self) -> Option<String> {
        let state = self.0.lock();
        state.failure.clone().or(state.isolation.clone())
    }

    /// Returns all known members, in any state. Anyone can join under any name, so the list proves nothing.
    pub(crate) fn members(&self) -> Vec<MemberView> {
        self.0.lock().members.clone()
    }

    /// Announces that a member has left the cluster permanently. Waits for up to 5 seconds while that is broadcast.
    pub(crate) fn force_leave(&self, member: &str) {
        let Some(access) = self.access() else { return };
        if let Err(error) = Client::connect(&access).and_then(|mut client| client.force_leave(member)) {
            tracing::debug!(member, %error, "gossip: failed to remove member");
        }
    }
}
