//! Runs a [`serf::Serf`] state machine on real sockets, behind a thread-safe handle.
//!
//! Datagrams are sent without blocking from the calling thread, a background thread drives TCP, and events arrive on a
//! channel. Only name resolution in [`Transport::join`] waits for the network.
//!
//! ```no_run
//! use std::time::Duration;
//! use serf_net::{Config, Event, Transport};
//!
//! # fn main() -> Result<(), serf_net::Error> {
//! let config = Config { bind: "192.0.2.1:7946".parse().unwrap(), join: vec!["192.0.2.2".into()],
//! ..Config::new("host1") };
//! let (gossip, events) = Transport::start(config)?;
//! gossip.user_event("hello", b"world", true)?;
//! for event in events {
//!     if let Event::User(event) = event {
//!         println!("{}: {:?}", event.name, event.payload);
//!     }
//! }
//! # Ok(()) }
//! ```

#![forbid(unsafe_code)]

mod config;
mod core;
mod error;
mod event;
mod files;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod run;
mod sockets;
mod streams;

use core::Core;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

pub use config::Config;
pub use error::Error;
pub use event::Event;
use run::Shared;
use rustix::event::{EventfdFlags, eventfd};
pub use serf::{Change, Member, PORT, Purpose, Secret, Status, Tags, UserEvent};
use serf::{Random, Serf};
use sockets::Sockets;

/// Number of events buffered for the application before new ones are dropped.
const EVENT_CAPACITY: usize = 16384;

/// Gossip counters and gauges.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stats {
    /// Protocol-level metrics.
    pub serf: serf::Stats,
    /// Datagrams dropped because of a send error.
    pub send_failures: u64,
}

/// A buffered random number source backed by getrandom(2).
struct OsRandom {
    block: [u8; 256],
    used: usize,
}

impl Random for OsRandom {
    fn bits(&mut self) -> u64 {
        if self.used + 8 > self.block.len() {
            // getrandom(2) cannot fail here: it succeeded at startup, and reads of up to 256 bytes are never
            // interrupted.
            let is_refilled = getrandom::fill(&mut self.block).is_ok();
            self.used = if is_refilled { 0 } else { self.block.len() - 8 };
        }

        let mut bytes = [0; 8];
        bytes.copy_from_slice(&self.block[self.used..self.used + 8]);
        self.used += 8;
        u64::from_ne_bytes(bytes)
    }
}

/// Handle to a running cluster member. Dropping it stops the member without leaving, so peers detect a failure.
/// Pending changes to the snapshot are saved first.
pub struct Transport {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
    advertise: SocketAddr,
}

impl Transport {
    /// Starts a member and returns its handle and event channel. Unreachable seeds are retried in the background.
    ///
    /// # Errors
    /// - [`Error::Bind`] or [`Error::Kernel`] if the sockets or threads cannot be set up.
    /// - [`Error::File`] or [`Error::KeyringFile`] if the snapshot or keyring cannot be read.
    /// - [`Error::NoAdvertise`] or [`Error::Serf`] if the configuration is invalid.
    pub fn start(config: Config) -> Result<(Self, Receiver<Event>), Error> {
        let sockets = Sockets::open(config.bind)?;
        let advertise = sockets.advertise(&config)?;

        let snapshot = match &config.snapshot {
            Some(path) => files::read_snapshot(path)?,
            None => None,
        };
        let keyring = match &config.keyring_file {
            Some(path) => files::read_keyring(path)?,
            None => None,
        };
        let member = serf::Config {
            tags: config.tags.clone(),
            secret: config.secret.clone(),
            keyring,
            ..serf::Config::new(config.name.clone(), advertise)
        };

        let mut random = OsRandom { block: [0; 256], used: 0 };
        getrandom::fill(&mut random.block).map_err(|error| Error::Kernel {
            operation: "generate random numbers",
            source: std::io::Error::other(error.to_string()),
        })?;

        let start = Instant::now();
        let serf = Serf::new(Duration::ZERO, member, Box::new(random), snapshot.as_ref())?;
        let (sender, events) = sync_channel(EVENT_CAPACITY);
        let flags = EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK;
        let wake = eventfd(0, flags).map_err(Error::kernel("create an eventfd"))?;
        let shared = Arc::new(Shared::new(Core::new(serf, Arc::new(sockets), sender, start), wake));

        let mut transport = Self { shared, threads: Vec::new(), advertise };
        transport.spawn(config)?;
        Ok((transport, events))
    }

    fn spawn(&mut self, config: Config) -> Result<(), Error> {
        self.thread("gossip", Shared::run)?;

        if let Some(path) = config.snapshot {
            self.thread("gossip-files", move |shared| shared.persist(&path))?;
        }
        if !config.join.is_empty() {
            self.thread("gossip-join", move |shared| shared.join(&config.join))?;
        }
        Ok(())
    }

    fn thread(&mut self, name: &str, body: impl FnOnce(&Shared) + Send + 'static) -> Result<(), Error> {
        let shared = self.shared.clone();
        let thread = thread::Builder::new()
            .name(name.to_owned())
            .spawn(move || body(&shared))
            .map_err(Error::kernel("start a thread"))?;
        self.threads.push(thread);
        Ok(())
    }

    /// Returns the address advertised to other members.
    pub fn advertise(&self) -> SocketAddr {
        self.advertise
    }

