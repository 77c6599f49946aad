//! Parses endpoint requests and validates them against the registry.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use ledger::{Holder, PreviousAssignment, Reach};
use model::request::EndpointSpec;
use model::{
    AddressRange, Attachment, Container, Endpoint, EndpointId, EndpointInterface, EndpointOptions, EndpointRoute,
    ErrorCode, Ipv6Sysctls, Labels, LinkName, MacAddr, Name, NameKind, NamespaceRoute, Network, Owner, PublishedPorts,
    Runtime,
};

use crate::Error;
use crate::context::Context;
use crate::registry::index::Key;
use crate::registry::{Registry, in_use};

/// A parsed request for a new endpoint.
#[derive(Debug, Clone, Default)]
pub(crate) struct EndpointRequest {
    pub(crate) name: Option<Name>,
    pub(crate) ip: Option<Ipv4Addr>,
    pub(crate) ip6: Option<Ipv6Addr>,
    /// Further static addresses, in families that already have one in `ip` or `ip6`.
    pub(crate) secondary: Vec<IpAddr>,
    /// The sets of ranges from each of which the endpoint needs one address.
    pub(crate) range_sets: Vec<Vec<AddressRange>>,
    pub(crate) mac: Option<MacAddr>,
    pub(crate) ifname: Option<LinkName>,
    pub(crate) owner: Option<Owner>,
    /// See [`Endpoint::exposed`].
    pub(crate) exposed: Option<model::ExposedTarget>,
    pub(crate) routes: Option<Vec<EndpointRoute>>,
    pub(crate) namespace_routes: Vec<NamespaceRoute>,
    pub(crate) options: EndpointOptions,
    pub(crate) publish: Vec<PublishedPorts>,
    pub(crate) aliases: Vec<Name>,
    pub(crate) container: Container,
    /// See [`Endpoint::sysctls`].
    pub(crate) sysctls: Ipv6Sysctls,
    /// See [`Endpoint::identified`].
    pub(crate) identified: bool,
    /// The containers that Docker may be connecting. See [`crate::addresses::docker_assignments`].
    pub(crate) candidates: Vec<Container>,
    /// See [`Endpoint::fingerprint`].
    pub(crate) fingerprint: u32,
    /// How far this attempt may go to get dynamic addresses.
    pub(crate) reach: Reach,
    /// What the container had before.
    pub(crate) previous: Previous,
    /// The assignment whose addresses the runtime has only passed back. See [`crate::addresses::repeated`].
    pub(crate) repeated: Option<PreviousAssignment>,
    /// See [`crate::RuntimeEndpoint::precedes_dhcp_server`].
    pub(crate) precedes_dhcp_server: bool,
    /// The IPv4 prefix length from the DHCP lease.
    pub(crate) prefix: Option<u8>,
    /// The MTU from the DHCP lease.
    pub(crate) mtu: Option<u32>,
}

impl EndpointRequest {
    /// Returns the requested static addresses.
    pub(crate) fn addresses(&self) -> Vec<IpAddr> {
        let primary = [self.ip.map(IpAddr::V4), self.ip6.map(IpAddr::V6)];
        primary.into_iter().flatten().chain(self.secondary.iter().copied()).collect()
    }

    /// Returns whether a DHCP server has granted `address` to this request.
    pub(crate) fn has_lease_for(&self, address: IpAddr) -> bool {
        self.prefix.is_some() && self.ip.map(IpAddr::V4) == Some(address)
    }

    /// Returns whether the user chose the requested MAC address.
    pub(crate) fn has_static_mac(&self) -> bool {
        self.mac.is_some() && self.mac != self.repeated.as_ref().and_then(|old| old.mac)
    }

    /// Returns whether Trunkline or a DHCP server chose the requested IP addresses.
    pub(crate) fn repeats_dynamic_addresses(&self) -> bool {
        self.repeated.as_ref().is_some_and(|old| !old.fixed)
    }

    /// Requests `address`. The first one of each family becomes the primary address, and a repeated one counts once.
    pub(crate) fn add_address(&mut self, address: IpAddr) {
        if self.addresses().contains(&address) {
            return;
        }
        match address {
            IpAddr::V4(address) if self.ip.is_none() => self.ip = Some(address),
            IpAddr::V6(address) if self.ip6.is_none() => self.ip6 = Some(address),
            _ => self.secondary.push(address),
        }
    }

