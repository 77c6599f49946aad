//! Tests the plans that decide who can reach a container, and what a container may send.
//!
//! The system tests show what the kernel does with a rule. These tests show which inputs produce it.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod exposed;
mod guards;
mod host_tables;
mod overlay_tables;
mod policy_maps;
mod port_roles;
mod ports;
#[path = "../records/mod.rs"]
mod records;
mod tables;

use std::fmt::Debug;
use std::str::FromStr;

use model::{Endpoint, MacAddr, Network};
use trunkline_plan::Neighbor;
use trunkline_plan::nft::Table;

/// The MAC address of [`container`].
const MAC: MacAddr = MacAddr([2, 0x42, 192, 168, 1, 20]);

fn parse<T: FromStr<Err: Debug>>(text: &str) -> T {
    text.parse().unwrap()
}

fn network(driver: &str, options: &[(&str, &str)]) -> Network {
    records::network(driver, "eth0", &[("10.0.0.0/24", None), ("fd00::/64", None)], options, false)
}

fn lan() -> Network {
    network("macvlan", &[])
}

fn container() -> Endpoint {
    records::endpoint(&lan(), Some("10.0.0.5/24"), Some("fd00::5/64"))
}

fn pair(address: &str) -> Neighbor {
    Neighbor { address: parse(address), mac: MAC }
}

/// Encodes numbers as the BPF program reads them.
fn words(numbers: &[u32]) -> Vec<u8> {
    numbers.iter().flat_map(|number| number.to_ne_bytes()).collect()
}

/// Returns whether the script that loads `table` contains `text`, whatever its spacing.
fn has(table: &Table, text: &str) -> bool {
    let script = format!("{}\n{}", table.rules, table.element_commands());
    assert!(!script.contains("${"), "a placeholder remains in {script}");
    Vec::from_iter(script.split_whitespace()).join(" ").contains(text)
}

#[track_caller]
fn assert_has(table: &Table, text: &str) {
    assert!(has(table, text), "`{text}` is not in:\n{}\n{}", table.rules, table.element_commands());
}
