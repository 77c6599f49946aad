//! The questions that the reasoning asks a host, and their answers.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use expose::view::{ExposeReport, ExposeRequest};
use model::view::Finding;
use model::{Family, HostId, Installation, MacAddr, Timestamp};
use plan::nft::exposed::ExposedRules;
use plan::routed::TableRoute;
use serde::{Deserialize, Serialize};

use crate::Protocol;
use crate::observation::{Entry, Flow, Route, Space, State, Traced};
use crate::runtime::{Container, Selector, Silence};

/// How much a host knows about the containers of other hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Membership {
    /// It is in no cluster, and knows none of them.
    Standalone,
    /// It follows the cluster's store.
    Connected,
    /// It cannot follow the store, so its records may be out of date.
    Disconnected,
}

/// Access to the cluster's hosts, the clock and randomness.
pub trait Observer {
    /// Runs a query on a host, which may be this one.
    ///
    /// # Errors
    /// Returns the reason if the host does not answer in time.
    fn ask(&self, host: &HostId, query: &Query) -> Result<Answer, String>;

    /// Tests whether `trunkline network update` would set an option of a network, without changing it.
    ///
    /// # Errors
    /// Returns the message with which the command would fail.
    fn try_option(&self, network: &str, key: &str, value: &str) -> Result<(), String>;

    /// Returns whether the records of a host, which may be this one, cover the other hosts.
    fn membership(&self, _host: &HostId) -> Membership {
        Membership::Connected
    }

    /// Returns this host's current findings, including warnings, without sending any probes.
    fn findings(&self) -> Vec<Finding> {
        Vec::new()
    }

    /// Returns whether Docker's daemon is not running on this host, or is not installed.
    fn is_docker_stopped(&self) -> bool {
        false
    }

    /// Returns the listing of `trunkline expose` on this host.
    fn exposed(&self) -> Option<ExposeReport> {
        None
    }

    /// Returns where the exposed addresses of this host lead.
    fn exposed_rules(&self) -> Option<ExposedRules> {
        None
    }

    /// Tests whether `trunkline expose` would accept a request, without changing anything.
    ///
    /// # Errors
    /// Returns the message with which the command would fail.
    fn try_expose(&self, _request: ExposeRequest) -> Result<ExposeReport, String> {
        Err("this host has no container runtimes".into())
    }

    /// Returns how Trunkline is installed on this host.
    fn installation(&self) -> Installation {
        Installation::Systemd
    }

    /// Returns a random number.
    fn random(&self) -> u64;

    /// Returns the current time.
    fn now(&self) -> Timestamp;
}

/// A question for one host. No query changes anything beyond the end of its watch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    /// Starts recording a probe's packets. The watch ends by itself if it is not collected. Answer: `Done`.
    Watch {
        /// A random ID.
        id: u64,
        /// The namespaces to watch.
        spaces: Vec<Space>,
        /// The probe's protocol.
        protocol: Protocol,
        /// The probe's [`Flow::mark`].
        mark: u16,
        /// The packets to trace through the firewall.
        traced: Vec<Traced>,
        /// The broadcast or multicast address for which to report [`State::group`].
        group: Option<IpAddr>,
    },
    /// Ends the watch with this ID. Answer: `States`.
    Collect(u64),
    /// Finds the container that has this address on any of its interfaces. Answer: `Owner`.
    Locate(IpAddr),
    /// Asks Docker and Podman for containers. Answer: `Containers` or `RuntimeSilent`.
    Containers(Selector),
    /// Does something in one namespace.
    In(Space, Action),
}

