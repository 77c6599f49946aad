//! Published ports: on the host for an overlay, and on the container's own addresses for macvlan and ipvlan.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::Error;

/// The transport protocol of a published port.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum PortProtocol {
    /// TCP.
    #[default]
    Tcp,
    /// UDP.
    Udp,
    /// SCTP.
    Sctp,
}

/// A range of consecutive published ports. They are on the host for an overlay, and on the container's own addresses
/// for macvlan and ipvlan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct PublishedPorts {
    /// Host IP address to publish on. Defaults to all addresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
    /// First port to which clients connect.
    pub host: u16,
    /// First container port.
    pub endpoint: u16,
    /// Number of ports, at least 1. Both ranges must be within 1 to 65535.
    pub count: u16,
    /// Transport protocol.
    #[serde(default)]
    pub protocol: PortProtocol,
    /// Whether the mapping names `0.0.0.0`, which keeps the internet from reaching a macvlan or ipvlan container.
    // Earlier versions would take that `address` for one of the host's, and close the port on the LAN.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ipv4_wildcard: bool,
}

/// The container's port for each published port that differs from it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PortMap(BTreeMap<(PortProtocol, u16), u16>);

impl PortMap {
    /// Expands `published`, whatever its addresses. The first mapping of a port wins.
    pub fn new(published: &[PublishedPorts]) -> Self {
        let mut targets = BTreeMap::new();
        for ports in published {
            for (host, endpoint) in ports.host_ports().zip(ports.endpoint..=u16::MAX) {
                targets.entry((ports.protocol, host)).or_insert(endpoint);
            }
        }
        targets.retain(|(_, host), endpoint| host != endpoint);
        Self(targets)
    }

    /// Returns whether no port is translated.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the container's port that a connection to `port` reaches.
    pub fn target(&self, protocol: PortProtocol, port: u16) -> u16 {
        self.0.get(&(protocol, port)).copied().unwrap_or(port)
    }

    /// Returns the translated ports of `protocol` in ascending order, each with the container's port.
    pub fn pairs(&self, protocol: PortProtocol) -> impl Iterator<Item = (u16, u16)> {
        self.0.range((protocol, 0)..=(protocol, u16::MAX)).map(|((_, host), endpoint)| (*host, *endpoint))
    }
}

impl PortProtocol {
    /// All protocols.
    pub const ALL: [Self; 3] = [Self::Tcp, Self::Udp, Self::Sctp];

    /// Returns the IANA protocol number.
    pub fn number(self) -> u8 {
        match self {
            Self::Tcp => 6,
            Self::Udp => 17,
            Self::Sctp => 132,
        }
    }
}

impl PublishedPorts {
    /// Maps `count` consecutive ports. Returns `None` if `count` is 0 or either range is not within 1 to 65535.
    ///
    /// An unspecified `address` stands for all addresses.
    pub fn new(address: Option<IpAddr>, host: u16, endpoint: u16, count: u16, protocol: PortProtocol) -> Option<Self> {
        let last_offset = count.checked_sub(1)?;
        let fits = |first: u16| first > 0 && first.checked_add(last_offset).is_some();
        if !fits(host) || !fits(endpoint) {
            return None;
        }

        let ipv4_wildcard = address.is_some_and(|address| address.is_ipv4() && address.is_unspecified());
        let address = address.filter(|address| !address.is_unspecified());
        Some(Self { address, host, endpoint, count, protocol, ipv4_wildcard })
    }

    /// Maps one port as a runtime describes it. An empty `address` stands for all addresses. Returns `None` if
    /// `address` is invalid or a port is 0.
    pub fn single(address: &str, host: u16, endpoint: u16, protocol: PortProtocol) -> Option<Self> {
        let address: Option<IpAddr> = if address.is_empty() { None } else { Some(address.parse().ok()?) };
        Self::new(address, host, endpoint, 1, protocol)
    }

    /// Works like [`Self::single`] for Docker, where a `host` port of 0 stands for a random one.
    ///
    /// A container with its own addresses needs no such mapping, unless it names an `address` to keep the port private.
    pub fn of_docker(address: &str, host: u16, endpoint: u16, protocol: PortProtocol) -> Option<Self> {
        if host != 0 {
            return Self::single(address, host, endpoint, protocol);
        }
        Self::single(address, endpoint, endpoint, protocol).filter(|ports| ports.address.is_some())
    }

