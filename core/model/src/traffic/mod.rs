//! Traffic counters, and the arithmetic that turns them into rates and totals.
//!
//! The daemon reads the kernel's counters on demand and returns them as a [`Sample`]. It keeps no history, so a client
//! derives [`Rates`] from two samples. A [`Ledger`] keeps each network's totals from decreasing when a container
//! leaves.
//!
//! A plain sum over the current containers would fall at every detach, which Prometheus takes for a reset and turns
//! into a spike. Metrics are labeled by network, because series per container grow with churn, and series per pair of
//! hosts with the square of the cluster.

mod counters;
pub mod dns;
mod sample;
mod totals;

pub use counters::{Counters, Flow, FlowRate, Rates};
pub use sample::{
    EndpointTraffic, HostStats, InterfaceTraffic, NetworkTraffic, Sample, Stats, TunnelKind, TunnelTraffic,
};
pub use totals::{Ledger, Role, Totals};
