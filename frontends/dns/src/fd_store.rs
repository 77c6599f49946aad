//! Saves listening sockets in systemd's file descriptor store (sd_pid_notify_with_fds(3)), so that the server can
//! resume after a restart even if the daemon is down.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use model::NamespaceId;
use model::dns::DnsListener;
use rustix::net::SocketType;
use rustix::net::sockopt::{socket_acceptconn, socket_type};
use sd_notify::NotifyState;

/// The descriptors of one listener.
pub(crate) struct Descriptors {
    pub(crate) udp: UdpSocket,
    pub(crate) tcp: TcpListener,
    /// In a container, the sockets for outgoing TCP connections and the directory that the runtime's files are in.
    pub(crate) sandbox: Option<(Vec<OwnedFd>, Option<OwnedFd>)>,
}

impl Descriptors {
    /// Identifies descriptors by their type, because systemd does not keep their order. Returns `None` if the UDP or
    /// the TCP socket is missing.
    pub(crate) fn sort(all: Vec<OwnedFd>) -> Option<Self> {
        let mut udp = None;
        let mut tcp = None;
        let mut outgoing = Vec::new();
        let mut directory = None;

        for descriptor in all {
            match socket_type(&descriptor) {
                Ok(SocketType::DGRAM) => udp = Some(descriptor),
                Ok(_) if socket_acceptconn(&descriptor) == Ok(true) => tcp = Some(descriptor),
                Ok(_) => outgoing.push(descriptor),
                Err(_) => directory = Some(descriptor),
            }
        }

        let udp = udp.map(UdpSocket::from)?;
        let tcp = tcp.map(TcpListener::from)?;
        Some(Self { udp, tcp, sandbox: (!outgoing.is_empty()).then_some((outgoing, directory)) })
    }
}

/// Encodes a listener as a descriptor name. systemd allows up to 255 characters and no colons (`fdname_is_valid`).
fn name(listener: &DnsListener) -> String {
    let network = listener.network.as_deref().unwrap_or_default();
    let internal = u8::from(listener.internal);
    let namespace = listener.namespace.as_ref().map_or_else(String::new, namespace_name);
    let sandbox = listener.sandbox.as_deref().unwrap_or_default();
    format!("{}/{network}/{internal}/{sandbox}/{namespace}", listener.address).replace(':', "+")
}

fn namespace_name(NamespaceId { device, inode, boot, user }: &NamespaceId) -> String {
    match user {
        Some(user) => format!("{device}/{inode}/{boot}/{user}"),
        None => format!("{device}/{inode}/{boot}"),
    }
}

fn parse_name(name: &str) -> Option<DnsListener> {
    let parts: Vec<&str> = name.split('/').collect();
    let (&[address, network, internal, sandbox], namespace) = parts.split_first_chunk()?;
    let namespace = match namespace {
        [""] => None,
        [device, inode, boot, user @ ..] if user.len() <= 1 => {
            let device = device.parse().ok()?;
            let inode = inode.parse().ok()?;
            let user = user.first().map(|user| user.parse()).transpose().ok()?;
            Some(NamespaceId { device, inode, boot: (*boot).to_owned(), user })
        }
        _ => return None,
    };

    let address: SocketAddr = address.replace('+', ":").parse().ok()?;
    let network = (!network.is_empty()).then(|| network.to_owned());
    let sandbox = (!sandbox.is_empty()).then(|| sandbox.to_owned());
    Some(DnsListener { network, internal: internal == "1", namespace, sandbox, address })
}

/// Saves a listener's sockets in the file descriptor store. Does nothing when not running under systemd.
pub(crate) fn save(listener: &DnsListener, Descriptors { udp, tcp, sandbox }: &Descriptors) {
    let mut all = vec![udp.as_fd(), tcp.as_fd()];
    if let Some((outgoing, directory)) = sandbox {
        all.extend(outgoing.iter().map(AsFd::as_fd));
        all.extend(directory.as_ref().map(AsFd::as_fd));
    }
    save_descriptors(listener, &all);
}

/// Like [`save`], for any descriptors.
pub(crate) fn save_descriptors(listener: &DnsListener, all: &[BorrowedFd<'_>]) {
    // If systemd polled an unconnected socket, it would discard it as hung up.
    let state = [NotifyState::FdStore, NotifyState::FdName(&name(listener)), NotifyState::Custom("FDPOLL=0")];
    if let Err(error) = sd_notify::notify_with_fds(&state, all) {
        tracing::debug!(
            address = %listener.address,
            %error,
            "failed to save sockets in the systemd file descriptor store"
        );
    }
}

/// Removes a listener's sockets from the file descriptor store.
pub(crate) fn remove(listener: &DnsListener) {
    let _ = sd_notify::notify(&[NotifyState::FdStoreRemove, NotifyState::FdName(&name(listener))]);
}

/// Groups the sockets restored by systemd by listener.
pub(crate) fn listeners(restored: Vec<(String, OwnedFd)>) -> BTreeMap<DnsListener, Vec<OwnedFd>> {
    let mut groups: BTreeMap<DnsListener, Vec<OwnedFd>> = BTreeMap::new();
    for (name, descriptor) in restored {
        let Some(listener) = parse_name(&name) else { continue };
        groups.entry(listener).or_default().push(descriptor);
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptor_name_is_valid_and_round_trips() {
        let boot = "0a1b2c3d-0000-4000-8000-0123456789ab".to_owned();
        let namespace = Some(NamespaceId { device: 4, inode: 4_026_532_999, boot, user: Some(0) });
        let network = Some("n".repeat(128));
        let address = "[fd00:1111:2222:3333:4444:5555:6666:7777]:53".parse().unwrap();
        for listener in [
            DnsListener { network, internal: true, namespace: namespace.clone(), sandbox: None, address },
            DnsListener { network: None, internal: false, namespace, sandbox: Some("0123456789ab".into()), address },
            DnsListener { network: None, internal: false, namespace: None, sandbox: None, address },
        ] {
            let name = name(&listener);
            assert!(name.len() <= 255, "{name}");
            assert!(name.bytes().all(|byte| byte.is_ascii_graphic() && byte != b':'), "{name}");
            assert_eq!(parse_name(&name), Some(listener));
        }
        assert_eq!(parse_name("stored"), None);
    }
}