    /// Returns the index of the range set that `address` satisfies: the one that contains it or, because static
    /// addresses can be outside all ranges, the first one in its subnet.
    pub(crate) fn range_set_of(&self, network: &Network, address: IpAddr) -> Option<usize> {
        let subnet = network.subnet_of(address)?.prefix;
        let containing = self.range_sets.iter().position(|set| set.iter().any(|range| range.contains(&address)));
        containing.or_else(|| self.range_sets.iter().position(|set| set.iter().any(|range| range.is_in(&subnet))))
    }

    /// Returns whether `address` could take the place of an address that would otherwise be allocated dynamically.
    pub(crate) fn has_room_for(&self, network: &Network, address: IpAddr) -> bool {
        match self.range_set_of(network, address) {
            Some(set) => !self.addresses().into_iter().any(|other| self.range_set_of(network, other) == Some(set)),
            None => {
                let in_sets = self.range_sets.iter().flatten().map(AddressRange::first);
                !self.addresses().into_iter().chain(in_sets).any(|other| other.is_ipv6() == address.is_ipv6())
            }
        }
    }

    pub(crate) fn read(spec: &EndpointSpec) -> Result<Self, Error> {
        let name = if spec.name.is_empty() { None } else { Some(Name::new(NameKind::Endpoint, &spec.name)?) };
        let ip = match &spec.ip {
            Some(text) => Some(parse_address("--ip", text, "expected an IPv4 address such as 192.168.1.20")?),
            None => None,
        };
        let ip6 = match &spec.ip6 {
            Some(text) => Some(parse_address("--ip6", text, "expected an IPv6 address such as fd00:1::20")?),
            None => None,
        };

        let mut request = Self {
            name,
            ip,
            ip6,
            range_sets: spec.range_sets.iter().filter(|set| !set.is_empty()).cloned().collect(),
            mac: spec.mac_address.as_deref().map(str::parse).transpose()?,
            ifname: spec.ifname.as_deref().map(str::parse).transpose()?,
            owner: spec.owner.clone(),
            routes: spec.routes.clone(),
            namespace_routes: spec.namespace_routes.clone(),
            // Deserialization accepts the labels of any record, including those that suggest a secret.
            options: EndpointOptions { labels: Labels::new((*spec.options.labels).clone())?, ..spec.options.clone() },
            publish: spec.publish.clone(),
            aliases: parse_aliases(&spec.aliases)?,
            container: spec.container.clone(),
            ..Self::default()
        };
        for text in &spec.secondary_ips {
            request.add_address(parse_address("IP address", text, "expected IPv4 or IPv6 notation")?);
            check_address_count(request.addresses().len())?;
        }

        check_address_count(request.range_sets.len())?;
        Ok(request)
    }

    /// Describes the container for which the endpoint is requested.
    pub(crate) fn holder(&self) -> Holder {
        Holder::new(self.name.as_ref(), self.owner.as_ref(), &self.aliases, &self.container)
            .exposing(self.exposed.as_ref())
    }

    /// Builds the record of a new endpoint on this host with the allocated addresses `ep_iface`.
    pub(crate) fn into_endpoint(
        self,
        id: EndpointId,
        name: Name,
        network: &Network,
        cx: &Context,
        ep_iface: EndpointInterface,
        attachment: Attachment,
    ) -> Endpoint {
        Endpoint {
            schema: Endpoint::SCHEMA,
            id,
            name,
            network: network.id.clone(),
            ep_iface,
            host: cx.this_host.id.clone(),
            locator: cx.this_host.vtep(),
            egress: Vec::new(),
            attachment,
            owner: self.owner,
            exposed: self.exposed,
            ifname: self.ifname,
            routes: self.routes,
            namespace_routes: self.namespace_routes,
            route_priority: 0,
            mtu: self.mtu,
            options: self.options,
            published: self.publish,
            aliases: self.aliases,
            container: self.container,
            identified: self.identified,
            not_ready: false,
            learned: Vec::new(),
            sysctls: self.sysctls,
            fixed: false,
            static_mac: false,
            given_web_port: None,
            secret_labels: Default::default(),
            moved_from: None,
            fingerprint: self.fingerprint,
            created: cx.config.clock.now(),
        }
    }
}

