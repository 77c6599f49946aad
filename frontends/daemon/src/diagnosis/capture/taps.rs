//! The packet sockets of one capture, one in each interface's network namespace.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use cluster::CLUSTER_PORT;
use kernel::sys::PacketSocket;
use kernel::{Kernel, Namespace, Netns, SandboxPath};
use model::EndpointId;
use model::capture::{CapturedInterface, CapturedPacket, Instruction};
use model::view::EndpointView;
use plan::{LinkInfo, LinkTag};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

use crate::diagnosis::capture::failed;
use crate::diagnosis::capture::query::CaptureQuery;
use crate::diagnosis::capture::queue::Queue;
use crate::diagnosis::capture::target::Target;
use crate::http::response::ApiError;

/// The kernel's buffer for each interface of a container, and for each of a network's many interfaces.
const CONTAINER_BUFFER_BYTES: usize = 4 << 20;
const NETWORK_BUFFER_BYTES: usize = 1 << 20;
/// The number of packets to read from one socket before the next one has its turn.
const BATCH_PACKETS: usize = 64;
/// Enough for the headers that identify the capture's own connection, whatever the snap length.
const MIN_READ_BYTES: usize = 128;
const MAX_CLOSING_THREADS: usize = 64;
/// The offset of a VLAN tag in an Ethernet frame, after both addresses.
const VLAN_OFFSET: usize = 12;

/// One of the two interfaces that an endpoint can have.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    Primary,
    Egress,
}

/// A socket keeps its namespace alive, so drop it as soon as [`Self::is_attached`] is false.
struct Tap {
    socket: PacketSocket,
    /// The interface's number in the queue.
    number: u32,
    /// The interface's index, and the path and inode of its namespace.
    link: u32,
    path: PathBuf,
    inode: u64,
}

impl Tap {
    /// Returns whether the interface is still in the namespace, and the namespace's path still exists.
    fn is_attached(&self) -> bool {
        self.socket.is_listening_on(self.link) && rustix::fs::stat(&self.path).is_ok_and(|at| at.st_ino == self.inode)
    }

    /// Returns the next frame, truncated to the size of `buffer`, or `None` if there is none.
    fn receive(&self, buffer: &mut [u8]) -> io::Result<Option<CapturedPacket>> {
        let frame = match self.socket.receive(buffer) {
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::NetworkDown) => return Ok(None),
            frame => frame?,
        };

        let mut data = frame.bytes.to_vec();
        let mut length = frame.length;
        if let Some(tag) = frame.vlan_tag
            && data.len() >= VLAN_OFFSET
        {
            length += tag.len() as u32;
            data.splice(VLAN_OFFSET..VLAN_OFFSET, tag);
        }
        Ok(Some(CapturedPacket { interface: self.number, time: frame.time, outbound: frame.outgoing, length, data }))
    }
}

/// Opens a socket on an interface of an endpoint's namespace. An empty filter accepts all frames.
fn listen(endpoint: &EndpointView, link: u32, filter: &[Instruction], buffer_bytes: usize) -> io::Result<PacketSocket> {
    let namespace = Namespace::open(&endpoint.path, Some(endpoint.namespace.inode))?;
    let socket = namespace.run(PacketSocket::open)?;
    drop(namespace);

    socket.enable_details()?;
    socket.set_receive_buffer(buffer_bytes)?;
    socket.listen(link, filter.iter().map(|&Instruction(code, jt, jf, k)| (code, jt, jf, k)))?;
    Ok(socket)
}

pub(super) struct Taps<'a> {
    query: &'a CaptureQuery,
    kernel: &'a dyn Kernel,
    queue: &'a Queue,
    open: BTreeMap<(EndpointId, Role), Tap>,
    buffer: Vec<u8>,
    packets: u64,
}

