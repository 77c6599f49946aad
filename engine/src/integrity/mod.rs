//! Keeps invalid records out of the store, and contains the damage from those that are already there.
//!
//! [`validity`] defines what is valid, [`write_guard`] enforces it on every write, [`scan`] finds and reports invalid
//! records, and [`cleanup`] repairs or removes them when the operator runs `gc`.

pub(crate) mod cleanup;
pub(crate) mod scan;
pub(crate) mod validity;
pub(crate) mod write_guard;
