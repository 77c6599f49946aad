//! Packet sockets on a parent's LAN. They use a temporary macvlan link ([`super::temp_link`]), or the parent itself if
//! it carries ipvlan or passthru links.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};
use std::{io, mem, thread};

use model::MacAddr;
use packet::ethertype;
use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::OpContext;
use super::temp_link::{TempLink, TempLinks};
use crate::sys::socket::{JUMP_EQUAL, JUMP_SET, LOAD_BYTE, LOAD_HALF, LOAD_HALF_INDEXED, LOAD_HEADER_LENGTH, RETURN};
use crate::sys::{Instruction, PacketSocket};
use crate::{Error, LanInterface, LanSocket, Namespace};

/// The receive buffer size in bytes. DHCP and NDP frames fit within the Ethernet MTU.
const MAX_FRAME_BYTES: usize = 2048;
/// The number of frames whose second copy is still recognized.
const MAX_UNPAIRED: usize = 64;

/// How long to wait for the kernel to delete a previous daemon's temporary link, which has the same MAC address.
const STALE_LINK_TIMEOUT: Duration = Duration::from_secs(1);

const ALL_NODES: MacAddr = MacAddr([0x33, 0x33, 0, 0, 0, 1]);

// Offsets in an untagged Ethernet frame.
pub(super) const ETHERTYPE: u32 = 12;
const IP_HEADER: u32 = 14;
const IPV4_FRAGMENT: u32 = IP_HEADER + 6;
pub(super) const IPV4_PROTOCOL: u32 = IP_HEADER + 9;
pub(super) const IPV6_NEXT_HEADER: u32 = IP_HEADER + 6;
pub(super) const IPV6_PAYLOAD: u32 = IP_HEADER + 40;

/// The offset of the destination port in a UDP header.
const DESTINATION_PORT: u32 = 2;

const VLAN_ID_MASK: u32 = 0x0fff;
const FRAGMENT_OFFSET_MASK: u32 = 0x1fff;
const NEIGHBOR_ADVERTISEMENT: u32 = 136;
const DHCP_CLIENT_PORT: u32 = 68;
const DHCPV6_CLIENT_PORT: u32 = 546;

/// The traffic that a socket receives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Traffic {
    /// Incoming ARP packets and neighbor advertisements.
    AddressOwners,
    /// Messages to DHCP clients, including outgoing ones from a local server. They are also captured on the parent,
    /// because some servers (Kea) send IP broadcasts to the MAC address of a client that already has a link.
    DhcpClients,
}

/// Packet sockets on a LAN.
pub(super) struct PacketSockets {
    /// All sockets receive, but only the first is used to send.
    sockets: Vec<PacketSocket>,
    link: u32,
    /// The MAC address of the sending link.
    pub(super) mac: MacAddr,
    temp_link: Option<Arc<TempLink>>,
    /// Whether a frame from `mac` has been received.
    pub(super) is_reflected: AtomicBool,
    /// The latest frames that only one of several sockets has received so far, each with that socket's position.
    unpaired: Mutex<VecDeque<(usize, Vec<u8>)>>,
}

impl PacketSockets {
    fn new(sockets: Vec<PacketSocket>, link: u32, mac: MacAddr, temp_link: Option<Arc<TempLink>>) -> Self {
        Self { sockets, link, mac, temp_link, is_reflected: AtomicBool::new(false), unpaired: Mutex::default() }
    }

    /// Returns whether another socket has already received the `frame` that the one at `position` has just read. A
    /// broadcast arrives on both the parent and the temporary link, but it is one message.
    fn is_second_copy(&self, position: usize, frame: &[u8]) -> bool {
        if self.sockets.len() == 1 {
            return false;
        }

        let mut unpaired = self.unpaired.lock();
        if let Some(first) = unpaired.iter().position(|(other, bytes)| *other != position && bytes == frame) {
            unpaired.remove(first);
            return true;
        }
        if unpaired.len() == MAX_UNPAIRED {
            unpaired.pop_front();
        }
        unpaired.push_back((position, frame.to_vec()));
        false
    }
}

