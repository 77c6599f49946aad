//! The requests that the client sends to the responder.

use serde::{Deserialize, Serialize};

/// Random ID that associates probes and requests with one test session.
pub(crate) type Nonce = u64;

/// A request to the responder. The response lists probe sizes in bytes, and is empty except for [`Self::Results`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Does nothing, and so shows that the responder is running.
    Ping,
    /// Starts a session, in which the responder looks for the client's probes.
    Start {
        /// Random session ID chosen by the client.
        nonce: u64,
        /// Destination UDP port of the probes.
        port: u16,
    },
    /// Requests the sizes of the probes received in the session with this nonce.
    Results(u64),
    /// Asks the responder to send small probes back to the client of this session.
    Reflect(u64),
    /// Prepares the TCP transfer for the session with this nonce.
    Transfer(u64),
    /// Ends the session with this nonce, which frees its slot.
    End(u64),
}
