//! This host's IP addresses, routes and underlay MTU.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use model::Host;

use crate::Error;
use crate::context::Context;
use crate::schema::validate;

/// The default VXLAN UDP port (RFC 7348). `-o vxlan_port` overrides it.
pub(crate) const VXLAN_PORT: u16 = 4789;
/// The MTU in bytes that is assumed when the underlay's MTU is unknown.
pub(crate) const DEFAULT_MTU: u32 = 1500;

/// Builds the record that registers this host in the cluster.
pub(crate) fn local_host_record(cx: &Context) -> Host {
    let vtep = cx.this_host.vtep();
    Host {
        id: cx.this_host.id.clone(),
        name: cx.this_host.name.clone(),
        vtep: vtep.unwrap_or(Ipv4Addr::UNSPECIFIED.into()),
        gossip: cx.this_host.address().gossip,
        underlay_mtu: underlay_mtu(cx),
        version: env!("CARGO_PKG_VERSION").into(),
        registered: cx.config.clock.now(),
        machine: Some(cx.this_host.namespace.clone()),
        credential: cx.config.credential.clone(),
        nat: nat(cx),
        shutdown: None,
    }
}

/// Returns this host's public address if it is known to be behind NAT.
pub(crate) fn nat(cx: &Context) -> Option<IpAddr> {
    cx.config.store_monitor.as_ref()?.nat()
}

/// Returns whether `address` is valid for a remote host. Local addresses are not, because traffic for that host would
/// reach this host's services.
pub(crate) fn is_valid_peer_address(cx: &Context, address: IpAddr) -> bool {
    let is_local = cx.registry.lock().addresses.excluded.is_local(address);
    validate::is_host_address(address) && !is_local
}

/// Returns whether a router could have advertised `prefix` for a LAN. None is larger than a site (RFC 6177).
pub(crate) fn is_lan_prefix(prefix: &IpNet) -> bool {
    prefix.addr().is_ipv6() && (48..128).contains(&prefix.prefix_len()) && !plan::is_link_local(prefix)
}

/// Reads this host's IP addresses and gateways from the kernel into the registry.
pub(crate) fn refresh_host_addresses(cx: &Context) -> Result<(), Error> {
    let addresses = cx.kernel.host_addresses(None).map_err(Error::kernel("inspect", "the host's addresses"))?;
    let links = cx.kernel.host_links().map_err(Error::kernel("inspect", "the host's addresses"))?;
    let link_names: BTreeMap<u32, String> = links.into_iter().map(|link| (link.index, link.name)).collect();

    let mut connected = Vec::new();
    let mut local = Vec::new();
    let mut advertised = Vec::new();
    for observed in addresses {
        connected.push(observed.address);
        let address = observed.address.addr();
        if let Some(link) = link_names.get(&observed.link)
            && !address.is_loopback()
        {
            local.push((link.clone(), address));
            if observed.leased && is_lan_prefix(&observed.address) {
                advertised.push((link.clone(), observed.address.trunc()));
            }
        }
    }

    let mut routes = cx.kernel.host_routes(None).map_err(Error::kernel("inspect", "the host's routes"))?;
    // Put default routes first, because a new network uses the first gateway that matches its subnet.
    routes.sort_by_key(|route| route.route.destination.prefix_len());
    let routers: Vec<IpAddr> = routes.into_iter().filter_map(|observed| observed.route.via).collect();
    connected.extend(routers.iter().copied().map(IpNet::from));

    let mut registry = cx.registry.lock();
    registry.addresses.excluded.connected = connected;
    registry.addresses.excluded.advertised = advertised;
    registry.exclude_host_and_routers(local, routers);
    Ok(())
}

/// Returns the MTU of the underlay interface in bytes.
pub(crate) fn underlay_mtu(cx: &Context) -> u32 {
    if let Some(local) = cx.this_host.address().local
        && let Some(mtu) = mtu_of_address(cx, local)
    {
        return mtu;
    }
    cx.config.last_underlay_mtu.unwrap_or(DEFAULT_MTU)
}

/// Returns the MTU of the host interface that has `address`, or of the default route if that is the loopback interface.
fn mtu_of_address(cx: &Context, address: IpAddr) -> Option<u32> {
    let addresses = cx.kernel.host_addresses(None).ok()?;
    let observed = addresses.into_iter().find(|observed| observed.address.addr() == address)?;
    let Ok(Some(link)) = cx.kernel.host_link_by_index(observed.link) else { return None };
    if link.kind == plan::ObservedKind::Loopback { default_route_mtu(cx) } else { Some(link.mtu) }
}

/// Returns the MTU of the host's IPv4 default route in bytes, or `None` if there is no such route.
pub(crate) fn default_route_mtu(cx: &Context) -> Option<u32> {
    // Look up a documentation address (RFC 5737), which normally matches only the default route.
    cx.kernel.route_to(IpAddr::from([192, 0, 2, 1])).ok().flatten().map(|route| route.mtu)
}

/// Returns the prefixes that this host uses: its subnets, its non-default routes and the services that it needs.
pub(crate) fn host_prefixes(cx: &Context) -> Result<Vec<IpNet>, Error> {
    let routes = cx.kernel.host_routes(None).map_err(Error::kernel("inspect", "host subnets"))?;
    let addresses = cx.kernel.host_addresses(None).map_err(Error::kernel("inspect", "host subnets"))?;

    let routed = routes.into_iter().map(|observed| observed.route.destination).filter(|prefix| prefix.prefix_len() > 0);
    let subnets = addresses.into_iter().map(|observed| observed.address.trunc());
    let needed = needed_addresses(cx).into_iter().map(IpNet::from);
    Ok(routed.chain(subnets).chain(needed).collect())
}

/// Returns the addresses that must stay reachable from this host: the store, DNS servers and the other hosts.
pub(crate) fn needed_addresses(cx: &Context) -> Vec<IpAddr> {
    let registry = cx.registry.lock();
    let services = registry.addresses.excluded.service_prefixes();
    let mut needed: Vec<IpAddr> = services.into_iter().map(|service| service.addr()).collect();
    for host in registry.hosts.values().map(|state| &state.host) {
        if host.id == cx.this_host.id {
            continue;
        }
        needed.push(host.vtep);
        if let Some(gossip) = host.gossip {
            needed.push(gossip.ip());
        }
    }

    needed.retain(|address| !address.is_loopback() && !address.is_unspecified());
    needed
}
