//! Finds the containers and hosts that a request names.

mod end;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use model::lookup::Lookup;
use model::view::{EndpointView, NetworkView};
use model::{DriverKind, Family, HostId, MacAddr, NetworkId, PortMap, PortProtocol};

pub(crate) use self::end::{Found, PathEnd, Site};
use crate::observer::Space;
use crate::{Error, Place, Protocol};

/// The cluster's records.
#[derive(Debug, Clone)]
pub struct Inventory {
    /// The host that serves the request.
    pub this: HostId,
    /// The ID, name and underlay address of every host, including this one.
    pub hosts: Vec<(HostId, String, Option<IpAddr>)>,
    /// The hosts that the cluster considers failed.
    pub failed_hosts: Vec<HostId>,
    /// The hosts that are behind NAT, with their public addresses.
    pub nat: Vec<(HostId, IpAddr)>,
    /// The networks, with their endpoints on all hosts.
    pub networks: Vec<NetworkView>,
    /// The network policies.
    pub policies: Arc<policy::Compiled>,
}

pub(crate) fn egress_addresses(endpoint: &EndpointView) -> impl Iterator<Item = IpAddr> + '_ {
    endpoint.egress.iter().flat_map(|egress| &egress.addresses).map(|address| address.addr())
}

/// Returns the address to which `endpoint` has the host's port `at` forwarded, if it publishes that port.
fn forwarded_to(endpoint: &EndpointView, protocol: PortProtocol, at: SocketAddr) -> Option<SocketAddr> {
    let ports = endpoint.published.iter().find(|ports| {
        let on_address = ports.address.is_none_or(|only| only.is_unspecified() || only == at.ip());
        ports.protocol == protocol && on_address && ports.host_ports().contains(&at.port())
    })?;
    let address = egress_addresses(endpoint).find(|own| Family::of(*own) == Family::of(at.ip()))?;
    Some(SocketAddr::new(address, ports.endpoint.saturating_add(at.port() - ports.host)))
}

impl Inventory {
    /// Returns the socket that a request for `at` reaches in `end`, which may publish ports on its own addresses.
    pub(crate) fn socket_behind(&self, end: &PathEnd<'_>, protocol: Protocol, at: SocketAddr) -> SocketAddr {
        let owner = end.endpoints.iter().find(|endpoint| endpoint.ips().any(|own| own == at.ip()));
        match (owner, protocol.with_ports()) {
            (Some(endpoint), Some(protocol)) if !self.is_overlay(&endpoint.network_id) => {
                SocketAddr::new(at.ip(), PortMap::new(&endpoint.published).target(protocol, at.port()))
            }
            _ => at,
        }
    }

    /// Returns the public address of `host` if it is behind a NAT that `observer` is outside of.
    pub(crate) fn public_address(&self, host: &HostId, observer: &HostId) -> Option<IpAddr> {
        let (_, public) = self.nat.iter().find(|(id, _)| id == host)?;
        let is_same_site = self.nat.contains(&(observer.clone(), *public)) && self.vtep(host) != self.vtep(observer);
        (!is_same_site).then_some(*public)
    }

    pub(crate) fn endpoints(&self) -> impl Iterator<Item = &EndpointView> {
        self.networks.iter().flat_map(|network| &network.endpoints)
    }

    pub(crate) fn network(&self, id: &NetworkId) -> Option<&NetworkView> {
        self.networks.iter().find(|network| network.id == *id)
    }

    pub(crate) fn is_overlay(&self, id: &NetworkId) -> bool {
        self.network(id).is_some_and(|network| network.driver == DriverKind::Overlay)
    }

    /// Returns the endpoints that share the port of `endpoint` on Docker's egress bridge, if that leads to `address`.
    pub(crate) fn sharing_egress(&self, endpoint: &EndpointView, address: IpAddr) -> Vec<&EndpointView> {
        let Some(own) = self.network(&endpoint.network_id) else { return Vec::new() };
        let has_egress = |network: &NetworkView| network.driver == DriverKind::Overlay && !network.internal;
        let is_docker = endpoint.owner.as_ref().is_some_and(|owner| owner.runtime == model::Runtime::Docker);
        let is_on_overlay = address.is_multicast() || own.subnets.iter().any(|it| it.subnet.prefix.contains(&address));
        // A dual-stack overlay has an egress interface of its own for IPv6.
        let has_own_port = address.is_ipv6() && endpoint.egress.is_some();
        if !is_docker || !has_egress(own) || is_on_overlay || has_own_port || endpoint.container.id.is_none() {
            return Vec::new();
        }

        let all = self.networks.iter().filter(|network| has_egress(network)).flat_map(|network| &network.endpoints);
        all.filter(|other| other.host == endpoint.host && other.container.id == endpoint.container.id).collect()
    }

