//! Whether a network can have an endpoint as it is asked for, and with which addresses.

use crate::Error;
use crate::state::State;
use ipam::Family;
use model::request::EndpointSpec;
use model::{
    Attachment, Endpoint, EndpointId, EndpointInterface, EndpointRoute, ErrorCode, LinkName, MacAddr, MacPolicy, Name,
    NameKind, Network, Owner, PublishedPorts,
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
}

/// An endpoint's name: the one asked for, its sandbox's, or one made of its identifier.
pub(crate) fn endpoint_name(
    state: &State,
    wish: &EndpointRequest,
    at: &Attachment,
    id: &EndpointId,
) -> Result<Name, Error> {
    Ok(match (&wish.name, at.sandbox.as_ref().and_then(|s| state.sandboxes.get(s))) {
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
    state: &State,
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
    let others = state.endpoints.on(&network.id);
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
        if let Some((other, on)) = mac_holder(state, network, mac) {
            return Err(Error::Conflict(
                ErrorCode::MacInUse,
                format!("MAC address {mac} is already in use by endpoint {} on network {}", other.name, on.name),
            ));
        }
    }
    check_published(state, network, wish, at)?;
    if others.iter().copied().chain(state.remote.on(&network.id)).any(|e| e.name == *name) {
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
fn check_published(state: &State, network: &Network, wish: &EndpointRequest, at: &Attachment) -> Result<(), Error> {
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
    let overlaps = |ports: &&PublishedPorts| state.unknown_links.published().any(|other| other.ports.overlaps(ports));
    if let Some(ports) = wish.publish.iter().find(overlaps) {
        return Err(Error::Conflict(
            ErrorCode::PortInUse,
            format!(
                "cannot publish {ports}: the port is used by a container that is missing from the store; hint: run \
                 `trunkline check` to identify it"
            ),
        ));
    }
    let elsewhere = state.endpoints.values().filter(|e| e.attachment.namespace != at.namespace);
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

impl State {
    /// The networks whose endpoints meet the MAC addresses of this one's, itself too.
    pub(crate) fn beside(&self, network: &Network) -> Vec<Network> {
        self.networks.values().filter(|other| is_beside(other, network)).cloned().collect()
    }
}

/// Who has a MAC address where a network's endpoints would meet it: on the network, and on the others of the same
/// parent. The kernel lets no two macvlans of one link come up with the same one (drivers/net/macvlan.c,
/// `macvlan_addr_busy`).
pub(crate) fn mac_holder<'a>(state: &'a State, network: &Network, mac: MacAddr) -> Option<(&'a Endpoint, &'a Network)> {
    let of = |n: &'a Network| state.endpoints.on(&n.id).into_iter().chain(state.remote.on(&n.id)).map(move |e| (e, n));
    state.networks.values().filter(|n| is_beside(n, network)).flat_map(of).find(|(e, _)| e.ep_iface.mac == Some(mac))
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

/// The lowest rank from `least` on that no endpoint with such routes has in the endpoint's namespace.
pub(crate) fn free_route_priority(state: &State, endpoint: &Endpoint, least: u32) -> u32 {
    let ranked = |e: &&&Endpoint| state.networks.get(&e.network).is_some_and(|n| plan::needs_route_priority(n, e));
    let others = state.endpoints.inside(&endpoint.attachment.namespace);
    let taken: Vec<u32> = others.iter().filter(ranked).map(|e| e.route_priority).collect();
    (least..).find(|rank| !taken.contains(rank)).unwrap_or(u32::MAX)
}

/// Claims an address of each family that the network has; all or none.
pub(crate) fn claim(
    state: &mut State,
    network: &Network,
    wish: &EndpointRequest,
    random: [u8; 6],
) -> Result<EndpointInterface, Error> {
    let mut taken: Vec<IpAddr> = Vec::new();
    let result = claim_each(state, network, wish, &mut taken);
    if result.is_err() {
        for address in taken {
            // Just claimed by us under the same lock.
            let _ = state.addresses.plan.release(&network.name, address);
        }
    }
    let (addr, addrv6) = result?;
    let from_ipv4 = addr.filter(|_| network.settings.mac == MacPolicy::Ipv4).map(|a| MacAddr::from_ipv4(a.addr()));
    // Somebody may have asked for just this one.
    let from_ipv4 = from_ipv4.filter(|mac| mac_holder(state, network, *mac).is_none());
    let own_mac = || wish.mac.or(from_ipv4).unwrap_or_else(|| MacAddr::from_entropy(random));
    let mac = network.settings.driver.traits().has_own_mac.then(own_mac);
    Ok(EndpointInterface { addr, addrv6, mac })
}

type Addresses = (Option<ipnet::Ipv4Net>, Option<ipnet::Ipv6Net>);

fn claim_each(
    state: &mut State,
    network: &Network,
    wish: &EndpointRequest,
    taken: &mut Vec<IpAddr>,
) -> Result<Addresses, Error> {
    let mut take = |explicit: Option<IpAddr>, family: Family, wanted: bool| -> Result<_, Error> {
        let claimed = match explicit {
            Some(address) => state.addresses.claim(network, address)?,
            None if wanted => {
                let claimed = state.addresses.plan.claim_dynamic(&network.name, family);
                claimed.map_err(Error::ipam(&network.name))?
            }
            None => return Ok(None),
        };
        taken.push(claimed.address);
        Ok(Some(claimed.cidr()))
    };
    let v4 = take(wish.ip.map(IpAddr::V4), Family::V4, network.ipv4())?;
    let v6 = take(wish.ip6.map(IpAddr::V6), Family::V6, network.ipv6())?;
    let v4 = v4.and_then(|n| if let ipnet::IpNet::V4(n) = n { Some(n) } else { None });
    let v4 = v4.map(|n| wish.prefix.and_then(|prefix| ipnet::Ipv4Net::new(n.addr(), prefix).ok()).unwrap_or(n));
    let v6 = v6.and_then(|n| if let ipnet::IpNet::V6(n) = n { Some(n) } else { None });
    Ok((v4, v6))
}
