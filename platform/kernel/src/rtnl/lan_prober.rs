//! Detects addresses in use with ARP probes (RFC 5227 section 2.1.1) and neighbor solicitations (RFC 4862 section
//! 5.4.2). Probes have no sender IP address, so they do not change neighbor caches.

use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use model::MacAddr;
use packet::{Frame, Payload, Transport};

use super::lan_socket::PacketSockets;
use crate::{AddressOwner, LanProber, LanSocket};

/// The maximum number of frames read per call. Enough to drain the socket buffer without letting a flood block the
/// caller.
const MAX_FRAMES: usize = 1024;

impl LanProber for PacketSockets {
    fn probe(&self, address: IpAddr) {
        self.send(&packet::probe(self.mac, address));
    }

    fn wait(&self, time: Duration) {
        std::thread::sleep(time);
    }

    fn take_claims(&self) -> Vec<AddressOwner> {
        let mut claims = Vec::new();
        for _ in 0..MAX_FRAMES {
            let Ok(Some(bytes)) = self.receive(Duration::ZERO) else { break };
            let Some(frame) = Frame::parse(&bytes) else { continue };
            // The socket ignores outgoing frames, so this one has come back.
            if frame.source == self.mac {
                self.is_reflected.store(true, Ordering::Relaxed);
            }
            if let Some(claim) = owner(&frame, self.mac).filter(|claim| claim.mac != self.mac) {
                claims.push(claim);
            }
        }
        claims
    }

    fn is_reflected(&self) -> bool {
        self.is_reflected.load(Ordering::Relaxed)
    }
}

/// Returns the address that the frame's sender claims. ARP probes, whose sender address is 0.0.0.0, claim none.
fn owner(frame: &Frame, prober: MacAddr) -> Option<AddressOwner> {
    let for_other_host = frame.destination != prober && !frame.destination.is_multicast();
    match &frame.payload {
        Payload::Arp(arp) if !arp.sender.is_unspecified() => Some(AddressOwner {
            address: arp.sender.into(),
            mac: arp.sender_mac,
            arp_reply: !arp.request,
            for_other_host,
        }),
        Payload::Ip(datagram) => match datagram.transport {
            Transport::NeighborAdvertisement { target, link_address, .. } => {
                let mac = link_address.unwrap_or(frame.source);
                Some(AddressOwner { address: target.into(), mac, arp_reply: false, for_other_host })
            }
            _ => None,
        },
        _ => None,
    }
}
