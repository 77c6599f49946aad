//! Parsing and validation of DHCPv4 server replies.

use crate::CLIENT_PORT;
use dhcproto::v4::borrowed::Message;
use dhcproto::v4::{DhcpOption, MessageType, OptionCode};
use ipnet::Ipv4Net;
use model::{Lease, LeaseClient, LeaseRoute, MacAddr, Timestamp};
use std::net::Ipv4Addr;

/// The prefix length of the largest private range, 10.0.0.0/8.
const MIN_PREFIX_LENGTH: u8 = 8;

/// The message type of a server reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplyKind {
    /// DHCPOFFER: the server offers an address.
    Offer,
    /// DHCPACK: the server grants the lease.
    Ack,
    /// DHCPNAK: the server rejects the request.
    Nak,
}

/// A parsed server reply. Missing or malformed options are `None` or empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reply {
    /// The message type (option 53).
    pub kind: ReplyKind,
    /// The transaction ID.
    pub xid: u32,
    /// The client's hardware address (`chaddr`).
    pub mac: MacAddr,
    /// The offered address (`yiaddr`).
    pub address: Ipv4Addr,
    /// The server identifier (option 54).
    pub server: Option<Ipv4Addr>,
    /// The subnet mask (option 1).
    pub mask: Option<Ipv4Addr>,
    /// The lease duration in seconds (option 51).
    pub seconds: Option<u32>,
    /// The renewal time T1 in seconds (option 58).
    pub renew_after: Option<u32>,
    /// The first router (option 3).
    pub router: Option<Ipv4Addr>,
    /// Classless static routes (option 121), which override `router`.
    pub routes: Vec<LeaseRoute>,
    /// The interface MTU in bytes (option 26).
    pub mtu: Option<u16>,
    /// DNS servers (option 6).
    pub dns: Vec<Ipv4Addr>,
    /// DNS search domains (option 119, falling back to option 15).
    pub search: Vec<String>,
    /// The server's error message (option 56).
    pub reason: Option<String>,
}

/// The reason that an offered lease was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unusable {
    /// A required option is missing or invalid (see RFC 2131 section 4.3.1).
    #[error("DHCP server {server} offered {address} without a {missing}")]
    Missing {
        /// The server's address, or 0.0.0.0 if unknown.
        server: Ipv4Addr,
        /// The offered address.
        address: Ipv4Addr,
        /// The name of the missing option.
        missing: &'static str,
    },
    /// The offered address is not a valid host address.
    #[error("DHCP server {server} offered {address}, which is not a valid host address in a /{length}")]
    NoHost {
        /// The server's address.
        server: Ipv4Addr,
        /// The offered address.
        address: Ipv4Addr,
        /// The offered prefix length.
        length: u8,
    },
    /// The offered address is outside the network's subnet.
    #[error("DHCP server {server} offered {address}, which is outside the network's subnet {subnet}")]
    OtherSubnet {
        /// The server's address.
        server: Ipv4Addr,
        /// The address with its prefix length.
        address: Ipv4Net,
        /// The network's subnet.
        subnet: Ipv4Net,
    },
    /// The router is the client itself, or has an address that no host can have.
    #[error("DHCP server {server} offered {address} with invalid router {router}")]
    InvalidRouter {
        /// The server's address.
        server: Ipv4Addr,
        /// The offered address with its prefix length.
        address: Ipv4Net,
        /// The router.
        router: Ipv4Addr,
    },
    /// The subnet is larger than any LAN.
    #[error("DHCP server {server} offered {address}, whose subnet is larger than a /{MIN_PREFIX_LENGTH}")]
    SubnetTooLarge {
        /// The server's address.
        server: Ipv4Addr,
        /// The offered address with its prefix length.
        address: Ipv4Net,
    },
    /// The router is not reachable from the offered subnet.
    #[error("DHCP server {server} offered router {router}, which is outside the offered subnet {subnet}")]
    RouterOutside {
        /// The server's address.
        server: Ipv4Addr,
        /// The router.
        router: Ipv4Addr,
        /// The subnet.
        subnet: Ipv4Net,
    },
}