fn parse_address<T: FromStr>(what: &'static str, text: &str, expected: &'static str) -> Result<T, model::Error> {
    text.parse().map_err(|_| model::Error::Syntax { what, text: text.to_owned(), expected })
}

/// Returns the requested endpoint name, falling back to the sandbox's name and then to `ep-<short ID>`.
pub(crate) fn endpoint_name(
    registry: &Registry,
    request: &EndpointRequest,
    attachment: &Attachment,
    id: &EndpointId,
) -> Result<Name, Error> {
    if let Some(name) = &request.name {
        return Ok(name.clone());
    }
    if let Some(sandbox) = attachment.sandbox.as_ref().and_then(|id| registry.sandboxes.get(id)) {
        return Ok(sandbox.name.clone());
    }
    Ok(Name::new(NameKind::Endpoint, &format!("ep-{}", id.short()))?)
}

/// Rejects an endpoint with more IP addresses than one store transaction can claim.
pub(crate) fn check_address_count(count: usize) -> Result<(), Error> {
    let max = EndpointInterface::MAX_ADDRESSES;
    if count <= max {
        return Ok(());
    }

    let message = format!("too many IP addresses: got {count}, but the limit is {max} per interface");
    Err(Error::Invalid(ErrorCode::LimitExceeded, message))
}

/// Parses aliases, which follow the same rules as endpoint names.
fn parse_aliases(given: &[String]) -> Result<Vec<Name>, Error> {
    if given.len() > Endpoint::MAX_ALIASES {
        let max = Endpoint::MAX_ALIASES;
        return Err(Error::Invalid(
            ErrorCode::LimitExceeded,
            format!("too many aliases: got {}, but the limit is {max} per container", given.len()),
        ));
    }
    given.iter().map(|alias| Ok(Name::new(NameKind::Endpoint, alias)?)).collect()
}

/// Rejects a request that the network does not support or that conflicts with an existing endpoint.
pub(crate) fn check_request(
    registry: &Registry,
    network: &Network,
    name: &Name,
    request: &EndpointRequest,
    attachment: &Attachment,
) -> Result<(), Error> {
    if network.in_delete {
        return Err(Error::Conflict(ErrorCode::Busy, format!("network {} is being removed", network.name)));
    }
    if let Some(reason) = unsupported(network) {
        return Err(Error::Conflict(ErrorCode::Unsupported, reason));
    }
    check_dhcp(network, request).map_err(|reason| Error::Invalid(ErrorCode::Unsupported, reason))?;

    let passthru = network.settings.driver.traits().takes_parent;
    if passthru && let Some(other) = registry.endpoints.on(&network.id).first() {
        let network = &network.name;
        let other = other.display_name();
        return Err(Error::Conflict(
            ErrorCode::ParentInUse,
            format!("passthru network {network} supports only one container; hint: disconnect container {other} first"),
        ));
    }

    if let Some(mac) = request.mac {
        check_mac(registry, network, mac)?;
    }
    if request.options.web_port.is_some() && !plan::ports::is_supported(network) {
        let message = format!("option web_port requires a LAN network with port mappings, unlike {}", network.name);
        return Err(Error::Invalid(ErrorCode::Unsupported, message));
    }
    check_published(registry, network, request, attachment)?;
    check_duplicates(registry, network, name, request, attachment)
}

/// Rejects a requested MAC address that the driver cannot set or that is in use.
fn check_mac(registry: &Registry, network: &Network, mac: MacAddr) -> Result<(), Error> {
    if network.settings.driver.traits().takes_parent {
        return Err(Error::Invalid(
            ErrorCode::Unsupported,
            "macvlan passthru mode does not support custom MAC addresses; hint: omit --mac-address".into(),
        ));
    }
    if !network.settings.driver.traits().has_own_mac {
        return Err(Error::Invalid(
            ErrorCode::Unsupported,
            "ipvlan does not support custom MAC addresses; hint: omit --mac-address".into(),
        ));
    }

    if let Some((other, on)) = mac_holder(registry, network, mac) {
        return Err(Error::Conflict(
            ErrorCode::MacInUse,
            format!(
                "MAC address {mac} is already in use by container {} on network {}{}{}",
                other.display_name(),
                on.name,
                in_use::location(registry, other),
                in_use::release_hint(registry, other)
            ),
        ));
    }
    Ok(())
}

