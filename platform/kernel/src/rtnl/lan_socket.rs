//! Packet sockets on a parent's LAN. They use a temporary macvlan link ([`super::temp_link`]), or the parent itself if
//! it carries ipvlan or passthru links.

use super::{
    OpContext,
    temp_link::{TempLink, TempLinks},
};
use crate::{Error, LanInterface, LanSocket, namespace::Namespace};
use model::MacAddr;
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    net::{AddressFamily, RecvFlags, SocketFlags, SocketType, recv, socket_with},
};
use std::{
    io, mem,
    os::fd::{AsRawFd, OwnedFd},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

/// The receive buffer size in bytes. DHCP and NDP frames fit within the Ethernet MTU.
const MAX_FRAME_BYTES: usize = 2048;

/// How long to wait for the kernel to delete a previous daemon's temporary link, which has the same MAC address.
const STALE_LINK_TIMEOUT: Duration = Duration::from_secs(1);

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
    sockets: Vec<OwnedFd>,
    link: u32,
    /// The MAC address of the sending link.
    pub(super) mac: MacAddr,
    temp_link: Option<Arc<TempLink>>,
}

impl Drop for PacketSockets {
    /// Cleans up in the background, because closing a packet socket waits for an RCU grace period (af_packet.c,
    /// `packet_release`) and deleting a link waits for the RTNL.
    fn drop(&mut self) {
        self.temp_link.take().into_iter().for_each(drop_in_background);
        drop_in_background(mem::take(&mut self.sockets));
    }
}

/// Drops `value` on a new thread, or on the calling thread if spawning fails.
pub(super) fn drop_in_background(value: impl Send + 'static) {
    let _ = thread::Builder::new().name("kernel-close".into()).spawn(move || drop(value));
}

impl LanSocket for PacketSockets {
    fn send(&self, frame: &[u8]) {
        self.sockets.iter().take(1).for_each(|socket| super::announce::send(socket, self.link, frame));
    }

