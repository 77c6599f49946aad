//! The engine's gossip: a member of a Serf cluster (crate `transport`), and what is made of its news.
//!
//! A daemon that stops does not leave the cluster: as a rule it comes back in a moment, and nobody may take a restart
//! for a farewell. A host that is gone for good is told to the others by `trunkline host rm`.

mod membership;

pub(crate) use membership::Membership;

use crate::Error;
use crate::checks;
use crate::config::Config;
use crate::vtep;
use engine::{Engine, Gossip, GossipKey, PEER_LOOKUP};
use kernel::Kernel;
use model::view::{HostState, HostView};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use transport::{Change, Event, Member, Query, Transport};
use underlay::Responder;

/// How often the hosts that the store knows are compared with the members: while some are missing, and else.
const REJOIN: Duration = Duration::from_secs(1);
const LOOK: Duration = Duration::from_secs(5);

/// How long news is waited for before the store's key and this host's address are looked at.
const TURN: Duration = Duration::from_millis(250);

/// How often this host's address is looked at.
const ADDRESS: Duration = Duration::from_secs(2);

/// How often a host is joined that is a member and has not proved to be a host: it may have an earlier version.
const UNPROVED: Duration = Duration::from_secs(30);

/// What a daemon of this version calls itself among the members.
const TAG: &str = "trunkline";

/// Where this host's gossip will be sent to. Fails if its address can't be listened on: told before anything is made.
pub(crate) fn may_listen(config: &Config, vtep: IpAddr) -> Result<SocketAddr, Error> {
    let (address, told) = vtep::gossip_addresses(config.bind.as_ref().map(|b| b.value), vtep);
    let failed = |protocol| move |source| transport::Error::Bind { protocol, address, source };
    TcpListener::bind(address).map_err(failed("TCP"))?;
    UdpSocket::bind(address).map_err(failed("UDP"))?;
    Ok(told)
}

fn transport(config: &Config, vtep: IpAddr, key: Option<GossipKey>) -> Result<(Transport, Receiver<Event>), Error> {
    let (listen, told) = vtep::gossip_addresses(config.bind.as_ref().map(|b| b.value), vtep);
    let tags = [(TAG, env!("CARGO_PKG_VERSION").to_owned()), ("vtep", vtep.to_string())];
    let settings = transport::Config {
        bind: listen,
        advertise: Some(told),
        join: config.join.clone(),
        tags: tags.map(|(key, value)| (key.to_owned(), value)).into_iter().collect(),
        secret: key.map(transport::Secret::new),
        keyring_file: config.keyring.clone(),
        snapshot: Some(config.state_dir.join("gossip.snapshot")),
        ..transport::Config::new(&config.host_name)
    };
    Ok(Transport::start(settings)?)
}

/// Starts the member, and joins the engine and the gossip to each other; other members are joined in the background.
pub(crate) fn start(
    config: &Config,
    vtep: IpAddr,
    engine: &Arc<Engine>,
    kernel: Arc<dyn Kernel>,
) -> Result<Running, Error> {
    let key = engine.gossip_key();
    let (transport, events) = transport(config, vtep, key)?;
    let membership = Arc::new(Membership::new(transport, key));
    engine.attach_gossip(Box::new(Handle(Arc::clone(&membership))));
    let mut running = Running { membership: Arc::clone(&membership), stop: Vec::new(), threads: Vec::new() };
    let (engine_too, config_too) = (Arc::clone(engine), config.clone());
    let responder = Responder::default();
    let hearing = Hearing { engine: engine_too, membership, events, key, vtep, config: config_too, responder };
    running.thread("gossip-events", move |stopped| hearing.run(stopped))?;
    let (config_too, engine_too) = (config.clone(), Arc::clone(engine));
    running.thread("underlay-address", move |stopped| follow_address(&config_too, &engine_too, &*kernel, stopped))?;
    if config.join.is_empty() {
        let (engine, membership) = (Arc::clone(engine), Arc::clone(&running.membership));
        running.thread("gossip-hosts", move |stopped| join_registered(&engine, &membership, stopped))?;
    }
    Ok(running)
}

/// The gossip and its threads, which end when the senders are dropped.
pub(crate) struct Running {
    pub(crate) membership: Arc<Membership>,
    stop: Vec<Sender<()>>,
    threads: Vec<JoinHandle<()>>,
}

impl Running {
    fn thread(&mut self, name: &str, work: impl FnOnce(&Receiver<()>) + Send + 'static) -> Result<(), Error> {
        let (stop, stopped) = channel();
        let started = std::thread::Builder::new().name(name.into()).spawn(move || work(&stopped));
        self.threads.push(started.map_err(|source| Error::Server { operation: "start a thread", source })?);
        self.stop.push(stop);
        Ok(())
    }

    /// Ends them.
    pub(crate) fn stop(self) {
        drop(self.stop);
        for thread in self.threads {
            if thread.join().is_err() {
                tracing::error!("gossip thread panicked");
            }
        }
    }
}

/// Whether the other end is gone; waits so long at most.
fn ended(stopped: &Receiver<()>, wait: Duration) -> bool {
    !matches!(stopped.recv_timeout(wait), Err(RecvTimeoutError::Timeout))
}

