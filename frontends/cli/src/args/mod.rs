//! The arguments that several commands share, and their completion.

pub(crate) mod complete;
pub(crate) mod endpoint_args;
pub(crate) mod options;