    /// Sorts `all`, removes duplicates, and joins consecutive ports into ranges.
    pub fn merged(mut all: Vec<Self>) -> Vec<Self> {
        all.sort_by_key(|ports| (ports.protocol, ports.address, ports.host, ports.endpoint, ports.ipv4_wildcard));
        all.dedup_by_key(|ports| ports.for_both_families());

        let mut merged: Vec<Self> = Vec::new();
        for next in all {
            match merged.last_mut() {
                Some(last) if last.is_continued_by(&next) => last.count += next.count,
                _ => merged.push(next),
            }
        }
        merged
    }

    /// Returns the same mapping without [`Self::ipv4_wildcard`].
    #[must_use]
    pub fn for_both_families(self) -> Self {
        Self { ipv4_wildcard: false, ..self }
    }

    fn is_continued_by(&self, next: &Self) -> bool {
        (self.protocol, self.address, self.ipv4_wildcard) == (next.protocol, next.address, next.ipv4_wildcard)
            && self.host.checked_add(self.count) == Some(next.host)
            && self.endpoint.checked_add(self.count) == Some(next.endpoint)
    }

    /// Returns the range of host ports.
    pub fn host_ports(&self) -> RangeInclusive<u16> {
        self.host..=self.host.saturating_add(self.count.saturating_sub(1))
    }

    /// Returns the range of container ports.
    pub fn endpoint_ports(&self) -> RangeInclusive<u16> {
        self.endpoint..=self.endpoint.saturating_add(self.count.saturating_sub(1))
    }

    /// Splits the range into mappings of one port each.
    pub fn singles(self) -> impl Iterator<Item = Self> {
        self.host_ports().zip(self.endpoint_ports()).map(move |(host, endpoint)| Self {
            host,
            endpoint,
            count: 1,
            ..self
        })
    }

    /// Returns whether both mappings could match the same incoming packet.
    pub fn overlaps(&self, other: &Self) -> bool {
        let addresses_differ = matches!((self.address, other.address), (Some(a), Some(b)) if a != b);
        let own = self.host_ports();
        let others = other.host_ports();
        self.protocol == other.protocol
            && !addresses_differ
            && own.start() <= others.end()
            && others.start() <= own.end()
    }
}

impl fmt::Display for PortProtocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
            Self::Sctp => "sctp",
        })
    }
}

impl FromStr for PortProtocol {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        match text {
            "tcp" => Ok(Self::Tcp),
            "udp" => Ok(Self::Udp),
            "sctp" => Ok(Self::Sctp),
            _ => Err(()),
        }
    }
}

impl fmt::Display for PublishedPorts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.address {
            Some(IpAddr::V4(address)) => write!(f, "{address}:")?,
            Some(IpAddr::V6(address)) => write!(f, "[{address}]:")?,
            None => {}
        }

        write!(
            f,
            "{}:{}/{}",
            format_range(self.host, self.count),
            format_range(self.endpoint, self.count),
            self.protocol
        )
    }
}

impl FromStr for PublishedPorts {
    type Err = Error;

    /// Parses Docker's `[ADDRESS:]HOST:PORT[/PROTOCOL]`, in which both ports may be ranges of the same length.
    fn from_str(text: &str) -> Result<Self, Error> {
        parse_mapping(text).ok_or_else(|| Error::Syntax {
            what: "--publish",
            text: text.to_owned(),
            expected: "expected [ADDRESS:]HOST_PORT:PORT[/tcp|udp|sctp], such as 8080:80 or 192.168.1.5:53:53/udp",
        })
    }
}

