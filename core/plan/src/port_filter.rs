//! The BPF program that checks each frame that a container sends to its bridge port. See `design/offloads.md`.
//!
//! A sender chooses where an offloaded checksum is written, and could so replace any 16 bits of an accepted frame. The
//! program drops the frames whose offloads do not match their headers. Its source is in `platform/kernel/bpf`.

use crate::shaping::{Change, Observed, Shaper};

/// The mark of the frames that have passed the program. The table of each bridge drops the others, and clears the mark.
///
/// Routing rules see it while that table is missing, so it has a single bit, which they rarely test. The kernel clears
/// the marks that containers set.
pub const MARK: u32 = 0x0400_0000;

/// Identifies a version of the program. The kernel computes it from the instructions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tag(pub u64);

/// Returns a shaper that only names the links with these indexes, so that they can be observed.
pub fn scope(links: Vec<u32>) -> Shaper {
    Shaper { released: links, ..Shaper::default() }
}

/// Returns the changes that give the `observed` ports the program with `tag`.
pub fn delta(tag: Tag, observed: &Observed) -> Vec<Change> {
    let outdated = observed.links.iter().filter(|(_, queues)| queues.port_filter != Some(tag));
    outdated.map(|(&port, _)| Change::PutPortFilter(port)).collect()
}

/// Returns the changes that make the `observed` interfaces of containers complete their own checksums.
///
/// This needs no BPF, and covers every way to send (`validate_xmit_skb`). Only `CAP_NET_ADMIN` can undo it.
pub fn fallback(observed: &Observed) -> Vec<Change> {
    let offloading = observed.links.iter().filter(|(_, queues)| !queues.completes_checksums);
    offloading.map(|(&link, _)| Change::DisableOffload(link)).collect()
}

/// Returns the changes that remove the program from the `observed` ports.
pub fn release(observed: &Observed) -> Vec<Change> {
    let filtered = observed.links.iter().filter(|(_, queues)| queues.port_filter.is_some());
    filtered.map(|(&port, _)| Change::DeletePortFilter(port)).collect()
}
