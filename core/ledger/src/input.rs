//! What the ledger is told, and what it asks its caller to do. Addresses are identified by the keys of their claims.

use std::time::Duration;

use model::{EndpointId, NetworkId};
use serde::{Deserialize, Serialize};

use crate::{Holder, Keep, Leases, Place, PreviousAssignment, Record};

/// Something that happened to an address.
#[derive(Debug, Clone)]
pub enum Input {
    /// The daemon has started and found this record. Records are loaded before endpoints.
    LoadRecord(Box<Record>),
    /// The daemon has started and found the local record of an endpoint with this address.
    LoadEndpoint(Place, EndpointId),
    /// Docker is promised the address for an endpoint that it has yet to create.
    Offer(Place, crate::Offer),
    /// Docker no longer needs the offer, or has restarted.
    Withdraw(String),
    /// An endpoint takes the address. It must satisfy [`crate::Slot::proof`] before it saves its record or sends.
    Attach(Place, EndpointId),
    /// The endpoint was attached during a store outage, possibly with an address that is kept for another container.
    /// The pool may still have free addresses, so that container remains the owner, even if it is a finished job.
    Lend(String),
    /// The store has committed the write that a [`Proof::Write`] asked for, at this revision.
    Granted(Ticket, u64),
    /// The endpoint is being removed. The local effects belong in the transaction that deletes its local record.
    Stopping {
        /// The address.
        key: String,
        /// What is known about the container, or `None` if it never got to use the address.
        stop: Option<Box<Stop>>,
        /// Whether the store is reachable. During an outage, the host cannot claim new addresses, so it saves its proof
        /// even for an address that it would otherwise give back.
        is_online: bool,
    },
    /// The endpoint's interface and local record are gone.
    Detached(String),
    /// The claim deserves at most this protection, for example because the address is needed elsewhere.
    Demote(String, Keep),
    /// A runtime has removed a container.
    Removed {
        /// See [`Stop::instance`].
        instance: String,
        /// The protection that its claims still deserve.
        keep: Keep,
        /// Whether the container was to be removed when it exits (`--rm`), as jobs are.
        is_automatic: bool,
    },
    /// The leases that are kept on this unused address are in another client's way.
    ReleaseLeases(String),
    /// The server has given this address to another client, or another address to the client of its kept leases.
    LeasesLost(String),
    /// The network was removed, or no longer allows reservations. Its containers are still remembered.
    EndReservations(NetworkId),
    /// The store says that a container has had the address, possibly on another host.
    Hint(Place, Box<PreviousAssignment>),
    /// The container must not get the address back.
    Erase(String, Box<Holder>),
    /// The store has dropped its [`Input::Hint`] about the container.
    EraseHint(String, Box<Holder>),
    /// The store was read, or has reported a change.
    Observed {
        /// The address.
        place: Place,
        /// The claim, or `None` if it is missing or another owner's.
        claim: Option<OwnClaim>,
        /// A revision of the store at which this was true.
        as_of: u64,
    },
    /// The store is reachable, so the work that is [due](crate::Ledger::due) for this address can be done.
    Flush(String),
    /// An [`Effect::Forget`] is durable.
    Forgotten(Ticket),
    /// The store was restored or replaced, so its revisions cannot be compared with earlier ones.
    StoreReplaced,
    /// Time has passed.
    Tick {
        /// How long the address of a finished job is kept.
        retention: Duration,
    },
}

/// A container that stops.
#[derive(Debug, Clone)]
pub struct Stop {
    /// Its identity and addresses.
    pub assignment: PreviousAssignment,
    /// The ID under which its removal will be reported.
    pub instance: Option<String>,
    /// Whether it can start again.
    pub keep: Keep,
    /// The name by which a successor of its network is recognized. See [`crate::Ledger::predecessors`].
    pub network_name: String,
    /// The container's leases, if a DHCP server chose this address.
    pub leases: Option<Leases>,
}

/// Work for the caller. After a failure, the address stays [due](crate::Ledger::due).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Write the local record.
    Save(Box<Record>),
    /// Delete the local record, or replace it with this one, which is no proof. Then report [`Input::Forgotten`].
    Forget(Ticket, Option<Box<Record>>),
    /// Delete the claim if it is at this revision, and report what is [`Input::Observed`].
    Delete(String, u64),
    /// Clear the claim's recall if it is at this revision, and report what is [`Input::Observed`].
    Refuse(String, u64),
    /// Return the leases on this address to their servers, unless their client is asking for them again.
    ReleaseLeases(Place, Box<Leases>),
    /// Tell the allocator that the address has neither an endpoint nor an offer anymore.
    Vacate(Place),
    /// Tell the allocator when to suggest this unused address.
    Requeue {
        /// The address.
        place: Place,
        /// Whether a container may come back for it, so that all others go first.
        is_expected: bool,
    },
}

/// Ties a reply to one use of an address. The ledger ignores it if the address has changed hands since.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ticket {
    /// The address.
    pub key: String,
    pub(crate) sequence: u64,
}

/// What a transaction must contain to show that an address is this host's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Proof {
    /// The condition that the claim is still at this revision.
    Unchanged(u64),
    /// A write of the claim, on the condition that it is at this revision, or absent.
    Write(Ticket, Option<u64>),
}

/// A claim that names this host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OwnClaim {
    /// The revision at which it was last written.
    pub revision: u64,
    /// Another host's request for the address.
    pub recall: Option<Recall>,
}

/// A request to give up an unused address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Recall {
    /// Give it up unless a container is expected to come back for it.
    IfExpendable,
    /// Give it up even if it is a stopped container's.
    IfUnused,
}
