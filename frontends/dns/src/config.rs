//! Configuration of the DNS server.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use dns_core::Domain;
use dns_core::upstream::{PORT, Server};

/// The flags of `trunkline dns`.
#[derive(Debug, Clone, clap::Args)]
pub struct Flags {
    /// DNS domain for container names, as in `CONTAINER.NETWORK.DOMAIN`
    #[arg(
        long,
        env = "TRUNKLINE_DNS_DOMAIN",
        hide_env_values = true,
        value_name = "DOMAIN",
        default_value = "internal"
    )]
    pub domain: Domain,
    /// Upstream DNS servers, separated by commas. Prefix a server with `DOMAIN=` to use it only for that domain
    /// [default: the servers in the container's DHCP lease, and then those in `/etc/resolv.conf`]
    #[arg(
        long,
        env = "TRUNKLINE_DNS_SERVER",
        hide_env_values = true,
        value_name = "[DOMAIN=]IP[:PORT]",
        value_delimiter = ',',
        value_parser = parse_server
    )]
    pub server: Vec<Server>,
    /// Directory for cached DNS records, which let the server start while the daemon is down
    #[arg(
        long,
        env = "TRUNKLINE_DNS_STATE_DIR",
        hide_env_values = true,
        value_name = "DIR",
        default_value = "/var/lib/trunkline-dns"
    )]
    pub state_dir: PathBuf,
    /// Path to the socket on which the daemon publishes DNS records
    #[arg(
        long,
        env = "TRUNKLINE_RECORDS_SOCKET",
        hide_env_values = true,
        value_name = "PATH",
        default_value = "/run/trunkline/dns-records.sock"
    )]
    pub records_socket: PathBuf,
}

fn parse_server(text: &str) -> Result<Server, String> {
    let (domain, address) = match text.split_once('=') {
        Some((domain, address)) => (Some(domain.parse()?), address),
        None => (None, text),
    };

    let found = address.parse().or_else(|_| address.parse().map(|ip: IpAddr| SocketAddr::new(ip, PORT)));
    let address = found.map_err(|_| format!("{address:?} is not a valid IP, IP:PORT or [IPV6]:PORT"))?;
    Ok(Server { domain, address })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_parses_optional_domain_and_port() {
        for (text, domain, address) in [
            ("192.168.1.1", None, "192.168.1.1:53"),
            ("fd00::1", None, "[fd00::1]:53"),
            ("Corp.example=10.0.0.53:5353", Some("corp.example"), "10.0.0.53:5353"),
        ] {
            let server = parse_server(text).unwrap();
            assert_eq!(server.domain.as_ref().map(Domain::as_str), domain);
            assert_eq!(server.address, address.parse().unwrap());
        }
        for text in ["", "a", "=1.1.1.1", "corp="] {
            assert!(parse_server(text).is_err(), "{text:?}");
        }
    }
}
