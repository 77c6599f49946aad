//! Divides a container's published ports among the containers that share its network namespace.
//!
//! A VPN container publishes the ports of the applications behind it, but people look for those by their own names.

use model::{PortProtocol, PublishedPorts};

use crate::{Choices, Container, Namespace, ports};

/// Parts of the names of containers that only provide a network. The last is that of a Podman pod.
const GATEWAYS: [&str; 6] = ["vpn", "gluetun", "wireguard", "tailscale", "tunnel", "-infra"];

/// The containers in one network namespace.
pub(crate) struct Group<'a> {
    /// The container that has the networks and publishes the ports.
    pub(crate) owner: &'a Container,
    sidecars: Vec<&'a Container>,
}

impl<'a> Group<'a> {
    /// Finds the group of `container` among `all`.
    pub(crate) fn of(container: &'a Container, all: &'a [Container]) -> Self {
        let owner = all.iter().find(|other| is_sidecar_of(container, other)).unwrap_or(container);
        let mut sidecars: Vec<&Container> =
            all.iter().filter(|other| is_sidecar_of(other, owner) && !other.is_one_off()).collect();
        sidecars.sort_by_key(|sidecar| &sidecar.name);
        Self { owner, sidecars }
    }

    /// Returns the ports of `member` that are published on all of the host's addresses.
    pub(crate) fn ports_of(&self, member: &Container, choices: &Choices) -> Vec<PublishedPorts> {
        let open: Vec<PublishedPorts> =
            self.owner.published.iter().copied().filter(|it| it.address.is_none()).collect();
        if self.sidecars.is_empty() && member.id == self.owner.id {
            return open;
        }

        let mut named = Vec::new();
        for &other in self.sidecars.iter().chain([&self.owner]) {
            let wanted = choices.settings_of(other).unwrap_or_default().port;
            if let Some(web) = wanted.and_then(|port| ports::find(&open, port)) {
                named.push(((PortProtocol::Tcp, web.port), other));
            }
        }

        let mut own = Vec::new();
        for ports in &open {
            for (host, endpoint) in ports.host_ports().zip(ports.endpoint_ports()) {
                let port = (ports.protocol, endpoint);
                let chosen = named.iter().find(|(other, _)| *other == port).map(|(_, server)| *server);
                if chosen.unwrap_or_else(|| self.likely_server(port, choices)).id == member.id {
                    own.push(PublishedPorts { host, endpoint, count: 1, ..*ports });
                }
            }
        }
        PublishedPorts::merged(own)
    }

    /// Returns whether any of the containers can create a tunnel.
    pub(crate) fn has_net_admin(&self) -> bool {
        self.owner.net_admin || self.sidecars.iter().any(|sidecar| sidecar.net_admin)
    }

    fn likely_server(&self, port: (PortProtocol, u16), choices: &Choices) -> &'a Container {
        let mut servers = self.sidecars.clone();
        servers.retain(|sidecar| !self.is_helper(sidecar, choices));
        if let Some(sidecar) = servers.iter().find(|sidecar| sidecar.declared.contains(&port)) {
            return sidecar;
        }

        let is_application =
            |it: &Container| !is_gateway(it) && it.service().is_some() == self.owner.service().is_some();
        match servers[..] {
            [only] if is_gateway(self.owner) && is_application(only) => only,
            _ => self.owner,
        }
    }

    /// Returns whether `sidecar` is a finished job, or another process of the owner's own application.
    fn is_helper(&self, sidecar: &Container, choices: &Choices) -> bool {
        let is_service = sidecar.service().is_some() || choices.names.contains_key(&sidecar.key());
        let is_finished = sidecar.pid.is_none() && !is_service;
        is_finished || (sidecar.image == self.owner.image && !is_gateway(self.owner) && !self.owner.net_admin)
    }
}

fn is_gateway(container: &Container) -> bool {
    GATEWAYS.iter().any(|word| container.mentions(word))
}

fn is_sidecar_of(container: &Container, owner: &Container) -> bool {
    let Namespace::SharedWith(reference) = &container.namespace else { return false };
    container.runtime == owner.runtime && owner.is_called(reference)
}
