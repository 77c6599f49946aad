//! What the engine shows.

pub(crate) mod hosts;
pub(crate) mod objects;
pub(crate) mod parents;
