//! What a server says, and whether an endpoint can live on it.

use crate::CLIENT;
use dhcproto::v4::borrowed::Message;
use dhcproto::v4::{DhcpOption, MessageType, OptionCode};
use ipnet::Ipv4Net;
use model::{Lease, LeaseClient, LeaseRoute, MacAddr, Timestamp};
use std::net::Ipv4Addr;

/// The prefix length of the largest private range, 10.0.0.0/8.
const MIN_PREFIX_LENGTH: u8 = 8;

/// The kinds of answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplyKind {
    /// An address that may be asked for.
    Offer,
    /// The address is leased.
    Ack,
    /// It is not.
    Nak,
}

/// An answer as it was read; whatever is not in it, or is not as it should be, is missing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reply {
    /// What it says.
    pub kind: ReplyKind,
    /// Which question it answers.
    pub xid: u32,
    /// Whom it is for.
    pub mac: MacAddr,
    /// The address.
    pub address: Ipv4Addr,
    /// Who says so.
    pub server: Option<Ipv4Addr>,
    /// The subnet's mask.
    pub mask: Option<Ipv4Addr>,
    /// The lease's time in seconds.
    pub seconds: Option<u32>,
    /// When it is to be renewed, likewise.
    pub renew_after: Option<u32>,
    /// The first router.
    pub router: Option<Ipv4Addr>,
    /// Routes in place of it.
    pub routes: Vec<LeaseRoute>,
    /// The MTU.
    pub mtu: Option<u16>,
    /// Name servers.
    pub dns: Vec<Ipv4Addr>,
    /// Domains in which names are looked for.
    pub search: Vec<String>,
    /// Why not, in the server's words.
    pub reason: Option<String>,
}

/// Why an address that a server gives is not taken.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unusable {
    /// RFC 2131 section 4.3.1 demands these.
    #[error("DHCP server {server} offered {address} without a {missing}")]
    Missing {
        /// The server, or 0.0.0.0.
        server: Ipv4Addr,
        /// The address.
        address: Ipv4Addr,
        /// What it does not say.
        missing: &'static str,
    },
    /// No station can have such an address.
    #[error("DHCP server {server} offered {address}, which is not a valid host address in a /{length}")]
    NoHost {
        /// The server.
        server: Ipv4Addr,
        /// The address.
        address: Ipv4Addr,
        /// The prefix length that it names.
        length: u8,
    },
    /// The network has another subnet.
    #[error("DHCP server {server} offered {address}, which is outside the network's subnet {subnet}")]
    OtherSubnet {
        /// The server.
        server: Ipv4Addr,
        /// The address with its prefix length.
        address: Ipv4Net,
        /// The network's.
        subnet: Ipv4Net,
    },
    /// The router is the client itself, or has an address that no host can have.
    #[error("DHCP server {server} offered {address} with invalid router {router}")]
    InvalidRouter {
        /// The server.
        server: Ipv4Addr,
        /// The offered address with its prefix length.
        address: Ipv4Net,
        /// The router.
        router: Ipv4Addr,
    },
    /// The subnet is larger than any LAN.
    #[error("DHCP server {server} offered {address}, whose subnet is larger than a /{MIN_PREFIX_LENGTH}")]
    SubnetTooLarge {
        /// The server.
        server: Ipv4Addr,
        /// The offered address with its prefix length.
        address: Ipv4Net,
    },
    /// Nobody could reach the router.
    #[error("DHCP server {server} offered router {router}, which is outside the offered subnet {subnet}")]
    RouterOutside {
        /// The server.
        server: Ipv4Addr,
        /// The router.
        router: Ipv4Addr,
        /// The subnet.
        subnet: Ipv4Net,
    },
}

impl Reply {
    /// Reads a frame. None: it is no answer of a DHCP server.
    pub fn read(frame: &[u8]) -> Option<Self> {
        let message = Message::new(packet::udp_payload(frame, CLIENT)?).ok()?;
        // The length first: the library believes it.
        let mac = (u8::from(message.opcode()) == 2 && message.hlen() == 6).then(|| message.chaddr())?;
        let mut reply = Self {
            kind: ReplyKind::Offer,
            xid: message.xid(),
            mac: MacAddr(mac.try_into().ok()?),
            address: message.yiaddr(),
            server: None,
            mask: None,
            seconds: None,
            renew_after: None,
            router: None,
            routes: Vec::new(),
            mtu: None,
            dns: Vec::new(),
            search: Vec::new(),
            reason: None,
        };
        let (mut kind, mut domain) = (None, None);
        // Only what is asked for is decoded: the library does not expect a wrong length everywhere.
        for option in message.opts().filter(|option| is_wanted(option.code())) {
            match option.into_option() {
                Ok(DhcpOption::MessageType(MessageType::Offer)) => kind = Some(ReplyKind::Offer),
                Ok(DhcpOption::MessageType(MessageType::Ack)) => kind = Some(ReplyKind::Ack),
                Ok(DhcpOption::MessageType(MessageType::Nak)) => kind = Some(ReplyKind::Nak),
                Ok(DhcpOption::ServerIdentifier(server)) => reply.server = Some(server),
                Ok(DhcpOption::SubnetMask(mask)) => reply.mask = Some(mask),
                Ok(DhcpOption::AddressLeaseTime(seconds)) => reply.seconds = Some(seconds),
                Ok(DhcpOption::Renewal(seconds)) => reply.renew_after = Some(seconds),
                Ok(DhcpOption::Router(routers)) => reply.router = routers.first().copied(),
                Ok(DhcpOption::ClasslessStaticRoute(routes)) => reply.routes = routes.into_iter().map(route).collect(),
                Ok(DhcpOption::InterfaceMtu(mtu)) => reply.mtu = Some(mtu),
                Ok(DhcpOption::DomainNameServer(servers)) => reply.dns = servers,
                Ok(DhcpOption::DomainName(name)) => domain = Some(name).filter(|name| is_domain(name)),
                Ok(DhcpOption::DomainSearch(domains)) => {
                    let names = domains.iter().map(|name| name.to_string().trim_end_matches('.').to_owned());
                    reply.search = names.filter(|name| is_domain(name)).collect();
                }
                Ok(DhcpOption::Message(reason)) => reply.reason = Some(reason.escape_debug().to_string()),
                _ => {}
            }
        }
        if reply.search.is_empty() {
            reply.search.extend(domain);
        }
        reply.kind = kind?;
        Some(reply)
    }