impl<'a> Taps<'a> {
    pub(super) fn new(query: &'a CaptureQuery, kernel: &'a dyn Kernel, queue: &'a Queue) -> Self {
        let buffer = vec![0; MIN_READ_BYTES.max(query.snap_length as usize)];
        Self { query, kernel, queue, open: BTreeMap::new(), buffer, packets: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Starts capturing on the interfaces of `endpoints` that have no socket yet. Unless `include_down` is set, skips
    /// those that are down, which their runtime may still rename.
    pub(super) fn add(&mut self, endpoints: &[EndpointView], include_down: bool) -> Result<(), ApiError> {
        let is_container = matches!(self.query.target, Target::Container(_));
        for endpoint in endpoints {
            self.add_link(endpoint, Role::Primary, include_down)?;
            if is_container && endpoint.egress.is_some() {
                self.add_link(endpoint, Role::Egress, include_down)?;
            }
        }
        Ok(())
    }

    fn add_link(&mut self, endpoint: &EndpointView, role: Role, include_down: bool) -> Result<(), ApiError> {
        if self.open.contains_key(&(endpoint.id.clone(), role)) {
            return Ok(());
        }
        if let Some(link) = self.find_link(endpoint, role)
            && (link.up || include_down)
        {
            self.open(endpoint, role, link)?;
        }
        Ok(())
    }

    fn find_link(&self, endpoint: &EndpointView, role: Role) -> Option<LinkInfo> {
        if is_handed_off(endpoint) {
            return None;
        }

        let netns = Netns::Sandbox(SandboxPath { path: endpoint.path.clone(), id: endpoint.namespace.clone() });
        let observed = self.kernel.observe(&netns, None).ok()?;
        let mut links = observed.into_iter().map(|link| link.info);
        if role == Role::Egress {
            let name = endpoint.egress.as_ref()?.link.as_ref()?;
            links.find(|link| link.name == *name)
        } else {
            links.find(|link| link.has_tag(LinkTag::of(endpoint.id.as_str())))
        }
    }

    fn open(&mut self, endpoint: &EndpointView, role: Role, link: LinkInfo) -> Result<(), ApiError> {
        let buffer_bytes = match self.query.target {
            Target::Container(_) => CONTAINER_BUFFER_BYTES,
            Target::Network(_) => NETWORK_BUFFER_BYTES,
        };
        let socket = match listen(endpoint, link.index, &self.query.filter, buffer_bytes) {
            Ok(socket) => socket,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            Err(error) if Errno::from_io_error(&error) == Some(Errno::NODEV) => return Ok(()),
            Err(error) if error.kind() == ErrorKind::InvalidInput => {
                return Err(ApiError::invalid("the kernel rejected the capture filter"));
            }
            Err(error) => return Err(failed("open a packet socket", error)),
        };

        let number = self.queue.add_interface(CapturedInterface {
            name: link.name,
            container: endpoint.name.clone(),
            host: endpoint.host_name.clone().unwrap_or_default(),
            network: endpoint.network.clone(),
            network_id: endpoint.network_id.clone(),
            egress: role == Role::Egress,
            addresses: match &endpoint.egress {
                Some(egress) if role == Role::Egress => egress.addresses.iter().map(|address| address.addr()).collect(),
                _ => endpoint.ips().collect(),
            },
        })?;

        let path = endpoint.path.clone();
        let inode = endpoint.namespace.inode;
        self.open.insert((endpoint.id.clone(), role), Tap { socket, number, link: link.index, path, inode });
        Ok(())
    }

    /// Moves packets to the queue for `time`.
    pub(super) fn read_for(&mut self, time: Duration) -> Result<(), ApiError> {
        let deadline = Instant::now() + time;
        let open = std::mem::take(&mut self.open);
        let outcome = self.read_until(&open, deadline);
        self.open = open;
        outcome
    }

    fn read_until(&mut self, open: &BTreeMap<(EndpointId, Role), Tap>, deadline: Instant) -> Result<(), ApiError> {
        let mut sockets: Vec<_> = open.values().map(|tap| PollFd::new(&tap.socket, PollFlags::IN)).collect();
        while let Some(remaining) = deadline.checked_duration_since(Instant::now()) {
            // After an interruption by a signal, reading the sockets that were last readable is harmless.
            let _ = poll(&mut sockets, Some(&Timespec::try_from(remaining).unwrap_or_default()));
            let readable = open.values().zip(&sockets).filter(|(_, socket)| !socket.revents().is_empty());
            self.read_batch(readable.map(|(tap, _)| tap))?;
        }
        Ok(())
    }

    /// Moves one batch of each socket to the queue, in chronological order. Returns the number of packets read.
    fn read_batch<'t>(&mut self, taps: impl Iterator<Item = &'t Tap>) -> Result<usize, ApiError> {
        let mut packets = Vec::new();
        for tap in taps {
            for _ in 0..BATCH_PACKETS {
                let received = tap.receive(&mut self.buffer).map_err(|error| failed("read a packet", error))?;
                let Some(packet) = received else { break };
                packets.push(packet);
            }
            self.queue.add_dropped(tap.number, tap.socket.take_dropped().unwrap_or_default().into());
        }
        packets.sort_by_key(|packet| packet.time);

        let count = packets.len();
        for mut packet in packets {
            if !self.is_capture_traffic(&packet) {
                packet.data.truncate(self.query.snap_length as usize);
                self.queue.add_packet(packet);
                self.packets += 1;
            }
        }
        Ok(count)
    }

    /// Returns whether `packet` belongs to a connection that may carry this capture between hosts.
    fn is_capture_traffic(&self, packet: &CapturedPacket) -> bool {
        let Some(ends) = packet::tcp_endpoints(&packet.data) else { return false };
        ends.iter().any(|end| end.port() == CLUSTER_PORT && self.query.senders.contains(&end.ip()))
    }

    /// Closes the sockets whose interface or container is gone, after reading their last packets.
    pub(super) fn remove_detached(&mut self) -> Result<(), ApiError> {
        let keys: Vec<_> = self.open.iter().filter(|(_, tap)| !tap.is_attached()).map(|(key, _)| key.clone()).collect();

        let mut detached = Vec::new();
        for key in &keys {
            if let Some(tap) = self.open.remove(key) {
                detached.push(tap);
            }
        }
        self.drain(detached)
    }

    /// Closes all sockets after reading their last packets. Returns the number of packets that were captured.
    pub(super) fn finish(mut self) -> u64 {
        let open = std::mem::take(&mut self.open);
        // The capture already has its result.
        let _ = self.drain(open.into_values().collect());
        self.packets
    }

    fn drain(&mut self, taps: Vec<Tap>) -> Result<(), ApiError> {
        for tap in &taps {
            tap.socket.stop().map_err(|error| failed("stop a packet socket", error))?;
        }
        while !self.queue.is_stopped() {
            let count = self.read_batch(taps.iter())?;
            if count == 0 {
                break;
            }
        }

        close(taps);
        Ok(())
    }
}

/// Returns whether the endpoint's interface is still in the host's namespace, waiting for Docker to move it.
pub(super) fn is_handed_off(endpoint: &EndpointView) -> bool {
    endpoint.path == Path::new("/proc/self/ns/net")
}

/// Closes sockets concurrently, because each waits for an RCU grace period (`packet_release` in af_packet.c).
fn close(mut taps: Vec<Tap>) {
    let share = taps.len().div_ceil(MAX_CLOSING_THREADS);
    thread::scope(|scope| {
        while !taps.is_empty() {
            let part = taps.split_off(taps.len().saturating_sub(share));
            // If the thread cannot start, its sockets are closed here.
            let _ = thread::Builder::new().name("capture-close".into()).spawn_scoped(scope, move || drop(part));
        }
    });
}
