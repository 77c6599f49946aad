//! Who on a LAN has an address: ARP probes (RFC 5227 section 2.1.1) and neighbour solicitations (RFC 4862
//! section 5.4.2), which have no sender address and so leave nothing in the neighbours' caches.

use super::lan_socket::PacketSockets;
use crate::{AddressOwner, LanProber, LanSocket};
use packet::{Frame, Payload, Transport};
use std::{net::IpAddr, time::Duration};

/// How many frames one call reads: more than a socket's buffer holds, but a flood does not keep the caller.
const FRAMES: usize = 1024;

impl LanProber for PacketSockets {
    fn probe(&self, address: IpAddr) {
        self.send(&packet::probe(self.mac, address));
    }

    fn wait(&self, time: Duration) {
        std::thread::sleep(time);
    }

    fn heard(&self) -> Vec<AddressOwner> {
        let frames = std::iter::from_fn(|| self.receive(Duration::ZERO).ok().flatten()).take(FRAMES);
        frames.filter_map(|frame| owner(&Frame::parse(&frame)?)).filter(|owner| owner.mac != self.mac).collect()
    }
}

/// The address that a frame's sender says he has. Others' probes, whose sender address is 0.0.0.0, say nothing.
fn owner(frame: &Frame) -> Option<AddressOwner> {
    match &frame.payload {
        Payload::Arp(arp) if !arp.sender.is_unspecified() => {
            Some(AddressOwner { address: arp.sender.into(), mac: arp.sender_mac, arp_reply: !arp.request })
        }
        Payload::Ip(datagram) => match datagram.transport {
            Transport::NeighbourAdvertisement { target, link_address, .. } => {
                let mac = link_address.unwrap_or(frame.source);
                Some(AddressOwner { address: target.into(), mac, arp_reply: false })
            }
            _ => None,
        },
        _ => None,
    }
}
