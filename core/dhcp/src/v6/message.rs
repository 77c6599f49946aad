//! Encoding of DHCPv6 client messages and parsing of server replies.

use std::net::Ipv6Addr;

use dhcproto::Encodable;
use dhcproto::v6::{DhcpOption, DhcpOptions, IAAddr, IANA, MessageType, ORO, OptionCode, UnknownOption};
use model::{Lease6, LeaseClient, MacAddr};

use super::{CLIENT_PORT, SERVER_PORT};

/// The `All_DHCP_Relay_Agents_and_Servers` multicast address (RFC 8415 section 7.1).
const ALL_SERVERS: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 1, 2);
/// The start of a DUID-LL: its type, and the hardware type of Ethernet.
const DUID_LL_PREFIX: [u8; 4] = [0, 3, 0, 1];
const STATUS_SUCCESS: u16 = 0;

// The offsets of fields in the `IA_NA` and IA Address options.
const IA_NA_T1: usize = 4;
const IA_NA_OPTIONS: usize = 12;
const IA_ADDRESS_VALID_LIFETIME: usize = 20;

/// A DHCPv6 client message, optionally for a specific server and address.
pub(super) struct ClientMessage<'a> {
    pub(super) kind: MessageType,
    pub(super) xid: [u8; 3],
    /// Time since the first transmission, in hundredths of a second.
    pub(super) elapsed: u16,
    pub(super) server: Option<&'a [u8]>,
    pub(super) address: Option<Ipv6Addr>,
}

impl ClientMessage<'_> {
    /// Encodes the message as an Ethernet frame.
    pub(super) fn frame(&self, client: &LeaseClient) -> Vec<u8> {
        let mut association = IANA { id: association_id(client), t1: 0, t2: 0, opts: DhcpOptions::new() };
        if let Some(addr) = self.address {
            let address = IAAddr { addr, preferred_life: 0, valid_life: 0, opts: DhcpOptions::new() };
            association.opts.insert(DhcpOption::IAAddr(address));
        }

        let mut options = vec![
            DhcpOption::ClientId(client_duid(client)),
            DhcpOption::ElapsedTime(self.elapsed),
            DhcpOption::IANA(association),
        ];
        if let Some(server) = self.server {
            options.push(DhcpOption::ServerId(server.to_vec()));
        }
        if self.kind != MessageType::Release {
            // Clients must request `SOL_MAX_RT` (RFC 8415 section 18.2.1).
            options.push(DhcpOption::ORO(ORO { opts: vec![OptionCode::SolMaxRt] }));
            if let Some(option) = client.hostname.as_deref().and_then(client_fqdn) {
                options.push(option);
            }
        }
        let options: DhcpOptions = options.into_iter().collect();

        let mut message = vec![u8::from(self.kind)];
        message.extend(self.xid);
        // Encoding fails only for oversized options, which are never built here.
        message.extend(options.to_vec().unwrap_or_default());
        packet::udp_multicast(client.mac, link_local(client.mac), ALL_SERVERS, [CLIENT_PORT, SERVER_PORT], &message)
    }
}

/// Builds a Release frame for `lease`. The client does not wait for the reply.
pub fn release(lease: &Lease6, xid: [u8; 3]) -> Vec<u8> {
    let server = Some(&lease.server.0[..]);
    let address = Some(lease.address);
    ClientMessage { kind: MessageType::Release, xid, elapsed: 0, server, address }.frame(&lease.client)
}

/// Returns the client's DUID-LL (RFC 8415 section 11.4), which is derived from its MAC address.
fn client_duid(client: &LeaseClient) -> Vec<u8> {
    [&DUID_LL_PREFIX[..], &client.id.0[..]].concat()
}

/// Returns the identity association ID (IAID), which only needs to be unique per client.
fn association_id(client: &LeaseClient) -> u32 {
    let [_, _, last @ ..] = client.id.0;
    u32::from_be_bytes(last)
}

/// Builds the Client FQDN option for DNS registration. A partial name has no terminating root label (RFC 4704).
fn client_fqdn(name: &str) -> Option<DhcpOption> {
    let label = crate::request::label(name);
    if label.is_empty() {
        return None;
    }

    let flags = 0;
    let data = [&[flags, label.len() as u8], label.as_bytes()].concat();
    Some(DhcpOption::Unknown(UnknownOption::new(OptionCode::ClientFqdn, data)))
}

/// Returns the EUI-64 link-local address that the kernel derives from a MAC address (RFC 4291 appendix A).
fn link_local(MacAddr([a, b, c, d, e, f]): MacAddr) -> Ipv6Addr {
    let pair = |high, low| u16::from_be_bytes([high, low]);
    Ipv6Addr::new(0xfe80, 0, 0, 0, pair(a ^ 2, b), pair(c, 0xff), pair(0xfe, d), pair(e, f))
}

/// The message type of a server reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// The response to a Solicit.
    Advertise,
    /// The response to any client message other than a Solicit.
    Reply,
}

