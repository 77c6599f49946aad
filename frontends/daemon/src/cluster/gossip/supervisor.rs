//! Keeps the Serf agent running at this host's address, and passes events between it and the engine.

use std::io;
use std::net::Shutdown;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use engine::Engine;

use super::agent::Agent;
use super::membership::Membership;
use super::rpc::{Access, Client, Event};
use super::{Addresses, hosts, is_assigned, signature};
use crate::config::Config;
use crate::system::worker::wait_for_stop;

/// Shortest and longest delay before another attempt to start the agent.
const RETRY_DELAYS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(8));

/// Maximum wait for an event to send, before checking for shutdown, new members or a new local address.
const POLL_TIMEOUT: Duration = Duration::from_millis(250);

/// Interval between listings of the members while no event reports a change. A listing also detects a hung agent.
const LISTING_INTERVAL: Duration = Duration::from_secs(10);

/// The name and the unsigned payload of an event.
pub(super) type Outgoing = (String, Vec<u8>);

pub(super) struct Supervisor {
    pub(super) config: Config,
    pub(super) engine: Arc<Engine>,
    pub(super) membership: Arc<Membership>,
    pub(super) agent: Agent,
    pub(super) outgoing: Receiver<Outgoing>,
}

impl Supervisor {
    /// Runs one agent after another, until `stopped` says to stop.
    pub(super) fn run(self, stopped: &Receiver<()>) {
        // The agent of a daemon that was killed may have other settings.
        self.agent.stop();

        let mut delay = Duration::ZERO;
        while !wait_for_stop(stopped, delay) {
            let started = Instant::now();
            let outcome = match self.usable_addresses() {
                Some(addresses) => self.run_agent(addresses, stopped),
                None => Ok(()),
            };
            self.membership.set_stopped(outcome.err());
            self.agent.stop();

            // These events would be stale by the time that an agent runs.
            while self.outgoing.try_recv().is_ok() {}
            let has_lasted = started.elapsed() > RETRY_DELAYS.1;
            delay = if has_lasted { RETRY_DELAYS.0 } else { (delay * 2).clamp(RETRY_DELAYS.0, RETRY_DELAYS.1) };
        }
    }

    fn addresses(&self) -> Option<Addresses> {
        let (vtep, local) = self.engine.addresses()?;
        Some(Addresses::new(&self.config, vtep, local))
    }

    /// Returns the agent's addresses, or `None` while this host's address is not assigned.
    fn usable_addresses(&self) -> Option<Addresses> {
        let (_, local) = self.engine.addresses()?;
        if is_assigned(local) { self.addresses() } else { None }
    }

    /// Starts an agent, and serves it until the daemon stops or this host's address changes.
    fn run_agent(&self, addresses: Addresses, stopped: &Receiver<()>) -> Result<(), String> {
        let (access, client) = self.agent.start(addresses, self.config.keyring.as_ref())?;
        self.serve(addresses, access, client, stopped).map_err(|error| self.agent.describe_failure(&error))
    }

    fn serve(
        &self,
        addresses: Addresses,
        access: Access,
        mut client: Client,
        stopped: &Receiver<()>,
    ) -> io::Result<()> {
        let mut incoming = Client::connect(&access)?;
        incoming.subscribe()?;
        let incoming_socket = incoming.stream().try_clone()?;

        hosts::join_at_start(&self.engine, &self.config.join, &access);
        self.membership.set_members(client.members()?);
        self.membership.set_running(access);
        tracing::info!(address = %addresses.advertised, "gossip started");

        let must_list = AtomicBool::new(false);
        let engine = &*self.engine;
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().name("gossip-events".into());
            let receiver = thread.spawn_scoped(scope, || receive_events(engine, incoming, &must_list))?;

            let mut listed = Instant::now();
            let mut outcome = Ok(());
            while outcome.is_ok() && !wait_for_stop(stopped, Duration::ZERO) && self.addresses() == Some(addresses) {
                if receiver.is_finished() {
                    outcome = Err(io::Error::other("it closed the connection"));
                } else if must_list.swap(false, Ordering::Relaxed) || listed.elapsed() >= LISTING_INTERVAL {
                    outcome = self.list_members(&mut client);
                    self.agent.limit_log();
                    listed = Instant::now();
                } else {
                    outcome = self.send_next_event(&mut client);
                }
            }

            let _ = incoming_socket.shutdown(Shutdown::Both);
            outcome
        })
    }

    fn list_members(&self, client: &mut Client) -> io::Result<()> {
        self.membership.set_members(client.members()?);
        Ok(())
    }

    fn send_next_event(&self, client: &mut Client) -> io::Result<()> {
        let Ok((name, payload)) = self.outgoing.recv_timeout(POLL_TIMEOUT) else { return Ok(()) };
        // Without a valid key in the store, only observers can use the event.
        match self.engine.gossip_key() {
            Some(key) => client.broadcast(&name, &signature::sign(&key, &name, &payload)),
            None => client.broadcast(&name, &payload),
        }
    }
}

/// Passes the events of this cluster's hosts to the engine, until the connection ends.
fn receive_events(engine: &Engine, mut incoming: Client, must_list: &AtomicBool) {
    while let Ok(event) = incoming.next_event() {
        let Event::User { name, payload } = event else {
            must_list.store(true, Ordering::Relaxed);
            continue;
        };
        if let Some(key) = engine.gossip_key()
            && let Some(payload) = signature::verify(&key, &name, &payload)
        {
            engine.handle_gossip_event(&name, payload);
        }
    }
}
