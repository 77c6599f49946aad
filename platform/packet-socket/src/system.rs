//! The system calls on packet sockets that rustix lacks.

use capture::{CapturedPacket, Instruction};
use libc::{c_int, sockaddr_ll, socklen_t};
use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd, OwnedFd};
use std::{mem, ptr};

/// The offset of a VLAN tag in an Ethernet frame, after both addresses.
const VLAN_OFFSET: usize = 12;

fn check(result: c_int) -> io::Result<()> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

fn length_of<T>(value: &T) -> socklen_t {
    size_of_val(value) as socklen_t
}

fn address(index: c_int) -> sockaddr_ll {
    sockaddr_ll {
        sll_family: libc::AF_PACKET as u16,
        sll_protocol: (libc::ETH_P_ALL as u16).to_be(),
        sll_ifindex: index,
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 0,
        sll_addr: [0; 8],
    }
}

pub(crate) fn set_option<T>(socket: &OwnedFd, level: c_int, name: c_int, value: &T) -> io::Result<()> {
    // SAFETY: the pointer and the length describe `value`, which the kernel only reads.
    check(unsafe { libc::setsockopt(socket.as_raw_fd(), level, name, ptr::from_ref(value).cast(), length_of(value)) })
}

/// Attaches a classic BPF program, which the kernel copies and verifies.
pub(crate) fn attach_filter(socket: &OwnedFd, filter: &[Instruction]) -> io::Result<()> {
    let convert = |&Instruction(code, jt, jf, k): &Instruction| libc::sock_filter { code, jt, jf, k };
    let mut instructions: Vec<_> = filter.iter().map(convert).collect();
    let len = u16::try_from(instructions.len()).map_err(|_| ErrorKind::InvalidInput)?;
    let program = libc::sock_fprog { len, filter: instructions.as_mut_ptr() };
    set_option(socket, libc::SOL_SOCKET, libc::SO_ATTACH_FILTER, &program)
}

/// Starts receiving all protocols on one interface.
pub(crate) fn bind(socket: &OwnedFd, index: u32) -> io::Result<()> {
    let address = address(c_int::try_from(index).map_err(|_| ErrorKind::NotFound)?);
    // SAFETY: the pointer and the length describe `address`.
    check(unsafe { libc::bind(socket.as_raw_fd(), ptr::from_ref(&address).cast(), length_of(&address)) })
}

pub(crate) fn bound_index(socket: &OwnedFd) -> io::Result<c_int> {
    let mut address = address(0);
    let mut length = length_of(&address);
    // SAFETY: the kernel writes at most `length` bytes to `address`.
    check(unsafe { libc::getsockname(socket.as_raw_fd(), ptr::from_mut(&mut address).cast(), &raw mut length) })?;
    Ok(address.sll_ifindex)
}

/// Reads the socket's drop counter, which resets it.
pub(crate) fn take_dropped(socket: &OwnedFd) -> io::Result<u32> {
    let mut counters = libc::tpacket_stats { tp_packets: 0, tp_drops: 0 };
    let (mut length, pointer) = (length_of(&counters), ptr::from_mut(&mut counters).cast());
    // SAFETY: the kernel writes at most `length` bytes to `counters`.
    check(unsafe {
        libc::getsockopt(socket.as_raw_fd(), libc::SOL_PACKET, libc::PACKET_STATISTICS, pointer, &raw mut length)
    })?;
    Ok(counters.tp_drops)
}

pub(crate) fn receive(socket: &OwnedFd, buffer: &mut [u8]) -> io::Result<CapturedPacket> {
    // `u64` provides the alignment that control messages require.
    let (mut sender, mut control) = (address(0), [0_u64; 16]);
    let mut data = libc::iovec { iov_base: buffer.as_mut_ptr().cast(), iov_len: buffer.len() };
    // SAFETY: all zeros is a valid `msghdr`. Its padding fields are private on musl.
    let mut message: libc::msghdr = unsafe { mem::zeroed() };
    (message.msg_namelen, message.msg_name) = (length_of(&sender), ptr::from_mut(&mut sender).cast());
    (message.msg_iovlen, message.msg_iov) = (1, &raw mut data);
    (message.msg_controllen, message.msg_control) = (size_of_val(&control) as _, control.as_mut_ptr().cast());
    // SAFETY: `message` refers to three live buffers and their lengths.
    let received = unsafe { libc::recvmsg(socket.as_raw_fd(), &raw mut message, 0) };
    let received = usize::try_from(received).map_err(|_| io::Error::last_os_error())?;
    let (outbound, data) = (sender.sll_pkttype == libc::PACKET_OUTGOING, buffer[..received].to_vec());
    let mut packet = CapturedPacket { interface: 0, time: 0, outbound, length: received as u32, data };
    // SAFETY: the kernel has filled the control buffer. The CMSG functions stay within it, and each message's level and
    // type determine the type of its data.
    unsafe {
        let mut header = libc::CMSG_FIRSTHDR(&raw const message);
        while !header.is_null() {
            match ((*header).cmsg_level, (*header).cmsg_type) {
                (libc::SOL_SOCKET, libc::SCM_TIMESTAMP) => {
                    let time = libc::CMSG_DATA(header).cast::<libc::timeval>().read_unaligned();
                    packet.time = time.tv_sec as u64 * 1_000_000 + time.tv_usec as u64;
                }
                (libc::SOL_PACKET, libc::PACKET_AUXDATA) => {
                    restore(&mut packet, &libc::CMSG_DATA(header).cast::<libc::tpacket_auxdata>().read_unaligned());
                }
                _ => {}
            }
            header = libc::CMSG_NXTHDR(&raw const message, header);
        }
    }
    Ok(packet)
}

/// Restores the frame's original length, and the VLAN tag that the kernel keeps outside of the frame.
fn restore(packet: &mut CapturedPacket, details: &libc::tpacket_auxdata) {
    packet.length = details.tp_len;
    if details.tp_status & libc::TP_STATUS_VLAN_VALID != 0 && packet.data.len() >= VLAN_OFFSET {
        let tag = [details.tp_vlan_tpid.to_be_bytes(), details.tp_vlan_tci.to_be_bytes()].concat();
        packet.length += tag.len() as u32;
        packet.data.splice(VLAN_OFFSET..VLAN_OFFSET, tag);
    }
}
