//! What the records, the runtimes and the daemon's findings say about the ends of a path, before any capture.

pub(crate) mod containers;
pub(crate) mod floating;
pub(crate) mod known;
pub(crate) mod lan;
mod obstacles;
pub(crate) mod shared;
