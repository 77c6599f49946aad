//! Resolves a `.local` name for a simulated machine, which runs neither Avahi nor systemd-resolved.

use std::io;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::time::Duration;

use model::mdns::{GROUP_IPV4, PORT};
use testkit::{Error, Host};

const ATTEMPTS: usize = 30;

/// Asks the LAN for `LABEL.local`, and returns whether that is `address`. If so, programs on `host` can use the name.
pub(super) fn resolve(host: &Host, label: &str, address: &str) -> Result<bool, Error> {
    let Ok(expected) = address.parse() else { return Ok(false) };
    if !host.enter(|| is_answered(label, expected))?.unwrap_or(false) {
        return Ok(false);
    }

    host.configure("hosts", &format!("{address} {label}.local"))?;
    Ok(true)
}

/// Sends one-shot queries (RFC 6762 section 5.1) until one is answered with `expected`.
fn is_answered(label: &str, expected: IpAddr) -> io::Result<bool> {
    let is_ipv6 = false;
    let Some(query) = dns_core::mdns::one_shot_query(label, is_ipv6) else { return Ok(false) };
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.set_read_timeout(Some(Duration::from_millis(500)))?;

    let mut response = [0; 1500];
    for _ in 0..ATTEMPTS {
        socket.send_to(&query, (GROUP_IPV4, PORT))?;
        if let Ok(length) = socket.recv(&mut response)
            && dns_core::answered_addresses(&response[..length]) == [expected]
        {
            return Ok(true);
        }
    }
    Ok(false)
}
