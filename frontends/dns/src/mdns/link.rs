//! Moves frames between a responder and its sockets.

use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use kernel::sys::PacketSocket;
use model::MacAddr;
use model::dns::DnsListener;
use model::mdns::{GROUP_IPV4, GROUP_IPV6};
use rustix::net::sockopt::socket_type;
use rustix::net::{RecvFlags, SendFlags, SocketType, recv, send};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task::{AbortHandle, yield_now};
use tokio::time::{Instant, sleep_until};

use crate::fd_store;
use crate::service::Service;

/// The interval at which the interface's state is read. The server may not open a netlink socket in its namespace.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The size of a jumbo frame.
const MAX_FRAME_BYTES: usize = 9216;

/// The sockets of a network, and the task that reads them until this is dropped.
pub(super) struct Link {
    pub(super) listener: DnsListener,
    sockets: Arc<Sockets>,
    task: AbortHandle,
}

struct Sockets {
    lan: AsyncFd<PacketSocket>,
    /// The daemon's relay to the host's own responder. Its frames have a MAC address of all zeros.
    host: Option<AsyncFd<OwnedFd>>,
    /// The index of the interface to which `lan` is bound.
    index: AtomicU32,
    /// Notified when the responder's deadline may have changed.
    changed: Notify,
}

impl Link {
    pub(super) fn open(
        service: &Arc<Service>,
        runtime: &Handle,
        listener: &DnsListener,
        sockets: Vec<OwnedFd>,
    ) -> io::Result<Self> {
        let (mut lan, mut host): (Vec<OwnedFd>, Vec<OwnedFd>) =
            sockets.into_iter().partition(|socket| socket_type(socket) == Ok(SocketType::RAW));
        let lan = lan.pop().ok_or_else(|| io::Error::other("no packet socket"))?;
        // The relay is useless once the daemon has stopped.
        fd_store::save_descriptors(listener, &[lan.as_fd()]);

        let _guard = runtime.enter();
        let sockets = Arc::new(Sockets {
            lan: register(PacketSocket::from(lan))?,
            host: host.pop().map(register).transpose()?,
            index: AtomicU32::new(0),
            changed: Notify::new(),
        });
        // Frames may have to be sent before the task runs.
        sockets.attach();

        let network = listener.network.clone().unwrap_or_default();
        let task = runtime.spawn(serve(Arc::clone(service), network, Arc::clone(&sockets))).abort_handle();
        Ok(Self { listener: listener.clone(), sockets, task })
    }

    pub(super) fn wake(&self) {
        self.sockets.changed.notify_one();
    }

    /// Sends frames to the LAN and to the host. Like the LAN, a full queue loses them.
    pub(super) fn send(&self, frames: &[Vec<u8>]) {
        for frame in frames {
            let Some(destination) = frame.first_chunk().copied().map(MacAddr) else { continue };
            let is_for_host = destination == MacAddr([0; 6]);

            if !is_for_host
                && let Err(error) = self.sockets.lan.get_ref().send(self.sockets.index.load(Ordering::Relaxed), frame)
            {
                tracing::debug!(network = self.listener.network, %error, "failed to send an mDNS message");
            }
            if (is_for_host || destination == packet::multicast_mac(GROUP_IPV4.into()))
                && let Some(host) = &self.sockets.host
            {
                let _ = send(host, frame, SendFlags::DONTWAIT | SendFlags::NOSIGNAL);
            }
        }
    }
}

#[allow(deprecated, reason = "the replacement is unsafe for the sake of types that do not own their descriptor")]
fn register<T: AsRawFd + Into<OwnedFd>>(socket: T) -> io::Result<AsyncFd<T>> {
    AsyncFd::new(socket)
}

impl Drop for Link {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Sockets {
    /// Binds the socket to the DNS server's interface, which is replaced whenever its parent is. Returns its MAC
    /// address if it is running.
    fn attach(&self) -> Option<MacAddr> {
        let socket = self.lan.get_ref();
        let interface = socket.interface(plan::dns::LINK).ok()?;
        if !socket.is_listening_on(interface.index) {
            for group in [GROUP_IPV4.into(), GROUP_IPV6.into()] {
                socket.join(interface.index, packet::multicast_mac(group)).ok()?;
            }
            socket.listen(interface.index, []).ok()?;
        }

        self.index.store(interface.index, Ordering::Relaxed);
        interface.is_running.then_some(interface.mac)
    }

    async fn receive_from_lan(&self, buffer: &mut [u8]) -> io::Result<usize> {
        self.lan.async_io(Interest::READABLE, |socket| Ok(socket.receive(buffer)?.bytes.len())).await
    }

    async fn receive_from_host(&self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(host) = &self.host else { return Err(ErrorKind::NotConnected.into()) };
        host.async_io(Interest::READABLE, |socket| Ok(recv(socket, &mut *buffer, RecvFlags::DONTWAIT)?.0)).await
    }
}

/// Handles one frame in each turn, like the other listeners, so that a flood delays no lookups.
async fn serve(service: Arc<Service>, network: String, sockets: Arc<Sockets>) {
    let mdns = &service.mdns;
    let mut from_lan = vec![0; MAX_FRAME_BYTES];
    let mut from_host = vec![0; MAX_FRAME_BYTES];
    let mut has_relay = true;
    let mut next_check = Instant::now();

    loop {
        if Instant::now() >= next_check {
            next_check = Instant::now() + CHECK_INTERVAL;
            let mac = sockets.attach();
            mdns.with(&network, |responder, now| responder.set_link(mac, now));
        }
        let due = mdns.with(&network, |responder, _| responder.due()).flatten();
        let deadline = due.map_or(next_check, |due| next_check.min(Instant::from_std(mdns.start + due)));

        let frame = tokio::select! {
            received = sockets.receive_from_lan(&mut from_lan) => received.ok().map(|length| &from_lan[..length]),
            received = sockets.receive_from_host(&mut from_host), if has_relay => {
                has_relay = matches!(received, Ok(1..));
                received.ok().map(|length| &from_host[..length])
            }
            () = sockets.changed.notified() => None,
            () = sleep_until(deadline) => None,
        };
        if let Some(frame) = frame {
            mdns.with(&network, |responder, now| responder.receive(frame, now));
        }
        yield_now().await;
    }
}