/// A lookup or a probe in one namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Sends a probe and waits for its response. Answer: `Outcome`.
    Probe {
        /// The probe's addresses.
        flow: Flow,
        /// How long to wait, in milliseconds.
        wait_ms: u32,
    },
    /// Sends a single packet on each flow, and waits for less than a second. TCP handshakes are not completed, so the
    /// service does not see a connection. Answer: `Outcomes`.
    Sample(Vec<Flow>),
    /// Makes the macvlan or ipvlan interface with the destination address receive a probe from the flow's source, and
    /// then waits. Answer: `Outcome`.
    Simulate {
        /// The probe's addresses.
        flow: Flow,
        /// How long to wait, in milliseconds.
        wait_ms: u32,
        /// The name of the interface's network.
        network: Option<String>,
        /// Whether no device has the flow's IPv6 source address, so that its neighbor entry must be simulated too.
        #[serde(default)]
        is_unused: bool,
    },
    /// Sends echo requests that must not be fragmented. Answer: `Echoes`.
    Echo {
        /// The probe's addresses.
        flow: Flow,
        /// The sizes of the IP packets, in bytes. They are capped at the path MTU.
        sizes: Vec<u32>,
        /// How long to wait, in milliseconds.
        wait_ms: u32,
    },
    /// Looks up a route, as `ip route get` does. Answer: `Route`.
    Route {
        /// The packet's addresses.
        flow: Flow,
        /// The index of the interface on which a forwarded packet arrives.
        input: Option<u32>,
    },
    /// Lists the routes that cover an address, in all tables. Answer: `Routes`.
    RoutesTo(IpAddr),
    /// Finds the routing rule that sends a packet to `table`, or that rejects it if that is `None`. Answer: `Rule`.
    Rule {
        /// The packet's addresses.
        flow: Flow,
        /// The table that the route lookup has used.
        table: Option<u32>,
    },
    /// Lists the neighbor entries for an address. Answer: `Entries`.
    Neighbors(IpAddr),
    /// Lists some of the neighbors that the interface with this index has resolved. Answer: `Entries`.
    NeighborsOn(u32),
    /// Lists the forwarding database entries for a MAC address, and the default ones. Answer: `Entries`.
    Fdb(#[serde(with = "crate::observer::any_mac")] MacAddr),
    /// Asks who has each address, with ARP or neighbor discovery. Answer: `Owners`.
    Solicit {
        /// Interface index.
        link: u32,
        /// The addresses to ask for.
        targets: Vec<IpAddr>,
    },
    /// Like `Solicit`, but from an unused MAC address. Answer: `Owners`.
    SolicitFromSpareMac {
        /// Interface index.
        link: u32,
        /// The addresses to ask for.
        targets: Vec<IpAddr>,
    },
    /// Sends the address-less requests of `SolicitFromSpareMac` from the interface's own MAC address. Answer: `Owners`.
    SolicitWithoutAddress {
        /// Interface index.
        link: u32,
        /// The addresses to ask for.
        targets: Vec<IpAddr>,
    },
    /// Tests whether a container's processes are frozen. Answer: `Paused`.
    IsPaused,
    /// Finds the variables that make a container use a proxy for this name or address. Answer: `Variables`.
    Proxies(String),
    /// Reads the resolver's configuration, and looks for this name in the hosts file. Answer: `Resolver`.
    Resolver(String),
    /// Asks for the addresses of `LABEL.local` with multicast DNS. Answer: `Addresses`.
    MulticastDns {
        /// The name of the interface on which to ask.
        interface: String,
        /// The name without `.local`.
        label: String,
    },
    /// Sends a browser's request for `/`, and follows its redirects on the same server. Answer: `Web`.
    Browse {
        /// The server's socket.
        server: SocketAddr,
        /// Whether to use TLS.
        scheme: model::web::Scheme,
        /// The `Host` header.
        host: String,
    },
    /// Looks up a name as the host's own programs do. Answer: `Addresses`.
    SystemLookup(String),
    /// Asks a DNS server for something that it need not forward. Answer: `Responds`.
    DnsLiveness(IpAddr),
    /// Sends one DNS query. Answer: `Dns`.
    Dns {
        /// The server.
        server: IpAddr,
        /// The fully qualified name.
        name: String,
        /// Selects A or AAAA records.
        family: Family,
    },
}

/// The answer to a [`Query`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// The watch has started.
    Done,
    /// The state of each watched namespace that exists.
    States(Vec<(Space, State)>),
    /// The namespace that has the address.
    Owner(Option<Space>),
    /// The matching containers.
    Containers(Vec<Container>),
    /// No container matches, but a runtime that may have one could not be asked.
    RuntimeSilent(Silence),
    /// What became of a probe.
    Outcome(Outcome),
    /// What became of the packet on each flow.
    Outcomes(Vec<Outcome>),
    /// The result of the echo requests.
    Echoes {
        /// The path MTU after any "packet too big" errors, in bytes.
        mtu: u32,
        /// The sizes that got a reply.
        answered: Vec<u32>,
    },
    /// The route.
    Route(Route),
    /// The routes, with one entry for each next hop.
    Routes(Vec<TableRoute>),
    /// The rule's priority, by which `ip rule` lists it.
    Rule(Option<u32>),
    /// The table entries.
    Entries(Vec<Entry>),
    /// The addresses that were answered, each with the MAC address that answered.
    Owners(#[serde(with = "crate::observer::any_mac")] Vec<(IpAddr, MacAddr)>),
    /// Whether the container is paused.
    Paused(bool),
    /// The names of environment variables.
    Variables(Vec<String>),
    /// The resolver's configuration.
    Resolver(ResolverConfig),
    /// The DNS server's response.
    Dns(DnsResponse),
    /// Whether the server responds.
    Responds(bool),
    /// The addresses from all responders.
    Addresses(Vec<IpAddr>),
    /// The web server's response.
    Web(WebResponse),
    /// The query could not be run, for this reason.
    Failed(String),
    /// The query was not sent, because the request has run out of time. No host gives this answer.
    OutOfTime,
}

