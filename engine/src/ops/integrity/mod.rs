//! Keeps invalid records out of the store, and contains the damage from those that are already there.
//!
//! [`validate`] defines what is valid, [`guard`] enforces it on every write, [`scan`] finds and reports invalid
//! records, and [`cleanup`] repairs or removes them when the operator runs `gc`.

pub(crate) mod cleanup;
pub(crate) mod guard;
pub(crate) mod scan;
pub(crate) mod validate;
