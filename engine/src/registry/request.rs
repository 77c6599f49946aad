//! Whether a network can have an endpoint as it is asked for, and with which addresses.

use crate::Error;
use crate::registry::Registry;
use crate::system::now;
use crate::this_host::ThisHost;
use model::request::EndpointSpec;
use model::{
    Attachment, Endpoint, EndpointId, EndpointInterface, EndpointRoute, ErrorCode, LinkName, MacAddr, Name, NameKind,
    Network, Owner, PublishedPorts,
};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// An endpoint as asked for, read.
#[derive(Debug, Clone, Default)]
pub(crate) struct EndpointRequest {
    pub(crate) name: Option<Name>,
    pub(crate) ip: Option<Ipv4Addr>,
    pub(crate) ip6: Option<Ipv6Addr>,
    pub(crate) mac: Option<MacAddr>,
    pub(crate) ifname: Option<LinkName>,
    pub(crate) owner: Option<Owner>,
    pub(crate) routes: Option<Vec<EndpointRoute>>,
    pub(crate) metric: Option<u32>,
    pub(crate) publish: Vec<PublishedPorts>,
    pub(crate) aliases: Vec<Name>,
    /// What its DHCP server says: the length of the address's prefix, and the MTU.
    pub(crate) prefix: Option<u8>,
    pub(crate) mtu: Option<u32>,
}

impl EndpointRequest {
    /// The addresses that are asked for by name.
    pub(crate) fn addresses(&self) -> Vec<IpAddr> {
        self.ip.map(Into::into).into_iter().chain(self.ip6.map(Into::into)).collect()
    }

    pub(crate) fn read(spec: &EndpointSpec) -> Result<Self, Error> {
        let syntax = |what, text: &String, expected| model::Error::Syntax { what, text: text.clone(), expected };
        let ip = |text: &String| {
            text.parse().map_err(|_| syntax("--ip", text, "expected an IPv4 address such as 192.168.1.20"))
        };
        let ip6 = |text: &String| {
            text.parse().map_err(|_| syntax("--ip6", text, "expected an IPv6 address such as fd00:1::20"))
        };
        let name = (!spec.name.is_empty()).then(|| Name::new(NameKind::Endpoint, &spec.name));
        Ok(Self {
            name: name.transpose()?,
            ip: spec.ip.as_ref().map(ip).transpose()?,
            ip6: spec.ip6.as_ref().map(ip6).transpose()?,
            mac: spec.mac_address.as_deref().map(str::parse).transpose()?,
            ifname: spec.ifname.as_deref().map(str::parse).transpose()?,
            owner: spec.owner.clone(),
            routes: spec.routes.clone(),
            metric: spec.metric,
            publish: spec.publish.clone(),
            aliases: read_aliases(&spec.aliases)?,
            prefix: None,
            mtu: None,
        })
    }

    /// Builds the record of a new endpoint on `host` with the allocated addresses `ep_iface`.
    pub(crate) fn into_endpoint(
        self,
        id: EndpointId,
        name: Name,
        network: &Network,
        host: &ThisHost,
        ep_iface: EndpointInterface,
        attachment: Attachment,
    ) -> Endpoint {
        Endpoint {
            schema: Endpoint::SCHEMA,
            id,
            name,
            network: network.id.clone(),
            ep_iface,
            host: host.id.clone(),
            locator: host.vtep(),
            egress: Vec::new(),
            attachment,
            owner: self.owner,
            ifname: self.ifname,
            routes: self.routes,
            route_priority: 0,
            route_metric: self.metric,
            mtu: self.mtu,
            published: self.publish,
            aliases: self.aliases,
            fixed: false,
            created: now(),
        }
    }
}

/// An endpoint's name: the one asked for, its sandbox's, or one made of its identifier.
pub(crate) fn endpoint_name(
    registry: &Registry,
    wish: &EndpointRequest,
    at: &Attachment,
    id: &EndpointId,
) -> Result<Name, Error> {
    Ok(match (&wish.name, at.sandbox.as_ref().and_then(|s| registry.sandboxes.get(s))) {
        (Some(name), _) => name.clone(),
        (None, Some(sandbox)) => sandbox.name.clone(),
        (None, None) => Name::new(NameKind::Endpoint, &format!("ep-{}", id.short()))?,
    })
}

/// The names that an endpoint has besides its own, by the rule of that.
fn read_aliases(given: &[String]) -> Result<Vec<Name>, Error> {
    if given.len() > Endpoint::MAX_ALIASES {
        let most = Endpoint::MAX_ALIASES;
        return Err(Error::Invalid(
            ErrorCode::LimitExceeded,
            format!("too many aliases: got {}, but the limit is {most} per endpoint", given.len()),
        ));
    }
    given.iter().map(|alias| Ok(Name::new(NameKind::Endpoint, alias)?)).collect()
}

