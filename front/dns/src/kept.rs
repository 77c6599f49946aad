//! Sockets that the service manager keeps over a restart of this process (sd_pid_notify_with_fds(3), FDSTORE): so it
//! answers at once, even if there is no daemon to give it others.

use model::NamespaceId;
use model::names::NameListener;
use rustix::net::SocketType;
use rustix::net::sockopt::socket_type;
use sd_notify::NotifyState;
use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::fd::{AsFd, OwnedFd};

/// A listener as the name of its sockets, which may have 255 characters and no colon (systemd, `fdname_is_valid`).
fn name(at: &NameListener) -> String {
    let (network, internal) = (at.network.as_deref().unwrap_or_default(), u8::from(at.internal));
    let namespace = at.namespace.as_ref().map_or_else(String::new, |n| format!("{}/{}/{}", n.device, n.inode, n.boot));
    format!("{}/{network}/{internal}/{namespace}", at.address).replace(':', "+")
}

fn read(name: &str) -> Option<NameListener> {
    let parts: Vec<&str> = name.split('/').collect();
    let (&[address, network, internal], namespace) = parts.split_first_chunk()?;
    let namespace = match namespace {
        [""] => None,
        [device, inode, boot] => {
            let (device, inode) = (device.parse().ok()?, inode.parse().ok()?);
            Some(NamespaceId { device, inode, boot: (*boot).to_owned() })
        }
        _ => return None,
    };
    let address: SocketAddr = address.replace('+', ":").parse().ok()?;
    let network = (!network.is_empty()).then(|| network.to_owned());
    Some(NameListener { network, internal: internal == "1", namespace, address })
}

/// Gives the manager a listener's sockets to keep. Without a manager nothing is kept.
pub(crate) fn keep(at: &NameListener, udp: &UdpSocket, tcp: &TcpListener) {
    let state = [NotifyState::FdStore, NotifyState::FdName(&name(at))];
    if let Err(error) = sd_notify::notify_with_fds(&state, &[udp.as_fd(), tcp.as_fd()]) {
        tracing::debug!(address = %at.address, %error, "failed to save sockets in the systemd file descriptor store");
    }
}

/// Has it close them.
pub(crate) fn forget(at: &NameListener) {
    let _ = sd_notify::notify(&[NotifyState::FdStoreRemove, NotifyState::FdName(&name(at))]);
}

/// The listeners that the manager has kept, each with its two sockets.
pub(crate) fn listeners(kept: Vec<(String, OwnedFd)>) -> Vec<(NameListener, UdpSocket, TcpListener)> {
    let mut pairs: BTreeMap<NameListener, (Option<UdpSocket>, Option<TcpListener>)> = BTreeMap::new();
    for (name, socket) in kept {
        let Some(at) = read(&name) else { continue };
        let pair = pairs.entry(at).or_default();
        match socket_type(&socket) {
            Ok(SocketType::DGRAM) => pair.0 = Some(socket.into()),
            Ok(SocketType::STREAM) => pair.1 = Some(socket.into()),
            _ => {}
        }
    }
    pairs.into_iter().filter_map(|(at, (udp, tcp))| Some((at, udp?, tcp?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_listeners() {
        let boot = "0a1b2c3d-0000-4000-8000-0123456789ab".to_owned();
        let namespace = Some(NamespaceId { device: 4, inode: 4_026_532_999, boot });
        let network = Some("n".repeat(128));
        let address = "[fd00:1111:2222:3333:4444:5555:6666:7777]:53".parse().unwrap();
        for at in [
            NameListener { network, internal: true, namespace, address },
            NameListener { network: None, internal: false, namespace: None, address: "127.0.0.1:53".parse().unwrap() },
        ] {
            let name = name(&at);
            assert!(name.len() <= 255 && name.bytes().all(|byte| byte.is_ascii_graphic() && byte != b':'), "{name}");
            assert_eq!(read(&name), Some(at));
        }
        assert_eq!(read("stored"), None);
    }
}
