//! The port of a container's web page, and the labels with which users name it.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::{Error, Labels, PortProtocol, PublishedPorts};

/// The label with the container's port to which its URL leads.
pub const PORT_LABEL: &str = "trunkline.port";

/// The label that says whether that port serves `http` or `https`.
pub const SCHEME_LABEL: &str = "trunkline.scheme";

/// The label with the name in the container's URL.
pub const NAME_LABEL: &str = "trunkline.name";

/// The ports that serve HTTPS although they do not end in 443: those of OpenVPN Access Server, Proxmox Backup Server,
/// Omada, Jellyfin and Frigate.
const OTHER_HTTPS_PORTS: [u16; 5] = [943, 8007, 8043, 8920, 8971];

/// The length of the longest name, in bytes (RFC 1035 section 2.3.4).
pub const MAX_NAME_BYTES: usize = 63;

/// The protocol of a web page.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Scheme {
    /// HTTP.
    Http,
    /// HTTPS.
    Https,
}

impl Scheme {
    /// Returns the protocol that a web server on `port` uses by convention.
    pub fn of_port(port: u16) -> Self {
        if port % 1000 == 443 || OTHER_HTTPS_PORTS.contains(&port) { Self::Https } else { Self::Http }
    }

    /// Returns the port for which a URL needs no number.
    pub fn default_port(self) -> u16 {
        match self {
            Self::Http => 80,
            Self::Https => 443,
        }
    }
}

impl fmt::Display for Scheme {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Http => "http",
            Self::Https => "https",
        })
    }
}

impl FromStr for Scheme {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        match text {
            "http" => Ok(Self::Http),
            "https" => Ok(Self::Https),
            _ => Err(Error::Syntax { what: "scheme", text: text.into(), expected: "expected http or https" }),
        }
    }
}

/// The container's port to which its URL leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct WebPort {
    /// The TCP port on which the container listens.
    pub port: u16,
    /// The protocol that it serves there.
    pub scheme: Scheme,
}

impl WebPort {
    /// Returns the mapping from port 80 or 443.
    pub fn mapping(self) -> PublishedPorts {
        let host = self.scheme.default_port();
        let protocol = PortProtocol::Tcp;
        PublishedPorts { address: None, host, endpoint: self.port, count: 1, protocol, ipv4_wildcard: false }
    }
}

/// The parts of a URL that a user has chosen. Trunkline derives the others.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct UrlSettings {
    /// The name, without `.local`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The port of the web page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// The protocol on that port.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scheme: Option<Scheme>,
}

impl UrlSettings {
    /// Reads a container's labels. Those of its image do not count, because they could claim any name on the LAN.
    ///
    /// # Errors
    /// Fails if one of the values is invalid.
    pub fn of_labels(labels: &BTreeMap<String, String>) -> Result<Self, Error> {
        let own = |key: &str| labels.get(key).filter(|value| !value.starts_with(Labels::FROM_IMAGE));

        let mut settings = Self::default();
        if let Some(text) = own(NAME_LABEL) {
            settings.name = Some(parse_name(NAME_LABEL, text)?);
        }
        if let Some(text) = own(PORT_LABEL) {
            settings.port = Some(parse_port(PORT_LABEL, text)?);
        }
        if let Some(text) = own(SCHEME_LABEL) {
            settings.scheme = Some(text.parse()?);
        }
        Ok(settings)
    }

    /// Takes the missing parts from `other`.
    #[must_use]
    pub fn or(self, other: Self) -> Self {
        Self { name: self.name.or(other.name), port: self.port.or(other.port), scheme: self.scheme.or(other.scheme) }
    }

    /// Returns the web port, if one was chosen.
    pub fn web_port(&self) -> Option<WebPort> {
        let port = self.port?;
        Some(WebPort { port, scheme: self.scheme.unwrap_or(Scheme::of_port(port)) })
    }
}

/// Parses the value of the setting `what` as a port.
pub(crate) fn parse_port(what: &'static str, text: &str) -> Result<u16, Error> {
    match text.parse() {
        Ok(port @ 1..) => Ok(port),
        _ => Err(Error::Syntax { what, text: text.into(), expected: "expected a port number from 1 to 65535" }),
    }
}

/// Parses the value of the setting `what` as a hostname (RFC 1123 section 2.1), which may end in `.local`.
///
/// # Errors
/// Fails unless it is a single label that multicast DNS can publish.
pub fn parse_name(what: &'static str, text: &str) -> Result<String, Error> {
    let is_hostname = |name: &String| {
        name.trim_matches('-') == name && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    let expected = "expected up to 63 letters, digits and hyphens, such as photos";
    crate::mdns::label_of(text).filter(is_hostname).ok_or_else(|| Error::Syntax { what, text: text.into(), expected })
}