impl Drop for PacketSockets {
    /// Cleans up in the background, because closing a packet socket waits for an RCU grace period (af_packet.c,
    /// `packet_release`) and deleting a link waits for the RTNL.
    fn drop(&mut self) {
        if let Some(temp_link) = self.temp_link.take() {
            drop_in_background(temp_link);
        }
        drop_in_background(mem::take(&mut self.sockets));
    }
}

/// Drops `value` on a new thread, or on the calling thread if spawning fails.
pub(super) fn drop_in_background(value: impl Send + 'static) {
    let _ = thread::Builder::new().name("kernel-close".into()).spawn(move || drop(value));
}

impl LanSocket for PacketSockets {
    fn send(&self, frame: &[u8]) {
        if let Some(socket) = self.sockets.first() {
            super::announce::send(socket, self.link, frame);
        }
    }

    fn receive(&self, timeout: Duration) -> Result<Option<Vec<u8>>, Error> {
        let deadline = Instant::now() + timeout;
        let mut buffer = [0; MAX_FRAME_BYTES];
        loop {
            for (position, socket) in self.sockets.iter().enumerate() {
                while let Ok(frame) = socket.receive(&mut buffer) {
                    if !self.is_second_copy(position, frame.bytes) {
                        return Ok(Some(frame.bytes.to_vec()));
                    }
                }
            }

            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(None);
            }

            let timeout = Timespec { tv_sec: left.as_secs() as i64, tv_nsec: i64::from(left.subsec_nanos()) };
            let mut ready: Vec<PollFd<'_>> =
                self.sockets.iter().map(|socket| PollFd::new(socket, PollFlags::IN)).collect();
            match poll(&mut ready, Some(&timeout)) {
                Ok(_) | Err(rustix::io::Errno::INTR) => {}
                Err(errno) => return Err(Error::io("receive from packet socket", &errno.into())),
            }
        }
    }
}

/// Opens packet sockets on a LAN. Any temporary link is deleted in the background once its last user is dropped.
pub(super) fn join(
    context: &Arc<OpContext>,
    temp_links: &Arc<TempLinks>,
    interface: &LanInterface,
    traffic: Traffic,
) -> Result<PacketSockets, Error> {
    let op = || format!("open packet socket on {}", interface.parent);
    let parent = context.sockets.with(|socket| super::observe::by_name(socket, interface.parent.as_str()))?;
    let parent = parent.ok_or_else(|| Error::refused(op(), libc::ENODEV))?;

    // Do not wait for a DHCP client's MAC address, because its endpoint's link may be using it permanently.
    let timeout = if traffic == Traffic::DhcpClients { Duration::ZERO } else { STALE_LINK_TIMEOUT };
    let mut temp_link = None;
    if interface.use_macvlan {
        match temp_links.get(context, interface, parent.index, timeout) {
            Ok(created) => temp_link = Some(created),
            Err(error) => tracing::debug!(%error, "falling back to the parent interface"),
        }
    }

    let Some(temp) = &temp_link else {
        let mac = parent.mac.ok_or_else(|| Error::refused(op(), libc::EOPNOTSUPP))?;
        let on_parent = open(&context.host, parent.index, traffic)?;
        return Ok(PacketSockets::new(vec![on_parent], parent.index, mac, temp_link));
    };

    let on_temp_link = open(&temp.namespace, temp.index, traffic)?;
    let mut sockets = vec![on_temp_link];
    if traffic == Traffic::DhcpClients {
        let on_parent = open(&context.host, parent.index, traffic)?;
        sockets.push(on_parent);
    }
    let link = temp.index;
    Ok(PacketSockets::new(sockets, link, interface.mac, temp_link))
}