/// What became of a probe, as the sending socket saw it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The response arrived. For TCP, the peer also acknowledged a segment after the handshake.
    Completed,
    /// The TCP handshake completed, but the next segment was not acknowledged.
    Stalled,
    /// A reset or a "port unreachable" error arrived.
    Refused,
    /// Nothing arrived.
    Silent,
    /// Nothing was sent, because another socket has the source port.
    PortInUse,
    /// Nothing was sent, because an application would not get an ephemeral port either.
    NoFreePort,
    /// The socket reported this error.
    Error(String),
}

/// How a server responds to [`Action::Browse`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WebResponse {
    /// With an HTTP response.
    Http {
        /// The status code.
        status: u16,
        /// The `Location` header.
        location: Option<String>,
    },
    /// With redirects that do not end.
    RedirectLoop,
    /// With TLS, but its handshake fails for this reason.
    HandshakeFailed(String),
    /// With TLS, but with none of the probe's cipher suites. Browsers also have older ones.
    NoCommonCipher,
    /// In another protocol.
    Other,
    /// By closing the connection.
    Closed,
    /// Not in time.
    Silent,
}

/// How a namespace's processes resolve names.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ResolverConfig {
    /// The name's addresses in the hosts file.
    pub hosts: Vec<IpAddr>,
    /// The DNS servers.
    pub servers: Vec<IpAddr>,
    /// The servers behind a host's systemd-resolved, if `servers` has only its stub.
    pub behind_stub: Vec<IpAddr>,
    /// The search domains.
    pub search: Vec<String>,
    /// The number of dots from which a name is first tried as it is.
    pub ndots: usize,
    /// The servers behind Docker's embedded resolver, each with whether Docker queries it from the host's namespace.
    /// For a Podman container, these are the servers that the user has chosen.
    pub forwarders: Vec<(IpAddr, bool)>,
    /// Whether the user chose the `forwarders`. Otherwise, Trunkline's DNS server forwards in place of Docker.
    pub has_own_forwarders: bool,
}

impl ResolverConfig {
    /// Returns the problem and the hint if Docker forwards the queries of the container `name` only to servers that it
    /// chose when the container started, and that are not among the host's `current` ones.
    pub fn outdated_forwarders(&self, name: &str, current: &[IpAddr]) -> Option<(String, String)> {
        let (first, _) = self.forwarders.first()?;
        if self.has_own_forwarders || self.forwarders.iter().any(|(server, _)| current.contains(server)) {
            return None;
        }

        let restart = format!("run `docker restart {name}`");
        Some(if current.is_empty() {
            let problem = format!("{name} cannot resolve public names, because its host has no DNS server");
            (problem, format!("add one to /etc/resolv.conf on the host, and then {restart}"))
        } else {
            let problem = format!(
                "Docker still forwards the DNS queries of {name} to {first}, which it chose when the container \
                 started, and which the host does not use"
            );
            (problem, restart)
        })
    }
}

/// The result of a DNS query.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DnsResponse {
    /// The name exists and has these addresses, possibly none.
    Addresses(Vec<IpAddr>),
    /// The name does not exist.
    NoSuchName,
    /// The server responded with this error code.
    Rejected(String),
    /// The server did not respond, for this reason.
    Silent(String),
}

impl fmt::Display for DnsResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Addresses(addresses) => match addresses.first() {
                Some(address) => address.fmt(f),
                None => f.write_str("no address"),
            },
            Self::NoSuchName => f.write_str("NXDOMAIN"),
            Self::Rejected(reason) | Self::Silent(reason) => f.write_str(reason),
        }
    }
}
