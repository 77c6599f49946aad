//! Runs the lookups and probes of `explain` on this host, without watching where the packets go.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6, UdpSocket};
use std::time::Duration;

use explain::observation::{Flow, Link, Route};
use explain::query::{Action, Answer, DnsResponse, Outcome, ResolverConfig};
use explain::{Family, Protocol, Request};
use kernel::Namespace;
use model::view::EndpointView;
use probe::path::liveness::{self, DnsStatus};

/// The time to wait for something that may never respond.
pub(super) const SHORT_WAIT: Duration = Duration::from_millis(250);
/// The time to wait for a response that is due. It covers a lost ARP request, which the kernel repeats after a second.
pub(super) const WAIT: Duration = Duration::from_millis(1300);

/// The discard port (RFC 863), at which a machine that ignores pings usually responds with a reset.
const DISCARD_PORT: u16 = 9;

/// The origin of a probe. Each call opens the namespace again, so that a check does not keep it alive.
#[derive(Clone, Copy)]
pub(super) enum Sender<'a> {
    Host,
    Container(&'a EndpointView),
}

impl<'a> Sender<'a> {
    /// Returns the name by which a user passes the sender to `explain`.
    pub(super) fn name(self) -> &'a str {
        match self {
            Self::Host => "host",
            Self::Container(endpoint) => &endpoint.name,
        }
    }

    /// Returns the request that explains the path to `destination`.
    pub(super) fn request(self, destination: impl ToString) -> Request {
        let source = match self {
            Self::Host => "host".into(),
            Self::Container(endpoint) => endpoint.id.to_string(),
        };
        Request { source, destination: destination.to_string(), ..Request::default() }
    }

    pub(super) fn open(self) -> Option<Namespace> {
        match self {
            Self::Host => Namespace::current().ok(),
            Self::Container(endpoint) => Namespace::open(&endpoint.path, Some(endpoint.namespace.inode)).ok(),
        }
    }

    pub(super) fn act(self, action: &Action) -> Option<Answer> {
        probe::path::act(&self.open()?, action).ok()
    }

    pub(super) fn links(self) -> Vec<Link> {
        let Some(namespace) = self.open() else { return Vec::new() };
        liveness::interfaces(&namespace).unwrap_or_default()
    }

    pub(super) fn route(self, to: IpAddr) -> Option<Route> {
        self.route_from(None, to)
    }

    pub(super) fn route_from(self, source: Option<IpAddr>, to: IpAddr) -> Option<Route> {
        let action = Action::Route { flow: Flow { source, ..flow(Protocol::Icmp, (to, 0).into()) }, input: None };
        let Answer::Route(route) = self.act(&action)? else { return None };
        Some(route)
    }

    pub(super) fn default_route(self, family: Family) -> Option<Route> {
        self.route(distant_address(family))
    }

    pub(super) fn router(self, family: Family) -> Option<IpAddr> {
        let Route::Via { gateway, .. } = self.default_route(family)? else { return None };
        gateway
    }

    /// Returns whether the kernel has learned the MAC address of `neighbor`.
    pub(super) fn knows(self, neighbor: IpAddr) -> bool {
        let Some(Answer::Entries(entries)) = self.act(&Action::Neighbors(neighbor)) else { return false };
        entries.iter().any(|entry| entry.mac.is_some())
    }

    /// Returns whether the kernel has asked for the MAC address of `neighbor`, and has no answer.
    pub(super) fn misses(self, neighbor: IpAddr) -> bool {
        let Some(Answer::Entries(entries)) = self.act(&Action::Neighbors(neighbor)) else { return false };
        !entries.is_empty() && entries.iter().all(|entry| entry.mac.is_none())
    }

    /// Returns whether `neighbor` answers ARP or neighbor discovery on the interface `link`.
    pub(super) fn finds(self, link: u32, neighbor: IpAddr, wait: Duration) -> bool {
        let Some(namespace) = self.open() else { return false };
        liveness::neighbor_responds(&namespace, link, neighbor, wait).unwrap_or(false)
    }

    pub(super) fn pings(self, to: IpAddr, wait: Duration) -> bool {
        let action = Action::Probe { flow: flow(Protocol::Icmp, (to, 0).into()), wait_ms: wait.as_millis() as u32 };
        self.act(&action) == Some(Answer::Outcome(Outcome::Completed))
    }

    /// Returns whether `to` responds to a ping, or else to TCP.
    pub(super) fn reaches(self, to: IpAddr) -> bool {
        self.pings(to, WAIT) || self.gets_tcp_response(to)
    }

    /// Works like [`Self::reaches`], but `to` can also be a link-local IPv6 address on the interface `link`. That one
    /// is pinged from `source`, which defaults to the sender's own link-local address.
    pub(super) fn reaches_on(self, link: u32, source: Option<IpAddr>, to: IpAddr) -> bool {
        let scoped = match to {
            IpAddr::V6(address) if address.is_unicast_link_local() => SocketAddrV6::new(address, 0, 0, link),
            _ => return self.reaches(to),
        };
        let flow = Flow { source, ..flow(Protocol::Icmp, scoped.into()) };
        self.act(&Action::Probe { flow, wait_ms: WAIT.as_millis() as u32 }) == Some(Answer::Outcome(Outcome::Completed))
    }

    /// Returns whether the sender cannot even reach itself, which nothing outside its namespace can cause.
    pub(super) fn is_locked_down(self) -> bool {
        let own = IpAddr::V4(Ipv4Addr::LOCALHOST);
        self.route(own) == Some(Route::Local) && !self.pings(own, SHORT_WAIT) && !self.gets_tcp_response(own)
    }

    /// Returns whether the sender's own firewall refuses to send a datagram to the discard port of `to`.
    pub(super) fn is_blocked_from(self, to: IpAddr) -> bool {
        let Some(namespace) = self.open() else { return false };
        let any = if to.is_ipv4() { IpAddr::from([0; 4]) } else { IpAddr::from([0u16; 8]) };
        let sent = namespace.run(|| UdpSocket::bind((any, 0))?.send_to(&[], (to, DISCARD_PORT)));
        sent.is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
    }

    /// Returns whether the sender accepts a connection to its socket `own` that arrives on its LAN interface from
    /// `client`, or `None` if that cannot be simulated. The handshake is not completed, so no program sees it.
    pub(super) fn accepts(self, client: IpAddr, own: SocketAddr) -> Option<bool> {
        let flow = Flow { source: Some(client), ..flow(Protocol::Tcp, own) };
        match self.act(&Action::Simulate { flow, network: None, is_unused: false, wait_ms: WAIT.as_millis() as u32 })? {
            Answer::Outcome(Outcome::Completed) => Some(true),
            Answer::Outcome(Outcome::Refused | Outcome::Silent) => Some(false),
            _ => None,
        }
    }

    /// Returns whether `to` accepts a TCP connection. The handshake is not completed, so no program sees it.
    pub(super) fn connects(self, to: SocketAddr) -> bool {
        self.act(&Action::Sample(vec![flow(Protocol::Tcp, to)])) == Some(Answer::Outcomes(vec![Outcome::Completed]))
    }

    fn gets_tcp_response(self, to: IpAddr) -> bool {
        let Some(namespace) = self.open() else { return false };
        liveness::tcp_responds(&namespace, &flow(Protocol::Tcp, (to, DISCARD_PORT).into()), SHORT_WAIT).unwrap_or(false)
    }

    /// Returns whether `to` answers a ping that is as large as the route allows.
    pub(super) fn pings_full_size(self, to: IpAddr) -> bool {
        let flow = flow(Protocol::Icmp, (to, 0).into());
        let action = Action::Echo { flow, sizes: vec![u16::MAX.into()], wait_ms: WAIT.as_millis() as u32 };
        matches!(self.act(&action), Some(Answer::Echoes { answered, .. }) if !answered.is_empty())
    }

    /// Reads the sender's resolv.conf. A namespace without a process has only the settings of its network.
    pub(super) fn resolver(self) -> ResolverConfig {
        if let Self::Container(endpoint) = self
            && !liveness::has_process(endpoint.namespace.inode)
        {
            return ResolverConfig { servers: endpoint.resolver.servers.clone(), ..ResolverConfig::default() };
        }
        match self.act(&Action::Resolver(String::new())) {
            Some(Answer::Resolver(config)) => config,
            _ => ResolverConfig::default(),
        }
    }

    pub(super) fn resolves(self, server: IpAddr, name: &str, family: Family) -> bool {
        self.look_up(server, name, family).is_some()
    }

    pub(super) fn look_up(self, server: IpAddr, name: &str, family: Family) -> Option<Vec<IpAddr>> {
        let answer = self.act(&Action::Dns { server, name: name.into(), family })?;
        let Answer::Dns(DnsResponse::Addresses(addresses)) = answer else { return None };
        Some(addresses)
    }

    /// Returns whether `server` leaves a query for a public name's IPv6 addresses without any response.
    pub(super) fn loses_aaaa_query(self, server: IpAddr) -> bool {
        let answer = self.act(&Action::Dns { server, name: "example.com.".into(), family: Family::Ipv6 });
        matches!(answer, Some(Answer::Dns(DnsResponse::Silent(_))))
    }

    pub(super) fn uncached_status(self, server: IpAddr, wait: Duration) -> DnsStatus {
        let Some(namespace) = self.open() else { return DnsStatus::Unreachable };
        liveness::uncached_status(&namespace, server, wait).unwrap_or(DnsStatus::Unreachable)
    }

    pub(super) fn dns_responds(self, server: IpAddr) -> bool {
        self.open().is_some_and(|namespace| liveness::dns_responds(&namespace, server, 3 * SHORT_WAIT))
    }

    pub(super) fn dns_status(self, server: IpAddr, wait: Duration) -> DnsStatus {
        let Some(namespace) = self.open() else { return DnsStatus::Unreachable };
        liveness::dns_status(&namespace, server, wait)
    }
}

/// Returns an arbitrary address that only a default route covers (RFC 5737, RFC 3849).
pub(super) fn distant_address(family: Family) -> IpAddr {
    match family {
        Family::Ipv4 => [203, 0, 113, 254].into(),
        Family::Ipv6 => [0x2001, 0xdb8, 0xffff, 0, 0, 0, 0, 1].into(),
    }
}

/// Returns a flow with a random source port from Linux's ephemeral range.
fn flow(protocol: Protocol, destination: SocketAddr) -> Flow {
    let mark = 32_768 + (getrandom::u32().unwrap_or_default() % 28_000) as u16;
    Flow { protocol, source: None, mark, destination }
}
