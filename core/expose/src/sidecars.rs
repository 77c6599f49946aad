//! Divides a container's published ports among the containers that share its network namespace.
//!
//! A VPN container publishes the ports of the applications behind it, but people look for those by their own names.

use model::{PortProtocol, PublishedPorts};

use crate::{Choices, Container, Lan, Namespace, SidecarPorts, ports};

/// Parts of the names of containers that only provide a network. The last is that of a Podman pod.
const GATEWAYS: [&str; 6] = ["vpn", "gluetun", "wireguard", "tailscale", "tunnel", "-infra"];

/// The containers in one network namespace.
pub(crate) struct Group<'a> {
    /// The container that has the networks and publishes the ports.
    pub(crate) owner: &'a Container,
    sidecars: Vec<&'a Container>,
}

/// The former sidecars of a group. Any of them can return before the daemon notices.
#[derive(Default)]
struct Absent<'a> {
    /// The applications behind a VPN container that are being replaced.
    awaited: Vec<&'a SidecarPorts>,
    /// Those that the user has left out.
    refused: Vec<&'a SidecarPorts>,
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

    /// Returns the ports of `member` that the host has open on the LAN.
    pub(crate) fn ports_of(&self, member: &Container, choices: &Choices, lan: &Lan) -> Vec<PublishedPorts> {
        let open: Vec<PublishedPorts> = self.owner.published.iter().copied().filter(|it| lan.reaches(it)).collect();
        let Absent { awaited, refused } = self.absent_sidecars(choices);
        if self.sidecars.is_empty() && awaited.is_empty() && refused.is_empty() && member.id == self.owner.id {
            return open;
        }

        // Those that were left out come first, so that they win any port that two containers claim.
        let mut members: Vec<&Container> = self.sidecars.iter().copied().chain([self.owner]).collect();
        members.sort_by_key(|other| !self.is_left_out(other, choices));
        let mut claims = Vec::new();
        for &other in &members {
            if let Some(web) = choices.port_of(other).and_then(|port| ports::find(&open, port)) {
                claims.push(((PortProtocol::Tcp, web.port), other));
            }
        }
        let named: Vec<_> = claims.iter().map(|(port, _)| *port).collect();
        for &other in &members {
            if self.is_left_out(other, choices) || (other.id != self.owner.id && !self.is_helper(other, choices)) {
                claims.extend(other.declared.iter().map(|port| (*port, other)));
            }
        }

        let has_page = |it: &Container| {
            let mut own = claims.iter().filter(|(_, other)| other.id == it.id);
            own.any(|&((_, port), _)| ports::may_serve_web(port) && ports::find(&open, port).is_some())
        };
        let likely = self.likely_server(choices, has_page);
        let has_refusal = !refused.is_empty() || members.iter().any(|other| self.is_left_out(other, choices));

        let mut own = Vec::new();
        for single in open.iter().flat_map(|ports| ports.singles()) {
            let port = (single.protocol, single.endpoint);
            if any_has(&refused, &single) && !named.contains(&port) {
                continue;
            }
            let server = match claims.iter().find(|(claimed, _)| *claimed == port) {
                Some((_, server)) => server,
                None if likely.id == self.owner.id && any_has(&awaited, &single) => continue,
                None if !has_refusal => likely,
                None if self.owner.declared.contains(&port) && !is_gateway(self.owner) && !self.owner.net_admin => {
                    self.owner
                }
                // It may be the port of the container that was left out.
                None => continue,
            };
            if server.id == member.id {
                own.push(single);
            }
        }
        PublishedPorts::merged(own)
    }

    fn absent_sidecars<'c>(&self, choices: &'c Choices) -> Absent<'c> {
        let mut absent = Absent::default();
        for (key, share) in &choices.sidecars {
            if share.owner != self.owner.name || self.sidecars.iter().any(|it| it.key() == *key) {
                continue;
            }
            if share.has_opted_out || choices.excludes(key) {
                absent.refused.push(share);
            } else if is_gateway(self.owner) || self.owner.net_admin {
                absent.awaited.push(share);
            }
        }
        absent
    }

    fn is_left_out(&self, member: &Container, choices: &Choices) -> bool {
        choices.leaves_out(member, self.owner)
    }

    /// Returns the container that gets the ports that none claims. `has_page` tells which ones have claimed a web port.
    fn likely_server(&self, choices: &Choices, has_page: impl Fn(&Container) -> bool) -> &'a Container {
        let mut servers = self.sidecars.clone();
        servers.retain(|it| {
            !self.is_helper(it, choices) && !is_gateway(it) && it.service().is_some() == self.owner.service().is_some()
        });
        if servers.len() > 1 {
            // An application keeps its URL when another container joins it.
            servers.retain(|it| choices.containers.contains_key(&it.key()) && !has_page(it));
        }

        match servers[..] {
            [only] if is_gateway(self.owner) => only,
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

fn any_has(shares: &[&SidecarPorts], port: &PublishedPorts) -> bool {
    shares.iter().flat_map(|share| &share.ports).any(|ports| ports.overlaps(port))
}

fn is_gateway(container: &Container) -> bool {
    GATEWAYS.iter().any(|word| container.mentions(word))
}

fn is_sidecar_of(container: &Container, owner: &Container) -> bool {
    let Namespace::SharedWith(reference) = &container.namespace else { return false };
    container.runtime == owner.runtime && owner.is_called(reference)
}
