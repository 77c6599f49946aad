//! Connects the engine to the Serf gossip cluster of an external store. A managed cluster runs no gossip.
//!
//! The daemon does not leave the cluster on shutdown, because other hosts must not mistake a restart for a departure.
//! `trunkline cluster remove` announces that a host has been removed permanently.

mod backoff;
mod hosts;
mod membership;

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use engine::{Engine, Gossip, GossipKey};
pub(crate) use membership::Membership;
use serf_net::{Change, Event, Member, Transport};

use crate::Error;
use crate::config::{Bind, Config};
use crate::vtep::Address;
use crate::worker::{Worker, wait_for_stop};

/// Delay before another attempt to start the transport.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum wait for a gossip event before checking for shutdown, a new signing key or a new local address.
const EVENT_POLL_TIMEOUT: Duration = Duration::from_millis(250);

/// Name of the Serf tag that contains the daemon's version.
const VERSION_TAG: &str = "trunkline";

/// The file in the state directory that lists the members to contact after a restart.
const SNAPSHOT_FILE: &str = "gossip.snapshot";

/// Forgets the members of a cluster that this host has left, so that it cannot connect them to its next cluster.
pub(crate) fn forget_members(config: &Config) {
    let _ = std::fs::remove_file(config.state_dir.join(SNAPSHOT_FILE));
}

/// This host's advertised and local address.
type Addresses = (IpAddr, IpAddr);

/// Returns the bind address and the advertised address for gossip.
fn sockets(bind: Option<Bind>, (vtep, local): Addresses) -> (SocketAddr, SocketAddr) {
    let listen = bind.map_or(local, |bind| bind.address);
    let port = bind.and_then(|bind| bind.port).unwrap_or(crate::config::GOSSIP_PORT);
    let advertised = if listen.is_unspecified() || listen == local { vtep } else { listen };
    (SocketAddr::new(listen, port), SocketAddr::new(advertised, port))
}

fn bind_setting(config: &Config) -> Option<Bind> {
    config.bind.as_ref().map(|bind| bind.value)
}

/// Returns the gossip address that other hosts use while this host has the address `own`.
pub(crate) fn advertised(config: &Config, own: &Address) -> SocketAddr {
    sockets(bind_setting(config), (own.advertised, own.local)).1
}

/// Returns whether gossip must wait, because the address `local` is not usable yet.
fn is_pending(local: IpAddr) -> bool {
    UdpSocket::bind((local, 0)).is_err()
}

/// Verifies that the gossip address can be bound, so that startup can fail early. Returns the advertised address.
///
/// A port that is in use must not stop the daemon, because any local user can take it during a restart.
pub(crate) fn check_bind_address(config: &Config, own: &Address) -> Result<SocketAddr, Error> {
    let (address, advertised) = sockets(bind_setting(config), (own.advertised, own.local));
    if !is_pending(own.local)
        && let Err(source) = TcpListener::bind(address)
        && source.kind() != ErrorKind::AddrInUse
    {
        return Err(serf_net::Error::Bind { protocol: "TCP", address, source }.into());
    }
    Ok(advertised)
}