/// Rejects a request whose name, owner or namespace already has an endpoint on `network`.
fn check_duplicates(
    registry: &Registry,
    network: &Network,
    name: &Name,
    request: &EndpointRequest,
    attachment: &Attachment,
) -> Result<(), Error> {
    let is_here = |other: &&Endpoint| other.network == network.id;
    let key = Key::Name(name.clone());
    if let Some(other) = registry.endpoints.with(key.clone()).chain(registry.remote.with(key)).find(is_here) {
        return Err(Error::Conflict(
            ErrorCode::EndpointExists,
            format!(
                "container {name} already exists in network {}{}",
                network.name,
                in_use::release_hint(registry, other)
            ),
        ));
    }

    if let Some(owner) = &request.owner
        && let Some(other) = owned_by(registry, owner).find(is_here)
    {
        let network = &network.name;
        let other = other.display_name();
        return Err(Error::Conflict(
            ErrorCode::EndpointExists,
            format!("{owner} is already connected to network {network} as {other}"),
        ));
    }

    // A runtime may attach a container to one network several times. A manual repeat is almost always a mistake.
    let mut in_namespace = registry.endpoints.inside(&attachment.namespace).into_iter().filter(is_here);
    let is_manual = request.owner.is_none() && request.exposed.is_none();
    if let Some(other) = in_namespace.find(|other| is_manual || !other.has_runtime()) {
        return Err(Error::Conflict(
            ErrorCode::EndpointExists,
            format!(
                "{} is already connected to network {} as {}",
                attachment.path.display(),
                network.name,
                other.display_name()
            ),
        ));
    }
    Ok(())
}

/// Rejects DHCP options on a network without DHCP, and a second IPv4 address on a network with it.
fn check_dhcp(network: &Network, request: &EndpointRequest) -> Result<(), String> {
    let name = &network.name;
    let EndpointOptions { ip, vendor_class, .. } = &request.options;

    if network.settings.dhcp {
        let other = ip.filter(|ip| request.ip.is_some_and(|primary| primary != *ip)).map(IpAddr::from);
        if let Some(second) = other.or(request.secondary.iter().copied().find(IpAddr::is_ipv4)) {
            return Err(format!("cannot add {second} because DHCP network {name} has one IPv4 address per interface"));
        }
    } else if ip.is_some() {
        return Err(format!(
            "option ip requires DHCP, which network {name} does not use; hint: use --ip, or ipv4_address in Compose"
        ));
    } else if vendor_class.is_some() {
        return Err(format!("option vendor_class requires DHCP, which network {name} does not use"));
    }
    Ok(())
}

/// Rejects ports that the network cannot publish or that another container already publishes.
///
/// Duplicates within a namespace are allowed, because runtimes repeat a container's ports for each of its endpoints.
fn check_published(
    registry: &Registry,
    network: &Network,
    request: &EndpointRequest,
    attachment: &Attachment,
) -> Result<(), Error> {
    let Some(first) = request.publish.first() else { return Ok(()) };
    if !network.settings.driver.is_overlay() {
        // A runtime sends a container's ports to all of its networks, and another one may publish them.
        return if request.owner.is_some() { Ok(()) } else { check_own_ports(network, request) };
    }
    if !plan::overlay::has_egress(network) {
        let reason = if network.settings.internal {
            "is internal"
        } else {
            "routes through its own gateway instead of this host; hint: create the network without --gateway"
        };
        let message = format!("cannot publish port {first} because network {} {reason}", network.name);
        return Err(Error::Invalid(ErrorCode::Unsupported, message));
    }

    let orphaned =
        request.publish.iter().find(|ports| registry.orphans.published().any(|other| other.ports.overlaps(ports)));
    if let Some(ports) = orphaned {
        return Err(Error::Conflict(
            ErrorCode::PortInUse,
            format!(
                "cannot publish {ports}: the port is used by a container that is missing from the store; hint: run \
                 `trunkline check` to identify it"
            ),
        ));
    }

    let elsewhere = registry.endpoints.with(Key::Publishes).filter(|e| e.attachment.namespace != attachment.namespace);
    for endpoint in elsewhere {
        let taken = request.publish.iter().find(|ports| endpoint.published.iter().any(|other| other.overlaps(ports)));
        if let Some(ports) = taken {
            return Err(Error::Conflict(
                ErrorCode::PortInUse,
                format!(
                    "cannot publish {ports}: the port is already published by container {}",
                    endpoint.display_name()
                ),
            ));
        }
    }
    Ok(())
}

