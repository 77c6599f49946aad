//! Packet sockets (packet(7)).

use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::{io, mem, ptr};

use libc::{c_int, sockaddr_ll};
use model::MacAddr;
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with};

use super::socket::{self, Instruction};

const ETHERTYPE_OFFSET: usize = 12;

/// From asm-generic/socket.h.
const SO_LOCK_FILTER: c_int = 44;

/// A non-blocking packet socket. It never makes an interface promiscuous.
///
/// The socket keeps its namespace alive, and closing it waits 10-20 ms for an RCU grace period (af_packet.c,
/// `packet_release`).
#[derive(Debug)]
pub struct PacketSocket(OwnedFd);

/// The state of an Ethernet interface.
#[derive(Debug, Clone, Copy)]
pub struct Interface {
    /// The interface's index.
    pub index: u32,
    /// Its MAC address.
    pub mac: MacAddr,
    /// Whether it is up and has a carrier.
    pub is_running: bool,
}

/// A received frame.
#[derive(Debug, Default)]
pub struct Frame<'a> {
    /// The frame, truncated to the buffer and to the length that the filter returned.
    pub bytes: &'a [u8],
    /// The index of the interface.
    pub link: u32,
    /// Whether the interface sent the frame.
    pub outgoing: bool,
    /// The EtherType, if the interface has no Ethernet header.
    pub ethertype: Option<u16>,
    /// When the frame arrived, in microseconds since the Unix epoch. Needs [`PacketSocket::enable_details`].
    pub time: u64,
    /// The length before truncation, without `vlan_tag`. Needs [`PacketSocket::enable_details`].
    pub length: u32,
    /// The VLAN tag that the kernel keeps outside of `bytes`. Needs [`PacketSocket::enable_details`].
    pub vlan_tag: Option<[u8; 4]>,
}

impl Frame<'_> {
    /// Fills in the details that a control message provides.
    fn read_control(&mut self, level: c_int, kind: c_int, data: &[u8]) {
        match (level, kind) {
            (libc::SOL_SOCKET, libc::SCM_TIMESTAMP) if data.len() >= size_of::<libc::timeval>() => {
                // SAFETY: `data` is long enough, and the struct contains only integers.
                let stamp = unsafe { data.as_ptr().cast::<libc::timeval>().read_unaligned() };
                self.time = stamp.tv_sec as u64 * 1_000_000 + stamp.tv_usec as u64;
            }
            (libc::SOL_PACKET, libc::PACKET_AUXDATA) if data.len() >= size_of::<libc::tpacket_auxdata>() => {
                // SAFETY: `data` is long enough, and the struct contains only integers.
                let details = unsafe { data.as_ptr().cast::<libc::tpacket_auxdata>().read_unaligned() };
                let tag = u32::from(details.tp_vlan_tpid) << 16 | u32::from(details.tp_vlan_tci);
                self.vlan_tag = (details.tp_status & libc::TP_STATUS_VLAN_VALID != 0).then_some(tag.to_be_bytes());
                self.length = details.tp_len;
            }
            _ => {}
        }
    }
}

impl Interface {
    /// Describes the interface `name` in the namespace of `socket`, which can be of any type.
    pub(crate) fn read(socket: BorrowedFd<'_>, name: &str) -> io::Result<Self> {
        let index = rustix::net::netdevice::name_to_index(socket, name)?;
        // SAFETY: all zeros is a valid `ifreq`.
        let mut request: libc::ifreq = unsafe { mem::zeroed() };
        for (to, from) in request.ifr_name.iter_mut().zip(name.bytes()) {
            *to = from as libc::c_char;
        }

        // SAFETY: each request writes only to `request`, and sets the member of the union that is read after it.
        let (flags, address) = unsafe {
            socket::check(libc::ioctl(socket.as_raw_fd(), libc::SIOCGIFFLAGS as _, &raw mut request))?;
            let flags = request.ifr_ifru.ifru_flags;
            socket::check(libc::ioctl(socket.as_raw_fd(), libc::SIOCGIFHWADDR as _, &raw mut request))?;
            (flags, request.ifr_ifru.ifru_hwaddr.sa_data)
        };
        let mac = MacAddr(std::array::from_fn(|at| address[at].to_ne_bytes()[0]));
        Ok(Self { index, mac, is_running: c_int::from(flags) & libc::IFF_RUNNING != 0 })
    }
}

