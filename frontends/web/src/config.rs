//! Configuration of the web server.

use std::net::SocketAddr;
use std::path::PathBuf;

/// The flags of `trunkline web`.
#[derive(Debug, Clone, clap::Args)]
pub struct Flags {
    /// Address to listen on. Any address other than loopback uses TLS and requires the viewer token
    #[arg(
        long,
        env = "TRUNKLINE_WEB_LISTEN",
        hide_env_values = true,
        value_name = "IP[:PORT]",
        value_parser = listen_address,
        default_value_t = SocketAddr::from(([127, 0, 0, 1], api::WEB_PORT))
    )]
    pub listen: SocketAddr,
    /// DNS names under which browsers reach the server, separated by commas. IP addresses, `localhost` and this host's
    /// name, with or without `.local`, are always allowed
    #[arg(
        long,
        env = "TRUNKLINE_WEB_ALLOW_HOST",
        hide_env_values = true,
        value_name = "NAME",
        value_delimiter = ',',
        value_parser = dns_name
    )]
    pub allow_host: Vec<String>,
    /// PEM file with the certificate chain [default: a self-signed certificate]
    #[arg(long, env = "TRUNKLINE_WEB_TLS_CERT", hide_env_values = true, value_name = "FILE", requires = "tls_key")]
    pub tls_cert: Option<PathBuf>,
    /// PEM file with the certificate's private key
    #[arg(long, env = "TRUNKLINE_WEB_TLS_KEY", hide_env_values = true, value_name = "FILE", requires = "tls_cert")]
    pub tls_key: Option<PathBuf>,
    /// Directory in which to keep the self-signed certificate [default: `/var/lib/trunkline-web` for root, otherwise
    /// `~/.local/state/trunkline-web`]
    #[arg(long, env = "TRUNKLINE_WEB_STATE_DIR", hide_env_values = true, value_name = "DIR")]
    pub state_dir: Option<PathBuf>,
    /// Directory with the page's files [default: `web` or `../share/trunkline/web`, relative to this binary]
    #[arg(long, env = "TRUNKLINE_WEB_DIR", hide_env_values = true, value_name = "DIR")]
    pub assets: Option<PathBuf>,
}

impl Flags {
    /// Returns whether only this host can connect.
    pub(crate) fn is_loopback(&self) -> bool {
        self.listen.ip().to_canonical().is_loopback()
    }
}

fn listen_address(text: &str) -> Result<SocketAddr, &'static str> {
    let with_default_port = || text.parse().map(|address| SocketAddr::new(address, api::WEB_PORT));
    text.parse().or_else(|_| with_default_port()).map_err(|_| "expected an IP address, as in 0.0.0.0 or 0.0.0.0:9680")
}

fn dns_name(text: &str) -> Result<String, &'static str> {
    if text.split('.').all(is_label) { Ok(text.to_owned()) } else { Err("expected a DNS name without a port") }
}

fn is_label(label: &str) -> bool {
    !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
}
