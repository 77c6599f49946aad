//! `trunkline explain` on real traffic.
//!
//! The tables in [`faults`] list the faults, and [`table`] runs them in the network that [`lab`] builds. To run only
//! the faults whose name contains some text, set `TRUNKLINE_FAULT`.

mod advice;
mod applications;
mod check;
mod containers;
mod contract;
mod demo;
mod faults;
mod foreign_nat;
mod lab;
mod mtu;
mod partial_service;
mod podman;
mod service;
mod table;
mod traffic;
