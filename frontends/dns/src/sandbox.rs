//! Keeps the redirect of a container's queries active, for as long as the container exists and this server works.

use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;

use dns_core::upstream::PORT;
use model::dns::{DOCKER_RESOLVER, DnsListener, HEARTBEAT_INTERVAL, PODMAN_NAMESPACES, REDIRECT_PORT};
use rustix::fs::{AtFlags, statat};
use rustix::io::Errno;
use rustix::net::{SendFlags, sendto};
use tokio::net::UdpSocket;
use tokio::time::sleep;

use crate::service::Service;

/// The network namespace of a container in which this server has a listener.
pub(crate) struct Sandbox {
    listener: Arc<DnsListener>,
    /// The directory in which Docker mounts namespaces, or [`kernel::aardvark::RUN_DIRECTORY`] under Podman.
    pub(crate) directory: Option<OwnedFd>,
    socket: Arc<UdpSocket>,
}

impl Sandbox {
    /// Starts the redirect. The daemon lets the container start as soon as the listener is open.
    pub(crate) fn new(listener: &Arc<DnsListener>, directory: Option<OwnedFd>, socket: &Arc<UdpSocket>) -> Arc<Self> {
        let sandbox = Self { listener: Arc::clone(listener), directory, socket: Arc::clone(socket) };
        sandbox.send_heartbeat();
        Arc::new(sandbox)
    }

    /// Keeps the redirect active while the container exists, and then closes the listener. The sockets keep the
    /// namespace alive, so this must not depend on the daemon.
    pub(crate) async fn watch(self: Arc<Self>, service: Arc<Service>) {
        while self.is_mounted() {
            self.send_heartbeat();
            sleep(HEARTBEAT_INTERVAL).await;
        }
        service.listeners.close(&self.listener);
    }

    fn is_mounted(&self) -> bool {
        let Some(name) = &self.listener.sandbox else { return false };
        if self.listener.is_in_podman() {
            // Podman gives the file a random name, and removes it together with the mount. The mount itself may not
            // be visible in this process's mount namespace.
            return Path::new(PODMAN_NAMESPACES).join(name).exists();
        }

        let Some(id) = &self.listener.namespace else { return false };
        let Some(directory) = &self.directory else { return false };
        let file = statat(directory, name.as_str(), AtFlags::empty());
        file.is_ok_and(|file| (file.st_dev, file.st_ino) == (id.device, id.inode))
    }

    /// Sends an empty datagram to port 53 of a loopback address, which the container's table records.
    pub(crate) fn send_heartbeat(&self) {
        // The rule that records the heartbeat drops it, which makes the call fail.
        let _ = sendto(&*self.socket, &[], SendFlags::empty(), &DOCKER_RESOLVER);
    }

    /// Returns `false` if `server` is certainly on none of the container's links. This is much cheaper than a query.
    pub(crate) fn may_be_neighbor(&self, server: IpAddr) -> bool {
        // With this flag, the kernel refuses to send through a router. If it does send, the datagram is a heartbeat.
        let sent = sendto(&*self.socket, &[], SendFlags::DONTROUTE, &SocketAddr::new(server, PORT));
        sent != Err(Errno::NETUNREACH)
    }

    /// Returns whether to serve a UDP client. The socket is also on the container's networks, and must not answer
    /// the runtime's resolver or itself.
    pub(crate) fn accepts_datagram(from: SocketAddr) -> bool {
        from.ip().is_loopback() && ![DOCKER_RESOLVER.port(), REDIRECT_PORT].contains(&from.port())
    }
}
