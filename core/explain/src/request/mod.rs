//! The question that `trunkline explain` answers.

mod url;

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use model::{Family, PortProtocol};
use serde::{Deserialize, Serialize};

pub use self::url::Url;

/// A request to test the path from a source to a destination.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Request {
    /// A container (`NAME`, `NAME.NETWORK`, or a prefix of its ID or its endpoint's), a host's name, `host` for the
    /// host that serves the request, or an IP address. By default, the source is a device on the LAN.
    #[serde(default)]
    pub source: String,
    /// Anything that `source` accepts, or a DNS name, optionally followed by `:PORT` or `:PORT/udp`. An IPv6 address
    /// with a port needs brackets. Without a port, the test uses ICMP echo. For a broadcast or multicast address, the
    /// port is a UDP port, and the path is inspected without a probe. An HTTP or HTTPS URL is accepted too.
    pub destination: String,
    /// The only address family to test. By default, all addresses of the destination are tested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub family: Option<Family>,
    /// Whether to resolve the destination as the source would, even if it is the name of a container or host.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dns: bool,
}

impl Request {
    /// Returns the destination as a URL, if it is one. Without a source, the scheme is optional, as in a browser.
    pub(crate) fn url(&self) -> Result<Option<Url>, Error> {
        let text = self.destination.trim();
        if text.contains("://") {
            return Url::parse(text).map(Some);
        }
        if !self.source.is_empty() || Target::parse(text).is_ok_and(|target| target.port != 0) {
            return Ok(None);
        }
        if !text.contains(['.', ':']) {
            let hint = format!("use a URL such as http://{text}.local, or give both a source and a destination");
            return Err(Error::Invalid(format!("{text:?} is not a URL; hint: {hint}")));
        }
        Url::parse(&format!("http://{text}")).map(Some)
    }
}

/// The protocol of a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    /// A TCP handshake, without data.
    Tcp,
    /// A UDP datagram.
    Udp,
    /// An ICMP or ICMPv6 echo request.
    Icmp,
}

impl Protocol {
    /// Returns the protocol as that of a port, or `None` for ICMP.
    pub(crate) fn with_ports(self) -> Option<PortProtocol> {
        match self {
            Self::Tcp => Some(PortProtocol::Tcp),
            Self::Udp => Some(PortProtocol::Udp),
            Self::Icmp => None,
        }
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Tcp => "TCP",
            Self::Udp => "UDP",
            Self::Icmp => "ICMP",
        })
    }
}

/// Why a request cannot be answered.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The request is malformed or ambiguous.
    #[error("{0}")]
    Invalid(String),
    /// The source does not exist.
    #[error("{0}")]
    NotFound(String),
    /// The source may exist, but a runtime that could have it does not respond.
    #[error("{0}")]
    RuntimeSilent(String),
}

/// A parsed destination.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    /// The name or IP address.
    pub name: String,
    /// The protocol to test.
    pub protocol: Protocol,
    /// The port, or 0 for ICMP.
    pub port: u16,
}

impl Target {
    /// Parses `NAME[:PORT[/tcp|/udp]]`.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if the name, the port or the protocol is malformed.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let invalid = |reason: &str| Error::Invalid(format!("invalid destination {text:?}: {reason}"));
        let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
        let (name, service) = match text.rsplit_once(':') {
            Some((name, service)) if bare.parse::<IpAddr>().is_err() => (name, Some(service)),
            _ => (bare, None),
        };

        let name = match format!("{name}:0").parse::<SocketAddr>() {
            Ok(address) => address.ip().to_string(),
            Err(_) if service.is_none() && name.parse::<IpAddr>().is_ok() => name.to_owned(),
            Err(_) if is_name(name) => name.to_owned(),
            Err(_) => return Err(invalid("expected NAME[:PORT], ADDRESS[:PORT] or [IPV6]:PORT")),
        };

        let Some(service) = service else { return Ok(Self { name, protocol: Protocol::Icmp, port: 0 }) };
        let (port, protocol) = match service.split_once('/') {
            None => (service, Protocol::Tcp),
            Some((port, "tcp")) => (port, Protocol::Tcp),
            Some((port, "udp")) => (port, Protocol::Udp),
            Some(_) => return Err(invalid("the protocol must be tcp or udp")),
        };
        match port.parse() {
            Ok(0) | Err(_) => Err(invalid("the port must be from 1 to 65535")),
            Ok(port) => Ok(Self { name, protocol, port }),
        }
    }
}

fn is_name(text: &str) -> bool {
    (1..=253).contains(&text.len())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | '/'))
}

pub(crate) fn validate(address: IpAddr, family: Option<Family>) -> Result<(), Error> {
    let problem = if address.is_unspecified() {
        "it is not a unicast address".to_owned()
    } else if matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local()) {
        "link-local IPv6 addresses are not supported".to_owned()
    } else if let Some(family) = family
        && family != Family::of(address)
    {
        format!("it is not an {family} address")
    } else {
        return Ok(());
    };
    Err(Error::Invalid(format!("cannot test {address}: {problem}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn destinations_are_parsed() {
        for (text, name, protocol, port) in [
            ("web", "web", Protocol::Icmp, 0),
            ("kube-system/dns:53/udp", "kube-system/dns", Protocol::Udp, 53),
            ("10.0.0.1:80", "10.0.0.1", Protocol::Tcp, 80),
            ("fd00::1:80", "fd00::1:80", Protocol::Icmp, 0),
            ("[fd00::1]", "fd00::1", Protocol::Icmp, 0),
            ("[fd00::1]:443/tcp", "fd00::1", Protocol::Tcp, 443),
        ] {
            assert_eq!(Target::parse(text), Ok(Target { name: name.into(), protocol, port }), "{text}");
        }
    }

    #[test]
    fn malformed_destinations_are_rejected() {
        for text in ["", ":80", "web:", "web:0", "web:65536", "web:80/sctp", "http://web", "a b", "fd00::1:80/udp"] {
            assert!(matches!(Target::parse(text), Err(Error::Invalid(_))), "{text}");
        }
    }
}