impl Reply {
    /// Parses an Ethernet frame. Returns `None` if it is not a DHCPv4 server reply.
    pub fn read(frame: &[u8]) -> Option<Self> {
        let message = Message::new(packet::udp_payload(frame, CLIENT_PORT)?).ok()?;
        // Check `hlen` first because dhcproto's `chaddr` does not validate it.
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
        // Decode only the options that are needed, because dhcproto does not validate the length of every option.
        for option in message.opts().filter(|option| is_supported(option.code())) {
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

    /// Validates the reply and converts it to a lease that starts at `since`.
    ///
    /// # Errors
    /// Fails if a required option is missing, the address, subnet or router is invalid, or the address is outside
    /// `within`.
    pub fn lease(mut self, client: &LeaseClient, since: Timestamp, within: Option<Ipv4Net>) -> Result<Lease, Unusable> {
        let (server, address) = (self.server.unwrap_or(Ipv4Addr::UNSPECIFIED), self.address);
        let missing = |missing| Unusable::Missing { server, address, missing };
        let mask = self.mask.ok_or_else(|| missing("subnet mask"))?;
        let length = ipnet::ipv4_mask_to_prefix(mask).map_err(|_| missing("subnet mask"))?;
        let seconds = self.seconds.filter(|seconds| *seconds > 0).ok_or_else(|| missing("lease time"))?;
        let offered = Ipv4Net::new(address, length).map_err(|_| missing("subnet mask"))?;
        if self.server.is_none() {
            return Err(missing("server identifier"));
        }
        if !is_host(offered) {
            return Err(Unusable::NoHost { server, address, length });
        }
        if let Some(subnet) = within.filter(|subnet| !subnet.contains(&address)) {
            return Err(Unusable::OtherSubnet { server, address: offered, subnet });
        }
        if length < MIN_PREFIX_LENGTH {
            return Err(Unusable::SubnetTooLarge { server, address: offered });
        }
        // Some servers mark an on-link route by naming the client as its next hop.
        for route in &mut self.routes {
            route.gateway = route.gateway.filter(|gateway| *gateway != address);
        }
        let gateway = self.router.filter(|_| self.routes.is_empty());
        let on_link = |router: &Ipv4Addr| {
            let by_link = |route: &LeaseRoute| route.gateway.is_none() && route.destination.contains(router);
            // A /31 or /32 may use a router outside the subnet. An on-link route also allows this (RFC 3442).
            offered.contains(router) || offered.prefix_len() >= 31 || self.routes.iter().any(by_link)
        };
        let mut next_hops = self.routes.iter().filter_map(|route| route.gateway).chain(gateway);
        if let Some(router) = next_hops.clone().find(|router| !on_link(router)) {
            return Err(Unusable::RouterOutside { server, router, subnet: offered.trunc() });
        }
        let is_router = |router: Ipv4Addr| {
            let length = if offered.contains(&router) { length } else { 32 };
            router != address && Ipv4Net::new(router, length).is_ok_and(is_host)
        };
        if let Some(router) = next_hops.find(|router| !is_router(*router)) {
            return Err(Unusable::InvalidRouter { server, address: offered, router });
        }
        Ok(Lease {
            client: client.clone(),
            address: offered,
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

fn is_supported(code: OptionCode) -> bool {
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

/// Converts a classless static route. A next hop of 0.0.0.0 means on-link (RFC 3442).
fn route((destination, gateway): (Ipv4Net, Ipv4Addr)) -> LeaseRoute {
    let gateway = Some(gateway).filter(|gateway| !gateway.is_unspecified());
    LeaseRoute { destination: destination.trunc(), gateway }
}

/// Returns whether `name` is a domain name that is safe to write to `resolv.conf`.
fn is_domain(name: &str) -> bool {
    let label = |label: &str| (1..=63).contains(&label.len());
    let letters = name.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.'));
    letters && name.len() <= 253 && name.split('.').all(label)
}

/// Returns whether a host can have this IP address in its subnet.
pub fn is_host(address: Ipv4Net) -> bool {
    let offered = address.addr();
    let reserved = address.prefix_len() < 31 && (offered == address.network() || offered == address.broadcast());
    // Also exclude 0.0.0.0/8, multicast and class E addresses (RFC 6890).
    !(reserved || offered.is_loopback() || offered.octets()[0] == 0 || offered.octets()[0] >= 224)
}
