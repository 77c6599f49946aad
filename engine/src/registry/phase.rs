//! How far the making or removal of an object is.

use std::fmt::Debug;

/// What can follow what. From each phase an object can be forgotten: nothing of it is left then.
const TRANSITIONS: [(Phase, Phase); 5] = [
    (Phase::Creating, Phase::Ready),
    // A sandbox goes that never came to be whole.
    (Phase::Creating, Phase::Removing),
    (Phase::Ready, Phase::Removing),
    // A removal is repeated.
    (Phase::Removing, Phase::Removing),
    // Nothing was changed yet: the intent could not be written, or somebody uses the network.
    (Phase::Removing, Phase::Ready),
];

/// The life of a network, an endpoint or a sandbox. Only one that is ready is shown, used and repaired.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    /// What it needs is taken in memory; it is being made, or that is to be undone.
    Creating,
    /// It was acknowledged.
    Ready,
    /// It is being removed, or that is to be completed.
    Removing,
}

impl Phase {
    /// Goes on to the next phase. Debug builds check that it can follow.
    pub(crate) fn enter(&mut self, next: Self, object: &impl Debug) {
        debug_assert!(TRANSITIONS.contains(&(*self, next)), "{object:?} can't go from {self:?} to {next:?}");
        *self = next;
    }
}