    /// Returns a host's name. Each host chooses its own, so one that is not unique comes with the ID.
    pub(crate) fn host_name(&self, id: &HostId) -> String {
        let Some((_, name, _)) = self.hosts.iter().find(|(host, ..)| host == id) else { return id.short().to_owned() };
        let is_shared = self.hosts.iter().any(|(other_id, other_name, _)| other_name == name && other_id != id);
        if is_shared { format!("{name} (ID {})", id.short()) } else { name.clone() }
    }

    pub(crate) fn vtep(&self, id: &HostId) -> Option<IpAddr> {
        let (.., vtep) = self.hosts.iter().find(|(host, ..)| host == id)?;
        *vtep
    }

    /// Returns the addresses that `host` has on `network` through host access, as far as this host knows them.
    pub(crate) fn host_addresses<'a>(&self, host: &HostId, network: &'a NetworkView) -> &'a [IpAddr] {
        if *host == self.this {
            &network.host_addresses
        } else {
            network.remote_host_addresses.get(host).map_or(&[], Vec::as_slice)
        }
    }

    /// Returns whether `end` is a host that has access to `network`.
    pub(crate) fn has_host_access(&self, end: &PathEnd<'_>, network: &NetworkId) -> bool {
        let Some(site) = &end.site else { return false };
        site.space == Space::Host
            && self.network(network).is_some_and(|view| !self.host_addresses(&site.host, view).is_empty())
    }

    pub(crate) fn host(&self, id: &HostId) -> PathEnd<'_> {
        PathEnd { name: self.host_name(id), site: Some(Site::host(id)), ..PathEnd::default() }
    }

    /// Returns the container of `endpoint`. All of a container's endpoints give the same site.
    pub(crate) fn container<'a>(&'a self, endpoint: &'a EndpointView, pinned: bool) -> PathEnd<'a> {
        let others = self.endpoints().filter(|other| other.id != endpoint.id && endpoint.is_same_container(other));
        let endpoints: Vec<_> = [endpoint].into_iter().chain(others).collect();
        let id = endpoints.iter().map(|endpoint| &endpoint.id).min().unwrap_or(&endpoint.id);
        let site = Site { host: endpoint.host.clone(), space: Space::Container(id.clone()) };
        PathEnd { name: endpoint.name.clone(), site: Some(site), endpoints, pinned, ..PathEnd::default() }
    }

    /// Returns the container of `endpoint`, for a path that must use that endpoint.
    pub(crate) fn pinned_container<'a>(&'a self, endpoint: &'a EndpointView) -> PathEnd<'a> {
        PathEnd { pinned: true, ..self.unpinned_container(endpoint) }
    }

    /// Returns the container of `endpoint`, for a path that may use any of its endpoints.
    pub(crate) fn unpinned_container<'a>(&'a self, endpoint: &'a EndpointView) -> PathEnd<'a> {
        let pinned = false;
        self.container(endpoint, pinned)
    }

    fn host_named(&self, name: &str) -> Result<Option<PathEnd<'_>>, Error> {
        let host = match self.hosts.iter().find(|(_, host_name, _)| host_name == name) {
            Some((id, ..)) => id,
            None if name == "host" => &self.this,
            None => return Ok(None),
        };
        if self.endpoints().any(|endpoint| endpoint.name == name) {
            let hint = "use NAME.NETWORK for the container, or the host's IP address";
            return Err(Error::Invalid(format!("{name} is both a container and a host; hint: {hint}")));
        }
        Ok(Some(self.host(host)))
    }

    /// Finds a host by name, or else a single container.
    pub(crate) fn named(&self, name: &str) -> Result<Option<PathEnd<'_>>, Error> {
        if let Some(host) = self.host_named(name)? {
            return Ok(Some(host));
        }

        let found = Lookup::new(name, Some(&self.this)).one(self.endpoints());
        let found = found.map_err(|error| Error::Invalid(error.to_string()))?;
        Ok(found.map(|found| self.container(found.first, found.selects_network)))
    }

    /// Finds a host by name, or else every container with that name. Those on the networks of `peer` take precedence,
    /// and count on all hosts, as in DNS.
    pub(crate) fn all_named(&self, name: &str, peer: &PathEnd<'_>) -> Result<Vec<PathEnd<'_>>, Error> {
        if let Some(host) = self.host_named(name)? {
            return Ok(vec![host]);
        }

        let lookup = Lookup::new(name, None);
        let mut matches = lookup.all(self.endpoints().filter(|endpoint| peer.is_on(&endpoint.network_id)));
        if matches.is_empty() {
            matches = Lookup::new(name, Some(&self.this)).all(self.endpoints());
        }

        let mut ends: Vec<PathEnd<'_>> = Vec::new();
        for endpoint in matches {
            let Ok(Some(found)) = lookup.one([endpoint]) else { continue };
            let end = self.container(endpoint, found.selects_network);
            if ends.iter().all(|known| known.site != end.site) {
                ends.push(end);
            }
        }
        Ok(ends)
    }

    /// Finds the container or host that has `address`. If networks overlap, those of `peer` take precedence.
    pub(crate) fn owner(&self, address: IpAddr, peer: &PathEnd<'_>) -> Option<PathEnd<'_>> {
        let owners = self.endpoints().filter(|endpoint| endpoint.ips().any(|own| own == address));
        if let Some(endpoint) = owners.max_by_key(|endpoint| peer.is_on(&endpoint.network_id)) {
            return Some(self.pinned_container(endpoint));
        }

        if let Some(site) = &peer.site {
            for endpoint in self.endpoints() {
                if endpoint.host == site.host && egress_addresses(endpoint).any(|own| own == address) {
                    return Some(self.pinned_container(endpoint));
                }
            }
        }

        self.host_with(address)
    }

    /// Finds the host that has `address` as its VTEP or through host access.
    pub(crate) fn host_with(&self, address: IpAddr) -> Option<PathEnd<'_>> {
        for (id, _, vtep) in &self.hosts {
            let is_host_access =
                self.networks.iter().any(|network| self.host_addresses(id, network).contains(&address));
            if *vtep == Some(address) || is_host_access {
                return Some(self.host(id));
            }
        }
        None
    }

    pub(crate) fn with_mac(&self, mac: MacAddr) -> impl Iterator<Item = &EndpointView> {
        self.endpoints().filter(move |endpoint| endpoint.mac == Some(mac))
    }

    /// Returns the endpoint that publishes `at` on `host`, and the address to which the port is forwarded.
    pub(crate) fn published(
        &self,
        host: &HostId,
        protocol: Protocol,
        at: SocketAddr,
    ) -> Option<(&EndpointView, SocketAddr)> {
        let protocol = protocol.with_ports()?;
        for endpoint in self.endpoints() {
            if endpoint.host == *host
                && let Some(to) = forwarded_to(endpoint, protocol, at)
            {
                return Some((endpoint, to));
            }
        }
        None
    }

    /// Returns the namespaces on its own host that the traffic between `end` and `peer` can pass.
    pub(crate) fn sites(&self, end: &PathEnd<'_>, peer: &PathEnd<'_>) -> Vec<Site> {
        let Some(site) = &end.site else { return Vec::new() };
        let mut spaces = vec![Space::Host, site.space.clone()];

        let accessed = self.networks.iter().filter(|network| {
            self.has_host_access(end, &network.id)
                && (peer.is_on(&network.id) || self.has_host_access(peer, &network.id))
        });
        let attached = end.endpoints.iter().filter_map(|endpoint| self.network(&endpoint.network_id));
        for network in attached.chain(accessed) {
            if network.driver == DriverKind::Overlay {
                spaces.push(Space::Overlay(network.id.clone()));
            }
            if network.settings.encrypted {
                spaces.push(Space::Transit);
            }
        }

        for endpoint in &end.endpoints {
            if self.network(&endpoint.network_id).is_some_and(|network| endpoint.is_guarded(network)) {
                spaces.push(Space::Guard(endpoint.id.clone()));
            }
        }

        spaces.into_iter().map(|space| Site { host: site.host.clone(), space }).collect()
    }

    /// Returns the position of a namespace. For a container, it has the endpoint for which `prefer` is true.
    pub(crate) fn place(&self, site: &Site, prefer: impl Fn(&EndpointView) -> bool) -> Place {
        let mut place =
            Place { host: Some(self.host_name(&site.host)), host_id: Some(site.host.clone()), ..Place::default() };

        match &site.space {
            Space::Container(id) | Space::Guard(id) => {
                let named = self.endpoints().find(|endpoint| endpoint.id == *id);
                let all = named.map(|endpoint| self.unpinned_container(endpoint).endpoints).unwrap_or_default();
                if let Some(endpoint) = all.iter().find(|endpoint| prefer(endpoint)).or(all.first()) {
                    place.container = Some(endpoint.name.clone());
                    place.endpoint_id = Some(endpoint.id.clone());
                    place.network = Some(endpoint.network.clone());
                    place.network_id = Some(endpoint.network_id.clone());
                }
            }
            Space::Overlay(id) => {
                place.network = self.network(id).map(|network| network.name.clone());
                place.network_id = Some(id.clone());
            }
            Space::Unmanaged(_, name) => place.container = Some(name.clone()),
            Space::Host | Space::Transit => {}
        }
        place
    }

    /// Returns a namespace's name for use in a sentence.
    pub(crate) fn describe(&self, site: &Site) -> String {
        let place = self.place(site, |_| true);
        let host = self.host_name(&site.host);
        match site.space {
            Space::Host => host,
            Space::Container(ref id) if self.endpoints().any(|it| it.id == *id && it.exposed.is_some()) => {
                format!("the exposed address of {}", place.container.unwrap_or(host))
            }
            Space::Container(_) | Space::Unmanaged(..) => place.container.unwrap_or(host),
            Space::Guard(_) => format!("the guard of {}", place.container.unwrap_or(host)),
            Space::Overlay(_) => format!("overlay {} on {host}", place.network.unwrap_or_default()),
            Space::Transit => format!("the WireGuard namespace on {host}"),
        }
    }
}
