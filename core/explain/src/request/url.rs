//! The part of a URL that decides where a browser connects.

use std::fmt;

use model::web::Scheme;

use crate::{Error, Protocol, Target};

/// The origin of a web page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Url {
    /// The protocol.
    pub scheme: Scheme,
    /// The name in lowercase, or the IP address.
    pub host: String,
    /// The TCP port.
    pub port: u16,
    /// Whether the URL is for another page than `/`.
    pub(crate) has_path: bool,
}

impl Url {
    /// Returns the URL of the front page of `host`, which is a name in lowercase or an IP address.
    pub fn new(scheme: Scheme, host: impl ToString, port: u16) -> Self {
        Self { scheme, host: host.to_string(), port, has_path: false }
    }

    /// Returns the same socket with HTTPS in place of HTTP, or the reverse.
    #[must_use]
    pub fn with_other_scheme(&self) -> Self {
        Self { scheme: if self.is_https() { Scheme::Http } else { Scheme::Https }, ..self.clone() }
    }

    /// Parses an HTTP or HTTPS URL. Errors do not repeat it, because it can contain a password.
    pub(crate) fn parse(text: &str) -> Result<Self, Error> {
        let (scheme, rest) = text.split_once("://").unwrap_or_default();
        let Ok(scheme) = scheme.to_ascii_lowercase().parse::<Scheme>() else {
            let message = "invalid URL: the scheme must be http or https; hint: for other services, use NAME:PORT";
            return Err(Error::Invalid(message.into()));
        };

        let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        let target = Target::parse(authority.rsplit('@').next().unwrap_or_default())?;
        let port = if target.protocol == Protocol::Icmp { scheme.default_port() } else { target.port };
        Ok(Self { scheme, host: target.name.to_ascii_lowercase(), port, has_path: path.len() > 1 })
    }

    pub(crate) fn target(&self) -> Target {
        Target { name: self.host.clone(), protocol: Protocol::Tcp, port: self.port }
    }

    /// Returns the URL for `port` of `host`, with the scheme that is usual for that port.
    pub(crate) fn of(host: &str, port: u16) -> Self {
        Self::new(Scheme::of_port(port), host, port)
    }

    /// Returns the value of the `Host` header.
    pub(crate) fn authority(&self) -> String {
        let host = if self.host.contains(':') { format!("[{}]", self.host) } else { self.host.clone() };
        if self.port == self.scheme.default_port() { host } else { format!("{host}:{}", self.port) }
    }

    pub(crate) fn is_https(&self) -> bool {
        self.scheme == Scheme::Https
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", self.scheme, self.authority())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_origin_is_kept() {
        for (text, origin, port) in [
            ("HTTP://Jellyfin.local/web/#/a:b@c", "http://jellyfin.local", 80),
            ("https://me:secret@nas.lan?x=1", "https://nas.lan", 443),
            ("https://10.0.0.1:80/udp", "https://10.0.0.1:80", 80),
            ("http://[fd00::1]:8080/", "http://[fd00::1]:8080", 8080),
        ] {
            let url = Url::parse(text).unwrap();
            assert_eq!((url.to_string().as_str(), url.port), (origin, port));
        }
        for text in ["http://", "smb://nas", "http://a:0", "http://a`b", "/login"] {
            assert!(Url::parse(text).is_err(), "{text}");
        }
    }
}
