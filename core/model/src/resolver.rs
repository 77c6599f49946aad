//! The resolver configuration of containers and of the host (resolv.conf(5)).

use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// Files in which systemd-resolved and NetworkManager list their upstream DNS servers.
const UPSTREAM_PATHS: [&str; 3] =
    ["/run/systemd/resolve/resolv.conf", "/run/NetworkManager/no-stub-resolv.conf", "/run/NetworkManager/resolv.conf"];

/// The DNS settings that a container's networks provide. If `servers` is empty, the container uses the host's servers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Resolver {
    /// DNS servers, in order of preference.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub servers: Vec<IpAddr>,
    /// Search domains, in order of preference.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub search: Vec<String>,
}

impl Resolver {
    /// The search domain for container names. The DNS server never forwards it, so as the first search domain it
    /// keeps wildcard records and unreachable upstream servers from affecting short names.
    pub const SEARCH_DOMAIN: &str = "dns.trunkline";

    /// The search domain of Podman's own bridges, whose names aardvark-dns resolves.
    pub const PODMAN_DOMAIN: &str = "dns.podman";

    /// Returns whether the networks provide no DNS settings.
    pub fn is_empty(&self) -> bool {
        self.servers.is_empty() && self.search.is_empty()
    }

    /// Replaces the servers with those that the user chose. Does nothing if `servers` is empty.
    pub fn with_servers(mut self, servers: &[IpAddr]) -> Self {
        if let Some(first) = servers.first() {
            if self.servers.first() != Some(first) {
                self.search.retain(|domain| domain != Self::SEARCH_DOMAIN);
            }
            self.servers = servers.to_vec();
        }
        self
    }

    /// Completes these settings with the host's.
    ///
    /// Trunkline's DNS server forwards to the host's servers, so its clients also get the host's search domains and
    /// options. Other clients get the host's search domains only if their networks provide none.
    pub fn over(&self, host: &ResolvConf) -> ResolvConf {
        let is_forwarded = self.search.iter().any(|domain| domain == Self::SEARCH_DOMAIN);
        let mut search = self.search.clone();
        if is_forwarded || search.is_empty() {
            search.extend(host.search.iter().filter(|domain| !self.search.contains(domain)).cloned());
        }

        // `rotate` would bypass the first server, and `trust-ad` is safe only with a server on the loopback interface.
        let mut options = if is_forwarded { host.options.clone() } else { Vec::new() };
        options.retain(|option| !matches!(option.as_str(), "rotate" | "trust-ad"));

        ResolvConf { servers: self.servers.iter().map(ToString::to_string).collect(), domain: None, search, options }
    }
}

/// The contents of a resolv.conf file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResolvConf {
    /// The `nameserver` values, unvalidated. An IPv6 address can have a zone ID, as in `fe80::1%eth0`.
    pub servers: Vec<String>,
    /// The last `domain` value.
    pub domain: Option<String>,
    /// The values of the last `search` line.
    pub search: Vec<String>,
    /// The values of all `options` lines.
    pub options: Vec<String>,
}

impl ResolvConf {
    /// The path of the file.
    pub const PATH: &str = "/etc/resolv.conf";

    /// Parses a file, skipping comments and unknown lines.
    pub fn parse(contents: &[u8]) -> Self {
        let mut parsed = Self::default();
        for (key, values) in lines(contents) {
            match key.as_str() {
                "nameserver" => parsed.servers.extend(values.into_iter().take(1)),
                "domain" => parsed.domain = values.into_iter().next(),
                "search" => parsed.search = values,
                "options" => parsed.options.extend(values),
                _ => {}
            }
        }
        parsed
    }

