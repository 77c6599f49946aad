//! Chooses the servers to which a client's query is forwarded. Every runtime's clients follow this one rule.

use std::net::{IpAddr, SocketAddr};

use model::Resolver;
use model::dns::{DnsEndpoint, LocalDnsEndpoint};

use crate::Domain;

/// The standard DNS port (RFC 1035 section 4.2).
pub const PORT: u16 = 53;

/// An upstream server in the DNS server's own configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Server {
    /// The domain to forward to this server, or `None` for a default server.
    pub domain: Option<Domain>,
    /// The server's IP address and port.
    pub address: SocketAddr,
}

/// What the user has chosen for a container with `--dns`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Chosen {
    /// These servers, which may be none.
    Servers(Vec<IpAddr>),
    /// The same for a container on one of Podman's bridges, from which Podman lets it ask the host's own addresses.
    OnBridge(Vec<IpAddr>),
    /// Whatever the runtime's own resolver at this address knows. It applies the flag itself.
    Runtime(IpAddr),
}

/// From where a server is asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Path {
    /// From the host.
    Host,
    /// Only from inside the container, so that its routes and its firewall apply, and a filter sees its address.
    Container,
    /// From the host only if the container's own firewall does not let it send the query.
    ContainerOrHost,
}

/// Everything on which the choice depends.
pub struct Inputs<'a> {
    /// The DNS server's own configuration.
    pub configured: &'a [Server],
    /// The servers in the host's resolv.conf.
    pub of_host: &'a [SocketAddr],
    /// Returns whether the DNS server itself has an address.
    pub is_own_address: &'a dyn Fn(IpAddr) -> bool,
    /// Returns whether the host has an address.
    pub is_hosts_address: &'a dyn Fn(IpAddr) -> bool,
    /// The client's endpoints, with their leases and policies. There are none if the client is unknown.
    pub endpoints: &'a [&'a DnsEndpoint],
    /// The client's `--dns` flags.
    pub chosen: Chosen,
    /// Whether the DNS server has a socket in the client's container.
    pub has_socket: bool,
}

/// The servers for one query.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Choice {
    /// The servers, in the order in which to ask them.
    pub servers: Vec<(SocketAddr, Path)>,
    /// The number of leading servers whose negative responses count. The others can only supply an answer.
    pub trusted: usize,
}

/// Chooses the servers for the lowercase `name`. The first of these that applies is used: the servers of `--dns`, those
/// configured for the name's domain, the lease's for its own search domains, the configured default servers, and the
/// lease's followed by the host's.
pub fn choose(name: &str, inputs: &Inputs<'_>) -> Choice {
    if let Some(choice) = choose_by_flag(inputs) {
        return choice;
    }

    let domains = inputs.configured.iter().filter_map(|server| server.domain.as_ref());
    let domain = domains.filter(|domain| domain.contains(name)).max_by_key(|domain| domain.as_str().len());
    let configured = inputs.configured.iter().filter(|server| server.domain.as_ref() == domain);
    let configured = inputs.permitted(configured.map(|server| (server.address, Path::Host)).collect(), Vec::new());
    if domain.is_some() {
        return configured;
    }

    // A filter such as Pi-hole cannot be its own server, so it gets those that it would have without the setting.
    let is_configured = !configured.servers.is_empty();
    let of_host = inputs.of_host.iter().map(|server| (*server, Path::Host));
    let defaults = if is_configured { configured.servers.clone() } else { of_host.collect() };

    let mut servers = Vec::new();
    let mut last_resort = Vec::new();
    for endpoint in inputs.endpoints {
        let Some(LocalDnsEndpoint { lease, closed_servers, .. }) = &endpoint.local else { continue };
        let mut leased = inputs.inside(&lease.servers, Path::ContainerOrHost);
        // A policy that allows the internet also allows public names, even if it closes the server's LAN.
        for (_, path) in leased.iter_mut().filter(|(server, _)| closed_servers.contains(&server.ip())) {
            *path = Path::Host;
        }
        if is_served_by(name, lease) {
            return inputs.permitted(leased, defaults);
        }

        // If the container is one of the lease's servers, they could forward to each other forever.
        if endpoint.internal || lease.servers.iter().any(|server| inputs.is_client(*server)) {
            last_resort.extend(leased);
        } else {
            servers.extend(leased);
        }
    }
    if is_configured { configured } else { inputs.permitted([servers, defaults, last_resort].concat(), Vec::new()) }
}

