//! A DHCPv6 server in memory, for tests.

use std::collections::BTreeMap;
use std::net::Ipv6Addr;

pub use dhcproto::v6::MessageType;
use dhcproto::v6::{DhcpOption, DhcpOptions, IAAddr, IANA, Message, OptionCode, Status, StatusCode};
use dhcproto::{Decodable, Decoder, Encodable};
use model::MacAddr;

use super::{CLIENT_PORT, SERVER_PORT};

const SERVER_MAC: MacAddr = MacAddr([2, 0, 0, 0, 0, 1]);
/// The DUID-LL of [`SERVER_MAC`] (RFC 8415 section 11.4).
const SERVER_DUID: [u8; 10] = [0, 3, 0, 1, 2, 0, 0, 0, 0, 1];
const SERVER_ADDRESS: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

/// An in-memory DHCPv6 server.
#[derive(Debug, Clone)]
pub struct Server {
    /// Addresses to lease, in allocation order. A lease on any other address is revoked.
    pub pool: Vec<Ipv6Addr>,
    /// Active leases, keyed by client DUID.
    pub leases: BTreeMap<Vec<u8>, Ipv6Addr>,
    /// How long a lease lasts, in seconds.
    pub seconds: u32,
    /// The types of all received messages, in order.
    pub received: Vec<MessageType>,
}

impl Server {
    /// Creates a server that leases addresses from `pool`.
    pub fn new(pool: impl IntoIterator<Item = Ipv6Addr>) -> Self {
        Self { pool: pool.into_iter().collect(), leases: BTreeMap::new(), seconds: 3600, received: Vec::new() }
    }

    /// Handles a client frame and returns the reply frame, if any.
    pub fn respond(&mut self, frame: &[u8]) -> Option<Vec<u8>> {
        let payload = packet::udp_payload(frame, SERVER_PORT)?;
        let request = Message::decode(&mut Decoder::new(payload)).ok()?;
        let Some(DhcpOption::ClientId(client)) = request.opts().get(OptionCode::ClientId) else { return None };
        let Some(DhcpOption::IANA(requested)) = request.opts().get(OptionCode::IANA) else { return None };
        self.received.push(request.msg_type());

        if request.msg_type() == MessageType::Release {
            self.leases.remove(client);
            return None;
        }

        let revoked = self.leases.get(client).copied().filter(|address| !self.pool.contains(address));
        if revoked.is_some() {
            self.leases.remove(client);
        }

        let known = self.leases.get(client).copied();
        let (kind, address) = match request.msg_type() {
            MessageType::Solicit => (MessageType::Advertise, known.or_else(|| self.first_free())),
            MessageType::Request => (MessageType::Reply, known.or_else(|| self.first_free())),
            MessageType::Renew | MessageType::Rebind => (MessageType::Reply, known),
            _ => return None,
        };
        if kind == MessageType::Reply
            && let Some(address) = address
        {
            self.leases.insert(client.clone(), address);
        }

        let valid_life = if address.is_some() { self.seconds } else { 0 };
        let opts = DhcpOptions::new();
        let given = match address.or(revoked) {
            Some(addr) => DhcpOption::IAAddr(IAAddr { addr, preferred_life: valid_life, valid_life, opts }),
            None => DhcpOption::StatusCode(StatusCode {
                status: Status::NoBinding,
                msg: "no binding for this client".into(),
            }),
        };
        let association = IANA { id: requested.id, t1: 0, t2: 0, opts: [given].into_iter().collect() };
        let options: DhcpOptions = [
            DhcpOption::ClientId(client.clone()),
            DhcpOption::ServerId(SERVER_DUID.to_vec()),
            DhcpOption::IANA(association),
        ]
        .into_iter()
        .collect();
        let encoded_options = options.to_vec().ok()?;

        let mut message = vec![u8::from(kind)];
        message.extend(request.xid());
        message.extend(encoded_options);

        // Reply to all nodes because no test checks the destination address.
        Some(packet::udp_multicast(SERVER_MAC, SERVER_ADDRESS, ALL_NODES, [SERVER_PORT, CLIENT_PORT], &message))
    }

    fn first_free(&self) -> Option<Ipv6Addr> {
        self.pool.iter().copied().find(|address| !self.leases.values().any(|leased| leased == address))
    }
}