/// Opens a packet socket on `link` in `namespace`. It filters in the kernel, because a parent may receive millions of
/// frames per second.
fn open(namespace: &Namespace, link: u32, traffic: Traffic) -> Result<PacketSocket, Error> {
    let _guard = namespace.enter()?;
    listen(link, traffic).map_err(|error| Error::io("open packet socket", &error))
}

fn listen(link: u32, traffic: Traffic) -> io::Result<PacketSocket> {
    let socket = PacketSocket::open()?;
    let filter: &[_] = match traffic {
        Traffic::AddressOwners => {
            socket.ignore_outgoing()?;
            &ADDRESS_OWNERS
        }
        Traffic::DhcpClients => &DHCP_CLIENTS,
    };
    socket.listen(link, [&DROP_OTHER_VLANS, filter].concat())?;

    // Replies to solicitations from the unspecified address go to the all-nodes group (RFC 4861 section 7.2.4).
    socket.join(link, ALL_NODES)?;
    Ok(socket)
}

/// Drops frames from other VLANs, which a socket on a trunk would receive with their tags stripped. VLAN ID 0 only
/// carries a priority.
pub(super) const DROP_OTHER_VLANS: [Instruction; 5] = [
    (LOAD_BYTE, 0, 0, (libc::SKF_AD_OFF + libc::SKF_AD_VLAN_TAG_PRESENT) as u32),
    (JUMP_EQUAL, 3, 0, 0),
    (LOAD_HALF, 0, 0, (libc::SKF_AD_OFF + libc::SKF_AD_VLAN_TAG) as u32),
    (JUMP_SET, 0, 1, VLAN_ID_MASK),
    (RETURN, 0, 0, 0),
];

/// Accepts only ARP and neighbor advertisements.
const ADDRESS_OWNERS: [Instruction; 9] = [
    (LOAD_HALF, 0, 0, ETHERTYPE),
    (JUMP_EQUAL, 5, 0, ethertype::ARP as u32),
    (JUMP_EQUAL, 0, 5, ethertype::IPV6 as u32),
    (LOAD_BYTE, 0, 0, IPV6_NEXT_HEADER),
    (JUMP_EQUAL, 0, 3, libc::IPPROTO_ICMPV6 as u32),
    (LOAD_BYTE, 0, 0, IPV6_PAYLOAD),
    (JUMP_EQUAL, 0, 1, NEIGHBOR_ADVERTISEMENT),
    (RETURN, 0, 0, MAX_FRAME_BYTES as u32),
    (RETURN, 0, 0, 0),
];

/// Accepts only UDP to the DHCP client ports.
const DHCP_CLIENTS: [Instruction; 16] = [
    (LOAD_HALF, 0, 0, ETHERTYPE),
    (JUMP_EQUAL, 0, 7, ethertype::IPV4 as u32),
    (LOAD_BYTE, 0, 0, IPV4_PROTOCOL),
    (JUMP_EQUAL, 0, 11, libc::IPPROTO_UDP as u32),
    (LOAD_HALF, 0, 0, IPV4_FRAGMENT),
    (JUMP_SET, 9, 0, FRAGMENT_OFFSET_MASK),
    (LOAD_HEADER_LENGTH, 0, 0, IP_HEADER),
    (LOAD_HALF_INDEXED, 0, 0, IP_HEADER + DESTINATION_PORT),
    (JUMP_EQUAL, 5, 6, DHCP_CLIENT_PORT),
    (JUMP_EQUAL, 0, 5, ethertype::IPV6 as u32),
    (LOAD_BYTE, 0, 0, IPV6_NEXT_HEADER),
    (JUMP_EQUAL, 0, 3, libc::IPPROTO_UDP as u32),
    (LOAD_HALF, 0, 0, IPV6_PAYLOAD + DESTINATION_PORT),
    (JUMP_EQUAL, 0, 1, DHCPV6_CLIENT_PORT),
    (RETURN, 0, 0, MAX_FRAME_BYTES as u32),
    (RETURN, 0, 0, 0),
];
