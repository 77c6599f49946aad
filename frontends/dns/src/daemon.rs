//! Receives endpoint records and listening sockets from the daemon, and reports counters to it. The last known state
//! stays in use while the daemon is unreachable.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use dns_core::DockerDirectory;
use model::EndpointId;
use model::dns::{DnsListener, DnsUpdate};
use model::mdns::MdnsStatus;
use model::traffic::dns::Report;
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendFlags, SocketAddrUnix, SocketFlags,
    SocketType, connect, recvmsg, send, socket_with,
};
use tokio::runtime::Handle;

use crate::fd_store::Descriptors;
use crate::service::Service;
use crate::{fd_store, listeners, mdns};

const RECONNECT_INTERVAL: Duration = Duration::from_millis(100);

/// The minimum interval between reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Size of the receive buffer. An endpoint with the maximum number of names needs about 16 KiB.
const MAX_MESSAGE_BYTES: usize = 64 << 10;

/// The endpoints and listeners received during a connection's initial sync. All others are removed once it completes.
#[derive(Default)]
struct InitialSync {
    endpoints: BTreeSet<EndpointId>,
    listeners: BTreeSet<DnsListener>,
    docker: DockerDirectory,
}

/// Sends reports on one connection.
struct Reporter {
    sent: Option<Report>,
    statuses: BTreeMap<EndpointId, MdnsStatus>,
    due: Instant,
}

impl Reporter {
    fn send_if_changed(&mut self, daemon: &OwnedFd, service: &Service) {
        if Instant::now() < self.due {
            return;
        }
        self.due = Instant::now() + REPORT_INTERVAL;

        let report = service.report();
        if self.sent.as_ref() != Some(&report) && try_send(daemon, serde_json::to_vec(&report)) {
            self.sent = Some(report);
        }
        self.send_statuses(daemon, service);
    }

    /// Reports the endpoints whose `.local` names have changed.
    fn send_statuses(&mut self, daemon: &OwnedFd, service: &Service) {
        let mut previous = std::mem::take(&mut self.statuses);
        for status in service.mdns.statuses() {
            if previous.remove(&status.endpoint).as_ref() != Some(&status) {
                // A name can change hands without a change of the records.
                service.changed.notify_one();
                let is_sent = try_send(daemon, serde_json::to_vec(&status));
                if !is_sent {
                    continue;
                }
            }
            self.statuses.insert(status.endpoint.clone(), status);
        }
    }
}

/// Returns whether `message` was sent. Never blocks, because a stalled daemon must not delay this thread.
fn try_send(daemon: &OwnedFd, message: serde_json::Result<Vec<u8>>) -> bool {
    message.is_ok_and(|text| send(daemon, &text, SendFlags::NOSIGNAL | SendFlags::DONTWAIT).is_ok())
}

/// Spawns a thread that receives updates from the daemon and reconnects as needed.
pub(crate) fn subscribe(socket: &Path, service: Arc<Service>, runtime: Handle) -> io::Result<()> {
    let socket = PathBuf::from(socket);
    thread::Builder::new().name("daemon".into()).spawn(move || stay_connected(&socket, &service, &runtime))?;
    Ok(())
}

fn stay_connected(socket: &Path, service: &Arc<Service>, runtime: &Handle) {
    let mut outage_logged = false;
    loop {
        match open(socket) {
            Ok(daemon) => {
                tracing::info!("connected to the daemon");
                outage_logged = false;
                let reason = listen(&daemon, service, runtime).err().map(|error| error.to_string());
                service.docker.write().mark_stale();
                tracing::info!(reason, "disconnected from the daemon; serving cached DNS records");
            }
            Err(error) if !outage_logged => {
                outage_logged = true;
                let socket = socket.display();
                tracing::warn!(%socket, %error, "failed to connect to the daemon; serving cached DNS records");
            }
            Err(_) => {}
        }
        thread::sleep(RECONNECT_INTERVAL);
    }
}

fn open(path: &Path) -> io::Result<OwnedFd> {
    let socket = socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
    connect(&socket, &SocketAddrUnix::new(path)?)?;
    set_socket_timeout(&socket, Timeout::Recv, Some(REPORT_INTERVAL))?;
    Ok(socket)
}

