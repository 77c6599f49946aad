//! Sockets that talk on a LAN by frames: by a macvlan link of our own ([`super::own_link`]), or by the parent itself
//! where that carries ipvlan or passthru.

use super::{
    Ground,
    own_link::{OwnLink, OwnLinks},
};
use crate::{Error, LanPlace, LanSocket, namespace::Namespace};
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

/// Room for a frame: DHCP's and neighbour discovery's are shorter than Ethernet's MTU.
const FRAME: usize = 2048;

/// How long the link of a daemon that just ended may keep its MAC address: the kernel removes it in the background.
const EARLIER_LINK: Duration = Duration::from_secs(1);

/// What a socket hears.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Hearing {
    /// ARP and neighbour advertisements that the link receives.
    AddressOwners,
    /// What is sent to DHCP's clients, and by way of the parent also to those that have a link already: some servers
    /// (Kea) put a broadcast into a frame for the client alone. What a server beside the client sends out counts, too.
    DhcpClients,
}

/// Packet sockets on a LAN.
pub(super) struct PacketSockets {
    /// The first sends.
    sockets: Vec<OwnedFd>,
    link: u32,
    /// The MAC address of the link that it talks by.
    pub(super) mac: MacAddr,
    own_link: Option<Arc<OwnLink>>,
}

impl Drop for PacketSockets {
    /// Other threads do the work, because closing a packet socket takes a grace period (af_packet.c, `packet_release`),
    /// and deleting a link waits for the RTNL.
    fn drop(&mut self) {
        self.own_link.take().into_iter().for_each(drop_in_background);
        drop_in_background(mem::take(&mut self.sockets));
    }
}

/// If no thread can be started, the value is dropped here.
fn drop_in_background(value: impl Send + 'static) {
    let _ = thread::Builder::new().name("kernel-close".into()).spawn(move || drop(value));
}

impl LanSocket for PacketSockets {
    fn send(&self, frame: &[u8]) {
        self.sockets.iter().take(1).for_each(|socket| super::announce::send(socket, self.link, frame));
    }

