//! An in-memory DHCPv4 server for tests.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use dhcproto::Encodable;
use dhcproto::v4::borrowed::Message;
pub use dhcproto::v4::{DhcpOption, MessageType};
use dhcproto::v4::{DhcpOptions, OptionCode};
use ipnet::Ipv4Net;
use model::MacAddr;

use crate::{CLIENT_PORT, SERVER_PORT};

const SERVER_MAC: MacAddr = MacAddr([2, 0, 0, 0, 0, 1]);

// The header of a reply (RFC 2131 section 2).
const BOOTREPLY: u8 = 2;
const HTYPE_ETHERNET: u8 = 1;
const HLEN_ETHERNET: u8 = 6;
const BROADCAST_FLAG: u16 = 0x8000;
const HEADER_BYTES: usize = 236;

/// An in-memory DHCPv4 server for one subnet.
#[derive(Debug, Clone)]
pub struct Server {
    /// The server's address and prefix length.
    pub address: Ipv4Net,
    /// Addresses to lease, in allocation order.
    pub pool: Vec<Ipv4Addr>,
    /// Active leases, keyed by client identifier.
    pub leases: BTreeMap<Vec<u8>, Ipv4Addr>,
    /// Reserved addresses, keyed by client identifier. Like dnsmasq, the server refuses to extend another address for
    /// such a client, but grants that address if the request names the server.
    pub reservations: BTreeMap<Vec<u8>, Ipv4Addr>,
    /// Addresses that clients have declined.
    pub declined: Vec<Ipv4Addr>,
    /// Addresses that reply to the server's ping. They are not offered to a client that has no lease.
    pub pingable: Vec<Ipv4Addr>,
    /// The host name in the latest message that had one.
    pub hostname: Option<String>,
    /// Additional options to include in replies.
    pub options: Vec<DhcpOption>,
    /// How long a lease lasts, in seconds.
    pub seconds: u32,
    /// Whether to drop requests without replying.
    pub silent: bool,
    /// The types of all received messages, in order.
    pub received: Vec<MessageType>,
}

impl Server {
    /// Creates a server that advertises itself as the router.
    pub fn new(address: Ipv4Net, pool: impl IntoIterator<Item = Ipv4Addr>) -> Self {
        Self {
            address,
            pool: pool.into_iter().collect(),
            leases: BTreeMap::new(),
            reservations: BTreeMap::new(),
            declined: Vec::new(),
            pingable: Vec::new(),
            hostname: None,
            options: vec![DhcpOption::Router(vec![address.addr()])],
            seconds: 3600,
            silent: false,
            received: Vec::new(),
        }
    }

    /// Handles a client frame and returns the reply frame, if any.
    pub fn respond(&mut self, frame: &[u8]) -> Option<Vec<u8>> {
        let payload = packet::udp_payload(frame, SERVER_PORT)?;
        let message = Message::new(payload).ok()?;
        let options = decode_options(&message);
        let Some(DhcpOption::MessageType(kind)) = options.get(&OptionCode::MessageType) else { return None };
        self.received.push(*kind);

        let Some(DhcpOption::ClientIdentifier(client)) = options.get(&OptionCode::ClientIdentifier) else {
            return None;
        };
        let requested = match options.get(&OptionCode::RequestedIpAddress) {
            Some(DhcpOption::RequestedIpAddress(address)) => Some(*address),
            _ => None,
        };
        let chosen = match options.get(&OptionCode::ServerIdentifier) {
            Some(DhcpOption::ServerIdentifier(server)) => Some(*server),
            _ => None,
        };

        if self.silent || chosen.is_some_and(|server| server != self.address.addr()) {
            return None;
        }
        if let Some(DhcpOption::Hostname(hostname)) = options.get(&OptionCode::Hostname) {
            self.hostname = Some(hostname.clone());
        }

        let reserved = self.reservations.get(client).copied();
        match kind {
            MessageType::Discover => {
                let address = reserved.or_else(|| self.choose(client, requested, &self.pingable))?;
                Some(self.reply(&message, MessageType::Offer, address))
            }
            MessageType::Request => {
                let assigned = if reserved.is_some() && (chosen.is_none() || requested == reserved) {
                    reserved
                } else if chosen.is_some() {
                    self.choose(client, requested, &[])
                } else {
                    self.leases.get(client).copied()
                };
                match assigned.filter(|address| requested == Some(*address)) {
                    Some(address) => {
                        self.leases.insert(client.clone(), address);
                        Some(self.reply(&message, MessageType::Ack, address))
                    }
                    None => Some(self.reply(&message, MessageType::Nak, Ipv4Addr::UNSPECIFIED)),
                }
            }
            MessageType::Release => {
                self.leases.remove(client);
                None
            }
            MessageType::Decline => {
                self.leases.remove(client);
                if let Some(address) = requested {
                    self.declined.push(address);
                }
                None
            }
            _ => None,
        }
    }

    /// Selects the client's current address, then its requested address if free, then the first free address.
    fn choose(&self, client: &[u8], requested: Option<Ipv4Addr>, skip: &[Ipv4Addr]) -> Option<Ipv4Addr> {
        if let Some(known) = self.leases.get(client) {
            return Some(*known);
        }

        let used: Vec<Ipv4Addr> = self.declined.iter().chain(skip).chain(self.leases.values()).copied().collect();
        let requested = requested.filter(|address| self.pool.contains(address) && !used.contains(address));
        requested.or_else(|| self.pool.iter().copied().find(|address| !used.contains(address)))
    }

    fn reply(&self, request: &Message<'_>, kind: MessageType, address: Ipv4Addr) -> Vec<u8> {
        let mut options = self.options.clone();
        if kind != MessageType::Nak {
            options
                .extend([DhcpOption::SubnetMask(self.address.netmask()), DhcpOption::AddressLeaseTime(self.seconds)]);
        }
        options.extend([DhcpOption::MessageType(kind), DhcpOption::ServerIdentifier(self.address.addr())]);
        let options: DhcpOptions = options.into_iter().collect();

        let mut message = vec![BOOTREPLY, HTYPE_ETHERNET, HLEN_ETHERNET];
        message.push(0); // hops
        message.extend(request.xid().to_be_bytes());
        message.extend([0; 2]); // secs
        message.extend(BROADCAST_FLAG.to_be_bytes());
        message.extend([0; 4]); // ciaddr
        message.extend(address.octets());
        message.extend([0; 8]); // siaddr and giaddr
        message.extend(request.chaddr());
        message.resize(HEADER_BYTES, 0);
        message.extend(dhcproto::v4::MAGIC);
        message.extend(options.to_vec().unwrap_or_default());

        packet::udp_broadcast(SERVER_MAC, self.address.addr(), [SERVER_PORT, CLIENT_PORT], &message)
    }
}

/// Returns the well-formed options of `message`.
fn decode_options(message: &Message<'_>) -> BTreeMap<OptionCode, DhcpOption> {
    let mut options = BTreeMap::new();
    for encoded in message.opts() {
        let code = encoded.code();
        if let Ok(option) = encoded.into_option() {
            options.insert(code, option);
        }
    }
    options
}