    /// The lease that it gives. `within`: the subnet that the address must be in.
    ///
    /// # Errors
    /// An endpoint could not live on it.
    pub fn lease(mut self, client: &LeaseClient, since: Timestamp, within: Option<Ipv4Net>) -> Result<Lease, Unusable> {
        let (server, address) = (self.server.unwrap_or(Ipv4Addr::UNSPECIFIED), self.address);
        let missing = |missing| Unusable::Missing { server, address, missing };
        let mask = self.mask.ok_or_else(|| missing("subnet mask"))?;
        let length = ipnet::ipv4_mask_to_prefix(mask).map_err(|_| missing("subnet mask"))?;
        let seconds = self.seconds.filter(|seconds| *seconds > 0).ok_or_else(|| missing("lease time"))?;
        let own = Ipv4Net::new(address, length).map_err(|_| missing("subnet mask"))?;
        if self.server.is_none() {
            return Err(missing("server identifier"));
        }
        if !is_host(own) {
            return Err(Unusable::NoHost { server, address, length });
        }
        if let Some(subnet) = within.filter(|subnet| !subnet.contains(&address)) {
            return Err(Unusable::OtherSubnet { server, address: own, subnet });
        }
        if length < MIN_PREFIX_LENGTH {
            return Err(Unusable::SubnetTooLarge { server, address: own });
        }
        // Some servers mark an on-link route by naming the client as its next hop.
        for route in &mut self.routes {
            route.gateway = route.gateway.filter(|gateway| *gateway != address);
        }
        let gateway = self.router.filter(|_| self.routes.is_empty());
        let on_link = |router: &Ipv4Addr| {
            let by_link = |route: &LeaseRoute| route.gateway.is_none() && route.destination.contains(router);
            // Where there is no room for a router, it is outside (RFC 3442 has an example).
            own.contains(router) || own.prefix_len() >= 31 || self.routes.iter().any(by_link)
        };
        let mut next_hops = self.routes.iter().filter_map(|route| route.gateway).chain(gateway);
        if let Some(router) = next_hops.clone().find(|router| !on_link(router)) {
            return Err(Unusable::RouterOutside { server, router, subnet: own.trunc() });
        }
        let is_router = |router: Ipv4Addr| {
            let length = if own.contains(&router) { length } else { 32 };
            router != address && Ipv4Net::new(router, length).is_ok_and(is_host)
        };
        if let Some(router) = next_hops.find(|router| !is_router(*router)) {
            return Err(Unusable::InvalidRouter { server, address: own, router });
        }
        Ok(Lease {
            client: client.clone(),
            address: own,
            server,
            since,
            seconds,
            renew_after: self.renew_after.filter(|after| (1..seconds).contains(after)).unwrap_or(seconds / 2),
            gateway,
            routes: self.routes,
            mtu: self.mtu,
            dns: self.dns,
            search: self.search,
        })
    }
}

fn is_wanted(code: OptionCode) -> bool {
    use OptionCode as O;
    matches!(
        code,
        O::MessageType
            | O::ServerIdentifier
            | O::SubnetMask
            | O::AddressLeaseTime
            | O::Renewal
            | O::Router
            | O::ClasslessStaticRoute
            | O::InterfaceMtu
            | O::DomainNameServer
            | O::DomainName
            | O::DomainSearch
            | O::Message
    )
}

/// RFC 3442: the next hop 0.0.0.0 is the link itself.
fn route((destination, gateway): (Ipv4Net, Ipv4Addr)) -> LeaseRoute {
    let gateway = Some(gateway).filter(|gateway| !gateway.is_unspecified());
    LeaseRoute { destination: destination.trunc(), gateway }
}

/// What may stand in a resolver's configuration.
fn is_domain(name: &str) -> bool {
    let label = |label: &str| (1..=63).contains(&label.len());
    let letters = name.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.'));
    letters && name.len() <= 253 && name.split('.').all(label)
}

/// Returns whether a host can have this IP address in its subnet.
pub fn is_host(address: Ipv4Net) -> bool {
    let own = address.addr();
    let outer = address.prefix_len() < 31 && (own == address.network() || own == address.broadcast());
    // 0.0.0.0/8, and classes D and E (RFC 6890).
    !(outer || own.is_loopback() || own.octets()[0] == 0 || own.octets()[0] >= 224)
}
