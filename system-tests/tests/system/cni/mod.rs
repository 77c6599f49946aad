//! Tests of the CNI plugin.

mod configs;
mod conformance;
mod fixture;
mod runtimes;
mod standalone;
mod verbs;