/// Rejects ports that cannot be published on the addresses of a macvlan or ipvlan container.
fn check_own_ports(network: &Network, request: &EndpointRequest) -> Result<(), Error> {
    for ports in &request.publish {
        let reason = if !plan::ports::is_supported(network) {
            "is internal or uses ipvlan's L3S mode; hint: connect to the container's own port"
        } else if ports.address.is_some() {
            "publishes ports only on the container's own addresses; hint: omit the address"
        } else {
            continue;
        };
        let message = format!("cannot publish port {ports} because network {} {reason}", network.name);
        return Err(Error::Invalid(ErrorCode::Unsupported, message));
    }
    Ok(())
}

/// Returns whether two networks are the same or share a parent, so that their MAC addresses must not collide.
fn shares_l2_segment(other: &Network, network: &Network) -> bool {
    other.id == network.id || (other.parent.is_some() && other.parent == network.parent)
}

/// Returns the endpoint that uses `mac` on `network` or on another network with the same parent.
///
/// The kernel rejects duplicate MAC addresses among a parent's macvlans (`macvlan_addr_busy` in drivers/net/macvlan.c).
pub(crate) fn mac_holder<'a>(
    registry: &'a Registry,
    network: &Network,
    mac: MacAddr,
) -> Option<(&'a Endpoint, &'a Network)> {
    let holders = registry.endpoints.with(Key::Mac(mac)).chain(registry.remote.with(Key::Mac(mac)));
    holders.filter_map(|e| Some((e, registry.networks.get(&e.network)?))).find(|(_, on)| shares_l2_segment(on, network))
}

/// Returns the local endpoints of `owner`, on any network.
pub(crate) fn owned_by<'a>(registry: &'a Registry, owner: &'a Owner) -> impl Iterator<Item = &'a Endpoint> {
    registry.endpoints.with(Key::Owner(owner.container.clone())).filter(move |e| e.owner.as_ref() == Some(owner))
}

/// Returns an error message if `network` requires features that this version lacks.
pub(crate) fn unsupported(network: &Network) -> Option<String> {
    let missing = Vec::from_iter(network.unsupported());
    if missing.is_empty() {
        return None;
    }

    Some(format!(
        "network {} requires {}, which Trunkline {} does not support; hint: upgrade Trunkline on this host",
        network.name,
        missing.join(", "),
        env!("CARGO_PKG_VERSION")
    ))
}

/// Returns `network` and all networks with the same parent.
pub(crate) fn networks_on_segment(registry: &Registry, network: &Network) -> Vec<Network> {
    registry.networks.values().filter(|other| shares_l2_segment(other, network)).cloned().collect()
}

/// What a container had before, best first. An attach looks this up once, and each of its stages uses the first
/// assignment that suits it.
///
/// A container can have several, from other hosts, interfaces or replicas. If Docker has not said which container is
/// starting, the list has those of all candidates.
#[derive(Debug, Clone, Default)]
pub(crate) struct Previous(pub(crate) Vec<PreviousAssignment>);

impl Previous {
    /// Returns all assignments.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &PreviousAssignment> {
        self.0.iter()
    }

    /// Returns the assignments that a dynamic request may get. A guess must not yield another's static address.
    pub(crate) fn dynamic(&self) -> impl Iterator<Item = &PreviousAssignment> {
        self.iter().filter(|old| !old.fixed || old.holder.runtime != Some(Runtime::Docker))
    }
}
