//! Tests of the CNI plugin.

mod configs;
mod conformance;
mod rig;
mod runtimes;
mod standalone;
mod verbs;
