//! Watches the host, sandboxes and overlays for changes on one thread.
//!
//! Sockets in the host namespace receive the host's link, address, rule and nftables notifications. Another
//! uses NETLINK_LISTEN_ALL_NSID to receive link and IP address changes from every namespace that has an nsid, and the
//! removal of nsids. Unlike a descriptor, an nsid does not keep a sandbox alive. Each overlay has its own sockets
//! ([`super::watch_overlay`]).

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use std::{io, mem};

use libc::{RTM_DELADDR, RTM_DELNSID, RTM_DELRULE, RTM_NEWADDR, RTM_NEWNSID, RTM_NEWRULE};
use model::NamespaceId;
use netlink_packet_core::Parseable;
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::nsid::{NsIdAttribute, NsIdMessage};
use parking_lot::Mutex;
use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};

use super::links::{self, RTM_DELLINK, RTM_NEWLINK};
use super::notifications;
use super::notifications::{RECEIVE_BUFFER_BYTES, Received};
use super::socket::{Messages, NetlinkError, Socket};
use super::watch_overlay::OverlayWatcher;
use super::watch_overlays::OverlayWatchers;
use super::watch_rules::RulesWatcher;
use super::watched::Watched;
use crate::namespace::Namespace;
use crate::stream::Publisher;
use crate::{Error, Events, KernelEvent, Limit};

const HOST_GROUPS: [u32; 2] = [libc::RTNLGRP_LINK, libc::RTNLGRP_IPV4_RULE];

/// These groups use a separate socket that is not debounced, so that a new host address is not allocated to an endpoint
/// in the meantime.
const ADDRESS_GROUPS: [u32; 2] = [libc::RTNLGRP_IPV4_IFADDR, libc::RTNLGRP_IPV6_IFADDR];

const SANDBOX_GROUPS: [u32; 4] =
    [libc::RTNLGRP_LINK, libc::RTNLGRP_IPV4_IFADDR, libc::RTNLGRP_IPV6_IFADDR, libc::RTNLGRP_NSID];

/// The most notifications from sandboxes that are read in one turn, because a container can cause any number.
const MAX_SANDBOX_READS: usize = 1024;

/// The offset of the scope in `struct ifaddrmsg`.
const SCOPE_OFFSET: usize = 3;

/// The number of misses in one read that triggers a backoff. Most are duplicates, and reading them takes CPU time from
/// other threads.
const MISS_STORM_THRESHOLD: usize = 64;
const MISS_BACKOFF: Duration = Duration::from_millis(5);

/// The delay before reading host link notifications. Each attach causes several for its parent, and handling them
/// immediately would compete with the store commit for a CPU.
const LINK_DEBOUNCE: Duration = Duration::from_millis(5);

/// A command for the watcher thread.
enum Command {
    WatchOverlay(OverlayWatcher),
    UnwatchOverlay(NamespaceId),
    Stop,
}

#[derive(Default)]
struct Shared {
    publisher: Publisher,
    watched: Mutex<Watched>,
    /// The nsid to request for the next sandbox.
    next: AtomicI32,
    commands: Mutex<Vec<Command>>,
    /// The watched overlays, including those whose command is still queued.
    overlays: Mutex<BTreeSet<NamespaceId>>,
}

/// A handle to the watcher thread, which exits when this is dropped.
pub(super) struct Watcher {
    shared: Arc<Shared>,
    waker: Arc<OwnedFd>,
    thread: Option<JoinHandle<()>>,
}

