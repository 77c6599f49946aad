//! Reserves and records published ports.
//!
//! Traffic is forwarded by destination NAT ([`crate::managers::egress::bridge`]), which works without the daemon. The
//! daemon also binds each port, to detect conflicts and to keep Docker and other processes from using it.

use std::fs;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use ipnet::IpNet;
use kernel::PortReservation;
use model::{Endpoint, ErrorCode};
use plan::egress::Publication;

use crate::context::Context;
use crate::managers::egress::EgressManager;
use crate::registry::Registry;
use crate::registry::index::Key;
use crate::{Error, schema};

/// The file in the run directory that lists the published ports, so that they survive the loss of endpoint records.
/// Like the interfaces, it disappears on reboot.
const FILE: &str = "published.json";

/// Returns all published ports on this host. Older endpoints come first, so they win any conflict.
pub(super) fn publications(registry: &Registry) -> Vec<Publication> {
    let mut publishing: Vec<&Endpoint> = registry.endpoints.with(Key::Publishes).collect();
    publishing.sort_by_key(|endpoint| (endpoint.created, &endpoint.id));

    let mut publications: Vec<Publication> = registry.orphans.published().cloned().collect();
    for endpoint in publishing {
        let to: Vec<IpAddr> = endpoint.egress.iter().map(IpNet::addr).collect();
        publications.extend(endpoint.published.iter().map(|ports| Publication { ports: *ports, to: to.clone() }));
    }
    publications
}

/// Saves the published ports in the run directory. Failures are logged.
pub(super) fn save_published_ports(cx: &Context, published: &[Publication]) {
    let path = cx.intents.path().join(FILE);
    let written = if published.is_empty() {
        match fs::remove_file(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    } else {
        fs::write(&path, schema::json(&published))
    };
    if let Err(error) = written {
        tracing::warn!(path = %path.display(), %error, "failed to save the list of published ports");
    }
}

/// Loads the saved published ports. Returns an empty list if the file is missing or invalid.
pub(crate) fn load(cx: &Context) -> Vec<Publication> {
    let text = fs::read(cx.intents.path().join(FILE)).unwrap_or_default();
    serde_json::from_slice(&text).unwrap_or_default()
}

impl EgressManager {
    /// Reserves an endpoint's published ports if needed. Podman reserves the ports of its containers itself.
    pub(super) fn reserve_ports(&self, cx: &Context, endpoint: &Endpoint) -> Result<(), Error> {
        if !self.needs_port_reservation(endpoint) {
            return Ok(());
        }

        match bind_ports(cx, endpoint) {
            Ok(sockets) => {
                self.held_ports.lock().insert(endpoint.id.clone(), Some(sockets));
                Ok(())
            }
            Err(error) => {
                self.held_ports.lock().insert(endpoint.id.clone(), None);
                Err(error)
            }
        }
    }

    /// Returns whether the daemon still has to reserve the endpoint's published ports.
    pub(super) fn needs_port_reservation(&self, endpoint: &Endpoint) -> bool {
        let is_managed = endpoint.publishes_on_host() && endpoint.owner.is_none();
        is_managed && self.held_ports.lock().get(&endpoint.id).is_none_or(Option::is_none)
    }
}

/// Binds all of an endpoint's published ports, or none if one of them fails.
fn bind_ports(cx: &Context, endpoint: &Endpoint) -> Result<Vec<PortReservation>, Error> {
    let has_ipv6 = cx.kernel.settings().is_ok_and(|settings| settings.ipv6);
    let wildcard = if has_ipv6 { IpAddr::from(Ipv6Addr::UNSPECIFIED) } else { Ipv4Addr::UNSPECIFIED.into() };

    let mut sockets = Vec::new();
    for ports in &endpoint.published {
        for port in ports.host_ports() {
            let address = SocketAddr::new(ports.address.unwrap_or(wildcard), port);
            let socket = cx.kernel.reserve_port(address, ports.protocol).map_err(|error| bind_error(port, &error))?;
            sockets.push(socket);
        }
    }
    Ok(sockets)
}

fn bind_error(port: u16, error: &io::Error) -> Error {
    let limit = error.raw_os_error().and_then(kernel::explain_limit);
    let (code, reason) = match limit {
        Some(limit) => (ErrorCode::LimitExceeded, limit.to_owned()),
        None => (ErrorCode::PortInUse, format!("{error}; hint: choose another port")),
    };
    Error::Conflict(code, format!("failed to publish host port {port}: {reason}"))
}
