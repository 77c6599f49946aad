//! Connects the engine to the Serf gossip cluster.
//!
//! The daemon does not leave the cluster on shutdown, because other hosts must not mistake a restart for a departure.
//! `trunkline host rm` announces that a host has been removed permanently.

mod backoff;
mod hosts;
mod membership;

pub(crate) use membership::Membership;

use crate::Error;
use crate::config::Config;
use crate::peer_checks;
use crate::vtep;
use engine::{Engine, Gossip, GossipKey, PEER_LOOKUP};
use kernel::Kernel;
use serf_net::{Change, Event, Member, Query, Transport};
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;
use underlay_check::Responder;

/// Delay before retrying a switch to a new local address.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum wait for a gossip event before checking for shutdown, a new signing key or a new local address.
const EVENT_POLL_TIMEOUT: Duration = Duration::from_millis(250);

/// Interval for checking whether this host's underlay address has changed.
const ADDRESS_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Name of the Serf tag that contains the daemon's version.
const VERSION_TAG: &str = "trunkline";

/// The file in the state directory that lists the members to contact after a restart.
const SNAPSHOT_FILE: &str = "gossip.snapshot";

/// Forgets the members of a cluster that this host has left, so that it cannot connect them to its next cluster.
pub(crate) fn forget_members(config: &Config) {
    let _ = std::fs::remove_file(config.state_dir.join(SNAPSHOT_FILE));
}

/// Verifies that the gossip address can be bound, so that startup can fail early. Returns the advertised address.
pub(crate) fn check_bind_address(config: &Config, vtep: IpAddr) -> Result<SocketAddr, Error> {
    let (address, advertised) = vtep::gossip_addresses(config.bind.as_ref().map(|b| b.value), vtep);
    let failed = |protocol| move |source| serf_net::Error::Bind { protocol, address, source };
    TcpListener::bind(address).map_err(failed("TCP"))?;
    UdpSocket::bind(address).map_err(failed("UDP"))?;
    Ok(advertised)
}

fn transport(config: &Config, vtep: IpAddr, key: Option<GossipKey>) -> Result<(Transport, Receiver<Event>), Error> {
    let (listen, advertised) = vtep::gossip_addresses(config.bind.as_ref().map(|b| b.value), vtep);
    let tags = [(VERSION_TAG, env!("CARGO_PKG_VERSION").to_owned()), ("vtep", vtep.to_string())];
    let settings = serf_net::Config {
        bind: listen,
        advertise: Some(advertised),
        join: config.join.clone(),
        tags: tags.map(|(key, value)| (key.to_owned(), value)).into_iter().collect(),
        secret: key.map(serf_net::Secret::new),
        keyring_file: config.keyring.clone(),
        snapshot: Some(config.state_dir.join(SNAPSHOT_FILE)),
        ..serf_net::Config::new(&config.host_name)
    };
    Ok(Transport::start(settings)?)
}

/// Starts gossip and connects it to the engine. Joins the other members in the background.
pub(crate) fn start(
    config: &Config,
    vtep: IpAddr,
    engine: &Arc<Engine>,
    kernel: Arc<dyn Kernel>,
) -> Result<GossipService, Error> {
    let key = engine.gossip_key();
    let (transport, events) = transport(config, vtep, key)?;
    let membership = Arc::new(Membership::new(transport));
    engine.attach_gossip(Box::new(GossipAdapter(Arc::clone(&membership))));
    let mut service = GossipService { membership: Arc::clone(&membership), stop: Vec::new(), threads: Vec::new() };
    let (thread_engine, thread_config) = (Arc::clone(engine), config.clone());
    let responder = Responder::default();
    let event_loop =
        EventLoop { engine: thread_engine, membership, events, key, vtep, config: thread_config, responder };
    service.thread("gossip-events", move |stopped| event_loop.run(stopped))?;
    let (thread_config, thread_engine) = (config.clone(), Arc::clone(engine));
    service
        .thread("underlay-address", move |stopped| watch_address(&thread_config, &thread_engine, &*kernel, stopped))?;
    let (engine, membership, has_seeds) =
        (Arc::clone(engine), Arc::clone(&service.membership), !config.join.is_empty());
    service.thread("gossip-hosts", move |stopped| {
        hosts::track_hosts(&engine, &membership, has_seeds, |wait| wait_for_stop(stopped, wait));
    })?;
    Ok(service)
}

/// The gossip membership and its background threads. Dropping the `stop` senders makes the threads exit.
pub(crate) struct GossipService {
    pub(crate) membership: Arc<Membership>,
    stop: Vec<Sender<()>>,
    threads: Vec<JoinHandle<()>>,
}

impl GossipService {
    fn thread(&mut self, name: &str, work: impl FnOnce(&Receiver<()>) + Send + 'static) -> Result<(), Error> {
        let (stop, stopped) = channel();
        let started = std::thread::Builder::new().name(name.into()).spawn(move || work(&stopped));
        self.threads.push(started.map_err(|source| Error::Server { operation: "start a thread", source })?);
        self.stop.push(stop);
        Ok(())
    }