impl Watcher {
    pub(super) fn start(host: Arc<Namespace>) -> Result<Self, Error> {
        let with_op = |error: NetlinkError| error.with_op("subscribe to netlink notifications");
        let guard = host.enter()?;
        let host_links = Socket::listening(&HOST_GROUPS).map_err(with_op)?;
        let addresses = Socket::listening(&ADDRESS_GROUPS).map_err(with_op)?;
        let sandboxes = Socket::listening(&SANDBOX_GROUPS).map_err(with_op)?;
        let rules = RulesWatcher::listen();
        drop(guard);

        // Failure is not fatal, because a kernel without nftables has no rules to watch.
        let rules = rules.inspect_err(|error| tracing::info!(%error, "failed to subscribe to nftables changes")).ok();
        let kinds = [RTM_NEWLINK, RTM_DELLINK, RTM_NEWADDR, RTM_DELADDR, RTM_DELNSID];
        notifications::filter_types(&sandboxes, &kinds)
            .map_err(|error| Error::io("filter netlink notifications", &error))?;
        sandboxes
            .set_listen_all_namespaces(true)
            .map_err(|error| Error::io("subscribe to notifications from all namespaces", &error))?;
        for socket in [&host_links, &sandboxes] {
            notifications::set_buffer_size(socket, RECEIVE_BUFFER_BYTES).map_err(with_op)?;
        }

        let flags = EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK;
        let waker = eventfd(0, flags).map_err(|errno| Error::io("eventfd", &errno.into()))?;
        let shared = Arc::<Shared>::default();
        let waker = Arc::new(waker);
        let listener = Listener {
            shared: Arc::clone(&shared),
            host_links,
            sandboxes,
            addresses,
            rules,
            overlays: OverlayWatchers::new().map_err(|error| Error::io("create an epoll instance", &error))?,
            debounce_until: None,
            debouncing: false,
            miss_backoff_until: None,
            buffer: vec![0; 64 * 1024],
        };

        let thread_waker = Arc::clone(&waker);
        let thread = thread::Builder::new()
            .name("kernel-watch".into())
            .spawn(move || {
                // A new thread inherits its creator's namespace, which may be a sandbox.
                match host.enter_permanently() {
                    Ok(()) => listener.listen(&thread_waker),
                    Err(error) => tracing::error!(%error, "failed to start watching for kernel network changes"),
                }
            })
            .map_err(|error| Error::io("start a thread", &error).limited_by(Limit::Threads))?;
        Ok(Self { shared, waker, thread: Some(thread) })
    }

    pub(super) fn subscribe(&self) -> Events {
        self.shared.publisher.subscribe()
    }

    fn send(&self, command: Command) {
        self.shared.commands.lock().push(command);
        // Writing to an eventfd succeeds unless its counter would overflow.
        let _ = rustix::io::write(&*self.waker, &1_u64.to_ne_bytes());
    }

    /// Starts watching an overlay, unless it is already watched.
    pub(super) fn watch_overlay(&self, namespace: &Namespace, id: &NamespaceId) -> Result<(), Error> {
        let mut overlays = self.shared.overlays.lock();
        if !overlays.contains(id) {
            let overlay = {
                let _guard = namespace.enter()?;
                OverlayWatcher::open(id.clone())?
            };
            overlays.insert(id.clone());
            self.send(Command::WatchOverlay(overlay));
        }
        Ok(())
    }

    /// Stops watching an overlay. Its sockets are closed asynchronously.
    pub(super) fn unwatch_overlay(&self, id: &NamespaceId) {
        if self.shared.overlays.lock().remove(id) {
            self.send(Command::UnwatchOverlay(id.clone()));
        }
    }

    /// Assigns and records an nsid for `namespace`, using a host socket. The caller holds the namespace open, so
    /// RTM_DELNSID cannot arrive before the nsid is recorded.
    pub(super) fn watch(&self, socket: &mut Socket, namespace: &Namespace, id: &NamespaceId) -> Result<(), Error> {
        let preferred = self.shared.next.fetch_add(1, Ordering::Relaxed).max(0);
        let nsid = match ensure_nsid(socket, namespace, preferred) {
            Ok(Some(nsid)) => nsid,
            Ok(None) => return Err(Error::refused(format!("watch namespace {id}"), libc::ENOENT)),
            Err(error) => return Err(error.with_op(format!("watch namespace {id}"))),
        };

        if nsid != preferred {
            self.shared.next.fetch_max(nsid.saturating_add(1), Ordering::Relaxed);
        }
        self.shared.watched.lock().insert(nsid, id);
        Ok(())
    }

    /// Marks a namespace's nsid as unconfirmed, so that the next watch request registers it again.
    pub(super) fn invalidate(&self, id: &NamespaceId) {
        self.shared.watched.lock().invalidate(id);
    }

    /// Returns the nsid of a watched namespace.
    pub(super) fn nsid(&self, id: &NamespaceId) -> Option<i32> {
        self.shared.watched.lock().nsid(id)
    }

    /// Returns whether a watched namespace has this nsid.
    pub(super) fn is_taken(&self, nsid: i32) -> bool {
        self.shared.watched.lock().owner(nsid).is_some()
    }

