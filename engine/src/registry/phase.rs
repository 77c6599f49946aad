//! Lifecycle phases of networks, endpoints and sandboxes.

use std::fmt::Debug;

/// The allowed phase transitions. An object can be dropped from the registry in any phase.
const TRANSITIONS: [(Phase, Phase); 5] = [
    (Phase::Creating, Phase::Ready),
    // A partially created sandbox is removed.
    (Phase::Creating, Phase::Removing),
    (Phase::Ready, Phase::Removing),
    // A removal is retried.
    (Phase::Removing, Phase::Removing),
    // A removal is canceled before any change, because the intent could not be written or the network is in use.
    (Phase::Removing, Phase::Ready),
];

/// The lifecycle phase of a network, endpoint or sandbox. Only ready objects are listed, used and repaired.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The object's resources are reserved, and its creation is in progress or awaiting rollback.
    Creating,
    /// The object was created successfully.
    Ready,
    /// The object's removal is in progress or awaiting a retry.
    Removing,
}

impl Phase {
    /// Transitions to `next`. Debug builds assert that the transition is allowed.
    pub(crate) fn enter(&mut self, next: Self, object: &impl Debug) {
        debug_assert!(TRANSITIONS.contains(&(*self, next)), "{object:?} can't go from {self:?} to {next:?}");
        *self = next;
    }
}
