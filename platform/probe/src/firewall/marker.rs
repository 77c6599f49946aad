//! The temporary tables that enable tracing for the packets of some flows.
//!
//! An interactive `nft` process creates the tables with the `owner` flag (Linux 5.12), so the kernel deletes them when
//! that process exits. The process exits when its input is closed, which also happens if the caller crashes.

use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, Write};
use std::process::{self, Child, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};

use kernel::child::{self, DeadlineReader};

use crate::firewall::ruleset::Ruleset;
use crate::firewall::{Direction, Flow, program};

/// Bounds the cost of tracing a busy flow, such as a tunnel. A packet counts once in each hook.
const LIMIT: &str = "limit rate 200/second burst 200 packets";

/// The priority that follows connection tracking (`NF_IP_PRI_CONNTRACK`).
const AFTER_CONNTRACK: i32 = -199;

/// The process that owns the tables.
pub(crate) struct Marker {
    nft: Child,
    table: String,
}

impl Marker {
    /// Creates the tables in the calling thread's namespace.
    pub(crate) fn install(ruleset: &Ruleset, flows: &[Flow]) -> io::Result<Self> {
        static SEQUENCE: AtomicU64 = AtomicU64::new(0);
        let table = format!("trunkline_trace_{}_{}", process::id(), SEQUENCE.fetch_add(1, Ordering::Relaxed));
        let script = script(&table, ruleset, flows).join("; ");

        let (output, writer) = io::pipe()?;
        let nft = Command::new("nft")
            .arg("--interactive")
            // Keep nft from reading and writing a command history.
            .envs([("HOME", "/dev/null"), ("LC_ALL", "C")])
            .stdin(Stdio::piped())
            .stdout(writer.try_clone()?)
            .stderr(writer)
            .spawn()
            .map_err(|error| program::spawn_error("nft", &error))?;

        let mut marker = Self { nft, table };
        if let Some(input) = &mut marker.nft.stdin {
            // Each line is a transaction. Success is silent, so the second line asks for a response.
            writeln!(input, "{script}\ndescribe meta nftrace")?;
        }

        for line in BufReader::new(DeadlineReader::new(output, child::TIMEOUT)).lines() {
            let line = line.map_err(|error| program::spawn_error("nft", &error))?;
            if line.contains("meta expression") {
                return Ok(marker);
            }
            if let Some((_, reason)) = line.split_once("Error: ") {
                // This is how older kernels reject the `owner` flag.
                let note = if reason.ends_with("Invalid argument") { " (tracing needs Linux 5.12)" } else { "" };
                return Err(io::Error::other(format!("nft: {}{note}", program::printable(reason))));
            }
        }
        Err(io::Error::other("nft does not support --interactive"))
    }

    /// Returns the name of the table in each family.
    pub(crate) fn table(&self) -> &str {
        &self.table
    }
}

impl Drop for Marker {
    fn drop(&mut self) {
        let _ = self.nft.kill();
        let _ = self.nft.wait();
    }
}

/// Returns the name of the chain that marks a flow's packets, which identifies them in trace events.
fn flow_chain(flow: usize, direction: Direction) -> String {
    format!("{}_{flow}", if direction == Direction::Request { "request" } else { "reply" })
}

/// The role of a chain in a marker table.
pub(crate) enum Role<'a> {
    Flow(usize, Direction),
    Hook(&'a str),
}

impl<'a> Role<'a> {
    pub(crate) fn of(chain: &'a str) -> Option<Self> {
        let (kind, number) = chain.split_once('_')?;
        Some(match kind {
            "request" => Self::Flow(number.parse().ok()?, Direction::Request),
            "reply" => Self::Flow(number.parse().ok()?, Direction::Reply),
            hook => Self::Hook(hook),
        })
    }
}

/// Builds the commands that mark `flows` at the start of every hook that `ruleset` uses.
fn script(name: &str, ruleset: &Ruleset, flows: &[Flow]) -> Vec<String> {
    let mut commands = Vec::new();
    for family in ["inet", "arp", "bridge", "netdev"] {
        let chains = ruleset.base_chains.iter().filter(|chain| {
            chain.family == family || (family == "inet" && matches!(chain.family.as_str(), "ip" | "ip6"))
        });
        let hooks: BTreeSet<_> = chains.clone().map(|chain| (&chain.hook, &chain.device)).collect();
        if hooks.is_empty() {
            continue;
        }

        let table = format!("{family} {name}");
        commands.push(format!("add table {table} {{ flags owner; }}"));
        commands.extend(["headers", "tracked"].map(|chain| format!("add chain {table} {chain}")));
        // A conntrack expression would enable connection tracking, so use one only where NAT has already done that.
        let translates = chains.clone().any(|chain| chain.is_nat);
        commands.extend(flow_rules(family, &table, flows, translates));

        let mut bases: Vec<_> =
            hooks.into_iter().map(|(hook, device)| (hook.as_str(), device.as_ref(), i32::MIN, "headers")).collect();
        if translates {
            bases.extend(["prerouting", "output"].map(|hook| (hook, None, AFTER_CONNTRACK, "tracked")));
        }
        for (index, (hook, device, priority, target)) in bases.into_iter().enumerate() {
            let attachment = match device {
                Some(device) => format!("hook {hook} device \"{device}\""),
                None => format!("hook {hook}"),
            };
            let chain = format!("{table} {hook}_{index}");
            commands.push(format!("add chain {chain} {{ type filter {attachment} priority {priority}; }}"));
            commands.push(format!("add rule {chain} jump {target}"));
        }
    }
    commands
}

/// Returns whether the hooks of an nftables family see the packets of `flow`.
fn is_visible(family: &str, flow: &Flow) -> bool {
    match family {
        "inet" => !flow.is_arp(),
        "arp" => flow.is_arp(),
        _ => true,
    }
}

fn flow_rules(family: &str, table: &str, flows: &[Flow], translates: bool) -> Vec<String> {
    let mut commands = Vec::new();
    // Requests come first, because a request of one tunnel flow also matches as a reply of the opposite flow.
    for direction in [Direction::Request, Direction::Reply] {
        for (index, flow) in flows.iter().enumerate().filter(|(_, flow)| is_visible(family, flow)) {
            let chain = flow_chain(index, direction);
            commands.push(format!("add chain {table} {chain}"));
            commands.push(format!("add rule {table} {chain} {LIMIT} meta nftrace set 1"));

            for matches in flow.header_matches(direction) {
                commands.push(format!("add rule {table} headers {matches} goto {chain}"));
            }
            // Without a source port, the flow is a tunnel or other traffic that its headers identify well enough.
            if translates
                && flow.source_port.is_some()
                && let Some(matches) = flow.conntrack_match(direction)
            {
                commands.push(format!("add rule {table} tracked {matches} goto {chain}"));
            }
        }
    }
    commands
}