/// Returns the servers of `--dns`, or `None` if the flag leaves the choice to the usual rules.
fn choose_by_flag(inputs: &Inputs<'_>) -> Option<Choice> {
    let in_container = |servers: &[IpAddr]| {
        let servers = if inputs.has_socket { inputs.inside(servers, Path::Container) } else { Vec::new() };
        Choice { trusted: servers.len(), servers }
    };
    let chosen = match &inputs.chosen {
        Chosen::Runtime(resolver) => return Some(in_container(&[*resolver])),
        Chosen::Servers(servers) | Chosen::OnBridge(servers) => servers,
    };

    // A resolver in the container may expect the other servers in its resolv.conf, where it finds Trunkline's. It is
    // therefore asked only if there are no others.
    let is_inside = |server: &IpAddr| server.is_loopback() || inputs.is_client(*server);
    if !chosen.is_empty() && chosen.iter().all(is_inside) {
        return Some(in_container(chosen));
    }

    // Trunkline's own server stands for the usual ones, and ends the list.
    let mut servers = Vec::from_iter(chosen.iter().copied().take_while(|server| !(inputs.is_own_address)(*server)));
    servers.retain(|server| !is_inside(server) && !server.is_unspecified());
    if servers.is_empty() {
        return None;
    }

    // The container's route to the host's address may lead to a network on which it cannot reach the host.
    let mut servers = inputs.inside(&servers, Path::Container);
    let is_isolated = inputs.endpoints.iter().flat_map(|endpoint| &endpoint.local).any(|local| local.isolated);
    if is_isolated && matches!(inputs.chosen, Chosen::OnBridge(_)) {
        for (_, path) in servers.iter_mut().filter(|(server, _)| (inputs.is_hosts_address)(server.ip())) {
            *path = Path::Host;
        }
    }
    Some(inputs.permitted(servers, Vec::new()))
}

impl Inputs<'_> {
    /// Gives `servers` the `path` through the container, unless there is no socket for it.
    fn inside(&self, servers: &[IpAddr], path: Path) -> Vec<(SocketAddr, Path)> {
        let path = if self.has_socket { path } else { Path::Host };
        servers.iter().map(|server| (SocketAddr::new(*server, PORT), path)).collect()
    }

    /// Lists those of the `trusted` servers, and then of the `others`, that may get the client's queries.
    fn permitted(&self, trusted: Vec<(SocketAddr, Path)>, others: Vec<(SocketAddr, Path)>) -> Choice {
        let mut choice = Choice::default();
        for server in trusted.iter().chain(&others) {
            if self.may_query(server.0.ip()) && !choice.servers.contains(server) {
                choice.servers.push(*server);
                choice.trusted += usize::from(trusted.contains(server));
            }
        }
        choice
    }

    fn may_query(&self, server: IpAddr) -> bool {
        let allows = |endpoint: &&DnsEndpoint| {
            !endpoint.internal && endpoint.upstreams().is_none_or(|all| all.iter().any(|range| range.contains(&server)))
        };
        // A DNS server in a container may itself use this server, which must not start a loop.
        self.endpoints.is_empty() || (!self.is_client(server) && self.endpoints.iter().any(allows))
    }

    fn is_client(&self, address: IpAddr) -> bool {
        self.endpoints.iter().any(|endpoint| endpoint.addresses.contains(&address))
    }
}

/// Returns whether `lease` has DNS servers, and a search domain that contains the lowercase `name`.
fn is_served_by(name: &str, lease: &Resolver) -> bool {
    let contains_name = |domain: &String| {
        name.strip_suffix(&domain.to_ascii_lowercase()).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    };
    !lease.servers.is_empty() && lease.search.iter().any(contains_name)
}

#[cfg(test)]
mod tests {
    use model::EndpointId;

    use super::*;

    const HOSTS: u8 = 1;
    const HOST: u8 = 10;
    const CLIENT: u8 = 20;
    const TRUNKLINE: u8 = 53;

    fn ip(last: u8) -> IpAddr {
        [10, 0, 0, last].into()
    }

    fn client(leased: &[u8]) -> DnsEndpoint {
        let lease = Resolver { servers: leased.iter().copied().map(ip).collect(), search: vec!["IoT".into()] };
        let remote = DnsEndpoint::new(EndpointId::from_entropy([1; 32]), "app".into(), "lan".into(), vec![ip(CLIENT)]);
        DnsEndpoint { local: Some(LocalDnsEndpoint { lease, ..LocalDnsEndpoint::default() }), ..remote }
    }

    fn describe(name: &str, client: &DnsEndpoint, chosen: &[IpAddr], has_socket: bool) -> String {
        describe_with(&[], name, client, Chosen::Servers(chosen.to_vec()), has_socket)
    }

    /// Lists the last byte and the path of each server, in parentheses if its negative responses do not count.
    fn describe_with(defaults: &[u8], name: &str, client: &DnsEndpoint, chosen: Chosen, has_socket: bool) -> String {
        let server = |domain, last| Server { domain, address: (ip(last), PORT).into() };
        let mut configured = vec![server("corp".parse().ok(), 3), server("lab.corp".parse().ok(), 4)];
        configured.extend(defaults.iter().map(|last| server(None, *last)));
        let inputs = Inputs {
            configured: &configured,
            of_host: &[(ip(HOSTS), PORT).into()],
            is_own_address: &|address| address == ip(TRUNKLINE),
            is_hosts_address: &|address| address == ip(HOST),
            endpoints: &[client],
            chosen,
            has_socket,
        };
        let Choice { servers, trusted } = choose(name, &inputs);
        let words = servers.iter().enumerate().map(|(index, (server, path))| {
            let word = format!("{} {path:?}", server.ip().to_string().trim_start_matches("10.0.0."));
            if index < trusted { word } else { format!("({word})") }
        });
        Vec::from_iter(words).join(", ")
    }

