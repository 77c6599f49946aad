//! Sends honest and forged frames through the program, on the loopback interface of a temporary namespace.
//!
//! The program reads fields that are private to the kernel. If it misread them, it would drop or pass everything.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr};

use model::MacAddr;
use plan::Neighbor;
use plan::port_filter::{Attachment, Role, maps};
use plan::shaping::Hook;
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::io::Errno;

use super::{Failure, Program};
use crate::rtnl::{host, links, observe};
use crate::sys::PacketSocket;
use crate::{Namespace, PortFilter};

/// Frames on the loopback interface arrive before `write` returns, unless the machine is overloaded.
const TIMEOUT: Timespec = Timespec { tv_sec: 5, tv_nsec: 0 };

const PORT: u16 = 1;
const SENDER: Neighbor = Neighbor { address: IpAddr::V4(Ipv4Addr::LOCALHOST), mac: MacAddr([2, 0, 0, 0, 0, 1]) };

const TCP: u8 = 6;
const UDP: u8 = 17;
/// The offset of the transport header in each frame.
const TRANSPORT: u16 = 34;
const PAYLOAD_LENGTH: u16 = 600;

/// A frame, which its IP ID identifies.
struct TestFrame {
    description: &'static str,
    protocol: u8,
    /// Where the open checksum starts, and how far after that it is written.
    checksum: Option<(u16, u16)>,
    /// The size of the TCP segments into which the frame is to be split, or 0.
    segment_size: u16,
    is_honest: bool,
}

const fn test_frame(
    description: &'static str,
    protocol: u8,
    checksum: Option<(u16, u16)>,
    is_honest: bool,
) -> TestFrame {
    TestFrame { description, protocol, checksum, segment_size: 0, is_honest }
}

/// The forged frames come first, so they have had their chance when the honest ones arrive.
const TEST_FRAMES: [TestFrame; 5] = [
    test_frame("a checksum on a UDP port", UDP, Some((TRANSPORT, 2)), false),
    test_frame("a checksum after the TCP header", TCP, Some((TRANSPORT + 20, 16)), false),
    test_frame("no offloads", UDP, None, true),
    test_frame("an open UDP checksum", UDP, Some((TRANSPORT, 6)), true),
    TestFrame { segment_size: 100, ..test_frame("TCP segmentation offload", TCP, Some((TRANSPORT, 16)), true) },
];

/// The length of `struct virtio_net_hdr`, and the offset of the IP ID's last byte in a frame that follows it.
const OFFLOAD_HEADER_LENGTH: usize = 10;
const ID_OFFSET: usize = OFFLOAD_HEADER_LENGTH + 19;

impl TestFrame {
    /// Builds the frame, after its `struct virtio_net_hdr`. The IP stack discards it, because its checksum is wrong.
    fn build(&self, id: u8) -> Vec<u8> {
        let (start, offset) = self.checksum.unwrap_or_default();
        let mut bytes = vec![u8::from(self.checksum.is_some()), u8::from(self.segment_size > 0)];
        for field in [TRANSPORT + 20, self.segment_size, start, offset] {
            bytes.extend(field.to_ne_bytes());
        }

        bytes.extend([0; 6]);
        bytes.extend(SENDER.mac.0);
        bytes.extend([0x08, 0, 0x45, 0]);
        bytes.extend((20 + PAYLOAD_LENGTH).to_be_bytes());
        bytes.extend([0, id, 0, 0, 64, self.protocol, 0, 0, 127, 0, 0, 1, 127, 0, 0, 1]);
        // This makes the TCP header 20 bytes long.
        bytes.extend([0x50; PAYLOAD_LENGTH as usize]);
        bytes
    }
}

/// Fails unless `program` passes exactly the honest frames.
pub(super) fn run(program: &Program) -> Result<(), Failure> {
    let _guard = Namespace::enter_new()?;
    let mut netlink = host::open_socket()?;
    let loopback = observe::index(&netlink, "lo").map_err(|error| error.with_op("find lo"))?;
    netlink.request(links::set_up(loopback), 0).map_err(|error| error.with_op("link set lo up"))?;

    let (key, value) = maps::port(PORT, Role::on_host(Some(SENDER.mac)), 0, 0, None);
    program.put(&key, &value)?;
    let (source, value) = maps::source(0, SENDER);
    program.put(&source, &value)?;
    super::attach(&mut netlink, loopback, Hook::Receive, Attachment { program: program.id, port: PORT })?;

    exchange_frames(loopback)?;
    program.delete(&source)?;
    program.delete(&key)?;
    Ok(())
}

fn exchange_frames(loopback: u32) -> Result<(), Failure> {
    let socket = PacketSocket::open()?;
    socket.enable_offloads()?;
    socket.bind(loopback, packet::ethertype::IPV4)?;

    let mut missing = Vec::new();
    for (id, frame) in (0..).zip(&TEST_FRAMES) {
        let sent = rustix::io::write(&socket, &frame.build(id));
        // The kernel itself may refuse a forged frame.
        if frame.is_honest {
            sent?;
            missing.push(usize::from(id));
        }
    }

    while let Some(&awaited) = missing.first() {
        let Some(id) = receive(&socket)? else {
            return Err(
                format!("in its test, the program drops a frame with {}", TEST_FRAMES[awaited].description).into()
            );
        };
        if let Some(TestFrame { description, is_honest: false, .. }) = TEST_FRAMES.get(id) {
            return Err(format!("in its test, the program passes a frame with {description}").into());
        }
        missing.retain(|other| *other != id);
    }
    Ok(())
}

/// Returns the ID of the next frame, or `None` after the timeout.
fn receive(socket: &PacketSocket) -> Result<Option<usize>, Failure> {
    let mut buffer = [0; 64];
    loop {
        match socket.receive(&mut buffer) {
            Ok(frame) => return Ok(frame.bytes.get(ID_OFFSET).copied().map(usize::from)),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => return Err(error.into()),
        }

        match rustix::event::poll(&mut [PollFd::new(socket, PollFlags::IN)], Some(&TIMEOUT)) {
            Ok(0) => return Ok(None),
            Ok(_) | Err(Errno::INTR) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
}