/// A parsed DHCPv6 server message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reply {
    /// The message type.
    pub kind: Kind,
    /// The transaction ID.
    pub xid: [u8; 3],
    /// The client's DUID.
    pub client: Vec<u8>,
    /// The server's DUID.
    pub server: Vec<u8>,
    /// The assigned address and its valid lifetime in seconds.
    pub address: Option<(Ipv6Addr, u32)>,
    /// The addresses with a valid lifetime of zero, which the client must stop using (RFC 8415 section 18.2.10.1).
    pub revoked: Vec<Ipv6Addr>,
    /// The renewal time T1 in seconds. 0 lets the client choose.
    pub renew_after: u32,
    /// The server's status message, if it reported an error.
    pub reason: Option<String>,
}

impl Reply {
    /// Parses an Ethernet frame. Returns `None` if it is not a DHCPv6 server reply.
    pub fn read(frame: &[u8]) -> Option<Self> {
        let message = packet::udp_payload(frame, CLIENT_PORT)?;
        let (&[message_type, xid @ ..], body) = message.split_first_chunk::<4>()?;
        let kind = match MessageType::from(message_type) {
            MessageType::Advertise => Kind::Advertise,
            MessageType::Reply => Kind::Reply,
            _ => return None,
        };

        let mut reply = Self {
            kind,
            xid,
            client: Vec::new(),
            server: Vec::new(),
            address: None,
            revoked: Vec::new(),
            renew_after: 0,
            reason: None,
        };

        // Parse the options manually because dhcproto subtracts from length fields without validating them.
        for (code, value) in options(body) {
            match code {
                OptionCode::ClientId => reply.client = value.to_vec(),
                OptionCode::ServerId => reply.server = value.to_vec(),
                OptionCode::StatusCode => reply.record_status(value),
                OptionCode::IANA => reply.read_association(value),
                _ => {}
            }
        }

        if reply.client.is_empty() || reply.server.is_empty() {
            return None;
        }
        Some(reply)
    }

    /// Parses an `IA_NA` option: IAID, T1, T2 and nested options (RFC 8415 section 21.4).
    fn read_association(&mut self, value: &[u8]) {
        self.renew_after = be32(value, IA_NA_T1).unwrap_or_default();
        let nested = value.get(IA_NA_OPTIONS..).unwrap_or_default();
        for (code, value) in options(nested) {
            match code {
                OptionCode::IAAddr => self.read_address(value),
                OptionCode::StatusCode => self.record_status(value),
                _ => {}
            }
        }
    }

    /// Parses an IA Address option (RFC 8415 section 21.6).
    fn read_address(&mut self, value: &[u8]) {
        let Some(octets) = value.first_chunk::<16>() else { return };
        let address = Ipv6Addr::from(*octets);
        match be32(value, IA_ADDRESS_VALID_LIFETIME) {
            Some(0) => self.revoked.push(address),
            Some(lifetime) => self.address = is_host(address).then_some((address, lifetime)),
            None => {}
        }
    }

    /// Records the message of a Status Code option unless it indicates success (RFC 8415 section 21.13).
    fn record_status(&mut self, value: &[u8]) {
        let Some((code, text)) = value.split_first_chunk::<2>() else { return };
        let code = u16::from_be_bytes(*code);
        if code == STATUS_SUCCESS {
            return;
        }

        let text = String::from_utf8_lossy(text).escape_debug().to_string();
        self.reason = Some(if text.is_empty() { format!("status {code}") } else { text });
    }

    /// Returns whether the reply is for the given client and transaction.
    pub(super) fn matches(&self, client: &LeaseClient, xid: [u8; 3]) -> bool {
        self.xid == xid && self.client == client_duid(client)
    }

    /// Returns whether the reply names both another client and another transaction.
    pub(super) fn is_unrelated(&self, client: &LeaseClient, xid: [u8; 3]) -> bool {
        self.xid != xid && self.client != client_duid(client)
    }
}

/// Iterates over encoded options, stopping at the first truncated one.
pub(crate) fn options(mut bytes: &[u8]) -> impl Iterator<Item = (OptionCode, &[u8])> {
    std::iter::from_fn(move || {
        let (head, rest) = bytes.split_first_chunk::<4>()?;
        let code = u16::from_be_bytes([head[0], head[1]]);
        let length = u16::from_be_bytes([head[2], head[3]]);
        let (value, rest) = rest.split_at_checked(length.into())?;
        bytes = rest;
        Some((OptionCode::from(code), value))
    })
}

fn be32(bytes: &[u8], at: usize) -> Option<u32> {
    bytes.get(at..at + 4)?.try_into().ok().map(u32::from_be_bytes)
}

fn is_host(address: Ipv6Addr) -> bool {
    !(address.is_unspecified() || address.is_loopback() || address.is_multicast() || address.is_unicast_link_local())
}