    #[test]
    fn lease_precedes_the_host_except_in_configured_domains() {
        for (name, leased, has_socket, expected) in [
            ("a.com", &[9][..], true, "9 ContainerOrHost, 1 Host"),
            ("a.com", &[9], false, "9 Host, 1 Host"),
            ("a.com", &[HOSTS], true, "1 ContainerOrHost, 1 Host"),
            ("a.com", &[HOSTS], false, "1 Host"),
            ("a.com", &[CLIENT, 9], true, "1 Host, 9 ContainerOrHost"),
            ("patriot", &[9], false, "9 Host, 1 Host"),
            ("nas.iot", &[9], false, "9 Host, (1 Host)"),
            ("nas.iot", &[], true, "1 Host"),
            ("corp", &[9], true, "3 Host"),
            ("a.lab.corp", &[9], true, "4 Host"),
        ] {
            assert_eq!(describe(name, &client(leased), &[], has_socket), expected, "{name} with {leased:?}");
        }
    }

    #[test]
    fn configured_servers_are_the_only_ones_unless_the_client_may_use_none() {
        let mut restricted = client(&[9]);
        restricted.local.as_mut().unwrap().upstreams = Some(vec![ip(9)..=ip(9)]);
        for (defaults, name, client, expected) in [
            (&[5, 6][..], "a.com", client(&[9]), "5 Host, 6 Host"),
            (&[5], "a.com", client(&[]), "5 Host"),
            (&[5], "a.com", client(&[CLIENT, 9]), "5 Host"),
            (&[5], "a.corp", client(&[9]), "3 Host"),
            (&[5], "nas.iot", client(&[9]), "9 ContainerOrHost, (5 Host)"),
            (&[CLIENT, 6], "a.com", client(&[9]), "6 Host"),
            (&[CLIENT], "a.com", client(&[9]), "9 ContainerOrHost, 1 Host"),
            (&[CLIENT], "a.com", client(&[CLIENT]), "1 Host"),
            (&[5], "a.com", restricted, "9 ContainerOrHost"),
            (&[5], "a.com", DnsEndpoint { internal: true, ..client(&[9]) }, ""),
        ] {
            let described = describe_with(defaults, name, &client, Chosen::Servers(Vec::new()), true);
            assert_eq!(described, expected, "{name} with {defaults:?}");
        }
        assert_eq!(describe_with(&[5], "a.com", &client(&[9]), Chosen::Servers(vec![ip(2)]), true), "2 Container");
    }

    #[test]
    fn host_asks_itself_only_for_a_container_on_a_bridge_that_lacks_host_access() {
        let servers = vec![ip(HOST), ip(2)];
        for (chosen, isolated, expected) in [
            (Chosen::OnBridge(servers.clone()), true, "10 Host, 2 Container"),
            (Chosen::OnBridge(servers.clone()), false, "10 Container, 2 Container"),
            (Chosen::Servers(servers), true, "10 Container, 2 Container"),
        ] {
            let mut client = client(&[9]);
            client.local.as_mut().unwrap().isolated = isolated;
            assert_eq!(describe_with(&[], "a.com", &client, chosen, true), expected);
        }
    }

    #[test]
    fn host_asks_the_leased_servers_that_the_container_cannot_reach() {
        let mut client = client(&[8, 9]);
        client.local.as_mut().unwrap().closed_servers = vec![ip(8)];
        assert_eq!(describe("a.com", &client, &[], true), "8 Host, 9 ContainerOrHost, 1 Host");
        assert_eq!(describe("a.com", &client, &[ip(8)], true), "8 Container");
    }

    #[test]
    fn chosen_servers_are_the_only_ones() {
        let loopback = IpAddr::from([127, 0, 0, 1]);
        for (chosen, has_socket, expected) in [
            (&[ip(2), ip(HOSTS)][..], true, "2 Container, 1 Container"),
            (&[ip(2)], false, "2 Host"),
            (&[loopback, ip(CLIENT), ip(2)], true, "2 Container"),
            (&[loopback, ip(CLIENT)], true, "127.0.0.1 Container, 20 Container"),
            (&[loopback], false, ""),
            (&[ip(2), ip(TRUNKLINE), ip(5)], true, "2 Container"),
            (&[ip(TRUNKLINE)], true, "3 Host"),
        ] {
            assert_eq!(describe("a.corp", &client(&[9]), chosen, has_socket), expected, "{chosen:?}");
        }
    }

    #[test]
    fn policies_and_internal_networks_limit_every_kind_of_server() {
        let mut restricted = client(&[8, 9]);
        restricted.local.as_mut().unwrap().upstreams = Some(vec![ip(9)..=ip(9)]);
        assert_eq!(describe("a.com", &restricted, &[], true), "9 ContainerOrHost");

        let internal = DnsEndpoint { internal: true, ..client(&[9]) };
        for client in [restricted, internal] {
            assert_eq!(describe("a.corp", &client, &[], true), "");
            assert_eq!(describe("a.com", &client, &[ip(2)], true), "");
        }
    }
}
