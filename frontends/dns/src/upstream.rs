//! Selects the upstream servers for a query.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6};
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use model::{ResolvConf, Resolver};
use rustix::net::netdevice::name_to_index;

use crate::config::{PORT, Server};

/// The settings of the host's resolver, with glibc's defaults and limits (resolv.conf(5)).
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct HostResolver {
    servers: Vec<SocketAddr>,
    /// The timeout for one attempt.
    pub(crate) timeout: Duration,
    pub(crate) attempts: u32,
    /// Whether the host uses only TCP (`use-vc`).
    pub(crate) tcp: bool,
}

impl Default for HostResolver {
    fn default() -> Self {
        Self::new(&ResolvConf::default())
    }
}

impl HostResolver {
    /// Reads the current settings. Like glibc, the server checks them for every query, which takes microseconds.
    pub(crate) fn read() -> Self {
        Self::new(&ResolvConf::parse(&std::fs::read(ResolvConf::PATH).unwrap_or_default()))
    }

    fn new(config: &ResolvConf) -> Self {
        let mut servers: Vec<SocketAddr> = config.addresses().filter_map(socket_address).collect();
        if servers.is_empty() {
            servers.push((Ipv4Addr::LOCALHOST, PORT).into());
        }

        Self {
            servers,
            timeout: Duration::from_secs(config.number("timeout").unwrap_or(5).clamp(1, 30).into()),
            attempts: config.number("attempts").unwrap_or(2).clamp(1, 5),
            tcp: config.options.iter().any(|option| option == "use-vc"),
        }
    }
}

/// Resolves the zone ID of a link-local server (RFC 4007 section 11). Returns `None` if its interface does not exist.
fn socket_address((address, zone): (IpAddr, Option<&str>)) -> Option<SocketAddr> {
    let IpAddr::V6(address) = address else { return Some((address, PORT).into()) };
    let Some(zone) = zone else { return Some((address, PORT).into()) };

    let index = name_to_index(UnixDatagram::unbound().ok()?, zone).ok().or_else(|| zone.parse().ok())?;
    Some(SocketAddrV6::new(address, PORT, 0, index).into())
}

/// The upstream servers from the `--server` flag.
pub(crate) struct Upstream(pub(crate) Vec<Server>);

impl Upstream {
    /// Returns whether servers are configured for a domain that contains the lowercase `name`.
    pub(crate) fn has_domain_of(&self, name: &str) -> bool {
        self.0.iter().filter_map(|server| server.domain.as_ref()).any(|domain| domain.contains(name))
    }

    /// Returns the servers for the lowercase `name`, as those that decide whether it exists and those that can only
    /// add an answer. `leases` holds the settings in the client's DHCP leases.
    ///
    /// Servers that are configured for the name's domain come first, then the servers of a lease whose search domains
    /// contain the name. All other names go to the default servers, with the leased ones as a last resort.
    pub(crate) fn servers(&self, name: &str, host: &HostResolver, leases: &[&Resolver]) -> [Vec<SocketAddr>; 2] {
        let domains = self.0.iter().filter_map(|server| server.domain.as_ref()).filter(|domain| domain.contains(name));
        let domain = domains.max_by_key(|domain| domain.as_str().len());
        let configured = self.0.iter().filter(|server| server.domain.as_ref() == domain);
        let configured: Vec<SocketAddr> = configured.map(|server| server.address).collect();
        if domain.is_some() {
            return [configured, Vec::new()];
        }

        let defaults = if configured.is_empty() { host.servers.clone() } else { configured };
        match leases.iter().find(|lease| is_served_by(name, lease)) {
            Some(lease) => [leased_servers(lease), defaults],
            None => {
                let leased = leases.iter().copied().flat_map(leased_servers);
                [defaults.into_iter().chain(leased).collect(), Vec::new()]
            }
        }
    }
}

fn leased_servers(lease: &Resolver) -> Vec<SocketAddr> {
    lease.servers.iter().map(|ip| SocketAddr::new(*ip, PORT)).collect()
}

/// Returns whether `lease` has DNS servers, and a search domain that contains the lowercase `name`.
fn is_served_by(name: &str, lease: &Resolver) -> bool {
    !lease.servers.is_empty() && is_in_search_domains(name, lease)
}

fn is_in_search_domains(name: &str, lease: &Resolver) -> bool {
    lease.search.iter().any(|domain| {
        name.strip_suffix(&domain.to_ascii_lowercase()).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_specific_source_selects_upstream_servers() {
        let configured = ["10.0.0.1", "corp=10.0.0.3", "lab.corp=10.0.0.4"].map(|text| text.parse().unwrap());
        let lease = Resolver { servers: vec![[10, 0, 0, 9].into()], search: vec!["IoT".into(), "corp".into()] };
        let upstream = Upstream(configured.to_vec());
        let host = HostResolver::default();
        for (name, expected) in [
            ("a.com", [&[1, 9][..], &[]]),
            ("patriot", [&[1, 9], &[]]),
            ("nas.iot", [&[9], &[1]]),
            ("corp", [&[3], &[]]),
            ("a.lab.corp", [&[4], &[]]),
        ] {
            let addresses = |last: &[u8]| last.iter().map(|n| SocketAddr::from(([10, 0, 0, *n], 53))).collect();
            assert_eq!(upstream.servers(name, &host, &[&lease]), expected.map::<_, Vec<_>>(addresses), "{name}");
        }
    }
}
