//! Saves listening sockets in systemd's file descriptor store (sd_pid_notify_with_fds(3)), so that the server can
//! resume after a restart even if the daemon is down.

use model::NamespaceId;
use model::dns::DnsListener;
use rustix::net::SocketType;
use rustix::net::sockopt::socket_type;
use sd_notify::NotifyState;
use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::fd::{AsFd, OwnedFd};

/// Encodes a listener as a descriptor name. systemd allows up to 255 characters and no colons (`fdname_is_valid`).
fn name(listener: &DnsListener) -> String {
    let (network, internal) = (listener.network.as_deref().unwrap_or_default(), u8::from(listener.internal));
    let namespace =
        listener.namespace.as_ref().map_or_else(String::new, |n| format!("{}/{}/{}", n.device, n.inode, n.boot));
    format!("{}/{network}/{internal}/{namespace}", listener.address).replace(':', "+")
}

fn parse_name(name: &str) -> Option<DnsListener> {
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
    Some(DnsListener { network, internal: internal == "1", namespace, address })
}

/// Saves a listener's sockets in the file descriptor store. Does nothing when not running under systemd.
pub(crate) fn save(listener: &DnsListener, udp: &UdpSocket, tcp: &TcpListener) {
    let state = [NotifyState::FdStore, NotifyState::FdName(&name(listener))];
    if let Err(error) = sd_notify::notify_with_fds(&state, &[udp.as_fd(), tcp.as_fd()]) {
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

/// Groups the sockets restored by systemd into listeners, dropping any that lack a UDP or TCP socket.
pub(crate) fn listeners(restored: Vec<(String, OwnedFd)>) -> Vec<(DnsListener, UdpSocket, TcpListener)> {
    let mut pairs: BTreeMap<DnsListener, (Option<UdpSocket>, Option<TcpListener>)> = BTreeMap::new();
    for (name, socket) in restored {
        let Some(listener) = parse_name(&name) else { continue };
        let pair = pairs.entry(listener).or_default();
        match socket_type(&socket) {
            Ok(SocketType::DGRAM) => pair.0 = Some(socket.into()),
            Ok(SocketType::STREAM) => pair.1 = Some(socket.into()),
            _ => {}
        }
    }
    pairs.into_iter().filter_map(|(listener, (udp, tcp))| Some((listener, udp?, tcp?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptor_name_is_valid_and_round_trips() {
        let boot = "0a1b2c3d-0000-4000-8000-0123456789ab".to_owned();
        let namespace = Some(NamespaceId { device: 4, inode: 4_026_532_999, boot });
        let network = Some("n".repeat(128));
        let address = "[fd00:1111:2222:3333:4444:5555:6666:7777]:53".parse().unwrap();
        for listener in [
            DnsListener { network, internal: true, namespace, address },
            DnsListener { network: None, internal: false, namespace: None, address: "127.0.0.1:53".parse().unwrap() },
        ] {
            let name = name(&listener);
            assert!(name.len() <= 255 && name.bytes().all(|byte| byte.is_ascii_graphic() && byte != b':'), "{name}");
            assert_eq!(parse_name(&name), Some(listener));
        }
        assert_eq!(parse_name("stored"), None);
    }
}
