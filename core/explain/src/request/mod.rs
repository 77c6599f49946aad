//! The question that `trunkline explain` answers.

mod target;
mod url;

use std::fmt;

use model::web::Scheme;
use model::{Family, PortProtocol};
use serde::{Deserialize, Serialize};

pub use self::target::Target;
pub(crate) use self::target::{parse_address, validate};
pub use self::url::Url;

/// A request to test the path from a source to a destination.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Request {
    /// A container (`NAME`, `NAME.NETWORK`, or a prefix of its ID or its endpoint's), a host's name, `host` for the
    /// host that serves the request, or an IP address, which may have a prefix length. By default, the source is a
    /// device on the LAN.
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
        if let Ok(Some(address)) = parse_address(text) {
            return Ok(Some(Url::new(Scheme::Http, address, Scheme::Http.default_port())));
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