fn parse_mapping(text: &str) -> Option<PublishedPorts> {
    let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let (rest, endpoint) = ports.rsplit_once(':')?;
    let (address, host) = match rest.rsplit_once(':') {
        Some((address, host)) => {
            let address = address.strip_prefix('[').and_then(|a| a.strip_suffix(']')).unwrap_or(address);
            let address: IpAddr = address.parse().ok()?;
            (Some(address), host)
        }
        None => (None, rest),
    };

    let (host, count) = parse_range(host)?;
    let (endpoint, endpoint_count) = parse_range(endpoint)?;
    if count != endpoint_count {
        return None;
    }

    let protocol = protocol.parse().ok()?;
    PublishedPorts::new(address, host, endpoint, count, protocol)
}

/// Parses `PORT` or `FIRST-LAST` into the first port and the number of ports.
fn parse_range(text: &str) -> Option<(u16, u16)> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let first: u16 = first.parse().ok()?;
    let last: u16 = last.parse().ok()?;
    let count = last.checked_sub(first)?.checked_add(1)?;
    Some((first, count))
}

fn format_range(first: u16, count: u16) -> String {
    if count <= 1 {
        return first.to_string();
    }
    format!("{first}-{}", first.saturating_add(count - 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_accepts_docker_publish_syntax() {
        for (text, shown) in [
            ("8080:80", "8080:80/tcp"),
            ("0.0.0.0:8080:80/tcp", "8080:80/tcp"),
            ("192.168.1.5:53:53/udp", "192.168.1.5:53:53/udp"),
            ("[fd00::5]:8000-8009:9000-9009/sctp", "[fd00::5]:8000-8009:9000-9009/sctp"),
            ("65535:65535", "65535:65535/tcp"),
        ] {
            let ports: PublishedPorts = text.parse().unwrap();
            assert_eq!(ports.to_string(), shown);
            assert_eq!(shown.parse::<PublishedPorts>().unwrap(), ports.for_both_families());
        }
        for text in ["80", "0:80", "80:0", "8000-8001:80", "8001-8000:81-80", "eth0:80:80", "80:80/icmp", "", ":80"] {
            assert!(text.parse::<PublishedPorts>().is_err(), "{text:?}");
        }
    }

    fn parse_all(text: &str) -> Vec<PublishedPorts> {
        text.split(' ').map(|word| word.parse().unwrap()).collect()
    }

    #[test]
    fn consecutive_ports_are_merged() {
        let all = parse_all("81:91 80:90 80:90 82:93 82:92/udp 127.0.0.1:83:94 65535:1 65534:65535");
        let expected = "80-81:90-91 82:93 65534:65535 65535:1 127.0.0.1:83:94 82:92/udp";
        assert_eq!(PublishedPorts::merged(all), parse_all(expected));
    }

    #[test]
    fn ipv4_wildcard_is_merged_only_with_its_like() {
        let all = parse_all("0.0.0.0:80:80 [::]:80:80 0.0.0.0:81:81 0.0.0.0:82:82 83:83");
        assert_eq!(PublishedPorts::merged(all), parse_all("80:80 0.0.0.0:81-82:81-82 83:83"));
    }

    #[test]
    fn port_map_has_only_the_first_translation_of_each_port() {
        let map = PortMap::new(&parse_all("53:53 53:54 80-81:81-82 81:80 514:5514/udp"));
        assert_eq!(Vec::from_iter(map.pairs(PortProtocol::Tcp)), [(80, 81), (81, 82)]);
        assert_eq!([PortProtocol::Tcp, PortProtocol::Udp].map(|protocol| map.target(protocol, 514)), [514, 5514]);
        assert!(PortMap::new(&parse_all("53:53 53:53/udp")).is_empty());
    }

    #[test]
    fn mappings_overlap_when_port_protocol_and_address_match() {
        let overlap = |a: &str, b: &str| {
            let a: PublishedPorts = a.parse().unwrap();
            let b: PublishedPorts = b.parse().unwrap();
            a.overlaps(&b) && b.overlaps(&a)
        };
        assert!(overlap("80:80", "80:81"));
        assert!(overlap("10.0.0.1:80:80", "80:80"));
        assert!(overlap("1-9:1-9", "9-10:1-2"));
        assert!(!overlap("80:80", "80:80/udp"));
        assert!(!overlap("10.0.0.1:80:80", "10.0.0.2:80:80"));
        assert!(!overlap("1-8:1-8", "9:9"));
    }
}
