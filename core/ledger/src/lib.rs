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
//!
//! # Terms
//!
//! | Term | Meaning |
//! |---|---|
//! | [`Slot`] | Everything that the host knows about one address |
//! | [`Place`] | Where that address is: its network, and the key of its claim |
//! | [`Holder`] | The identity by which a container is recognized when it returns |
//! | [`Tenancy`] | One finished use of a slot by a holder. A slot remembers several |
//! | Owner | The tenancy with the best right to get the address back, which is its [`Rank`] |
//! | [`Keep`] | Whether the host keeps the claim for a tenancy, or only remembers it |
//! | [`Offer`] | An address that is set aside for an endpoint that does not exist yet |
//! | [`Reach`] | How far a request may go for an address, up to taking that of a stopped container |
//! | Loan | The use of an address by another container, after which it goes back to its owner |
//! | Stopgap | An address that a container used only because its own was unavailable |
//! | Hint | A tenancy that is known only from the store, such as one on another host |
//! | Job | A container that ran once, briefly, and is not expected back, unlike a *service* |
//!
//! # Example
//!
//! ```
//! use std::time::Duration;
//!
//! use trunkline_ledger::{Input, Ledger, Offer, Place};
//!
//! let key = "claim/10.0.0.0-24/10.0.0.5/";
//! let network = model::NetworkId::from_entropy([7; 32]);
//! let place = Place { key: key.into(), network, address: "10.0.0.5".parse()? };
//!
//! // Docker asks for an address before it creates the endpoint, so the address is set aside.
//! let mut ledger = Ledger::default();
//! assert!(ledger.is_free(key));
//! ledger.handle(Duration::ZERO, Input::Offer(place, Offer::Dynamic));
//! assert!(!ledger.is_free(key));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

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
