//! Records what happens to a probe in several namespaces of this host.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use explain::observation::{Block, Class, GroupState, Link, Sighting, Space, State, Traced};
use explain::{Direction, Protocol};
use kernel::Namespace;

use crate::firewall::{self, Flow, Trace};
use crate::path::decode::Decoder;
use crate::path::filter::Select;
use crate::path::tap::Tap;
use crate::path::{links, procfs, sockets};

/// The time after which a watch ends by itself, for example because the host that started it has died.
const LIFETIME: Duration = Duration::from_secs(45);
/// The most distinct packets to report from one tap.
const MAX_SIGHTINGS: usize = 256;
/// The number of interfaces above which unrelated bridge ports are omitted.
const MAX_LINKS: usize = 64;

/// A running observation. Dropping it ends the observation too.
#[derive(Debug)]
pub struct Watch {
    threads: Vec<(Space, Sender<()>, JoinHandle<Option<State>>)>,
}

/// The state that all threads of a watch share.
struct Subject {
    spaces: Vec<(Space, Namespace)>,
    protocol: Protocol,
    mark: u16,
    traced: Vec<Traced>,
    group: Option<IpAddr>,
}

impl Watch {
    /// Starts recording the packets with the port or echo identifier `mark`, and tracing `traced` through the firewall.
    /// The result also has the state for the broadcast or multicast address `group`.
    ///
    /// # Errors
    /// Fails if a namespace cannot be entered or tapped.
    pub fn start(
        spaces: Vec<(Space, Namespace)>,
        protocol: Protocol,
        mark: u16,
        traced: &[Traced],
        group: Option<IpAddr>,
    ) -> io::Result<Self> {
        let subject = Arc::new(Subject { spaces, protocol, mark, traced: traced.to_vec(), group });
        let (ready, started) = mpsc::channel();
        let mut threads = Vec::new();
        for (index, (space, _)) in subject.spaces.iter().enumerate() {
            let subject = subject.clone();
            let ready = ready.clone();
            let (finish, finished) = mpsc::channel();
            let thread = thread::Builder::new()
                .name("explain-watch".into())
                .spawn(move || subject.watch(index, ready, &finished))?;
            threads.push((space.clone(), finish, thread));
        }

        drop(ready);
        for result in started {
            result?;
        }
        Ok(Self { threads })
    }

    /// Returns whether the watch has ended by itself.
    pub fn is_expired(&self) -> bool {
        self.threads.iter().all(|(.., thread)| thread.is_finished())
    }

    /// Ends the watch. Returns `None` if it has expired or a namespace could not be read.
    pub fn finish(self) -> Option<Vec<(Space, State)>> {
        for (_, finish, _) in &self.threads {
            let _ = finish.send(());
        }

        let mut states = Vec::new();
        for (space, _, thread) in self.threads {
            let Ok(Some(state)) = thread.join() else { return None };
            states.push((space, state));
        }
        Some(states)
    }
}

/// The observation of one namespace.
struct Recording {
    taps: Vec<Tap>,
    trace: Option<Trace>,
    counters: BTreeMap<String, u64>,
    links: Vec<Link>,
}

impl Subject {
    fn watch(&self, index: usize, ready: Sender<io::Result<()>>, finished: &Receiver<()>) -> Option<State> {
        let (space, namespace) = &self.spaces[index];
        let recording = match self.record(space, namespace) {
            Ok(recording) => recording,
            Err(error) => {
                let _ = ready.send(Err(error));
                return None;
            }
        };
        drop(ready);

        finished.recv_timeout(LIFETIME).ok()?;
        self.collect(space, namespace, recording).ok()
    }

    /// Moves the calling thread into `namespace` for good, and starts recording there.
    fn record(&self, space: &Space, namespace: &Namespace) -> io::Result<Recording> {
        namespace.enter_permanently().map_err(io::Error::other)?;
        let flows: Vec<Flow> = self.traced.iter().map(|traced| self.flow(*traced)).collect();
        let trace = if flows.is_empty() { None } else { Some(Trace::start(&flows)) };

        // Separate sockets keep a flood of one kind from crowding out the probe.
        let mut selects = vec![Select::Probe(self.mark), Select::Neighbors];
        if *space == Space::Host && self.spaces.iter().any(|(space, _)| *space == Space::Transit) {
            selects.push(Select::Encrypted);
        }
        let mut taps = Vec::new();
        for select in selects {
            let tap = Tap::open(0, Decoder { select, protocol: self.protocol })?;
            taps.push(tap);
        }

        Ok(Recording { taps, trace, counters: procfs::drop_counters(), links: links::list()? })
    }