impl PacketSocket {
    /// Opens a socket in the calling thread's namespace. It can send, but receives nothing until [`Self::listen`].
    ///
    /// # Errors
    /// Fails if the process lacks `CAP_NET_RAW`, or no file descriptor is left.
    pub fn open() -> io::Result<Self> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        Ok(Self(socket_with(AddressFamily::PACKET, SocketType::RAW, flags, None)?))
    }

    /// Starts receiving the frames that `filter` accepts on the interface with index `link`, or on all if it is 0.
    ///
    /// # Errors
    /// Fails with `InvalidInput` if the kernel rejects the filter, and with ENODEV if the interface does not exist.
    pub fn listen(&self, link: u32, filter: impl IntoIterator<Item = Instruction>) -> io::Result<()> {
        socket::set_filter(self, filter)?;

        // Only ETH_P_ALL sockets receive frames before a bridge, macvlan or ipvlan consumes them (net/core/dev.c).
        self.bind(link, libc::ETH_P_ALL as u16)
    }

    /// Starts receiving frames. Those of a single `ethertype` arrive only after they have passed the tc filters.
    pub(crate) fn bind(&self, link: u32, ethertype: u16) -> io::Result<()> {
        let at = address(link, ethertype);
        // SAFETY: the pointer and the length describe `at`.
        socket::check(unsafe { libc::bind(self.0.as_raw_fd(), ptr::from_ref(&at).cast(), socket::length_of(&at)) })?;
        Ok(())
    }

    /// Stops accepting frames. Those in the kernel's buffer can still be received.
    ///
    /// # Errors
    /// Fails if the kernel rejects the socket option.
    pub fn stop(&self) -> io::Result<()> {
        socket::set_filter(self, [(socket::RETURN, 0, 0, 0)])
    }

    /// Returns whether the socket still listens on `link`. The kernel unbinds it when the interface is deleted or
    /// leaves the namespace (`packet_notifier` in af_packet.c).
    pub fn is_listening_on(&self, link: u32) -> bool {
        let mut at = address(0, 0);
        let mut length = socket::length_of(&at);
        // SAFETY: the kernel writes at most `length` bytes to `at`.
        let result = unsafe { libc::getsockname(self.0.as_raw_fd(), ptr::from_mut(&mut at).cast(), &raw mut length) };
        result == 0 && at.sll_ifindex as u32 == link
    }

    /// Describes the interface `name` in the socket's namespace. This needs no privileges.
    ///
    /// # Errors
    /// Fails with ENODEV if the interface does not exist.
    pub fn interface(&self, name: &str) -> io::Result<Interface> {
        Interface::read(self.as_fd(), name)
    }

    /// Prevents any holder of the socket from changing its filter.
    pub(crate) fn lock_filter(&self) -> io::Result<()> {
        self.set_option(libc::SOL_SOCKET, SO_LOCK_FILTER, &1)
    }

    /// Sets the size of the kernel's buffer. In a user namespace, the kernel caps it at net.core.rmem_max.
    ///
    /// # Errors
    /// Fails if the kernel rejects the socket option.
    pub fn set_receive_buffer(&self, bytes: usize) -> io::Result<()> {
        socket::set_receive_buffer(self, bytes)
    }

    /// Makes the kernel report the time, the original length and the VLAN tag of each frame.
    ///
    /// # Errors
    /// Fails if the kernel rejects the socket option.
    pub fn enable_details(&self) -> io::Result<()> {
        self.set_option(libc::SOL_SOCKET, libc::SO_TIMESTAMP, &1)?;
        self.set_option(libc::SOL_PACKET, libc::PACKET_AUXDATA, &1)
    }

    /// Stops receiving outgoing frames. On a parent, those include frames from its macvlan links.
    pub(crate) fn ignore_outgoing(&self) -> io::Result<()> {
        self.set_option(libc::SOL_PACKET, libc::PACKET_IGNORE_OUTGOING, &1)
    }

    /// Makes each frame start with a `struct virtio_net_hdr`, which describes its offloads.
    pub(crate) fn enable_offloads(&self) -> io::Result<()> {
        self.set_option(libc::SOL_PACKET, libc::PACKET_VNET_HDR, &1)
    }

    /// Makes `link` accept a further unicast or multicast address while the socket is open.
    ///
    /// # Errors
    /// Fails if the interface does not exist.
    pub fn join(&self, link: u32, mac: MacAddr) -> io::Result<()> {
        let kind = if mac.is_multicast() { libc::PACKET_MR_MULTICAST } else { libc::PACKET_MR_UNICAST };
        let mr_type = kind as u16;
        let mut mr_address = [0; 8];
        mr_address[..6].copy_from_slice(&mac.0);
        let request = libc::packet_mreq { mr_ifindex: link as c_int, mr_type, mr_alen: 6, mr_address };
        self.set_option(libc::SOL_PACKET, libc::PACKET_ADD_MEMBERSHIP, &request)
    }

    fn set_option<T>(&self, level: c_int, name: c_int, value: &T) -> io::Result<()> {
        let pointer = ptr::from_ref(value).cast();
        // SAFETY: the pointer and the length describe `value`, which the kernel only reads.
        socket::check(unsafe { libc::setsockopt(self.0.as_raw_fd(), level, name, pointer, socket::length_of(value)) })?;
        Ok(())
    }

    /// Sends an Ethernet frame through the interface with index `link`.
    ///
    /// # Errors
    /// Fails if the interface is down or its queue is full.
    pub fn send(&self, link: u32, frame: &[u8]) -> io::Result<()> {
        let ethertype =
            frame.get(ETHERTYPE_OFFSET..).and_then(<[u8]>::first_chunk).map_or(0, |bytes| u16::from_be_bytes(*bytes));
        let to = address(link, ethertype);
        let fd = self.0.as_raw_fd();
        let data = frame.as_ptr().cast();
        let pointer = ptr::from_ref(&to).cast();
        // SAFETY: the pointers and the lengths describe `frame` and `to`.
        socket::check(unsafe { libc::sendto(fd, data, frame.len(), 0, pointer, socket::length_of(&to)) })?;
        Ok(())
    }

    /// Receives the next frame into `buffer`.
    ///
    /// # Errors
    /// Fails with `WouldBlock` if there is none, and once with `NetworkDown` after the interface has gone down.
    pub fn receive<'a>(&self, buffer: &'a mut [u8]) -> io::Result<Frame<'a>> {
        let mut from = address(0, 0);
        let mut details = Frame::default();
        let read_control = |level, kind, data: &[u8]| details.read_control(level, kind, data);

        // SAFETY: `sockaddr_ll` contains only integers.
        let (received, _) = unsafe { socket::receive(self, buffer, &mut from, read_control) }?;

        let has_header = matches!(from.sll_hatype, libc::ARPHRD_ETHER | libc::ARPHRD_LOOPBACK);
        let ethertype = (!has_header).then_some(u16::from_be(from.sll_protocol));
        let link = from.sll_ifindex as u32;
        let outgoing = from.sll_pkttype == libc::PACKET_OUTGOING;
        Ok(Frame { bytes: &buffer[..received], link, outgoing, ethertype, ..details })
    }

    /// Returns the number of frames that did not fit in the kernel's buffer since the last call.
    ///
    /// # Errors
    /// Fails if the kernel does not return the statistics.
    pub fn take_dropped(&self) -> io::Result<u32> {
        let mut counters = libc::tpacket_stats { tp_packets: 0, tp_drops: 0 };
        let mut length = socket::length_of(&counters);
        let pointer = ptr::from_mut(&mut counters).cast();
        let fd = self.0.as_raw_fd();
        // SAFETY: the kernel writes at most `length` bytes to `counters`.
        socket::check(unsafe {
            libc::getsockopt(fd, libc::SOL_PACKET, libc::PACKET_STATISTICS, pointer, &raw mut length)
        })?;
        Ok(counters.tp_drops)
    }
}

impl AsFd for PacketSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl AsRawFd for PacketSocket {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

/// Adopts a packet socket that another process has opened.
impl From<OwnedFd> for PacketSocket {
    fn from(socket: OwnedFd) -> Self {
        Self(socket)
    }
}

impl From<PacketSocket> for OwnedFd {
    fn from(socket: PacketSocket) -> Self {
        socket.0
    }
}

fn address(link: u32, ethertype: u16) -> sockaddr_ll {
    sockaddr_ll {
        sll_family: libc::AF_PACKET as u16,
        sll_protocol: ethertype.to_be(),
        sll_ifindex: link as c_int,
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 0,
        sll_addr: [0; 8],
    }
}
