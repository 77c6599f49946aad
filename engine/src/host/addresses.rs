//! This host's IP addresses, routes and underlay MTU.

use crate::Error;
use crate::context::Context;
use crate::schema::validate;
use crate::system::now;
use ipnet::IpNet;
use kernel::HostAddress;
use model::Host;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// VXLAN's UDP port, unless `-o vxlan_port` says otherwise (RFC 7348).
pub(crate) const VXLAN_PORT: u16 = 4789;
/// The MTU of an underlay that is not known.
pub(crate) const USUAL_MTU: u32 = 1500;

/// This host's record.
pub(crate) fn local_host_record(cx: &Context) -> Host {
    let vtep = cx.this_host.vtep();
    Host {
        schema: Host::SCHEMA,
        id: cx.this_host.id.clone(),
        name: cx.this_host.name.clone(),
        vtep: vtep.unwrap_or(IpAddr::from([0, 0, 0, 0])),
        gossip: cx.this_host.address().gossip,
        underlay_mtu: underlay_mtu(cx),
        version: env!("CARGO_PKG_VERSION").into(),
        registered: now(),
        runs_in: Some(cx.this_host.namespace.clone()),
    }
}

/// Whether another host may have this address: not this one, whose services it would be led to.
pub(crate) fn may_be_anothers(cx: &Context, address: IpAddr) -> bool {
    let is_own = cx.registry.lock().addresses.outsiders().is_local(address);
    validate::is_host_address(address) && !is_own
}

/// Looks which addresses this host has now, and which routers.
pub(crate) fn look_at_own_addresses(cx: &Context) -> Result<(), Error> {
    let failed = || Error::kernel("inspect", "the host's addresses");
    let addresses = cx.kernel.host_addresses(None).map_err(failed())?;
    let links: BTreeMap<u32, String> =
        cx.kernel.host_links().map_err(failed())?.into_iter().map(|link| (link.index, link.name)).collect();
    let own = |seen: HostAddress| Some((links.get(&seen.link)?.clone(), seen.address.addr()));
    let own = addresses.into_iter().filter_map(own).filter(|(_, address)| !address.is_loopback()).collect();
    let mut routes = cx.kernel.host_routes(None).map_err(Error::kernel("inspect", "the host's routes"))?;
    // The default route's first: a network that is to have a gateway gets the first that fits.
    routes.sort_by_key(|route| route.route.destination.prefix_len());
    cx.registry.lock().set_host_addresses(own, routes.into_iter().filter_map(|r| r.route.via).collect());
    Ok(())
}

/// The largest packet that leaves by the underlay, in bytes.
pub(crate) fn underlay_mtu(cx: &Context) -> u32 {
    cx.this_host.vtep().and_then(|vtep| mtu_of_address(cx, vtep)).unwrap_or(USUAL_MTU)
}

/// The MTU of the link that has an address.
fn mtu_of_address(cx: &Context, address: IpAddr) -> Option<u32> {
    let addresses = cx.kernel.host_addresses(None).ok()?;
    let seen = addresses.into_iter().find(|seen| seen.address.addr() == address)?;
    cx.kernel.host_links().ok()?.into_iter().find(|l| l.index == seen.link).map(|l| l.mtu)
}

pub(crate) fn host_prefixes(cx: &Context) -> Result<Vec<IpNet>, Error> {
    let failed = || Error::kernel("inspect", "host subnets");
    let routes = cx.kernel.host_routes(None).map_err(failed())?;
    let addresses = cx.kernel.host_addresses(None).map_err(failed())?;
    let prefixes = routes.into_iter().map(|r| r.route.destination).filter(|d| d.prefix_len() > 0);
    let needed = needed_addresses(cx).into_iter().map(IpNet::from);
    Ok(prefixes.chain(addresses.into_iter().map(|seen| seen.address.trunc())).chain(needed).collect())
}

/// Whom this host must reach by whatever route: the store, name servers, the other hosts.
pub(crate) fn needed_addresses(cx: &Context) -> Vec<IpAddr> {
    let registry = cx.registry.lock();
    let others = registry.hosts().values().map(|h| &h.host).filter(|host| host.id != cx.this_host.id);
    let hosts = others.flat_map(|host| [Some(host.vtep), host.gossip.map(|g| g.ip())]).flatten();
    let all = registry.addresses.outsiders().needed().into_iter().map(|service| service.addr()).chain(hosts);
    all.filter(|address| !address.is_loopback() && !address.is_unspecified()).collect()
}
