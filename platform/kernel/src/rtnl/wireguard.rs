//! Configures the kernel's WireGuard interfaces over generic netlink (include/uapi/linux/wireguard.h).
//!
//! The functions act on the calling thread's namespace.

use std::net::IpAddr;

use ipnet::IpNet;
use model::{LinkName, Timestamp};
use netlink_packet_generic::GenlMessage;
use netlink_packet_generic::ctrl::nlas::GenlCtrlAttrs;
use netlink_packet_generic::ctrl::{GenlCtrl, GenlCtrlCmd};
use netlink_packet_wireguard::{
    WireguardAddressFamily, WireguardAllowedIp, WireguardAllowedIpAttr as IpAttribute, WireguardAttribute as Attribute,
    WireguardCmd, WireguardMessage, WireguardPeer, WireguardPeerAttribute as PeerAttribute, WireguardPeerFlags,
};
use plan::wireguard::{Change, Device, PrivateKey, PublicKey};
use rustix::fs::{Mode, OFlags};
use rustix::mount::{self, FsMountFlags, FsOpenFlags, MountAttrFlags};
use wireguard_netlink_core::{NetlinkSerializable, ParseableParametrized};

use super::socket::{NetlinkError, Socket};
use crate::Error;
use crate::sys::netlink::Request;

/// How long a decrypted TCP segment may wait for the next one of its flow, in nanoseconds.
const GRO_FLUSH_TIMEOUT: &[u8] = b"100000";

