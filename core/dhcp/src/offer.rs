//! Parsing and validation of DHCPv4 server replies.

use std::net::Ipv4Addr;

use dhcproto::v4::borrowed::Message;
use dhcproto::v4::{MessageType, Opcode, OptionCode};
use ipnet::Ipv4Net;
use model::{Lease, LeaseClient, LeaseRoute, MacAddr, Timestamp};

use crate::options::Options;
use crate::{CLIENT_PORT, Policy};

/// The prefix length of the largest private range, 10.0.0.0/8.
const MIN_PREFIX_LENGTH: u8 = 8;
/// The duration of a lease for which the server gives none, in seconds. udhcpc assumes the same.
const DEFAULT_LEASE_SECONDS: u32 = 3600;
/// The position of the IPv4 source address in an untagged Ethernet frame.
const SOURCE_ADDRESS: std::ops::Range<usize> = 26..30;
/// The length of an Ethernet address, in bytes.
const HLEN_ETHERNET: u8 = 6;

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
    /// The server identifier (option 54), or else the sender's address.
    pub server: Ipv4Addr,
    /// The subnet mask (option 1).
    pub mask: Option<Ipv4Addr>,
    /// The lease duration in seconds (option 51).
    pub seconds: Option<u32>,
    /// The renewal time T1 in seconds (option 58).
    pub renew_after: Option<u32>,
    /// The first router (option 3).
    pub router: Option<Ipv4Addr>,
    /// Classless static routes (option 121, falling back to option 249).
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
    /// The server is not one of the allowed servers.
    #[error("ignored an offer from DHCP server {server}, which is not in the network's dhcp_servers option")]
    ServerNotAllowed {
        /// The server's address.
        server: Ipv4Addr,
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
    /// The router has an address that no host can have.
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
}

impl Reply {
    /// Parses an Ethernet frame. Returns `None` if it is not a DHCPv4 server reply.
    pub fn read(frame: &[u8]) -> Option<Self> {
        let payload = packet::udp_payload(frame, CLIENT_PORT)?;
        let message = Message::new(payload).ok()?;
        let options = Options::read(payload)?;

        // Check `hlen` first because dhcproto's `chaddr` does not validate it.
        if message.opcode() != Opcode::BootReply || message.hlen() != HLEN_ETHERNET {
            return None;
        }

        let [message_type] = options.array(OptionCode::MessageType)?;
        let kind = match MessageType::from(message_type) {
            MessageType::Offer => ReplyKind::Offer,
            MessageType::Ack => ReplyKind::Ack,
            MessageType::Nak => ReplyKind::Nak,
            _ => return None,
        };
        let sender: [u8; 4] = frame.get(SOURCE_ADDRESS)?.try_into().ok()?;
        let mac = message.chaddr().try_into().ok()?;

        Some(Self {
            kind,
            xid: message.xid(),
            mac: MacAddr(mac),
            address: message.yiaddr(),
            server: options.array(OptionCode::ServerIdentifier).unwrap_or(sender).into(),
            mask: options.addresses(OptionCode::SubnetMask).first().copied(),
            seconds: options.array(OptionCode::AddressLeaseTime).map(u32::from_be_bytes),
            renew_after: options.array(OptionCode::Renewal).map(u32::from_be_bytes),
            router: options.addresses(OptionCode::Router).first().copied(),
            routes: options.routes(),
            mtu: options.array(OptionCode::InterfaceMtu).map(u16::from_be_bytes),
            dns: options.addresses(OptionCode::DomainNameServer),
            search: options.search_domains(),
            reason: options.text(OptionCode::Message).map(|reason| reason.escape_debug().to_string()),
        })
    }

