//! Decides what a host does with its IP addresses.
//!
//! The store grants an address to a host with a *claim*. The host's [`Ledger`] decides the rest: which container uses
//! the address, for whom it is kept, when it is given back, and who had it before. [`Ledger::handle`] is the only way
//! to change it, and returns the [`Effect`]s that the caller performs. An effect may fail, run late or run twice.
//!
//! A host may use an address without asking the store if a local record proves that it holds the claim. The *claim
//! rule* makes that safe:
//!
//! 1. Give up the proof before the claim.
//! 2. Delete a claim only at its known revision.
//! 3. Adopt a claim only by writing it, which defeats any deletion that is still on its way.
//!
//! The ledger also keeps the [`Leases`] of containers that are not running, and decides when they are released.

#![forbid(unsafe_code)]

mod assignment;
mod input;
mod lease;
mod machine;
mod memory;
mod ownership;
mod ranking;
mod slot;
mod table;
mod tenancy;

pub use assignment::{Holder, PreviousAssignment};
pub use input::{Effect, Input, OwnClaim, Proof, Recall, Stop, Ticket};
pub use lease::Leases;
pub use machine::Ledger;
pub use memory::{MARGIN, MAX_REMEMBERED};
pub use ranking::{Pool, Reach};
pub use slot::{Offer, Place, Record, Slot, State};
pub use tenancy::{Keep, Rank, Tenancy};
