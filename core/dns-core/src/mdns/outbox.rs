//! Puts messages into frames.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use model::MacAddr;
use model::dns::{DnsEndpoint, LAN_IPV4};
use model::mdns::{GROUP_IPV4, GROUP_IPV6, PORT};
use packet::UdpFrame;

/// The groups, in the order of the families in [`Sender::addresses`].
pub(super) const GROUPS: [IpAddr; 2] = [IpAddr::V4(GROUP_IPV4), IpAddr::V6(GROUP_IPV6)];

/// The index of each family in [`GROUPS`].
pub(super) const IPV4: usize = 0;
pub(super) const IPV6: usize = 1;

/// Proves to old clients that a packet has passed no router (RFC 6762 section 11).
const HOP_LIMIT: u8 = 255;

/// The number of unicast responses per second, to one address and to all.
const MAX_REPLIES_PER_CLIENT: u32 = 200;
const MAX_REPLIES: u32 = 1000;

/// The container from whose addresses a message is sent. Clients ignore senders outside their subnet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sender {
    /// `None` stands for the address of the DNS server's own interface.
    pub(super) mac: Option<[u8; 6]>,
    /// The IPv4 and the IPv6 address.
    pub(super) addresses: [Option<IpAddr>; 2],
}

impl Sender {
    /// Returns the addresses of a local endpoint.
    pub fn of(endpoint: &DnsEndpoint) -> Self {
        let mac = endpoint.mdns.as_ref().and_then(|mdns| mdns.mac).map(|mac| mac.0);
        let ipv4 = endpoint.addresses.iter().copied().find(IpAddr::is_ipv4);
        let ipv6 = endpoint.addresses.iter().copied().find(IpAddr::is_ipv6);
        Self { mac, addresses: [ipv4, ipv6] }
    }

    /// Returns the addresses from which to answer for a local endpoint. Android asks over IPv6 first, even on a LAN
    /// without a prefix, and waits two seconds for a response.
    pub(super) fn answering_for(endpoint: &DnsEndpoint) -> Self {
        let Self { mac, addresses: [ipv4, ipv6] } = Self::of(endpoint);
        let link_local = endpoint.mdns.as_ref().and_then(|mdns| mdns.link_local);
        Self { mac, addresses: [ipv4, ipv6.or(link_local)] }
    }
}

/// The frames that have yet to be sent.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    /// The MAC address of the DNS server's interface, or `None` while that is down.
    pub(super) link: Option<MacAddr>,
    pub(super) frames: Vec<Vec<u8>>,
    /// The second in which `replies` and `total_replies` were counted.
    second: u64,
    replies: BTreeMap<IpAddr, u32>,
    total_replies: u32,
}

impl Outbox {
    /// Sends `message` to the group of each family in which `sender` has an address.
    pub(super) fn multicast(&mut self, sender: &Sender, message: Option<Vec<u8>>) {
        let Some(message) = message else { return };
        for family in 0..GROUPS.len() {
            self.multicast_in(family, sender, &message);
        }
    }

    pub(super) fn multicast_in(&mut self, family: usize, sender: &Sender, message: &[u8]) {
        let Some(source) = sender.addresses[family] else { return };
        let group = GROUPS[family];
        self.push(sender, source, packet::multicast_mac(group), SocketAddr::new(group, PORT), message);
    }

    /// Counts a unicast response to `client`. Returns `false` if it must not be sent.
    pub(super) fn admit_reply(&mut self, client: IpAddr, now: Duration) -> bool {
        if self.second != now.as_secs() {
            self.second = now.as_secs();
            self.replies.clear();
            self.total_replies = 0;
        }
        if self.total_replies == MAX_REPLIES {
            return false;
        }

        let count = self.replies.entry(client).or_default();
        if *count == MAX_REPLIES_PER_CLIENT {
            return false;
        }
        *count += 1;
        self.total_replies += 1;
        true
    }

    /// Sends `message` to the source of `query`.
    pub(super) fn reply(&mut self, sender: &Sender, query: &UdpFrame<'_>, message: Option<Vec<u8>>) {
        let Some(message) = message else { return };
        let Some(source) = sender.addresses[usize::from(query.source.is_ipv6())] else { return };

        if source.is_ipv4() && source == query.source.ip() {
            // Linux drops IPv4 packets that come from its own address.
            let server = Sender { mac: None, ..*sender };
            self.push(&server, LAN_IPV4.into(), query.source_mac, query.source, &message);
        } else {
            self.push(sender, source, query.source_mac, query.source, &message);
        }
    }

    fn push(&mut self, sender: &Sender, source: IpAddr, to_mac: MacAddr, to: SocketAddr, payload: &[u8]) {
        let Some(link) = self.link else { return };
        let frame = UdpFrame {
            source_mac: sender.mac.map_or(link, MacAddr),
            destination_mac: to_mac,
            source: SocketAddr::new(source, PORT),
            destination: to,
            hop_limit: HOP_LIMIT,
            payload,
        };
        self.frames.push(frame.build());
    }
}
