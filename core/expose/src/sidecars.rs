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

/// The recorded sidecars of a group that have no container now. One can return before the daemon notices, and if its
/// ports had been reassigned, its page would open under another container's URL.
#[derive(Default)]
struct Absent<'a> {
    /// The applications behind a VPN container that are being replaced.
    awaited: Vec<&'a SidecarPorts>,
    /// The sidecars that the user has left out.
    refused: Vec<&'a SidecarPorts>,
}

/// A port of the namespace, and a container that may be listening on it.
type Claim<'a> = ((PortProtocol, u16), &'a Container);

/// Decides between containers that claim the same port, as when both of their images declare 8080. The least one wins.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Precedence {
    /// The user has left it out, so its page must not open under another name.
    LeftOut,
    /// Its URL leads to this port.
    HasUrl,
    /// This port has been among its own.
    HadPort,
    /// Only its image suggests this port.
    Declares,
    /// Its image suggests this port, but its page is known to be elsewhere.
    HasOtherUrl,
}

impl<'a> Group<'a> {
    /// Finds the group of `container` among `all`.
    pub(crate) fn of(container: &'a Container, all: &'a [Container]) -> Self {
        let owner = all.iter().find(|other| is_sidecar_of(container, other)).unwrap_or(container);
        let mut sidecars: Vec<&Container> =
            all.iter().filter(|other| is_sidecar_of(other, owner) && !other.is_job()).collect();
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

        let members: Vec<&Container> = self.sidecars.iter().copied().chain([self.owner]).collect();
        let named = self.named_claims(&members, &open, choices);
        let mut claims = named.clone();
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

        for &other in members.iter().filter(|other| !self.is_left_out(other, choices)) {
            claims.extend(self.port_of_url(other, choices).map(|port| ((PortProtocol::Tcp, port), other)));
        }
        claims[named.len()..].sort_by_cached_key(|claim| self.precedence(claim, choices));

        let mut own = Vec::new();
        for single in open.iter().flat_map(|ports| ports.singles()) {
            let port = (single.protocol, single.endpoint);
            // An application has no container while it is updated. If its port passed to another sidecar, that one's
            // URL could open the wrong page afterward. Skip such a port unless the user has named it.
            let is_awaited = any_has(&awaited, &single) && had_port(member, port, choices) == Some(false);
            if (any_has(&refused, &single) || is_awaited) && named.iter().all(|(claimed, _)| *claimed != port) {
                continue;
            }
            let server = match claims.iter().find(|(claimed, _)| *claimed == port) {
                Some((_, server)) => server,
                None if likely.id == self.owner.id && any_has(&awaited, &single) => continue,
                None if !has_refusal => likely,
                None if self.owner.declared.contains(&port) && !is_gateway(self.owner) && !self.owner.net_admin => {
                    self.owner
                }
                // No container claims this port, so it may belong to the one that was left out. Do not expose it.
                None => continue,
            };
            if server.id == member.id {
                own.push(single);
            }
        }
        PublishedPorts::merged(own)
    }

    /// Returns the `open` ports that flags and labels name for `members`. The first claim to a port wins.
    fn named_claims(&self, members: &[&'a Container], open: &[PublishedPorts], choices: &Choices) -> Vec<Claim<'a>> {
        let mut claims = Vec::new();
        for &member in members {
            if let Some(web) = choices.port_of(member).and_then(|port| ports::find(open, port)) {
                claims.push(((PortProtocol::Tcp, web.port), member));
            }
        }
        claims.sort_by_cached_key(|&(port, member)| {
            let has_flag = choices.chosen.get(&member.key()).is_some_and(|flags| flags.port.is_some());
            (!self.is_left_out(member, choices), !has_flag, had_port(member, port, choices) != Some(true))
        });
        claims
    }

    /// Ranks a claim that comes from an image or an earlier URL, rather than from a flag or a label.
    fn precedence(&self, &(port, member): &Claim<'_>, choices: &Choices) -> Precedence {
        match self.port_of_url(member, choices) {
            _ if self.is_left_out(member, choices) => Precedence::LeftOut,
            Some(web) if port == (PortProtocol::Tcp, web) => Precedence::HasUrl,
            None if ports::may_serve_web(port.1) && choices.port_of(member).is_some() => Precedence::HasOtherUrl,
            _ if had_port(member, port, choices) == Some(true) => Precedence::HadPort,
            None => Precedence::Declares,
            Some(_) => Precedence::HasOtherUrl,
        }
    }

    /// Returns the port to which the URL of `member` has led so far, unless a flag or a label now names one.
    fn port_of_url(&self, member: &Container, choices: &Choices) -> Option<u16> {
        if choices.port_of(member).is_some() {
            return None;
        }
        if member.id != self.owner.id {
            return kept_port(member, choices);
        }
        // Until an application starts, its port is attributed to the owner, whose URL may then lead there. The
        // application must still be able to claim it, so the owner keeps only a port that its own image declares.
        let web = choices.urls.get(&member.key())?.web?;
        member.declares(Some(web)).then_some(web.port)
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

    /// Returns the container that gets the ports that none claims. `has_page` returns whether a container has claimed a
    /// web port.
    fn likely_server(&self, choices: &Choices, has_page: impl Fn(&Container) -> bool) -> &'a Container {
        let mut servers = self.sidecars.clone();
        servers.retain(|it| {
            !self.is_helper(it, choices) && !is_gateway(it) && it.service().is_some() == self.owner.service().is_some()
        });
        if servers.len() > 1 {
            // A single application gets the unclaimed ports, and would lose its URL if a second one made that
            // ambiguous. Prefer the one that is already exposed and has no other web port.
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

/// Returns the port to which the URL of a `sidecar` leads, and which it keeps when other containers join it.
pub(crate) fn kept_port(sidecar: &Container, choices: &Choices) -> Option<u16> {
    let web = choices.urls.get(&sidecar.key())?.web?;
    let is_own = |port| had_port(sidecar, (PortProtocol::Tcp, port), choices) == Some(true);

    // While an application is alone behind a VPN container, it gets all ports, so its URL can lead to one that was
    // published for a later application. Keeping that port would deny it to its real server, so do not keep it if the
    // image declares a different web port.
    let declares_a_page = sidecar.declared.iter().any(|&(_, port)| ports::may_serve_web(port) && is_own(port));
    let is_doubtful = declares_a_page && !sidecar.declares(Some(web));
    (is_own(web.port) && !is_doubtful).then_some(web.port)
}

/// Returns whether a port was in the share of `member` when it last ran, or `None` if it was not a sidecar then.
fn had_port(member: &Container, (protocol, port): (PortProtocol, u16), choices: &Choices) -> Option<bool> {
    Some(ports::has_port(&choices.sidecars.get(&member.key())?.ports, protocol, port))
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