    fn flow(&self, traced: Traced) -> Flow {
        use firewall::Protocol::{Icmp, Neighbor, Tcp, Udp};
        match traced {
            Traced::Probe(destination) => {
                let protocol = match self.protocol {
                    Protocol::Tcp => Tcp,
                    Protocol::Udp => Udp,
                    Protocol::Icmp => Icmp,
                };
                let destination_port = (destination.port() != 0).then_some(destination.port());
                Flow { source_port: Some(self.mark), destination_port, ..Flow::new(protocol, destination.ip()) }
            }
            Traced::Tunnel { source, destination, vni } => Flow {
                source: Some(source),
                destination_port: Some(destination.port()),
                vni,
                ..Flow::new(Udp, destination.ip())
            },
            Traced::Neighbor(address) => Flow::new(Neighbor, address),
        }
    }

    fn collect(&self, space: &Space, namespace: &Namespace, recording: Recording) -> io::Result<State> {
        let mut sightings: Vec<Sighting> = recording.taps.iter().flat_map(|tap| distinct(tap.read())).collect();
        // An ifb device returns the packets of other interfaces, so it is not a step of the path.
        sightings.retain(|seen| !is_ifb(&recording.links, seen.link));

        let mut drops = procfs::drop_counters();
        for (name, value) in &mut drops {
            *value = value.saturating_sub(recording.counters.get(name).copied().unwrap_or(0));
        }
        drops.retain(|_, value| *value > 0);

        let mut links = links::list_connected(space, &self.spaces)?;
        if links.len() > MAX_LINKS {
            links.retain(|link| !is_unrelated_port(link, &sightings));
        }
        for link in &mut links {
            procfs::read_sysctls(link);
            let before = recording.links.iter().find(|before| before.index == link.index);
            link.dropped = before.map_or(0, |before| link.dropped.saturating_sub(before.dropped));
        }

        let report = recording.trace.map(Trace::finish).unwrap_or_default();
        let is_published = *space == Space::Host && self.protocol != Protocol::Icmp;
        Ok(State {
            path: namespace.path().map(|path| path.display().to_string()).unwrap_or_default(),
            links,
            sightings,
            blocks: report.blocks.into_iter().map(|block| self.block(block)).collect(),
            untracked: report.untracked.into_iter().map(|block| self.block(block)).collect(),
            translations: report.translations.into_iter().map(|block| self.block(block)).collect(),
            gaps: report.gaps,
            listeners: procfs::listeners(self.protocol),
            reserved_ports: if is_published { sockets::reserved_by_podman(self.protocol) } else { Vec::new() },
            proxies: if is_published { procfs::docker_proxies(self.protocol, namespace.inode()) } else { Vec::new() },
            drops,
            conntrack_full: procfs::is_conntrack_full(),
            ignores_echo: ["ipv4/icmp_echo_ignore_all", "ipv6/icmp/echo_ignore_all"]
                .map(|key| procfs::sysctl(key) != 0),
            leases: Vec::new(),
            group: self.group.and_then(|group| group_state(space, group)),
        })
    }

    fn block(&self, block: firewall::Block) -> Block {
        let packet = block.packet.and_then(|(index, way)| {
            let traced = self.traced.get(index)?;
            Some((*traced, direction(way)))
        });
        Block {
            packet,
            rejects: block.action == firewall::Action::Reject,
            traffic_control: block.rule.starts_with("qdisc "),
            is_ours: block.owner == firewall::Owner::Trunkline,
            location: block.location,
            rule: block.rule,
            fix: block.fix,
        }
    }
}

fn direction(traced: firewall::Direction) -> Direction {
    if traced == firewall::Direction::Request { Direction::Request } else { Direction::Reply }
}

fn is_ifb(links: &[Link], index: u32) -> bool {
    links.iter().any(|link| link.index == index && link.kind == "ifb")
}

/// Returns whether `link` is a bridge port that leads to no watched namespace and did not carry the request.
fn is_unrelated_port(link: &Link, sightings: &[Sighting]) -> bool {
    link.kind == "veth"
        && link.port.is_some()
        && link.lower.is_none()
        && !sightings.iter().any(|seen| seen.link == link.index && seen.class == Class::Request)
}

/// Reads the state for a broadcast or multicast address in the calling thread's namespace.
fn group_state(space: &Space, group: IpAddr) -> Option<GroupState> {
    let entries = match space {
        Space::Overlay(_) => kernel::inspect::multicast_entries(group).ok()?,
        _ => Vec::new(),
    };
    Some(GroupState {
        joined: procfs::joined(group),
        vteps: entries.iter().map(|entry| entry.vtep).filter(|vtep| !vtep.is_unspecified()).collect(),
        uses_mdb: entries.iter().any(|entry| entry.group.is_some()),
    })
}

/// Removes retransmissions.
fn distinct(sightings: Vec<Sighting>) -> Vec<Sighting> {
    let mut kept = Vec::new();
    for seen in sightings {
        if kept.len() < MAX_SIGHTINGS && !kept.contains(&seen) {
            kept.push(seen);
        }
    }
    kept
}
