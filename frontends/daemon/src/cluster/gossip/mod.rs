//! Runs HashiCorp's Serf next to an external store, and connects the engine to it. A managed cluster runs no gossip.
//!
//! Serf is optional. It carries the join and leave events, and warns the hosts that still use a replaced store.
//!
//! The agent stops with the daemon, but does not leave the cluster, because a restart is not a departure.
//! `trunkline cluster remove` announces that a host has been removed permanently.

mod agent;
mod backoff;
mod hosts;
mod membership;
mod rpc;
mod signature;
mod supervisor;

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};

use agent::Agent;
use engine::{Engine, Gossip};
pub(crate) use membership::Membership;
use supervisor::{Outgoing, Supervisor};

use crate::cluster::vtep::Address;
use crate::config::{Bind, Config, GOSSIP_PORT};
use crate::system::worker::Worker;
use crate::{Error, config};

/// Number of events that can wait for the agent. Further ones are dropped.
const QUEUE_CAPACITY: usize = 4096;

/// The addresses of this host's agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Addresses {
    listen: SocketAddr,
    advertised: SocketAddr,
    vtep: IpAddr,
}

impl Addresses {
    /// Applies the `bind` setting to the address that this host advertises, `vtep`, and the one that it has, `local`.
    fn new(config: &Config, vtep: IpAddr, local: IpAddr) -> Self {
        Self::with_bind(config.bind.as_ref().map(|bind| bind.value), vtep, local)
    }

    fn with_bind(bind: Option<Bind>, vtep: IpAddr, local: IpAddr) -> Self {
        let listen = bind.map_or(local, |bind| bind.address);
        let port = bind.and_then(|bind| bind.port).unwrap_or(GOSSIP_PORT);
        let advertised = if listen.is_unspecified() || listen == local { vtep } else { listen };
        Self { listen: SocketAddr::new(listen, port), advertised: SocketAddr::new(advertised, port), vtep }
    }
}

/// Returns the gossip address that other hosts use while this host has the address `own`.
pub(crate) fn advertised(config: &Config, own: &Address) -> SocketAddr {
    Addresses::new(config, own.advertised, own.local).advertised
}

/// Fails if the `bind` setting names an address of another host.
///
/// A port that is in use must not stop the daemon, because any local user can take it during a restart.
pub(crate) fn check_bind_setting(config: &Config, own: &Address) -> Result<(), Error> {
    let Some(bind) = &config.bind else { return Ok(()) };
    // At boot, the host may not have any of its addresses yet.
    if is_assigned(own.local) && !is_assigned(bind.value.address) {
        let reason = format!("{} is not assigned to this host; hint: use one of its IP addresses", bind.value.address);
        return Err(config::setting("bind", &bind.place, reason));
    }
    Ok(())
}

fn is_assigned(address: IpAddr) -> bool {
    UdpSocket::bind((address, 0)).is_ok()
}

/// Stops the agent that a killed daemon has left behind, on a host that no longer has an external store.
pub(crate) fn stop_leftover_agent(config: &Config) {
    Agent::new(config).stop();
}

/// Connects the engine to gossip. Starts the agent and joins the other members in the background.
pub(crate) fn start(config: &Config, engine: &Arc<Engine>) -> Result<GossipService, Error> {
    let membership = Arc::new(Membership::default());
    let (queue, outgoing) = sync_channel(QUEUE_CAPACITY);
    engine.attach_gossip(Box::new(GossipAdapter { queue, membership: Arc::clone(&membership) }));

    let supervisor = Supervisor {
        config: config.clone(),
        engine: Arc::clone(engine),
        membership: Arc::clone(&membership),
        agent: Agent::new(config),
        outgoing,
    };
    let supervisor = Worker::start("gossip", move |stopped| supervisor.run(stopped))?;

    let engine = Arc::clone(engine);
    let tracked = Arc::clone(&membership);
    let seeds = config.join.clone();
    let hosts = Worker::start("gossip-hosts", move |stopped| hosts::track_hosts(&engine, &seeds, &tracked, stopped))?;
    Ok(GossipService { membership, _workers: [supervisor, hosts] })
}

/// The gossip membership and its background threads.
pub(crate) struct GossipService {
    pub(crate) membership: Arc<Membership>,
    /// Held only to stop the threads when the service is dropped. The agent stops first, which ends a pending join.
    _workers: [Worker; 2],
}

/// Implements the engine's [`Gossip`] trait.
#[derive(Debug)]
struct GossipAdapter {
    queue: SyncSender<Outgoing>,
    membership: Arc<Membership>,
}

impl Gossip for GossipAdapter {
    fn user_event(&self, name: &str, payload: &[u8]) {
        if self.queue.try_send((name.to_owned(), payload.to_vec())).is_err() {
            tracing::debug!(name, "gossip: dropped an event");
        }
    }

    fn failure(&self) -> Option<String> {
        self.membership.failure()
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
            let addresses = Addresses::with_bind(bind, [192, 0, 2, 1].into(), [10, 0, 0, 1].into());
            assert_eq!(format!("{} {}", addresses.listen, addresses.advertised), expected);
        }
    }
}