    fn receive(&self, patience: Duration) -> Result<Option<Vec<u8>>, Error> {
        let end = Instant::now() + patience;
        let mut buffer = [0; FRAME];
        loop {
            for socket in &self.sockets {
                if let Ok((length, _)) = recv(socket, &mut buffer, RecvFlags::DONTWAIT) {
                    return Ok(buffer.get(..length).map(<[u8]>::to_vec));
                }
            }
            let left = end.saturating_duration_since(Instant::now());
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

/// Opens a socket. Its link is deleted after the last socket on it, in the background.
pub(super) fn join(
    ground: &Arc<Ground>,
    own_links: &Arc<OwnLinks>,
    place: &LanPlace,
    hearing: Hearing,
) -> Result<PacketSockets, Error> {
    let op = || format!("open packet socket on {}", place.parent);
    let parent = ground.sockets.with(|socket| super::observe::named(socket, place.parent.as_str()))?;
    let parent = parent.ok_or_else(|| Error::refused(op(), libc::ENODEV))?;
    // A DHCP client's MAC address may be in use for good, by its endpoint's link.
    let patience = if hearing == Hearing::DhcpClients { Duration::ZERO } else { EARLIER_LINK };
    let own_link = place.beside.then(|| own_links.get(ground, place, parent.index, patience)).and_then(|made| {
        made.inspect_err(|error| tracing::debug!(%error, "falling back to the parent interface")).ok()
    });
    let on_parent = || open(&ground.host, parent.index, hearing);
    let Some(own) = &own_link else {
        let mac = parent.mac.ok_or_else(|| Error::refused(op(), libc::EOPNOTSUPP))?;
        return Ok(PacketSockets { sockets: vec![on_parent()?], link: parent.index, mac, own_link });
    };
    let mut sockets = vec![open(&own.namespace, own.index, hearing)?];
    if hearing == Hearing::DhcpClients {
        sockets.push(on_parent()?);
    }
    Ok(PacketSockets { sockets, link: own.index, mac: place.mac, own_link })
}

/// A packet socket that hears a link of a namespace.
fn open(namespace: &Namespace, link: u32, hearing: Hearing) -> Result<OwnedFd, Error> {
    let _inside = namespace.enter()?;
    let failed = |error: io::Error| Error::io("open packet socket", &error);
    // Protocol 0: it hears nothing before it is bound to its link.
    let opened = socket_with(AddressFamily::PACKET, SocketType::RAW, SocketFlags::CLOEXEC, None);
    let socket = opened.map_err(|errno| failed(errno.into()))?;
    match hearing {
        Hearing::AddressOwners => {
            ignore_outgoing(&socket).and_then(|()| hear_address_owners(&socket)).map_err(failed)?
        }
        Hearing::DhcpClients => hear_dhcp_clients(&socket).map_err(failed)?,
    }
    // SAFETY: plain structs of integers, for which all zeroes is a value.
    let (mut at, mut group): (libc::sockaddr_ll, libc::packet_mreq) = unsafe { (mem::zeroed(), mem::zeroed()) };
    at.sll_family = libc::AF_PACKET as u16;
    // All protocols: only such sockets hear a link before macvlan and ipvlan take its frames (net/core/dev.c).
    at.sll_protocol = (libc::ETH_P_ALL as u16).to_be();
    at.sll_ifindex = link as i32;
    // Advertisements for who has no address go to all nodes (RFC 4861 section 7.2.4).
    group.mr_ifindex = link as i32;
    group.mr_type = libc::PACKET_MR_MULTICAST as u16;
    group.mr_alen = 6;
    group.mr_address = [0x33, 0x33, 0, 0, 0, 1, 0, 0];
    // SAFETY: the struct outlives the call and has the length given.
    let bound =
        unsafe { libc::bind(socket.as_raw_fd(), (&raw const at).cast(), mem::size_of_val(&at) as libc::socklen_t) };
    if bound != 0 {
        return Err(failed(io::Error::last_os_error()));
    }
    set_option(&socket, libc::SOL_PACKET, libc::PACKET_ADD_MEMBERSHIP, &group).map_err(failed)?;
    Ok(socket)
}

/// Has the kernel keep from a socket what its link sends: on a parent, that is also what its macvlan links say.
fn ignore_outgoing(socket: &OwnedFd) -> io::Result<()> {
    let yes: libc::c_int = 1;
    set_option(socket, libc::SOL_PACKET, libc::PACKET_IGNORE_OUTGOING, &yes)
}

/// Sets a socket's option to a value of the type that the kernel has for it.
fn set_option<T>(socket: &OwnedFd, level: libc::c_int, option: libc::c_int, value: &T) -> io::Result<()> {
    let length = mem::size_of::<T>() as libc::socklen_t;
    // SAFETY: the kernel copies the value, which outlives the call and has the length given.
    let result = unsafe { libc::setsockopt(socket.as_raw_fd(), level, option, (&raw const *value).cast(), length) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

// Classic BPF (linux/bpf_common.h), as `tcpdump -d` has it.
const LOAD_HALF: u16 = 0x28;
const LOAD_BYTE: u16 = 0x30;
const LOAD_HALF_INDEXED: u16 = 0x48;
const LOAD_HEADER_LENGTH: u16 = 0xb1;
const JUMP_EQUAL: u16 = 0x15;
const JUMP_SET: u16 = 0x45;
const RETURN: u16 = 0x06;

/// Has the kernel drop all but ARP and neighbour advertisements, and all of other VLANs: on a trunk the socket would
/// get those without their tags.
fn hear_address_owners(socket: &OwnedFd) -> io::Result<()> {
    const VLAN_PRESENT: u32 = (libc::SKF_AD_OFF + libc::SKF_AD_VLAN_TAG_PRESENT) as u32;
    const VLAN_TAG: u32 = (libc::SKF_AD_OFF + libc::SKF_AD_VLAN_TAG) as u32;
    let program = [
        (LOAD_BYTE, 0, 0, VLAN_PRESENT),
        (JUMP_EQUAL, 2, 0, 0),
        (LOAD_HALF, 0, 0, VLAN_TAG),
        (JUMP_SET, 8, 0, 0x0fff),
        (LOAD_HALF, 0, 0, 12),
        (JUMP_EQUAL, 5, 0, 0x0806),
        (JUMP_EQUAL, 0, 5, 0x86dd),
        (LOAD_BYTE, 0, 0, 20),
        (JUMP_EQUAL, 0, 3, 58),
        (LOAD_BYTE, 0, 0, 54),
        (JUMP_EQUAL, 0, 1, 136),
        (RETURN, 0, 0, FRAME as u32),
        (RETURN, 0, 0, 0),
    ];
    attach_filter(socket, program)
}

/// Has the kernel drop all but UDP datagrams for port 68 by IPv4 and port 546 by IPv6.
fn hear_dhcp_clients(socket: &OwnedFd) -> io::Result<()> {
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
        (RETURN, 0, 0, FRAME as u32),
        (RETURN, 0, 0, 0),
    ];
    attach_filter(socket, program)
}

/// Filters in the kernel, because a parent may receive millions of frames a second.
fn attach_filter<const N: usize>(socket: &OwnedFd, program: [(u16, u8, u8, u32); N]) -> io::Result<()> {
    let mut program = program.map(|(code, jt, jf, k)| libc::sock_filter { code, jt, jf, k });
    let filter = libc::sock_fprog { len: program.len() as u16, filter: program.as_mut_ptr() };
    // The program that it points to outlives the call, too.
    set_option(socket, libc::SOL_SOCKET, libc::SO_ATTACH_FILTER, &filter)
}
