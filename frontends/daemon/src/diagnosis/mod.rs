//! Finds out what works, on this host and on others.
//!
//! `doctor` runs the tests behind `check`, `status` and the metrics. `explain` follows one probe, `topology` builds the
//! map, `stats` reads traffic counters, and `capture` streams packets.

pub(crate) mod capture;
pub(crate) mod doctor;
pub(crate) mod explain;
pub(crate) mod stats;
pub(crate) mod topology;
