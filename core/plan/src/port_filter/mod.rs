//! The desired state of the BPF program that filters the frames of containers. See `design/port-filter.md`.
//!
//! The program's source is in `platform/kernel/bpf`. It runs on interfaces, called ports, which have a [`Role`] and a
//! number. Everything else that it knows is in its [`maps`].

pub mod maps;
mod role;
mod rules;

pub use role::Role;
pub use rules::Rules;

use crate::shaping::{Change, Hook, Observed, Queues, Shaper};

/// The priority of the frames that the program has passed to a bridge, which drops the others and clears the priority.
///
/// The kernel clears the priority that a container sets. Unlike a mark, it does not affect routing, and firewalls leave
/// it alone.
pub const CHECKED: u32 = 0x7470_0000;

/// The highest number of a port. A tc filter has 16 bits for the number and the hook.
pub const MAX_PORT: u16 = u16::MAX >> 1;

/// A tc filter that runs the program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Attachment {
    /// The kernel's ID of the program. Each daemon loads its own, with its own maps.
    pub program: u32,
    /// The port's number in those maps.
    pub port: u16,
}

/// The policies of a port.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Isolation {
    /// The ID of the [`Rules`].
    pub ruleset: u32,
    /// The profile for the container's ingress, or 0 if that is not isolated.
    pub ingress: u32,
    /// The profile for its egress, or 0.
    pub egress: u32,
}

/// Why the program drops a frame. The order is that of `enum reason` in maps.h.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// The headers are incomplete or invalid.
    Malformed,
    /// The offloads could change the headers.
    Offload,
    /// The container may not use the source address, or send such a message.
    Forged,
    /// The frame has skipped the filter of its port.
    Unchecked,
    /// No ingress rule allows the packet.
    Ingress,
    /// No egress rule allows the packet.
    Egress,
}

/// Returns a shaper that only names the links with these indexes, so that they can be observed.
pub fn scope(links: Vec<u32>) -> Shaper {
    Shaper { released: links, ..Shaper::default() }
}

/// Returns the changes that leave the link with index `link` with `filter` on exactly these `hooks`.
pub fn delta(link: u32, filter: Attachment, hooks: &[Hook], observed: &Queues) -> Vec<Change> {
    let mut changes = Vec::new();
    // The container must not be able to send before the rules for what it receives are in force.
    for hook in [Hook::Transmit, Hook::Receive] {
        let current = observed.port_filter(hook);
        if hooks.contains(&hook) && current != Some(filter) {
            changes.push(Change::PutPortFilter { link, hook, filter });
        } else if !hooks.contains(&hook) && current.is_some() {
            changes.push(Change::DeletePortFilter(link, hook));
        }
    }
    changes
}

/// Returns the changes that make the `observed` interfaces of containers complete their own checksums.
///
/// This needs no BPF, and covers every way to send (`validate_xmit_skb`). Only `CAP_NET_ADMIN` can undo it.
pub fn fallback(observed: &Observed) -> Vec<Change> {
    let offloading = observed.links.iter().filter(|(_, queues)| !queues.completes_checksums);
    offloading.map(|(&link, _)| Change::DisableOffload(link)).collect()
}

/// Returns the changes that remove the program from the `observed` links.
pub fn release(observed: &Observed) -> Vec<Change> {
    let mut changes = Vec::new();
    for (&link, queues) in &observed.links {
        let filtered = Hook::BOTH.into_iter().filter(|hook| queues.port_filter(*hook).is_some());
        changes.extend(filtered.map(|hook| Change::DeletePortFilter(link, hook)));
    }
    changes
}