    /// Returns the host's configuration, with the search list that glibc derives from it: the last `search` or
    /// `domain` line, or else the domain of the hostname. `read` returns the contents of a file.
    pub fn of_host<E>(read: impl Fn(&'static str) -> Result<Vec<u8>, E>) -> Self {
        let contents = read(Self::PATH).unwrap_or_default();
        let listed = lines(&contents).filter(|(key, _)| key == "search" || key == "domain").last();

        let mut search = Vec::new();
        if let Some((_, domains)) = listed {
            search = domains;
        } else if let Ok(hostname) = read("/proc/sys/kernel/hostname")
            && let Some((_, domain)) = String::from_utf8_lossy(&hostname).trim().split_once('.')
        {
            search.push(domain.to_owned());
        }
        search.retain(|domain| !domain.trim_matches('.').is_empty());

        Self { domain: None, search, ..Self::parse(&contents) }
    }

    /// Returns the configuration behind a stub resolver such as 127.0.0.53, which containers cannot reach. Returns
    /// `None` if this configuration has a reachable server, or if the stub's upstream servers are unknown.
    pub fn behind_stub<E>(&self, read: impl Fn(&'static str) -> Result<Vec<u8>, E>) -> Option<Self> {
        if self.has_reachable_server() {
            return None;
        }

        for path in UPSTREAM_PATHS {
            let Ok(contents) = read(path) else { continue };
            let upstream = Self::parse(&contents);
            if upstream.has_reachable_server() {
                return Some(upstream);
            }
        }
        None
    }

    fn has_reachable_server(&self) -> bool {
        self.addresses().any(|(server, _)| !server.is_loopback())
    }

    /// Returns the valid server addresses, each with its zone ID.
    pub fn addresses(&self) -> impl Iterator<Item = (IpAddr, Option<&str>)> {
        self.servers.iter().filter_map(|server| parse_server(server))
    }

    /// Returns the value of a numeric option, such as `timeout:2`.
    pub fn number(&self, option: &str) -> Option<u32> {
        let prefix = format!("{option}:");
        let values = self.options.iter().filter_map(|text| text.strip_prefix(&prefix));
        values.rev().find_map(|value| value.parse().ok())
    }
}

/// Parses `ADDRESS[%ZONE]`.
fn parse_server(server: &str) -> Option<(IpAddr, Option<&str>)> {
    let (address, zone) = match server.split_once('%') {
        Some((address, zone)) => (address, Some(zone)),
        None => (server, None),
    };
    let address = address.parse().ok()?;
    Some((address, zone))
}

/// Splits each line into its keyword and values. The file has no defined encoding, so it need not be valid UTF-8.
fn lines(contents: &[u8]) -> impl Iterator<Item = (String, Vec<String>)> {
    contents.split(|byte| *byte == b'\n').filter_map(|line| {
        let line = String::from_utf8_lossy(line);
        let uncommented = line.split(['#', ';']).next()?;
        let mut words = uncommented.split_ascii_whitespace().map(str::to_owned);
        let keyword = words.next()?;
        Some((keyword, words.collect()))
    })
}

impl fmt::Display for ResolvConf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for server in &self.servers {
            writeln!(f, "nameserver {server}")?;
        }
        if let Some(domain) = &self.domain {
            writeln!(f, "domain {domain}")?;
        }
        if !self.search.is_empty() {
            writeln!(f, "search {}", self.search.join(" "))?;
        }
        if !self.options.is_empty() {
            writeln!(f, "options {}", self.options.join(" "))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(text: &str) -> ResolvConf {
        ResolvConf::of_host(|path| Ok::<_, ()>(if path == ResolvConf::PATH { text } else { "h1.site.test\n" }.into()))
    }

    #[test]
    fn host_search_list_follows_glibc() {
        for (text, search) in [
            ("search a b # c\n", "a b"),
            ("search a\ndomain d\n", "d"),
            ("domain d\nsearch a\n", "a"),
            ("search .\n", ""),
            ("; search a\n", "site.test"),
        ] {
            assert_eq!(host(text).search.join(" "), search, "{text:?}");
        }
    }

    #[test]
    fn addresses_keep_zone_ids_and_skip_invalid_servers() {
        let parsed = ResolvConf::parse(b" nameserver\t::1 # r\xe9seau\nnameserver x\nnameserver fe80::1%eth0\n");
        let expected = [("::1".parse().unwrap(), None), ("fe80::1".parse().unwrap(), Some("eth0"))];
        assert_eq!(parsed.addresses().collect::<Vec<_>>(), expected);
    }

    #[test]
    fn network_settings_are_completed_with_those_of_the_host() {
        let host = host("nameserver 127.0.0.53\nsearch home lan\noptions ndots:2 rotate trust-ad\n");
        let own = IpAddr::from([10, 0, 0, 1]);
        let other = IpAddr::from([10, 0, 0, 2]);
        for (search, chosen, expected) in [
            ("dns.trunkline lan", None, "nameserver 10.0.0.1\nsearch dns.trunkline lan home\noptions ndots:2\n"),
            ("dns.trunkline", Some(own), "nameserver 10.0.0.1\nsearch dns.trunkline home lan\noptions ndots:2\n"),
            ("dns.trunkline", Some(other), "nameserver 10.0.0.2\nsearch home lan\n"),
            ("iot", None, "nameserver 10.0.0.1\nsearch iot\n"),
        ] {
            let resolver = Resolver { servers: vec![own], search: search.split(' ').map(Into::into).collect() };
            assert_eq!(resolver.with_servers(chosen.as_slice()).over(&host).to_string(), expected);
        }
    }
}