    /// Validates the reply and converts it to a lease that starts at `since`. Missing options get defaults.
    ///
    /// # Errors
    /// Fails if the address, subnet or default gateway is invalid, or if `policy` excludes the server or the address.
    pub fn lease(self, client: &LeaseClient, since: Timestamp, policy: &Policy) -> Result<Lease, Unusable> {
        let server = self.server;
        let length = self.prefix_len(policy);
        if !policy.allows_server(server) {
            return Err(Unusable::ServerNotAllowed { server });
        }

        let address = Ipv4Net::new(self.address, length).ok().filter(|address| is_host(*address));
        let address = address.ok_or(Unusable::NoHost { server, address: self.address, length })?;
        if let Some(subnet) = policy.subnets.first()
            && policy.subnet_of(self.address).is_none()
        {
            return Err(Unusable::OtherSubnet { server, address, subnet: *subnet });
        }
        if length < MIN_PREFIX_LENGTH {
            return Err(Unusable::SubnetTooLarge { server, address });
        }

        let mut routes = self.usable_routes(address, policy);
        // A lease has either a plain gateway or a list of routes.
        let gateway = match routes.as_slice() {
            [only] if only.destination.prefix_len() == 0 => only.gateway,
            _ => None,
        };
        if gateway.is_some() {
            routes.clear();
        }

        let seconds = self.seconds.filter(|seconds| *seconds > 0).unwrap_or(DEFAULT_LEASE_SECONDS);
        let lease = Lease {
            client: client.clone(),
            address,
            server,
            since,
            seconds,
            renew_after: self.renew_after.filter(|after| (1..seconds).contains(after)).unwrap_or(seconds / 2),
            gateway,
            routes,
            mtu: self.mtu,
            dns: self.dns,
            search: self.search,
        };

        if let Some(router) = lease.default_gateway()
            && !is_router(address, router)
        {
            return Err(Unusable::InvalidRouter { server, address, router });
        }
        Ok(lease)
    }

    /// Returns the prefix length of the subnet mask, of the network's subnet, or of the address's class (RFC 791).
    fn prefix_len(&self, policy: &Policy) -> u8 {
        if let Some(mask) = self.mask
            && let Ok(length) = ipnet::ipv4_mask_to_prefix(mask)
        {
            return length;
        }
        if let Some(subnet) = policy.subnet_of(self.address) {
            return subnet.prefix_len();
        }

        match self.address.octets() {
            [0..=127, ..] => 8,
            [128..=191, ..] => 16,
            _ => 24,
        }
    }

    /// Returns the routes to install for `address`, including the default route.
    fn usable_routes(&self, address: Ipv4Net, policy: &Policy) -> Vec<LeaseRoute> {
        let is_default = |route: &LeaseRoute| route.destination.prefix_len() == 0;
        let mut routes = self.routes.clone();
        routes.retain(|route| {
            // The kernel adds the route to the subnet itself, and rejects a duplicate.
            let is_valid =
                route.destination != address.trunc() && route.gateway.is_none_or(|gateway| is_router(address, gateway));
            is_default(route) || (is_valid && !policy.ignore_routes)
        });

        // RFC 3442 ignores the router if there are classless routes, but many servers omit the default route from
        // them. NetworkManager makes the same exception.
        if self.router.is_some() && !routes.iter().any(is_default) {
            routes.push(LeaseRoute { destination: Ipv4Net::default(), gateway: self.router });
        }

        // Some servers mark an on-link route by naming the client as its next hop.
        for route in &mut routes {
            if route.gateway == Some(address.addr()) {
                route.gateway = None;
            }
        }
        routes
    }
}

/// Returns whether `router` can be a next hop for `address`. A router outside the subnet is treated as on-link.
fn is_router(address: Ipv4Net, router: Ipv4Addr) -> bool {
    let length = if address.contains(&router) { address.prefix_len() } else { 32 };
    Ipv4Net::new(router, length).is_ok_and(is_host)
}

/// Returns whether a host can have this IP address in its subnet.
pub fn is_host(address: Ipv4Net) -> bool {
    let offered = address.addr();
    let reserved = address.prefix_len() < 31 && (offered == address.network() || offered == address.broadcast());
    // Also exclude 0.0.0.0/8, multicast and class E addresses (RFC 6890).
    !(reserved || offered.is_loopback() || offered.octets()[0] == 0 || offered.octets()[0] >= 224)
}