fn transport(config: &Config, own: Addresses, key: Option<GossipKey>) -> Result<(Transport, Receiver<Event>), Error> {
    let (listen, advertised) = sockets(bind_setting(config), own);
    let tags = [(VERSION_TAG, env!("CARGO_PKG_VERSION").to_owned()), ("vtep", own.0.to_string())];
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
pub(crate) fn start(config: &Config, address: &Address, engine: &Arc<Engine>) -> Result<GossipService, Error> {
    let key = engine.gossip_key();
    let membership = Arc::new(Membership::default());
    let own = (address.advertised, address.local);
    let mut events = None;
    if is_pending(address.local) {
        tracing::warn!(address = %address.local, "this host's address is not assigned yet; continuing without it");
    } else {
        match membership.replace(|| transport(config, own, key)) {
            Err(Error::Gossip(serf_net::Error::Bind { source, .. })) if source.kind() == ErrorKind::AddrInUse => {}
            started => events = Some(started?),
        }
    }

    let bound = events.is_some().then_some(own);
    engine.attach_gossip(Box::new(GossipAdapter(Arc::clone(&membership))));

    let event_loop = EventLoop {
        engine: Arc::clone(engine),
        membership: Arc::clone(&membership),
        events,
        key,
        bound,
        config: config.clone(),
    };
    let events = Worker::start("gossip-events", move |stopped| event_loop.run(stopped))?;

    let engine = Arc::clone(engine);
    let tracked = Arc::clone(&membership);
    let has_seeds = !config.join.is_empty();
    let hosts = Worker::start("gossip-hosts", move |stopped| {
        hosts::track_hosts(&engine, &tracked, has_seeds, |wait| wait_for_stop(stopped, wait));
    })?;
    Ok(GossipService { membership, _workers: [events, hosts] })
}

/// The gossip membership and its background threads.
pub(crate) struct GossipService {
    pub(crate) membership: Arc<Membership>,
    /// Held only to stop the threads when the service is dropped.
    _workers: [Worker; 2],
}

/// Dispatches gossip events to the engine, and applies key and address changes to the transport.
struct EventLoop {
    engine: Arc<Engine>,
    membership: Arc<Membership>,
    /// `None` until the transport has started.
    events: Option<Receiver<Event>>,
    /// The signing key that the transport currently uses.
    key: Option<GossipKey>,
    /// The addresses that the transport uses, or `None` if it is not running.
    bound: Option<Addresses>,
    config: Config,
}

impl EventLoop {
    fn run(mut self, stopped: &Receiver<()>) {
        while !wait_for_stop(stopped, Duration::ZERO) {
            let key = self.engine.gossip_key();
            if key != self.key
                && let Some(new) = key
            {
                self.membership.set_key(new);
                self.key = key;
            }
            self.rebind();

            let Some(events) = &self.events else {
                if wait_for_stop(stopped, RETRY_INTERVAL) {
                    return;
                }
                continue;
            };
            match events.recv_timeout(EVENT_POLL_TIMEOUT) {
                Ok(event) => self.handle_event(event),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    /// Starts the transport once this host's address and the port are usable, and restarts it on a new address.
    fn rebind(&mut self) {
        let Some(own) = self.engine.addresses() else { return };
        let (_, local) = own;
        if self.bound == Some(own) || is_pending(local) {
            return;
        }

        self.events = None;
        self.events = self.membership.replace(|| transport(&self.config, own, self.key)).ok();
        self.bound = self.events.is_some().then_some(own);
    }

    fn handle_event(&self, event: Event) {
        match event {
            Event::User(event) => {
                if let Some(payload) = self.membership.verify_event(&event.name, &event.payload) {
                    self.engine.handle_gossip_event(&event.name, payload);
                }
            }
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
        if self.membership.is_host(name) {
            tracing::info!(member = %name, %address, "gossip: member {description}");
        } else {
            tracing::debug!(member = %name, %address, "gossip: external member {description}");
        }
    }
}

/// Implements the engine's [`Gossip`] trait on top of [`Membership`].
#[derive(Debug)]
struct GossipAdapter(Arc<Membership>);

impl Gossip for GossipAdapter {
    fn user_event(&self, name: &str, payload: &[u8]) {
        self.0.broadcast(name, payload);
    }

    fn failure(&self) -> Option<String> {
        self.0.failure()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gossip_listens_on_the_local_address_and_advertises_the_vtep() {
        let bind = |address: [u8; 4], port| Some(Bind { address: address.into(), port });
        for (bind, expected) in [
            (None, "10.0.0.1:7946 192.0.2.1:7946"),
            (bind([0, 0, 0, 0], Some(1)), "0.0.0.0:1 192.0.2.1:1"),
            (bind([10, 0, 0, 1], None), "10.0.0.1:7946 192.0.2.1:7946"),
            (bind([10, 0, 0, 2], None), "10.0.0.2:7946 10.0.0.2:7946"),
        ] {
            let (listen, advertised) = sockets(bind, ([192, 0, 2, 1].into(), [10, 0, 0, 1].into()));
            assert_eq!(format!("{listen} {advertised}"), expected);
        }
    }
}
