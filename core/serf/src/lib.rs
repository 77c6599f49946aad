//! A wire-compatible implementation of HashiCorp's memberlist and Serf gossip protocols, as used by Docker's
//! original overlay driver.
//!
//! [`Serf`] is a sans-I/O state machine. It consumes datagrams, stream data and the current time, and produces
//! datagrams, stream actions and events. The caller owns the sockets, threads and clock, so tests can simulate a
//! thousand members in virtual time.
//!
//! Only membership and user events are implemented. Queries, including those of `serf keys`, are ignored.
//!
//! The local member never announces a leave, because its containers outlive it. Other members can leave gracefully,
//! and [`Serf::force_leave`] removes one that is gone.
//!
//! Network input is untrusted: it cannot cause a panic or unbounded memory use. Members that authenticate with the
//! shared [`Secret`] are called *hosts*, and all other members are *listeners*. Hosts recover from forged messages
//! once the attack stops (see `tests/attacks.rs`).
//!
//! ```
//! use serf::{Config, Event, Seeded, Serf};
//! use std::time::Duration;
//!
//! # fn main() -> Result<(), serf::Error> {
//! let now = Duration::ZERO;
//! let config = Config::new("host1", "192.0.2.1:7946".parse().unwrap());
//! let mut serf = Serf::new(now, config, Box::new(Seeded::new(7)), None)?;
//! serf.join(now, &["192.0.2.2:7946".parse().unwrap()]);
//! serf.user_event(now, "hello", b"world", true)?;
//! while let Some(event) = serf.poll_event() {
//!     if let Event::User(event) = event {
//!         assert_eq!(event.name, "hello");
//!     }
//! }
//! # Ok(()) }
//! ```

#![forbid(unsafe_code)]

mod clock;
mod config;
mod error;
mod event;
mod event_buffer;
mod exchange;
#[cfg(test)]
mod golden;
mod member;
mod membership;
mod message;
mod msgpack;
mod names;
mod random;
mod rotation;
#[cfg(test)]
mod roundtrip;
mod secret;
mod serf;
mod snapshot;
mod stats;
mod swim;
mod tags;
mod timers;
mod user_event;
mod wire;

pub use config::{Config, PORT, Timing};
pub use error::Error;
pub use event::{Change, Event, UserEvent};
pub use exchange::{StreamAction, StreamId};
pub use member::{Member, Status};
pub use random::{Random, Seeded};
pub use secret::{Purpose, Secret};
pub use serf::Serf;
pub use snapshot::Snapshot;
pub use stats::Stats;
pub use swim::Transmit;
pub use tags::{MAX_TAG_BYTES, Tags, decode_tags, encode_tags};
pub use wire::keyring::{Keyring, from_base64};
