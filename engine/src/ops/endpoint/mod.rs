//! Finds, detaches and tears down endpoints, and manages their interfaces.

pub(crate) mod detach;
pub(crate) mod evicted;
pub(crate) mod links;
pub(crate) mod permission;
pub(crate) mod readiness;
pub(crate) mod sandbox;
pub(crate) mod target;
pub(crate) mod teardown;