    /// Returns whether the namespace is watched and has not been reported destroyed.
    pub(super) fn is_watched(&self, id: &NamespaceId) -> bool {
        self.shared.watched.lock().is_watched(id)
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.send(Command::Stop);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

pub(super) fn read_nsid(kind: u16, payload: &[u8]) -> Option<i32> {
    if !matches!(kind, RTM_NEWNSID | RTM_DELNSID) {
        return None;
    }
    let message = NsIdMessage::parse(payload).ok()?;
    message.attributes.into_iter().find_map(|attribute| match attribute {
        NsIdAttribute::Id(nsid) => Some(nsid),
        _ => None,
    })
}

fn nsid_message(attributes: Vec<NsIdAttribute>) -> NsIdMessage {
    let mut message = NsIdMessage::default();
    message.attributes = attributes;
    message
}

/// Returns the nsid of `namespace`, assigning one if necessary. Tries `preferred` first, which may be taken because the
/// kernel also assigns nsids for cross-namespace links.
pub(super) fn ensure_nsid(
    socket: &mut Socket,
    namespace: &Namespace,
    preferred: i32,
) -> Result<Option<i32>, NetlinkError> {
    let fd = NsIdAttribute::Fd(namespace.as_fd().as_raw_fd() as u32);
    // With -1, the kernel chooses a free nsid.
    for nsid in [preferred, -1] {
        let message = nsid_message(vec![fd.clone(), NsIdAttribute::Id(nsid)]);
        match socket.request(RouteNetlinkMessage::NewNsId(message), 0) {
            Ok(()) if nsid >= 0 => return Ok(Some(nsid)),
            // EEXIST means that the namespace already has an nsid or this one is taken (net_namespace.c,
            // `rtnl_net_newid`).
            Err(error) if error.errno != libc::EEXIST => return Err(error),
            _ => {}
        }

        let assigned = socket.get(RouteNetlinkMessage::GetNsId(nsid_message(vec![fd.clone()])), read_nsid)?;
        if let Some(nsid) = assigned
            && nsid >= 0
        {
            return Ok(Some(nsid));
        }
    }
    Ok(None)
}

/// Returns whether `namespace` has an nsid in the socket's namespace. Once watched, a sandbox keeps its nsid for life.
pub(super) fn has_nsid(socket: &mut Socket, namespace: &Namespace) -> bool {
    let message = nsid_message(vec![NsIdAttribute::Fd(namespace.as_fd().as_raw_fd() as u32)]);
    let nsid = socket.get(RouteNetlinkMessage::GetNsId(message), read_nsid);
    matches!(nsid, Ok(Some(0..)))
}

/// Lists all nsids in the socket's namespace.
pub(super) fn nsids(socket: &mut Socket) -> Result<Vec<i32>, NetlinkError> {
    socket.dump(RouteNetlinkMessage::GetNsId(NsIdMessage::default()), read_nsid)
}

/// The sources that have something to read after a poll.
struct Ready {
    commands: bool,
    host_links: bool,
    sandboxes: bool,
    addresses: bool,
    rules: bool,
    overlay_changes: bool,
    overlay_misses: bool,
}

struct Listener {
    shared: Arc<Shared>,
    host_links: netlink_sys::Socket,
    sandboxes: netlink_sys::Socket,
    addresses: netlink_sys::Socket,
    rules: Option<RulesWatcher>,
    overlays: OverlayWatchers,
    /// The time until which host link notifications are not read.
    debounce_until: Option<Instant>,
    /// Whether the debounce delay has started for the pending link notifications.
    debouncing: bool,
    /// The time until which VXLAN misses are not read.
    miss_backoff_until: Option<Instant>,
    buffer: Vec<u8>,
}

impl Listener {
    fn listen(mut self, waker: &OwnedFd) {
        loop {
            let ready = match self.wait(waker) {
                Ok(ready) => ready,
                Err(rustix::io::Errno::INTR) => continue,
                Err(errno) => {
                    tracing::error!(error = %io::Error::from(errno), "stopped watching for kernel network changes");
                    return;
                }
            };

            if ready.commands {
                let keeps_running = self.run_commands(waker);
                if !keeps_running {
                    return;
                }
            }
            if ready.host_links {
                self.debounce_host_links();
            }
            if ready.sandboxes {
                self.read_sandboxes();
            }
            if ready.addresses {
                self.read_addresses();
            }
            if ready.rules {
                self.read_rules();
            }
            self.read_overlays(&ready);
        }
    }

    /// Ends the pauses that have expired, and polls the descriptors that are not paused.
    fn wait(&mut self, waker: &OwnedFd) -> Result<Ready, rustix::io::Errno> {
        let now = Instant::now();
        for pause in [&mut self.debounce_until, &mut self.miss_backoff_until] {
            *pause = pause.filter(|until| *until > now);
        }

        let unless = |pause: Option<Instant>| if pause.is_some() { PollFlags::empty() } else { PollFlags::IN };
        let rules_debounce = self.rules.as_mut().and_then(|rules| rules.debounce_until(now));
        let [changes, misses] = self.overlays.descriptors();
        let mut descriptors = vec![
            PollFd::from_borrowed_fd(waker.as_fd(), PollFlags::IN),
            PollFd::new(&self.host_links, unless(self.debounce_until)),
            PollFd::new(&self.sandboxes, PollFlags::IN),
            PollFd::new(&self.addresses, PollFlags::IN),
            PollFd::from_borrowed_fd(changes, PollFlags::IN),
            PollFd::from_borrowed_fd(misses, unless(self.miss_backoff_until)),
        ];
        if let Some(rules) = &self.rules {
            descriptors.push(PollFd::from_borrowed_fd(rules.descriptor(), unless(rules_debounce)));
        }

        let pauses = [self.debounce_until, self.miss_backoff_until, rules_debounce];
        let timeout = pauses.into_iter().flatten().min().map(|until| {
            let left = until.saturating_duration_since(now);
            Timespec { tv_sec: left.as_secs() as i64, tv_nsec: i64::from(left.subsec_nanos()) }
        });
        poll(&mut descriptors, timeout.as_ref())?;

        let is_ready = |position: usize| descriptors.get(position).is_some_and(|fd| !fd.revents().is_empty());
        Ok(Ready {
            commands: is_ready(0),
            host_links: is_ready(1),
            sandboxes: is_ready(2),
            addresses: is_ready(3),
            overlay_changes: is_ready(4),
            overlay_misses: is_ready(5),
            rules: is_ready(6),
        })
    }

    /// Runs the queued commands. Returns `false` if the thread must exit.
    fn run_commands(&mut self, waker: &OwnedFd) -> bool {
        let _ = rustix::io::read(waker, &mut [0; 8]);
        for command in mem::take(&mut *self.shared.commands.lock()) {
            match command {
                Command::WatchOverlay(overlay) => self.overlays.add(overlay),
                Command::UnwatchOverlay(id) => self.overlays.remove(&id),
                Command::Stop => return false,
            }
        }
        true
    }

    fn read_rules(&mut self) {
        let Some(rules) = &mut self.rules else { return };
        if rules.have_changed(&mut self.buffer) {
            self.publish(&KernelEvent::RulesChanged);
        }
    }

    fn read_overlays(&mut self, ready: &Ready) {
        let mut max_misses = 0;
        let buffer = &mut self.buffer;
        let publisher = &self.shared.publisher;
        if ready.overlay_changes {
            self.overlays.with_changes(|overlay| overlay.read_changes(buffer, publisher));
        }
        if ready.overlay_misses {
            self.overlays.with_misses(|overlay| max_misses = max_misses.max(overlay.read_misses(buffer, publisher)));
        }

        if max_misses >= MISS_STORM_THRESHOLD {
            self.miss_backoff_until = Some(Instant::now() + MISS_BACKOFF);
        }
    }

    fn publish(&self, event: &KernelEvent) {
        self.shared.publisher.publish(event);
    }

    /// Starts the debounce delay, or reads the host link notifications if it has elapsed.
    fn debounce_host_links(&mut self) {
        self.debouncing = !self.debouncing;
        if self.debouncing {
            self.debounce_until = Some(Instant::now() + LINK_DEBOUNCE);
        } else {
            self.read_host_links();
        }
    }

    /// Drains the host link socket and publishes the events together, keeping only the latest change of each link.
    fn read_host_links(&mut self) {
        let mut events: Vec<KernelEvent> = Vec::new();
        let mut changed: BTreeMap<u32, usize> = BTreeMap::new();
        loop {
            let received = notifications::receive(&self.host_links, &mut self.buffer);
            let length = match received {
                Received::Datagram { length, .. } => length,
                Received::Ignored => continue,
                Received::Empty => return self.shared.publisher.publish_all(&events),
                Received::Overrun => {
                    events.push(KernelEvent::Overrun);
                    continue;
                }
            };

            for message in Messages(&self.buffer[..length]) {
                let kind = message.message_type();
                if matches!(kind, RTM_NEWRULE | RTM_DELRULE) && !events.contains(&KernelEvent::RoutingRulesChanged) {
                    events.push(KernelEvent::RoutingRulesChanged);
                }
                if !matches!(kind, RTM_NEWLINK | RTM_DELLINK) {
                    continue;
                }
                let Some(link) = links::read(message.payload()) else { continue };
                if kind == RTM_DELLINK {
                    changed.remove(&link.index);
                    events.push(KernelEvent::LinkGone { index: link.index, name: link.name });
                    continue;
                }

                match changed.get(&link.index).and_then(|position| events.get_mut(*position)) {
                    Some(KernelEvent::LinkChanged(earlier)) if earlier.name == link.name => *earlier = link,
                    _ => {
                        changed.insert(link.index, events.len());
                        events.push(KernelEvent::LinkChanged(link));
                    }
                }
            }
        }
    }

    /// Drains the address socket and publishes an event if an address with wider than link scope may have changed.
    fn read_addresses(&mut self) {
        let mut changed = false;
        loop {
            match notifications::receive(&self.addresses, &mut self.buffer) {
                Received::Datagram { length, .. } => {
                    let mut messages = Messages(&self.buffer[..length]);
                    changed |= messages.any(|message| is_address_change(message.message_type(), message.payload()));
                }
                Received::Ignored => {}
                Received::Empty => break,
                Received::Overrun => changed = true,
            }
        }

        if changed {
            self.publish(&KernelEvent::AddressesChanged);
        }
    }

    fn read_sandboxes(&mut self) {
        let mut changed = BTreeSet::new();
        for _ in 0..MAX_SANDBOX_READS {
            let (length, nsid) = match notifications::receive(&self.sandboxes, &mut self.buffer) {
                Received::Datagram { length, nsid } => (length, nsid),
                Received::Ignored => continue,
                Received::Empty => break,
                Received::Overrun => {
                    self.recover();
                    continue;
                }
            };

            for message in Messages(&self.buffer[..length]) {
                match (message.message_type(), nsid) {
                    // An nsid was removed from the host namespace, so its namespace was destroyed.
                    (RTM_DELNSID, None) => {
                        let Some(nsid) = read_nsid(RTM_DELNSID, message.payload()) else { continue };
                        let ended = self.shared.watched.lock().remove(nsid);
                        if let Some(id) = ended {
                            self.publish(&KernelEvent::NamespaceGone(id));
                        }
                    }
                    (RTM_DELLINK, Some(nsid)) => {
                        let Some(namespace) = self.shared.watched.lock().owner(nsid).cloned() else { continue };
                        if let Some(link) = links::read(message.payload()) {
                            self.publish(&KernelEvent::SandboxLinkGone { namespace, name: link.name });
                        }
                    }
                    (kind, Some(nsid)) if is_sandbox_change(kind, message.payload()) => {
                        changed.extend(self.shared.watched.lock().owner(nsid).cloned());
                    }
                    _ => {}
                }
            }
        }

        for namespace in changed {
            self.publish(&KernelEvent::SandboxChanged(namespace));
        }
    }

    /// Recovers from lost notifications by reporting the sandboxes whose nsid no longer exists. Reused nsids are
    /// detected when the engine handles the overrun and watches its sandboxes again.
    fn recover(&self) {
        match Socket::open().and_then(|mut socket| nsids(&mut socket)) {
            Ok(nsids) => {
                let ended = self.shared.watched.lock().retain(&nsids);
                for id in ended {
                    self.publish(&KernelEvent::NamespaceGone(id));
                }
            }
            Err(error) => tracing::warn!(errno = error.errno, "failed to list network namespace IDs"),
        }
        self.publish(&KernelEvent::Overrun);
    }
}

fn is_sandbox_change(kind: u16, payload: &[u8]) -> bool {
    match kind {
        RTM_NEWLINK => links::read(payload).is_some_and(|link| link.up),
        // If a container disables IPv6 early, the loss of its link-local address is the only sign.
        RTM_DELADDR => true,
        _ => is_address_change(kind, payload),
    }
}

/// Returns whether a message adds or removes an address. Ignores link-local addresses, which every link has.
fn is_address_change(kind: u16, payload: &[u8]) -> bool {
    matches!(kind, RTM_NEWADDR | RTM_DELADDR)
        && payload.get(SCOPE_OFFSET).is_some_and(|scope| *scope < libc::RT_SCOPE_LINK)
}
