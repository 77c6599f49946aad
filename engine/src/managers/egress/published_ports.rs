//! Ports of this host that lead to endpoints. The way there is destination NAT ([`crate::managers::egress::bridge`]),
//! which works without the daemon; a socket of the daemon's keeps each port from the host's other programs, and from
//! Docker, and tells when one of them has it already.

use crate::context::Context;
use crate::managers::egress::EgressManager;
use crate::registry::Registry;
use crate::{Error, schema};
use ipnet::IpNet;
use model::{Endpoint, ErrorCode, PublishedPorts};
use plan::egress::Publication;
use std::fs;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// The file in the run directory that has what is published now. It goes with the links, at the end of this boot, and
/// tells of those whose records were lost.
const FILE: &str = "published.json";

/// The ports of this host that lead to endpoints, those of the oldest first: they keep theirs.
pub(super) fn publications(registry: &Registry) -> Vec<Publication> {
    let mut publishing: Vec<&Endpoint> = registry.endpoints.values().filter(|e| !e.published.is_empty()).collect();
    publishing.sort_by_key(|endpoint| (endpoint.created, &endpoint.id));
    let of = |endpoint: &Endpoint| {
        let to: Vec<IpAddr> = endpoint.egress.iter().map(IpNet::addr).collect();
        endpoint.published.iter().map(|ports| Publication { ports: *ports, to: to.clone() }).collect::<Vec<_>>()
    };
    registry.unknown_links.published().cloned().chain(publishing.into_iter().flat_map(of)).collect()
}

/// Writes down what is published.
pub(super) fn note_published(cx: &Context, published: &[Publication]) {
    let path = cx.intents.path().join(FILE);
    let written = match published.is_empty() {
        true => fs::remove_file(&path).or_else(|e| if e.kind() == ErrorKind::NotFound { Ok(()) } else { Err(e) }),
        false => fs::write(&path, schema::json(&published)),
    };
    if let Err(error) = written {
        tracing::warn!(path = %path.display(), %error, "failed to save the list of published ports");
    }
}

/// What was published when it was last written down.
pub(crate) fn noted_published(cx: &Context) -> Vec<Publication> {
    let text = fs::read(cx.intents.path().join(FILE)).unwrap_or_default();
    serde_json::from_slice(&text).unwrap_or_default()
}

/// Keeps an endpoint's published ports, unless they are kept already. Podman keeps those of its containers itself.
pub(super) fn hold_ports(manager: &EgressManager, cx: &Context, endpoint: &Endpoint) -> Result<(), Error> {
    if !lacks_ports(manager, endpoint) {
        return Ok(());
    }
    let ipv6 = cx.kernel.settings().is_ok_and(|settings| settings.ipv6);
    let any = if ipv6 { IpAddr::from(Ipv6Addr::UNSPECIFIED) } else { Ipv4Addr::UNSPECIFIED.into() };
    let hold = |ports: &PublishedPorts, port: u16| {
        let at = SocketAddr::new(ports.address.unwrap_or(any), port);
        cx.kernel.reserve_port(at, ports.protocol).map_err(|error| {
            Error::Conflict(
                ErrorCode::PortInUse,
                format!("failed to publish host port {port}: {error}; hint: choose another port"),
            )
        })
    };
    let each = endpoint.published.iter().flat_map(|ports| ports.host_ports().map(move |port| (ports, port)));
    let mut held = each.map(|(ports, port)| hold(ports, port)).collect::<Result<Vec<_>, _>>();
    manager.held_ports.set(&endpoint.id, held.as_mut().ok().map(std::mem::take));
    held.map(drop)
}

/// Whether ports of an endpoint are to be kept and are not.
pub(super) fn lacks_ports(manager: &EgressManager, endpoint: &Endpoint) -> bool {
    let ours = !endpoint.published.is_empty() && endpoint.owner.is_none();
    ours && !manager.held_ports.has(&endpoint.id)
}
