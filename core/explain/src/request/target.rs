//! Parses the destination and the addresses in a request.

use std::net::IpAddr;

use ipnet::IpNet;
use model::Family;

use super::{Error, Protocol};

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
        let forms = "expected NAME[:PORT], ADDRESS[:PORT] or [IPV6]:PORT";
        let (host, service) = split_service(text).ok_or_else(|| invalid(forms))?;
        let name = match parse_address(host).map_err(|reason| invalid(&reason))? {
            Some(address) => address.to_string(),
            None if is_name(host) => host.to_owned(),
            None => return Err(invalid(forms)),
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

/// Splits `HOST[:SERVICE]`. An IPv6 address has a service only if it is in brackets.
fn split_service(text: &str) -> Option<(&str, Option<&str>)> {
    if let Some(rest) = text.strip_prefix('[') {
        let (host, after) = rest.split_once(']')?;
        return if after.is_empty() { Some((host, None)) } else { Some((host, Some(after.strip_prefix(':')?))) };
    }
    match text.split_once(':') {
        Some((host, service)) if !service.contains(':') => Some((host, Some(service))),
        _ => Some((text, None)),
    }
}

/// Parses an IP address, which may have a prefix length as in the listings. Returns `None` if `text` is a name, and
/// the reason if it can only be meant as an address, but is none.
pub(crate) fn parse_address(text: &str) -> Result<Option<IpAddr>, String> {
    let written = text.split('/').next().unwrap_or_default();
    let Ok(address) = written.parse::<IpAddr>() else {
        let is_ipv4 = written.matches('.').count() >= 2 && written.chars().all(|c| c.is_ascii_digit() || c == '.');
        let is_ipv6 = written.matches(':').count() >= 2;
        return if is_ipv4 || is_ipv6 { Err(format!("{written} is not a valid IP address")) } else { Ok(None) };
    };
    if written == text {
        return Ok(Some(address));
    }

    let Ok(prefix) = text.parse::<IpNet>() else {
        return Err(format!("the prefix length must be a number from 0 to {}", IpNet::from(address).max_prefix_len()));
    };
    // Both addresses of a point-to-point link are usable (RFC 3021, RFC 6164).
    if prefix.network() == address && prefix.max_prefix_len() - prefix.prefix_len() > 1 {
        return Err("it is a subnet; hint: use one of its addresses".into());
    }
    Ok(Some(address))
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
            ("10.0.0.1/24", "10.0.0.1", Protocol::Icmp, 0),
            ("10.0.0.1/24:53/udp", "10.0.0.1", Protocol::Udp, 53),
            ("10.0.0.0/31", "10.0.0.0", Protocol::Icmp, 0),
            ("fd00::1/64", "fd00::1", Protocol::Icmp, 0),
            ("[fd00::1/64]:80", "fd00::1", Protocol::Tcp, 80),
            // An ID can consist of digits, and a container's name can be a version.
            ("123456789012", "123456789012", Protocol::Icmp, 0),
            ("1.2", "1.2", Protocol::Icmp, 0),
            ("10.0.0.1.nip.io", "10.0.0.1.nip.io", Protocol::Icmp, 0),
        ] {
            assert_eq!(Target::parse(text), Ok(Target { name: name.into(), protocol, port }), "{text}");
        }
    }

    #[test]
    fn invalid_address_is_not_taken_for_a_name() {
        for (text, reason) in [
            ("10.20.0.300", "10.20.0.300 is not a valid IP address"),
            ("10.20.0.300/24:80", "10.20.0.300 is not a valid IP address"),
            ("10.20.0:80", "10.20.0 is not a valid IP address"),
            ("10.20.0.1.2", "10.20.0.1.2 is not a valid IP address"),
            ("010.20.0.1", "010.20.0.1 is not a valid IP address"),
            ("fd00::g", "fd00::g is not a valid IP address"),
            ("[fd00:::1]:80", "fd00:::1 is not a valid IP address"),
            ("10.20.0.1/33", "from 0 to 32"),
            ("fd00::1/", "from 0 to 128"),
            ("10.20.0.0/24", "it is a subnet"),
        ] {
            let error = Target::parse(text).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn malformed_destinations_are_rejected() {
        for text in ["", ":80", "web:", "web:0", "web:65536", "web:80/sctp", "http://web", "a b", "fd00::1:80/udp"] {
            assert!(matches!(Target::parse(text), Err(Error::Invalid(_))), "{text}");
        }
    }
}
