//! A DHCPv6 server in memory, for tests.

use super::{CLIENT, SERVER};
pub use dhcproto::v6::MessageType;
use dhcproto::v6::{DhcpOption, DhcpOptions, IAAddr, IANA, Message, OptionCode, Status, StatusCode};
use dhcproto::{Decodable, Decoder, Encodable};
use model::MacAddr;
use std::collections::BTreeMap;
use std::net::Ipv6Addr;

/// A server.
#[derive(Debug, Clone)]
pub struct Server {
    /// What it gives out, in this order.
    pub pool: Vec<Ipv6Addr>,
    /// Its leases by client identifier.
    pub leases: BTreeMap<Vec<u8>, Ipv6Addr>,
    /// How long a lease lasts, in seconds.
    pub seconds: u32,
    /// The kinds of message that it heard.
    pub heard: Vec<MessageType>,
}

impl Server {
    /// A server with this pool.
    pub fn new(pool: impl IntoIterator<Item = Ipv6Addr>) -> Self {
        Self { pool: pool.into_iter().collect(), leases: BTreeMap::new(), seconds: 3600, heard: Vec::new() }
    }

    /// Its answer to a frame, if it has one.
    pub fn answer(&mut self, frame: &[u8]) -> Option<Vec<u8>> {
        let question = Message::decode(&mut Decoder::new(packet::udp_payload(frame, SERVER)?)).ok()?;
        let (Some(DhcpOption::ClientId(client)), Some(DhcpOption::IANA(asked))) =
            (question.opts().get(OptionCode::ClientId), question.opts().get(OptionCode::IANA))
        else {
            return None;
        };
        self.heard.push(question.msg_type());
        let free = |address: &&Ipv6Addr| !self.leases.values().any(|leased| leased == *address);
        let known = self.leases.get(client).copied();
        let (kind, address) = match question.msg_type() {
            MessageType::Solicit => (MessageType::Advertise, known.or_else(|| self.pool.iter().find(free).copied())),
            MessageType::Request => (MessageType::Reply, known.or_else(|| self.pool.iter().find(free).copied())),
            MessageType::Renew | MessageType::Rebind => (MessageType::Reply, known),
            MessageType::Release => {
                self.leases.remove(client);
                return None;
            }
            _ => return None,
        };
        if let Some(address) = address.filter(|_| kind == MessageType::Reply) {
            self.leases.insert(client.clone(), address);
        }
        let (valid_life, opts) = (self.seconds, DhcpOptions::new());
        let given = match address {
            Some(addr) => DhcpOption::IAAddr(IAAddr { addr, preferred_life: valid_life, valid_life, opts }),
            None => DhcpOption::StatusCode(StatusCode {
                status: Status::NoBinding,
                msg: "no binding for this client".into(),
            }),
        };
        let association = IANA { id: asked.id, t1: 0, t2: 0, opts: [given].into_iter().collect() };
        let options: DhcpOptions = [
            DhcpOption::ClientId(client.clone()),
            DhcpOption::ServerId(vec![0, 3, 0, 1, 2, 0, 0, 0, 0, 1]),
            DhcpOption::IANA(association),
        ]
        .into_iter()
        .collect();
        let mut message = vec![u8::from(kind)];
        message.extend(question.xid());
        message.extend(options.to_vec().ok()?);
        let (mac, own) = (MacAddr([2, 0, 0, 0, 0, 1]), Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1));
        // To everybody: no test looks at who hears it.
        let all = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
        Some(packet::udp_multicast(mac, own, all, [SERVER, CLIENT], &message))
    }
}