    /// Stops the background threads and waits for them to exit.
    pub(crate) fn stop(self) {
        drop(self.stop);
        for thread in self.threads {
            if thread.join().is_err() {
                tracing::error!("gossip thread panicked");
            }
        }
    }
}

/// Waits up to `wait` for a stop request, and returns whether there was one.
fn wait_for_stop(stopped: &Receiver<()>, wait: Duration) -> bool {
    !matches!(stopped.recv_timeout(wait), Err(RecvTimeoutError::Timeout))
}

/// Dispatches gossip events and queries to the engine, and applies key and address changes to the transport.
struct EventLoop {
    engine: Arc<Engine>,
    membership: Arc<Membership>,
    events: Receiver<Event>,
    /// The signing key that the transport currently uses.
    key: Option<GossipKey>,
    vtep: IpAddr,
    config: Config,
    responder: Responder,
}

impl EventLoop {
    fn run(mut self, stopped: &Receiver<()>) {
        while !wait_for_stop(stopped, Duration::ZERO) {
            let key = self.engine.gossip_key();
            if let Some(new) = key.filter(|_| key != self.key) {
                self.membership.set_key(new);
                self.key = key;
            }
            if let Some(vtep) = self.engine.vtep().filter(|vtep| *vtep != self.vtep)
                && let Err(error) = self.rebind(vtep)
            {
                tracing::warn!(%vtep, %error, "gossip: failed to switch to this host's new IP address; will retry");
                if wait_for_stop(stopped, RETRY_INTERVAL) {
                    return;
                }
                continue;
            }
            match self.events.recv_timeout(EVENT_POLL_TIMEOUT) {
                Ok(event) => self.handle_event(event),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    /// Restarts the transport on this host's new address.
    fn rebind(&mut self, vtep: IpAddr) -> Result<(), Error> {
        self.events = self.membership.replace(|| transport(&self.config, vtep, self.key))?;
        self.vtep = vtep;
        Ok(())
    }

    fn handle_event(&self, event: Event) {
        match event {
            Event::User(event) => {
                if let Some(payload) = self.membership.verify_event(&event.name, &event.payload) {
                    self.engine.handle_gossip_event(&event.name, payload);
                }
            }
            Event::Query(query) => self.handle_query(&query),
            Event::Member { change, member } => self.log_member_change(change, &member),
            Event::NameTaken { address } => {
                tracing::error!(%address, "gossip: duplicate host name; hint: give each host a unique --host-name");
            }
            Event::Missed(count) => tracing::warn!(count, "gossip: events were dropped"),
            _ => {}
        }
    }

    fn log_member_change(&self, change: Change, member: &Member) {
        let description = match change {
            Change::Failed => "is unreachable",
            Change::Leave => "left",
            Change::Reap => "was removed",
            Change::Join => "joined",
            Change::Update => "updated its tags",
        };
        let Member { name, address, .. } = member;
        // An attacker can forge thousands of external members, so log those only at debug level.
        match self.membership.is_host(name) {
            true => tracing::info!(member = %name, %address, "gossip: member {description}"),
            false => tracing::debug!(member = %name, %address, "gossip: external member {description}"),
        }
    }

    fn handle_query(&self, query: &Query) {
        let request = self.membership.decode_query(query);
        let response = match query.name.as_str() {
            // Peer lookups need no signature, because the same information is broadcast to all members.
            PEER_LOOKUP => self.engine.answer_peer_lookup(&request.text),
            // Underlay tests open sockets, so they require a signed query.
            underlay_check::QUERY if request.is_signed => {
                let open = peer_checks::tunnel_opener(&self.engine);
                self.engine.vtep().and_then(|vtep| self.responder.handle_query(vtep, &request.text, &open))
            }
            _ => None,
        };
        if let Some(response) = response {
            self.membership.respond(query, &request, &response);
        }
    }
}

/// Polls this host's underlay address and reports changes to the engine. A new address must be observed twice in a row,
/// because a DHCP renewal can briefly remove the interface's address.
fn watch_address(config: &Config, engine: &Engine, kernel: &dyn Kernel, stopped: &Receiver<()>) {
    let mut last = None;
    while !wait_for_stop(stopped, ADDRESS_POLL_INTERVAL) {
        let observed = vtep::vtep(config, kernel).ok().flatten().filter(|observed| engine.vtep() != Some(*observed));
        if let Some(observed) = observed.filter(|_| observed == last) {
            let (_, gossip) = vtep::gossip_addresses(config.bind.as_ref().map(|bind| bind.value), observed);
            engine.set_address(observed, Some(gossip));
        }
        last = observed;
    }
}

/// Implements the engine's [`Gossip`] trait on top of [`Membership`].
#[derive(Debug)]
struct GossipAdapter(Arc<Membership>);

impl Gossip for GossipAdapter {
    fn user_event(&self, name: &str, payload: &[u8]) {
        self.0.broadcast(name, payload);
    }

    fn is_alive(&self, host: &str) -> bool {
        self.0.is_alive(host)
    }

    fn query(&self, name: &str, payload: &[u8], timeout: Duration) -> Option<Vec<u8>> {
        self.0.query_all(name, payload, timeout)
    }
}
