//! Parsers for address settings.

use std::net::{IpAddr, SocketAddr};

use model::LinkName;

/// Default TCP and UDP port for gossip.
pub(crate) const GOSSIP_PORT: u16 = 7946;

/// The `advertise` setting, which selects the address at which other hosts reach this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Advertise {
    /// An explicit IP address.
    Address(IpAddr),
    /// An interface whose first routable address is used, preferring IPv4.
    Link(LinkName),
}

/// The listen address for gossip.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bind {
    /// The IP address to bind.
    pub address: IpAddr,
    /// The port to bind, or `None` for the default of 7946.
    pub port: Option<u16>,
}

/// Parses an interface name or a unicast IP address.
///
/// # Errors
/// Returns a user-facing message if `text` is neither.
pub fn advertise(text: &str) -> Result<Advertise, String> {
    if let Ok(address) = strip_brackets(text).parse::<IpAddr>() {
        return if address.is_unspecified() || address.is_multicast() {
            Err(format!("{address} is not a unicast address; hint: use an IP address or interface of this host"))
        } else {
            Ok(Advertise::Address(address))
        };
    }

    match text.parse() {
        Ok(link) => Ok(Advertise::Link(link)),
        Err(_) => Err(format!("{text:?} is not a valid IP address or interface name")),
    }
}

/// Parses `IP`, `IP:PORT` or `[IPV6]:PORT`.
///
/// # Errors
/// Returns a user-facing message if `text` has any other format.
pub fn bind(text: &str) -> Result<Bind, String> {
    if let Ok(address) = strip_brackets(text).parse::<IpAddr>() {
        return Ok(Bind { address, port: None });
    }

    match text.parse::<SocketAddr>() {
        Ok(address) => Ok(Bind { address: address.ip(), port: Some(address.port()) }),
        Err(_) => Err(format!("{text:?} is not a valid listen address; hint: use IP, IP:PORT or [IPV6]:PORT")),
    }
}

/// Parses `IP:PORT`, or `:PORT` to listen on all addresses.
///
/// # Errors
/// Returns a user-facing message if `text` has any other format.
pub fn listener(text: &str) -> Result<SocketAddr, String> {
    let address = if text.starts_with(':') { format!("[::]{text}") } else { text.to_owned() };
    address.parse().map_err(|_| format!("{text:?} is not a valid listen address; hint: use IP:PORT or [IPV6]:PORT"))
}

/// Removes the square brackets around an IPv6 address, if present.
fn strip_brackets(text: &str) -> &str {
    text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text)
}

/// Returns whether `text` is a host name or IP address with an optional port.
pub fn is_valid_host(text: &str) -> bool {
    if strip_brackets(text).parse::<IpAddr>().is_ok() || text.parse::<SocketAddr>().is_ok() {
        return true;
    }

    match text.rsplit_once(':') {
        Some((name, port)) => is_host_name(name) && is_port(port),
        None => is_host_name(text),
    }
}

fn is_host_name(name: &str) -> bool {
    let has_valid_characters = name.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
    // A name without letters is treated as a malformed IP address.
    let has_letter = name.chars().any(|c| c.is_ascii_alphabetic());
    has_valid_characters && has_letter && name.len() <= 253 && !name.starts_with('-')
}

fn is_port(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit()) && text.parse::<u16>().is_ok_and(|port| port > 0)
}
