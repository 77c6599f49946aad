//! Finds the firewall rule that drops a packet.
//!
//! Call [`Trace::start`] in a network namespace, send a probe, and call [`Trace::finish`]. This module does not
//! interpret rules. It reports what the kernel did, from two sources:
//!
//! - **nftables**, which includes iptables-nft, Docker and firewalld. A temporary table sets `nftrace` on the packets
//!   of the given flows, and the kernel then reports each rule that they match (nft(8), "Ruleset debug/tracing").
//! - **Drop counters** of iptables-legacy and of queueing disciplines, which cannot be traced for a single flow.

#![forbid(unsafe_code)]

mod counters;
mod events;
mod fix;
mod flow;
mod marker;
mod program;
mod report;
mod ruleset;

use std::io;

use counters::Counters;
use events::Events;
pub use flow::{Direction, Flow, Protocol};
use marker::Marker;
pub use report::{Action, Block, Owner, Report};
use ruleset::Ruleset;

/// A trace in progress. It keeps its namespace alive, and removes its table when it is dropped or the process exits.
pub struct Trace {
    flows: Vec<Flow>,
    /// `None` if the namespace has no nftables base chains, or if tracing failed to start.
    nftables: Option<Nftables>,
    counters: Counters,
    gaps: Vec<String>,
}

struct Nftables {
    ruleset: Ruleset,
    events: Events,
    marker: Marker,
}

impl Trace {
    /// Starts tracing `flows` in the calling thread's network namespace. Needs `CAP_NET_ADMIN`.
    ///
    /// Anything that cannot be traced, for example because `nft` is not installed, is listed in [`Report::gaps`].
    pub fn start(flows: &[Flow]) -> Self {
        let mut gaps = Vec::new();
        let nftables = match Nftables::start(flows) {
            Ok(nftables) => nftables,
            Err(error) => {
                gaps.push(format!("nftables rules were not traced: {error}"));
                None
            }
        };

        let counters = Counters::read(&mut gaps);
        Self { flows: flows.to_vec(), nftables, counters, gaps }
    }

    /// Stops tracing and returns the rules that blocked packets. Call it in the same namespace as `start`.
    pub fn finish(self) -> Report {
        self.collect().unwrap_or_else(|error| Report {
            gaps: vec![format!("failed to read the firewall trace: {error}")],
            ..Report::default()
        })
    }

    fn collect(self) -> io::Result<Report> {
        let Self { flows, nftables, counters, mut gaps } = self;
        let mut blocks = Vec::<Block>::new();
        if let Some(Nftables { ruleset, events, marker }) = nftables {
            let (hits, complete) = events.hits(marker.table())?;
            drop(marker);
            if !complete {
                gaps.push("some nftables trace events were lost".to_owned());
            }
            for hit in &hits {
                if let Some(flow) = flows.get(hit.flow)
                    && let Some(block) = ruleset.describe(hit, flow)
                {
                    blocks.push(block);
                }
            }
        }

        blocks.extend(Counters::read(&mut gaps).increased_since(&counters, &flows));
        gaps.sort();
        gaps.dedup();

        let untracked = blocks.extract_if(.., |block| block.action == Action::Untrack).collect();
        let translations = blocks.extract_if(.., |block| block.action == Action::Translate).collect();
        Ok(Report { blocks, untracked, translations, gaps })
    }
}

impl Nftables {
    fn start(flows: &[Flow]) -> io::Result<Option<Self>> {
        let ruleset = Ruleset::read()?;
        if ruleset.base_chains.is_empty() {
            return Ok(None);
        }

        let events = Events::subscribe()?;
        let marker = Marker::install(&ruleset, flows)?;
        Ok(Some(Self { ruleset, events, marker }))
    }
}