/// Applies updates from the daemon until the connection closes.
fn listen(daemon: &OwnedFd, service: &Arc<Service>, runtime: &Handle) -> io::Result<()> {
    let mut buffer = vec![0; MAX_MESSAGE_BYTES];
    let mut initial_sync = Some(InitialSync::default());
    let mut reporter = Reporter { sent: None, statuses: BTreeMap::new(), due: Instant::now() };

    loop {
        reporter.send_if_changed(daemon, service);
        let (length, sockets) = match receive(daemon, &mut buffer) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => continue,
            received => received?,
        };
        if length == 0 {
            return Ok(());
        }

        match serde_json::from_slice(&buffer[..length]) {
            Ok(DnsUpdate::Confirm(batch)) => {
                mdns::sync(service);
                send(daemon, batch.to_string().as_bytes(), SendFlags::NOSIGNAL)?;
            }
            Ok(update) => {
                // The daemon may have dropped the endpoint's status along with its previous record.
                if let DnsUpdate::Endpoint(endpoint) = &update {
                    reporter.statuses.remove(&endpoint.id);
                }
                apply_update(update, sockets, service, runtime, &mut initial_sync);
            }
            // A newer daemon may send message types that this version does not know.
            Err(error) => tracing::debug!(%error, "ignoring an unknown message from the daemon"),
        }
    }
}

fn receive(daemon: &OwnedFd, buffer: &mut [u8]) -> io::Result<(usize, Vec<OwnedFd>)> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(5))];
    let mut ancillary = RecvAncillaryBuffer::new(&mut space);
    let received = loop {
        match recvmsg(daemon, &mut [IoSliceMut::new(buffer)], &mut ancillary, RecvFlags::CMSG_CLOEXEC) {
            Err(rustix::io::Errno::INTR) => {}
            received => break received?,
        }
    };

    let sockets = ancillary.drain().filter_map(|message| match message {
        RecvAncillaryMessage::ScmRights(sockets) => Some(sockets),
        _ => None,
    });
    Ok((received.bytes, sockets.flatten().collect()))
}

fn apply_update(
    update: DnsUpdate,
    sockets: Vec<OwnedFd>,
    service: &Arc<Service>,
    runtime: &Handle,
    initial_sync: &mut Option<InitialSync>,
) {
    match update {
        DnsUpdate::Endpoint(endpoint) => {
            if let Some(initial_sync) = initial_sync {
                initial_sync.endpoints.insert(endpoint.id.clone());
            }
            // A Podman container gets a new table when Podman has a new bridge, and that table has seen no heartbeat.
            if let Some(container) = endpoint.sandbox.as_ref().and_then(|id| service.listeners.podman_container(id)) {
                container.sandbox.send_heartbeat();
            }
            service.table_mut().put(endpoint);
        }
        DnsUpdate::EndpointGone(id) => service.table_mut().remove(&id),
        DnsUpdate::DockerContainer(id, container) => match initial_sync {
            Some(initial_sync) => initial_sync.docker.set(id, container),
            None => service.docker.write().set(id, container),
        },
        DnsUpdate::Listener(listener) => {
            if let Err(error) = open_listener(&listener, sockets, service, runtime) {
                tracing::warn!(
                    address = %listener.address,
                    network = listener.network,
                    %error,
                    "failed to listen for DNS queries"
                );
            }
            if let Some(initial_sync) = initial_sync {
                initial_sync.listeners.insert(listener);
            }
        }
        DnsUpdate::ListenerGone(listener) => close_listener(service, &listener),
        DnsUpdate::Confirm(_) => {}
        DnsUpdate::Complete => {
            if let Some(received) = initial_sync.take() {
                finish_sync(service, received);
            }
        }
    }
}

/// Removes the endpoints and listeners that the initial sync did not include.
fn finish_sync(service: &Service, received: InitialSync) {
    let InitialSync { endpoints, listeners, docker } = received;
    *service.docker.write() = docker;

    let stale: Vec<EndpointId> = service
        .table()
        .endpoints()
        .map(|endpoint| &endpoint.id)
        .filter(|id| !endpoints.contains(*id))
        .cloned()
        .collect();
    if !stale.is_empty() {
        let mut table = service.table_mut();
        for id in &stale {
            table.remove(id);
        }
    }

    let all = [service.listeners.list(), service.mdns.listeners()].concat();
    for listener in all.iter().filter(|listener| !listeners.contains(listener)) {
        close_listener(service, listener);
    }
    tracing::info!(endpoints = endpoints.len(), listeners = listeners.len(), "DNS records synchronized");
}

fn close_listener(service: &Service, listener: &DnsListener) {
    if listener.is_mdns() { service.mdns.close(listener) } else { service.listeners.close(listener) }
}

/// Starts serving on the sockets received from the daemon. If none were sent, the listener must already be open.
fn open_listener(
    listener: &DnsListener,
    sockets: Vec<OwnedFd>,
    service: &Arc<Service>,
    runtime: &Handle,
) -> io::Result<()> {
    if listener.is_mdns() {
        return mdns::open(service, runtime, listener, sockets);
    }

    match Descriptors::sort(sockets) {
        Some(descriptors) => {
            // Close any stale sockets for the same listener first.
            service.listeners.close(listener);
            fd_store::save(listener, &descriptors);
            listeners::open(service, runtime, listener, descriptors)
        }
        None if service.listeners.contains(listener) => Ok(()),
        None => Err(io::Error::new(ErrorKind::AddrInUse, "address already in use by another process")),
    }
}