    fn receive(&self, timeout: Duration) -> Result<Option<Vec<u8>>, Error> {
        let deadline = Instant::now() + timeout;
        let mut buffer = [0; MAX_FRAME_BYTES];
        loop {
            for socket in &self.sockets {
                if let Ok((length, _)) = recv(socket, &mut buffer, RecvFlags::DONTWAIT) {
                    return Ok(buffer.get(..length).map(<[u8]>::to_vec));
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
    let temp_link =
        interface.use_macvlan.then(|| temp_links.get(context, interface, parent.index, timeout)).and_then(|created| {
            created.inspect_err(|error| tracing::debug!(%error, "falling back to the parent interface")).ok()
        });
    let on_parent = || open(&context.host, parent.index, traffic);
    let Some(temp) = &temp_link else {
        let mac = parent.mac.ok_or_else(|| Error::refused(op(), libc::EOPNOTSUPP))?;
        return Ok(PacketSockets { sockets: vec![on_parent()?], link: parent.index, mac, temp_link });
    };
    let mut sockets = vec![open(&temp.namespace, temp.index, traffic)?];
    if traffic == Traffic::DhcpClients {
        sockets.push(on_parent()?);
    }
    Ok(PacketSockets { sockets, link: temp.index, mac: interface.mac, temp_link })
}

/// Opens a filtered packet socket bound to `link` in `namespace`.
fn open(namespace: &Namespace, link: u32, traffic: Traffic) -> Result<OwnedFd, Error> {
    let _guard = namespace.enter()?;
    let failed = |error: io::Error| Error::io("open packet socket", &error);
    // With protocol 0, the socket receives nothing until it is bound.
    let opened = socket_with(AddressFamily::PACKET, SocketType::RAW, SocketFlags::CLOEXEC, None);
    let socket = opened.map_err(|errno| failed(errno.into()))?;
    match traffic {
        Traffic::AddressOwners => {
            ignore_outgoing(&socket).and_then(|()| filter_address_owners(&socket)).map_err(failed)?
        }
        Traffic::DhcpClients => filter_dhcp_clients(&socket).map_err(failed)?,
    }
    bind(&socket, link).map_err(failed)?;
    // SAFETY: the struct contains only integers, so all zeros is a valid value.
    let mut group: libc::packet_mreq = unsafe { mem::zeroed() };
    // Replies to solicitations from the unspecified address go to the all-nodes group (RFC 4861 section 7.2.4).
    group.mr_ifindex = link as i32;
    group.mr_type = libc::PACKET_MR_MULTICAST as u16;
    group.mr_alen = 6;
    group.mr_address = [0x33, 0x33, 0, 0, 0, 1, 0, 0];
    set_option(&socket, libc::SOL_PACKET, libc::PACKET_ADD_MEMBERSHIP, &group).map_err(failed)?;
    Ok(socket)
}

/// Makes a packet socket receive the frames of `link`.
pub(super) fn bind(socket: &OwnedFd, link: u32) -> io::Result<()> {
    // SAFETY: the struct contains only integers, so all zeros is a valid value.
    let mut at: libc::sockaddr_ll = unsafe { mem::zeroed() };
    at.sll_family = libc::AF_PACKET as u16;
    // Only ETH_P_ALL sockets receive frames before a bridge, macvlan or ipvlan consumes them (net/core/dev.c).
    at.sll_protocol = (libc::ETH_P_ALL as u16).to_be();
    at.sll_ifindex = link as i32;
    // SAFETY: the struct outlives the call and has the length given.
    let bound =
        unsafe { libc::bind(socket.as_raw_fd(), (&raw const at).cast(), mem::size_of_val(&at) as libc::socklen_t) };
    if bound == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Stops the socket from receiving outgoing frames. On a parent, those include frames from its macvlan links.
pub(super) fn ignore_outgoing(socket: &OwnedFd) -> io::Result<()> {
    let yes: libc::c_int = 1;
    set_option(socket, libc::SOL_PACKET, libc::PACKET_IGNORE_OUTGOING, &yes)
}

/// Sets a socket option. `T` must be the type that the kernel expects for it.
pub(super) fn set_option<T>(socket: &OwnedFd, level: libc::c_int, option: libc::c_int, value: &T) -> io::Result<()> {
    let length = mem::size_of::<T>() as libc::socklen_t;
    // SAFETY: the kernel copies the value, which outlives the call and has the length given.
    let result = unsafe { libc::setsockopt(socket.as_raw_fd(), level, option, (&raw const *value).cast(), length) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

// Classic BPF opcodes (linux/bpf_common.h).
pub(super) const LOAD_HALF: u16 = 0x28;
pub(super) const LOAD_BYTE: u16 = 0x30;
const LOAD_HALF_INDEXED: u16 = 0x48;
const LOAD_HEADER_LENGTH: u16 = 0xb1;
pub(super) const JUMP_EQUAL: u16 = 0x15;
const JUMP_SET: u16 = 0x45;
pub(super) const RETURN: u16 = 0x06;

/// Drops frames from other VLANs, which a socket on a trunk would receive with their tags stripped. VLAN ID 0 only
/// carries a priority.
const DROP_OTHER_VLANS: [(u16, u8, u8, u32); 5] = [
    (LOAD_BYTE, 0, 0, (libc::SKF_AD_OFF + libc::SKF_AD_VLAN_TAG_PRESENT) as u32),
    (JUMP_EQUAL, 3, 0, 0),
    (LOAD_HALF, 0, 0, (libc::SKF_AD_OFF + libc::SKF_AD_VLAN_TAG) as u32),
    (JUMP_SET, 0, 1, 0x0fff),
    (RETURN, 0, 0, 0),
];

/// Attaches a filter that accepts only ARP and neighbor advertisements.
fn filter_address_owners(socket: &OwnedFd) -> io::Result<()> {
    let program = [
        (LOAD_HALF, 0, 0, 12),
        (JUMP_EQUAL, 5, 0, 0x0806),
        (JUMP_EQUAL, 0, 5, 0x86dd),
        (LOAD_BYTE, 0, 0, 20),
        (JUMP_EQUAL, 0, 3, 58),
        (LOAD_BYTE, 0, 0, 54),
        (JUMP_EQUAL, 0, 1, 136),
        (RETURN, 0, 0, MAX_FRAME_BYTES as u32),
        (RETURN, 0, 0, 0),
    ];
    attach_filter(socket, program)
}

/// Attaches a filter that accepts only UDP to the DHCP client ports: 68 for IPv4 and 546 for IPv6.
fn filter_dhcp_clients(socket: &OwnedFd) -> io::Result<()> {
    let program = [
        (LOAD_HALF, 0, 0, 12),
        (JUMP_EQUAL, 0, 7, 0x0800),
        (LOAD_BYTE, 0, 0, 23),
        (JUMP_EQUAL, 0, 11, 17),
        (LOAD_HALF, 0, 0, 20),
        (JUMP_SET, 9, 0, 0x1fff),
        (LOAD_HEADER_LENGTH, 0, 0, 14),
        (LOAD_HALF_INDEXED, 0, 0, 16),
        (JUMP_EQUAL, 5, 6, 68),
        (JUMP_EQUAL, 0, 5, 0x86dd),
        (LOAD_BYTE, 0, 0, 20),
        (JUMP_EQUAL, 0, 3, 17),
        (LOAD_HALF, 0, 0, 56),
        (JUMP_EQUAL, 0, 1, 546),
        (RETURN, 0, 0, MAX_FRAME_BYTES as u32),
        (RETURN, 0, 0, 0),
    ];
    attach_filter(socket, program)
}

/// Attaches a classic BPF filter for the parent's own VLAN. Filtering happens in the kernel because a parent may
/// receive millions of frames per second.
pub(super) fn attach_filter<const N: usize>(socket: &OwnedFd, program: [(u16, u8, u8, u32); N]) -> io::Result<()> {
    let instructions = DROP_OTHER_VLANS.into_iter().chain(program);
    let mut program: Vec<_> = instructions.map(|(code, jt, jf, k)| libc::sock_filter { code, jt, jf, k }).collect();
    let filter = libc::sock_fprog { len: program.len() as u16, filter: program.as_mut_ptr() };
    // `filter` points into `program`, which outlives the call.
    set_option(socket, libc::SOL_SOCKET, libc::SO_ATTACH_FILTER, &filter)
}