/// What takes the gossip's news.
struct Hearing {
    engine: Arc<Engine>,
    membership: Arc<Membership>,
    events: Receiver<Event>,
    /// The store's key, and this host's address, as the member has them.
    key: Option<GossipKey>,
    vtep: IpAddr,
    config: Config,
    responder: Responder,
}

impl Hearing {
    fn run(mut self, stopped: &Receiver<()>) {
        while !ended(stopped, Duration::ZERO) {
            let key = self.engine.gossip_key();
            if let Some(new) = key.filter(|_| key != self.key) {
                self.membership.set_key(new);
                self.key = key;
            }
            if let Some(vtep) = self.engine.vtep().filter(|vtep| *vtep != self.vtep)
                && let Err(error) = self.move_to(vtep)
            {
                tracing::warn!(%vtep, %error, "gossip: failed to switch to this host's new IP address; will retry");
                if ended(stopped, REJOIN) {
                    return;
                }
                continue;
            }
            match self.events.recv_timeout(TURN) {
                Ok(event) => self.take(event),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    /// This host has another address.
    fn move_to(&mut self, vtep: IpAddr) -> Result<(), Error> {
        self.events = self.membership.replace(|| transport(&self.config, vtep, self.key))?;
        self.vtep = vtep;
        Ok(())
    }

    fn take(&self, event: Event) {
        match event {
            Event::User(event) => {
                if let Some(payload) = self.membership.verified(&event.name, &event.payload) {
                    self.engine.heard_event(&event.name, payload);
                }
            }
            Event::Query(query) => self.answer(&query),
            Event::Member { change, member } => self.tell_of(change, &member),
            Event::NameTaken { address } => {
                tracing::error!(%address, "gossip: duplicate host name; hint: give each host a unique --host-name");
            }
            Event::Missed(count) => tracing::warn!(count, "gossip: events were dropped"),
            _ => {}
        }
    }

    fn tell_of(&self, change: Change, member: &Member) {
        let word = match change {
            Change::Failed => "is unreachable",
            Change::Leave => "left",
            Change::Reap => "was removed",
            Change::Join => "joined",
            Change::Update => "updated its tags",
        };
        let Member { name, address, .. } = member;
        // Listeners can be invented by the thousand.
        match self.membership.is_host(name) {
            true => tracing::info!(member = %name, %address, "gossip: member {word}"),
            false => tracing::debug!(member = %name, %address, "gossip: external member {word}"),
        }
    }

    fn answer(&self, query: &Query) {
        let question = self.membership.question(query);
        let answer = match query.name.as_str() {
            // What is told to all, anybody may ask for.
            PEER_LOOKUP => self.engine.answer_peer_lookup(&question.text),
            // This one opens sockets.
            underlay::QUERY if question.is_signed => {
                let open = checks::open(&self.engine);
                self.engine.vtep().and_then(|vtep| self.responder.answer(vtep, &question.text, &open))
            }
            _ => None,
        };
        if let Some(answer) = answer {
            self.membership.answer(query, &question, &answer);
        }
    }
}

/// Looks for another address of this host's on the underlay. One that is seen twice is there to stay: a renewal by
/// DHCP may leave the link without any for a moment, and then nothing is changed.
fn follow_address(config: &Config, engine: &Engine, kernel: &dyn Kernel, stopped: &Receiver<()>) {
    let mut last = None;
    while !ended(stopped, ADDRESS) {
        let now = vtep::vtep(config, kernel).ok().flatten().filter(|now| engine.vtep() != Some(*now));
        if let Some(now) = now.filter(|_| now == last) {
            let (_, gossip) = vtep::gossip_addresses(config.bind.as_ref().map(|bind| bind.value), now);
            engine.set_address(now, Some(gossip));
        }
        last = now;
    }
}

/// Joins the hosts that the store knows and the gossip does not.
fn join_registered(engine: &Engine, membership: &Membership, stopped: &Receiver<()>) {
    let mut wait = Duration::from_millis(500);
    let mut unproved: BTreeMap<String, Instant> = BTreeMap::new();
    while !ended(stopped, wait) {
        wait = LOOK;
        let mut addresses = Vec::new();
        let is_missing = |host: &HostView| !host.this && host.status == HostState::Alive;
        for host in engine.hosts().into_iter().filter(is_missing).filter(|host| !membership.is_alive(&host.name)) {
            let Some(address) = host.gossip.filter(|address| engine.may_be_anothers(address.ip())) else { continue };
            if membership.has_unproved(&host.name, address) {
                if unproved.get(&host.name).is_some_and(|tried| tried.elapsed() < UNPROVED) {
                    continue;
                }
                unproved.insert(host.name, Instant::now());
            }
            addresses.push(address.to_string());
        }
        if !addresses.is_empty() {
            wait = REJOIN;
            membership.join(&addresses);
        }
    }
}

/// What the engine holds.
#[derive(Debug)]
struct Handle(Arc<Membership>);

impl Gossip for Handle {
    fn user_event(&self, name: &str, payload: &[u8]) {
        self.0.tell(name, payload);
    }

    fn is_alive(&self, host: &str) -> bool {
        self.0.is_alive(host)
    }

    fn query(&self, name: &str, payload: &[u8], timeout: Duration) -> Option<Vec<u8>> {
        self.0.ask_all(name, payload, timeout)
    }
}