/// Lets generic receive offload (GRO) merge the packets that an interface decrypts.
///
/// WireGuard finishes its poll as soon as the next packet is not decrypted yet, which flushes the previous ones. Each
/// segment then passes the overlay on its own. A segment with the PSH flag, such as the end of a request, never waits.
pub(super) fn delay_gro_flush(name: &LinkName) -> rustix::io::Result<()> {
    // Only sysfs has the setting, and it shows the interfaces of the namespace that mounts it. This mount is never
    // attached, so it ends with the descriptor.
    let context = mount::fsopen("sysfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    mount::fsconfig_create(&context)?;
    let root = mount::fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;

    let path = format!("class/net/{name}/gro_flush_timeout");
    let file = rustix::fs::openat(&root, path, OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())?;
    rustix::io::write(&file, GRO_FLUSH_TIMEOUT)?;
    Ok(())
}

/// Reads an interface's configuration.
pub(super) fn get(name: &LinkName) -> Result<Device, Error> {
    let failed = |error: NetlinkError| error.with_op(format!("wg show {name}"));
    let (mut socket, family) = open().map_err(failed)?;
    let messages = socket
        .dump(request(family, WireguardCmd::GetDevice, name, None), |kind, payload| {
            GenlMessage::<WireguardMessage>::parse_with_param(payload, kind).ok()
        })
        .map_err(failed)?;

    let mut device = Device::default();
    for attribute in messages.into_iter().flat_map(|message| message.payload.attributes) {
        match attribute {
            Attribute::PrivateKey(key) => device.private_key = Some(PrivateKey::new(key)),
            Attribute::ListenPort(port) => device.port = port,
            Attribute::Peers(peers) => {
                for peer in peers {
                    read_peer(&mut device, peer);
                }
            }
            _ => {}
        }
    }
    Ok(device)
}

/// Applies `changes` with one request each.
pub(super) fn set(name: &LinkName, changes: &[Change]) -> Result<(), Error> {
    let failed = |error: NetlinkError| error.with_op(format!("wg set {name}"));
    let (mut socket, family) = open().map_err(failed)?;
    for change in changes {
        let message = request(family, WireguardCmd::SetDevice, name, Some(attribute(change)));
        socket.request(message, 0).map_err(failed)?;
    }
    Ok(())
}

/// Opens a socket, and looks up the ID of the `wireguard` family.
fn open() -> Result<(Socket, u16), NetlinkError> {
    let mut socket = Socket::open_generic()?;
    let lookup = GenlCtrl { cmd: GenlCtrlCmd::GetFamily, nlas: vec![GenlCtrlAttrs::FamilyName("wireguard".into())] };
    let family = socket.get(encode(&GenlMessage::from_payload(lookup)), |kind, payload| {
        let response = GenlMessage::<GenlCtrl>::parse_with_param(payload, kind).ok()?;
        response.payload.nlas.into_iter().find_map(|attribute| match attribute {
            GenlCtrlAttrs::FamilyId(id) => Some(id),
            _ => None,
        })
    })?;
    let family = family.ok_or(NetlinkError::of(libc::ENOENT))?;
    Ok((socket, family))
}

fn request(family: u16, cmd: WireguardCmd, name: &LinkName, extra: Option<Attribute>) -> Request {
    let mut attributes = vec![Attribute::IfName(name.to_string())];
    if let Some(extra) = extra {
        attributes.push(extra);
    }

    let mut message = GenlMessage::from_payload(WireguardMessage { cmd, attributes });
    message.set_resolved_family_id(family);
    encode(&message)
}

/// Encodes a message of the older netlink-packet-core that WireGuard's types use, which [`Socket`] cannot send itself.
fn encode(message: &impl NetlinkSerializable) -> Request {
    let mut payload = vec![0; message.buffer_len()];
    message.serialize(&mut payload);
    Request::new(message.message_type(), payload)
}

fn attribute(change: &Change) -> Attribute {
    let peer = match *change {
        Change::SetPrivateKey(ref key) => return Attribute::PrivateKey(key.expose()),
        Change::SetPort(port) => return Attribute::ListenPort(port),
        Change::RemovePeer(key) => {
            vec![PeerAttribute::PublicKey(key.0), PeerAttribute::Flags(WireguardPeerFlags::RemoveMe)]
        }
        Change::PutPeer { key, address, endpoint, keepalive_secs } => {
            let mut peer = vec![PeerAttribute::PublicKey(key.0), PeerAttribute::PersistentKeepalive(keepalive_secs)];
            if let Some(endpoint) = endpoint {
                peer.push(PeerAttribute::Endpoint(endpoint));
            }
            if let Some(address) = address {
                peer.push(PeerAttribute::Flags(WireguardPeerFlags::ReplaceAllowedIps));
                peer.push(PeerAttribute::AllowedIps(vec![allowed_ip(address)]));
            }
            peer
        }
    };
    Attribute::Peers(vec![WireguardPeer(peer)])
}

fn allowed_ip(address: IpAddr) -> WireguardAllowedIp {
    let family = if address.is_ipv6() { WireguardAddressFamily::Ipv6 } else { WireguardAddressFamily::Ipv4 };
    let length = IpNet::from(address).prefix_len();
    WireguardAllowedIp(vec![IpAttribute::Family(family), IpAttribute::IpAddr(address), IpAttribute::Cidr(length)])
}

/// Merges a peer's attributes into `device`. A dump can split one peer across messages.
fn read_peer(device: &mut Device, WireguardPeer(attributes): WireguardPeer) {
    let key = attributes.iter().find_map(|attribute| match attribute {
        PeerAttribute::PublicKey(key) => Some(PublicKey(*key)),
        _ => None,
    });
    let Some(key) = key else { return };

    let peer = device.peers.entry(key).or_default();
    for attribute in attributes {
        match attribute {
            PeerAttribute::Endpoint(endpoint) => peer.endpoint = Some(endpoint),
            PeerAttribute::PersistentKeepalive(seconds) => peer.keepalive_secs = seconds,
            PeerAttribute::LastHandshake(at) if at.seconds > 0 => {
                peer.last_handshake = Some(Timestamp(at.seconds.unsigned_abs().saturating_mul(1000)));
            }
            PeerAttribute::AllowedIps(all) => peer.allowed_ips.extend(all.iter().filter_map(read_allowed_ip)),
            _ => {}
        }
    }
}

fn read_allowed_ip(WireguardAllowedIp(attributes): &WireguardAllowedIp) -> Option<IpNet> {
    let mut address = None;
    let mut length = None;
    for attribute in attributes {
        match *attribute {
            IpAttribute::IpAddr(value) => address = Some(value),
            IpAttribute::Cidr(value) => length = Some(value),
            _ => {}
        }
    }
    IpNet::new(address?, length?).ok()
}