    /// Broadcasts an event to all members, including the local one, and returns its Lamport time. If `coalesce` is set,
    /// receivers may drop all but the latest event in a burst with the same name.
    ///
    /// # Errors
    /// Fails if the event is too large, or this member has stopped.
    pub fn user_event(&self, name: &str, payload: &[u8], coalesce: bool) -> Result<u64, Error> {
        self.shared.with(|core, now| core.serf.user_event(now, name, payload, coalesce))
    }

    /// Returns all known members, including the local one, sorted by name.
    pub fn members(&self) -> Vec<Member> {
        self.shared.lock().serf.members()
    }

    /// Returns the named member, or `None` if it is unknown.
    pub fn member(&self, name: &str) -> Option<Member> {
        self.shared.lock().serf.member(name)
    }

    /// Resolves `addresses`, which may block, and starts joining them. The outcome is logged and reflected in
    /// [`Self::members`].
    ///
    /// # Errors
    /// Fails if an address cannot be resolved, or this member has stopped.
    pub fn join(&self, addresses: &[String]) -> Result<(), Error> {
        let addresses = addresses.iter().map(|address| resolve(address)).collect::<Result<Vec<_>, _>>()?;
        self.shared.with(|core, now| {
            core.serf.join(now, &addresses);
            Ok(())
        })
    }

    /// Marks a failed member as left, which stops reconnection attempts. `prune` also removes it from the member list.
    ///
    /// # Errors
    /// Fails if `name` is unknown, or this member has stopped.
    pub fn force_leave(&self, name: &str, prune: bool) -> Result<(), Error> {
        self.shared.with(|core, now| core.serf.force_leave(now, name, prune))
    }

    /// Returns the cluster secret, including the previous keys during a rotation.
    pub fn secret(&self) -> Option<Secret> {
        self.shared.lock().serf.secret().cloned()
    }

    /// Removes the hosts that still use a previous secret, except those for which `keep` returns `true`.
    ///
    /// # Errors
    /// Returns [`Error::Stopped`] after shutdown.
    pub fn expel_outdated(&self, keep: impl Fn(&str) -> bool) -> Result<(), Error> {
        self.shared.with(|core, now| {
            core.serf.expel_outdated(now, keep);
            Ok(())
        })
    }

    /// Replaces the cluster secret. See [`Serf::set_secret`].
    ///
    /// # Errors
    /// Fails if the signed tags are too large, or this member has stopped.
    pub fn set_secret(&self, secret: Secret) -> Result<(), Error> {
        self.shared.with(|core, now| core.serf.set_secret(now, Some(secret)))
    }

    /// Returns whether the named member is authenticated by the cluster secret.
    pub fn is_host(&self, name: &str) -> bool {
        self.shared.lock().serf.is_host(name)
    }

    /// Returns the current counters and gauges.
    pub fn stats(&self) -> Stats {
        let core = self.shared.lock();
        Stats { serf: core.serf.stats(), send_failures: core.send_failures }
    }
}

impl Drop for Transport {
    fn drop(&mut self) {
        self.shared.lock().stopped = true;
        self.shared.finished.notify_all();
        self.shared.wake();

        for thread in self.threads.drain(..) {
            // Do not wait for the join thread, which may be blocked on DNS. It exits on its own.
            if thread.thread().name() != Some("gossip-join") {
                let _ = thread.join();
            }
        }
    }
}

/// Resolves a hostname or IP address with an optional port (default 7946) and returns the first result.
fn resolve(text: &str) -> Result<SocketAddr, Error> {
    if let Ok(address) = text.parse::<SocketAddr>() {
        return Ok(address);
    }
    if let Ok(address) = text.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>() {
        return Ok(SocketAddr::new(address, PORT));
    }

    let failed = |source| Error::Resolve { address: text.to_owned(), source };
    let found = if text.contains(':') { text.to_socket_addrs() } else { (text, PORT).to_socket_addrs() };
    let mut addresses = found.map_err(failed)?;
    addresses.next().ok_or_else(|| failed(std::io::ErrorKind::NotFound.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolve_applies_default_port() {
        for (text, address) in [
            ("192.0.2.1", "192.0.2.1:7946"),
            ("192.0.2.1:1", "192.0.2.1:1"),
            ("2001:db8::1", "[2001:db8::1]:7946"),
            ("[2001:db8::1]", "[2001:db8::1]:7946"),
            ("[2001:db8::1]:1", "[2001:db8::1]:1"),
        ] {
            assert_eq!(resolve(text).unwrap().to_string(), address);
        }
        assert!(matches!(resolve("no such host"), Err(Error::Resolve { .. })));
    }

    #[test]
    fn start_reports_unusable_bind_address() {
        let config = || Config { bind: "127.0.0.1:0".parse().unwrap(), ..Config::new("a") };
        let (first, _events) = Transport::start(config()).unwrap();
        let taken = Config { bind: first.advertise(), ..config() };
        let error = Transport::start(taken).map(|_| ()).unwrap_err().to_string();
        let address = first.advertise();
        assert!(error.starts_with(&format!("failed to listen for gossip on {address} (TCP): ")), "{error}");
        assert!(error.ends_with("a different port with --bind"), "{error}");
        let wildcard = Config { bind: "0.0.0.0:0".parse().unwrap(), ..config() };
        assert!(matches!(Transport::start(wildcard), Err(Error::NoAdvertise { .. })));
    }
}