/// Refuses an endpoint that its network can't have.
pub(crate) fn check_request(
    registry: &Registry,
    network: &Network,
    name: &Name,
    wish: &EndpointRequest,
    at: &Attachment,
) -> Result<(), Error> {
    if network.in_delete {
        return Err(Error::Conflict(ErrorCode::Busy, format!("network {} is being removed", network.name)));
    }
    if let Some(reason) = unsupported(network) {
        return Err(Error::Conflict(ErrorCode::Unsupported, reason));
    }
    let others = registry.endpoints.on(&network.id);
    let passthru = network.settings.driver.traits().takes_parent;
    if let Some(other) = others.iter().find(|_| passthru) {
        let (network, other) = (&network.name, &other.name);
        return Err(Error::Conflict(
            ErrorCode::ParentInUse,
            format!("passthru network {network} supports only one endpoint; hint: disconnect endpoint {other} first"),
        ));
    }
    if let Some(mac) = wish.mac {
        if passthru {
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
                format!("MAC address {mac} is already in use by endpoint {} on network {}", other.name, on.name),
            ));
        }
    }
    check_published(registry, network, wish, at)?;
    if others.iter().copied().chain(registry.remote.on(&network.id)).any(|e| e.name == *name) {
        return Err(Error::Conflict(
            ErrorCode::EndpointExists,
            format!("endpoint {name} already exists in network {}", network.name),
        ));
    }
    if let Some(owner) = &wish.owner
        && let Some(other) = others.iter().find(|e| e.owner.as_ref() == Some(owner))
    {
        let (network, other) = (&network.name, &other.name);
        return Err(Error::Conflict(
            ErrorCode::EndpointExists,
            format!("{owner} is already connected to network {network} as endpoint {other}"),
        ));
    }
    // A runtime may ask for several links of one network in a container; people hardly ever mean it.
    let again = |e: &&&Endpoint| e.attachment.namespace == at.namespace && (wish.owner.is_none() || e.owner.is_none());
    if let Some(other) = others.iter().find(again) {
        return Err(Error::Conflict(
            ErrorCode::EndpointExists,
            format!(
                "{} is already connected to network {} as endpoint {}",
                at.path.display(),
                network.name,
                other.name
            ),
        ));
    }
    Ok(())
}

/// Refuses ports that can't be published, or are already. Of one container that has several links an engine publishes
/// the same ports by each: the first counts.
fn check_published(
    registry: &Registry,
    network: &Network,
    wish: &EndpointRequest,
    at: &Attachment,
) -> Result<(), Error> {
    let Some(first) = wish.publish.first() else { return Ok(()) };
    if !plan::overlay::has_egress(network) {
        let name = &network.name;
        return Err(Error::Invalid(
            ErrorCode::Unsupported,
            match network.settings.driver.is_overlay() {
                true => format!("cannot publish port {first} because network {name} is internal"),
                false => format!(
                    "cannot publish port {first} because network {name} is not an overlay; hint: connect to the \
                     container's IP address directly"
                ),
            },
        ));
    }
    let overlaps =
        |ports: &&PublishedPorts| registry.unknown_links.published().any(|other| other.ports.overlaps(ports));
    if let Some(ports) = wish.publish.iter().find(overlaps) {
        return Err(Error::Conflict(
            ErrorCode::PortInUse,
            format!(
                "cannot publish {ports}: the port is used by a container that is missing from the store; hint: run \
                 `trunkline check` to identify it"
            ),
        ));
    }
    let elsewhere = registry.endpoints.values().filter(|e| e.attachment.namespace != at.namespace);
    for endpoint in elsewhere {
        let twice = |ports: &&PublishedPorts| endpoint.published.iter().any(|other| other.overlaps(ports));
        if let Some(ports) = wish.publish.iter().find(twice) {
            return Err(Error::Conflict(
                ErrorCode::PortInUse,
                format!("cannot publish {ports}: the port is already published by endpoint {}", endpoint.name),
            ));
        }
    }
    Ok(())
}

/// Whether the endpoints of two networks meet each other's MAC addresses.
fn is_beside(other: &Network, network: &Network) -> bool {
    other.id == network.id || other.parent.is_some() && other.parent == network.parent
}

/// Who has a MAC address where a network's endpoints would meet it: on the network, and on the others of the same
/// parent. The kernel lets no two macvlans of one link come up with the same one (drivers/net/macvlan.c,
/// `macvlan_addr_busy`).
pub(super) fn mac_holder<'a>(
    registry: &'a Registry,
    network: &Network,
    mac: MacAddr,
) -> Option<(&'a Endpoint, &'a Network)> {
    let of =
        |n: &'a Network| registry.endpoints.on(&n.id).into_iter().chain(registry.remote.on(&n.id)).map(move |e| (e, n));
    registry.networks.values().filter(|n| is_beside(n, network)).flat_map(of).find(|(e, _)| e.ep_iface.mac == Some(mac))
}

/// Why this program can't carry a network that a later version made, if it can't.
pub(crate) fn unsupported(network: &Network) -> Option<String> {
    let missing = network.unsupported();
    (!missing.is_empty()).then(|| {
        format!(
            "network {} requires {}, which Trunkline {} does not support; hint: upgrade Trunkline on this host",
            network.name,
            missing.join(", "),
            env!("CARGO_PKG_VERSION")
        )
    })
}

/// The networks whose endpoints meet the MAC addresses of this one's, itself too.
pub(crate) fn beside(registry: &Registry, network: &Network) -> Vec<Network> {
    registry.networks.values().filter(|other| is_beside(other, network)).cloned().collect()
}
