//! Follows the host's own sockets, which show whose a port is if no runtime publishes it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use explain::Protocol;
use expose::{Container, Lan, Listener, Namespace};
use model::PortProtocol;
use probe::path::sockets;
use rustix::time::{ClockId, clock_gettime};

/// How long a reading is used. For each, the kernel walks its whole connection table.
const MAX_AGE: Duration = Duration::from_secs(3);

/// How long a container may take to open its ports. Its metrics, for example, can be ready long before its page.
const STARTUP_TIME: Duration = Duration::from_secs(60);

/// The latest reading.
#[derive(Debug, Default)]
pub(super) struct Listeners {
    read_at: Option<Instant>,
    /// The running containers on the host's network, with their main processes.
    containers: Vec<(String, u32)>,
    /// The sockets by inode, each with the time at which it was first seen.
    sockets: BTreeMap<u64, (Listener, Instant)>,
}

impl Listeners {
    /// Reads the sockets that the LAN can reach, without their containers.
    pub(super) fn of_host(lan: &Lan) -> Vec<Listener> {
        let mut reading = Self::default();
        reading.read(Vec::new(), lan);
        reading.sockets.into_values().map(|(listener, _)| listener).collect()
    }

    /// Returns the sockets that the LAN can reach. They are not read unless one of `all` uses the host's network, or
    /// a service `is_idle`.
    pub(super) fn current(&mut self, all: &[Container], lan: &Lan, is_idle: bool) -> Vec<Listener> {
        let on_host = all.iter().filter(|container| container.namespace == Namespace::Host);
        let containers: Vec<_> = on_host.filter_map(|it| Some((it.id.clone(), it.pid?))).collect();
        if containers.is_empty() && !is_idle {
            return Vec::new();
        }

        if containers != self.containers || self.read_at.is_none_or(|at| at.elapsed() >= MAX_AGE) {
            self.read(containers, lan);
        }
        self.sockets.values().map(|(listener, _)| listener.clone()).collect()
    }

    fn read(&mut self, containers: Vec<(String, u32)>, lan: &Lan) {
        let now = Instant::now();
        let is_on_lan = |address: IpAddr| address.is_unspecified() || lan.addresses.contains(&address);
        let mut previous = std::mem::take(&mut self.sockets);
        let mut has_changed = containers != self.containers;
        for (protocol, kind) in [(PortProtocol::Tcp, Protocol::Tcp), (PortProtocol::Udp, Protocol::Udp)] {
            for (bound, inode) in sockets::listening(kind) {
                if !is_on_lan(bound.ip().to_canonical()) {
                    continue;
                }
                let known = previous.remove(&inode).map(|(listener, since)| (listener.container, since));
                has_changed |= known.is_none();
                let (container, since) = known.unwrap_or((None, now));
                let listener = Listener { protocol, port: bound.port(), container, is_new: now - since < MAX_AGE };
                self.sockets.insert(inode, (listener, since));
            }
        }

        for (id, pid) in containers.iter().filter(|_| has_changed) {
            for inode in sockets::of_container(*pid) {
                if let Some((listener, _)) = self.sockets.get_mut(&inode) {
                    listener.container = Some(id.clone());
                }
            }
        }
        self.containers = containers;
        self.read_at = Some(now);
    }
}

/// Returns the TCP ports on which each container listens beyond its loopback interface after its startup, by its ID.
pub(super) fn open_ports(containers: &[Container]) -> BTreeMap<String, BTreeSet<u16>> {
    let mut all = BTreeMap::new();
    // A container with a single port leaves no choice, and a sidecar lists none of its own.
    let has_choice = |container: &&Container| match container.namespace {
        Namespace::Own => container.published.iter().map(|ports| usize::from(ports.count)).sum::<usize>() > 1,
        Namespace::SharedWith(_) => true,
        Namespace::Host => false,
    };
    for container in containers.iter().filter(has_choice) {
        let Some(pid) = container.pid.filter(|pid| age(*pid) >= Some(STARTUP_TIME)) else { continue };
        let Ok(namespace) = kernel::Namespace::open(format!("/proc/{pid}/ns/net").as_ref(), None) else { continue };
        let Ok(mut sockets) = probe::path::liveness::tcp_listeners(&namespace) else { continue };
        sockets.retain(|bound| !bound.ip().to_canonical().is_loopback());
        all.insert(container.id.clone(), sockets.iter().map(|bound| bound.port()).collect());
    }
    all
}

/// Returns how long a process has been running.
fn age(pid: u32) -> Option<Duration> {
    let started = engine::process_start_time(pid).ok()?? / rustix::param::clock_ticks_per_second();
    Duration::try_from(clock_gettime(ClockId::Boottime)).ok()?.checked_sub(Duration::from_secs(started))
}
