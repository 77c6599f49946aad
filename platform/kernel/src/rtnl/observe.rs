//! Queries links, addresses and routes in a socket's namespace.

use std::collections::BTreeMap;
use std::os::fd::{AsFd, AsRawFd};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{io, mem};

use model::MacAddr;
use plan::{Advertised, LinkInfo, LinkTag, ObservedKind, ObservedLink, is_link_local};

use super::links::RTM_NEWLINK;
use super::socket::{NetlinkError, Socket};
use super::{addresses, links, ports, routes};
use crate::{Error, HostAddress, HostRoute};

pub(super) fn read_link(kind: u16, payload: &[u8]) -> Option<LinkInfo> {
    if kind != RTM_NEWLINK {
        return None;
    }
    links::read(payload)
}

pub(super) fn links(socket: &mut Socket) -> Result<Vec<LinkInfo>, Error> {
    socket.dump(links::get_all(), read_link).map_err(|error| error.with_op("list interfaces"))
}

/// Returns a link's index, or ENODEV if it does not exist. Uses SIOCGIFINDEX, which takes a microsecond and does not
/// wait for the RTNL.
pub(super) fn index(socket: &Socket, name: &str) -> Result<u32, NetlinkError> {
    rustix::net::netdevice::name_to_index(socket, name).map_err(|errno| NetlinkError::of(errno.raw_os_error()))
}

/// Returns the name of the link with `index`. Uses SIOCGIFNAME, which does not wait for the RTNL.
pub(super) fn name(socket: &Socket, index: u32) -> Result<String, NetlinkError> {
    rustix::net::netdevice::index_to_name(socket, index).map_err(|errno| NetlinkError::of(errno.raw_os_error()))
}

/// Returns a link's MAC address, or `None` if it is not an Ethernet link (SIOCGIFHWADDR).
pub(super) fn address(socket: &Socket, name: &str) -> Result<Option<MacAddr>, NetlinkError> {
    let response = link_ioctl(socket, name, libc::SIOCGIFHWADDR as libc::Ioctl, &mut [])?;
    // SAFETY: SIOCGIFHWADDR initializes this union member.
    let found = unsafe { response.ifr_ifru.ifru_hwaddr };
    if found.sa_family != libc::ARPHRD_ETHER {
        return Ok(None);
    }

    let bytes: Vec<u8> = found.sa_data.iter().take(6).map(|byte| *byte as u8).collect();
    Ok(bytes.try_into().ok().map(MacAddr))
}

/// Returns a link's MTU in bytes (SIOCGIFMTU).
pub(super) fn mtu(socket: &Socket, name: &str) -> Result<u32, NetlinkError> {
    let response = link_ioctl(socket, name, libc::SIOCGIFMTU as libc::Ioctl, &mut [])?;
    // SAFETY: SIOCGIFMTU initializes this union member.
    Ok(unsafe { response.ifr_ifru.ifru_mtu }.unsigned_abs())
}

/// Makes the kernel compute checksums before a link transmits, like `ethtool -K NAME tx off`.
pub(super) fn disable_checksum_offload(socket: &Socket, name: &str) -> Result<(), NetlinkError> {
    const ETHTOOL_STXCSUM: u32 = 0x17;
    link_ioctl(socket, name, libc::SIOCETHTOOL as libc::Ioctl, &mut [ETHTOOL_STXCSUM, 0]).map(drop)
}

/// Returns whether a link has checksum offload for the packets that it transmits.
pub(super) fn has_checksum_offload(socket: &Socket, name: &str) -> Result<bool, NetlinkError> {
    const ETHTOOL_GTXCSUM: u32 = 0x16;
    let mut value = [ETHTOOL_GTXCSUM, 0];
    link_ioctl(socket, name, libc::SIOCETHTOOL as libc::Ioctl, &mut value)?;
    Ok(value[1] != 0)
}

/// Runs a netdevice(7) ioctl on the link `name`. `data` is the structure that the command expects, if any.
fn link_ioctl(
    socket: &Socket,
    name: &str,
    command: libc::Ioctl,
    data: &mut [u32],
) -> Result<libc::ifreq, NetlinkError> {
    // SAFETY: `ifreq` is a plain C struct for which all zeros is a valid value.
    let mut request: libc::ifreq = unsafe { mem::zeroed() };
    if name.len() >= request.ifr_name.len() {
        return Err(NetlinkError::of(libc::ENODEV));
    }

    for (to, from) in request.ifr_name.iter_mut().zip(name.bytes()) {
        *to = from as libc::c_char;
    }
    request.ifr_ifru.ifru_data = data.as_mut_ptr().cast();

    // SAFETY: the descriptor is open, the name ends with a zero, and the kernel accesses only the `ifreq` and `data`.
    let result = unsafe { libc::ioctl(socket.as_fd().as_raw_fd(), command, &raw mut request) };
    if result == 0 { Ok(request) } else { Err(io::Error::last_os_error().into()) }
}

/// Looks up a link by name or by alternative name.
pub(super) fn by_name(socket: &mut Socket, name: &str) -> Result<Option<LinkInfo>, Error> {
    match socket.get(links::get_named(name), read_link) {
        Err(error) if error.errno == libc::ENODEV => Ok(None),
        result => result.map_err(|error| error.with_op(format!("look up interface {name}"))),
    }
}

/// Looks up a link by an alternative name, which may be longer than a regular name.
pub(super) fn by_alt_name(socket: &mut Socket, name: &str) -> Result<Option<LinkInfo>, Error> {
    match socket.get(links::get_by_alt_name(name), read_link) {
        // Kernels before 5.5 lack alternative names and treat the request as having no name.
        Err(error) if matches!(error.errno, libc::ENODEV | libc::EINVAL | libc::ERANGE) => Ok(None),
        result => result.map_err(|error| error.with_op(format!("look up interface {name}"))),
    }
}

/// Looks up a link by index.
pub(super) fn by_index(socket: &mut Socket, index: u32) -> Result<Option<LinkInfo>, Error> {
    match socket.get(links::get_index(index), read_link) {
        Err(error) if error.errno == libc::ENODEV => Ok(None),
        result => result.map_err(|error| error.with_op(format!("look up interface {index}"))),
    }
}

/// Returns the macvlan and ipvlan links on `link` that are in the same namespace.
pub(super) fn uppers(socket: &mut Socket, link: u32, kinds: &Kinds) -> Result<Vec<LinkInfo>, Error> {
    let mut found = Vec::new();
    for (kind, unknown) in [("macvlan", &kinds.macvlan_unknown), ("ipvlan", &kinds.ipvlan_unknown)] {
        if unknown.load(Ordering::Relaxed) && !could_be_loaded_since(kind) {
            continue;
        }
        let dumped = socket
            .dump(links::get_kind(kind), read_link)
            .map_err(|error| error.with_op(format!("list {kind} interfaces")))?;
        // The kernel ignores the filter if the kind's module is not loaded, in which case the dump includes `lo`.
        unknown.store(dumped.iter().any(|link| link.kind == ObservedKind::Loopback), Ordering::Relaxed);
        found.extend(dumped);
    }

    found.retain(|upper| {
        upper.lower == Some(link)
            && !upper.lower_elsewhere
            && matches!(upper.kind, ObservedKind::Macvlan(_) | ObservedKind::Ipvlan(..))
    });
    Ok(found)
}

/// Records link kinds whose module was not loaded, because dumping such a kind wastefully returns every link.
#[derive(Debug, Default)]
pub(super) struct Kinds {
    macvlan_unknown: AtomicBool,
    ipvlan_unknown: AtomicBool,
}

/// Returns whether the module for `kind` may now be loaded. Every loaded module has a directory in /sys/module.
fn could_be_loaded_since(kind: &str) -> bool {
    let modules = Path::new("/sys/module");
    modules.join(kind).exists() || !modules.exists()
}

/// Returns the addresses of one link, or of all links if `link` is `None`.
pub(super) fn addresses(socket: &mut Socket, link: Option<u32>) -> Result<Vec<HostAddress>, Error> {
    let observed = dump_addresses(socket, link.unwrap_or(0))?;
    let addresses = observed.into_iter().map(|observed| HostAddress {
        link: observed.link,
        address: observed.address,
        leased: observed.leased,
        temporary: observed.temporary,
        tentative: observed.tentative,
    });
    Ok(addresses.collect())
}

/// Dumps the addresses of one link, or of all links if `index` is 0.
pub(super) fn dump_addresses(socket: &mut Socket, index: u32) -> Result<Vec<addresses::ObservedAddress>, Error> {
    socket.dump(addresses::get_all(index), addresses::read).map_err(|error| error.with_op("list addresses"))
}

/// Returns the main table's routes through one link, or through all links if `link` is `None`.
pub(super) fn routes(socket: &mut Socket, link: Option<u32>) -> Result<Vec<HostRoute>, Error> {
    let mut observed = dump_routes(socket)?;
    if let Some(link) = link {
        observed.retain(|observed| observed.link == link);
    }
    Ok(observed.into_iter().map(|observed| HostRoute { route: observed.route, link: observed.link }).collect())
}

pub(super) fn dump_routes(socket: &mut Socket) -> Result<Vec<routes::ObservedRoute>, Error> {
    let dumped = socket.dump(routes::get_all(), routes::read).map_err(|error| error.with_op("list routes"))?;
    Ok(dumped.into_iter().flatten().collect())
}

/// Returns the links with any of `tags`, or all links if `None`, with their addresses, routes and bridge state.
pub(super) fn snapshot(socket: &mut Socket, tags: Option<&[LinkTag]>) -> Result<Vec<ObservedLink>, Error> {
    let mut found = socket.dump(links::get_all(), ports::read).map_err(|error| error.with_op("list interfaces"))?;
    let names: BTreeMap<_, _> = found.iter().map(|read| (read.link.index, read.link.name.clone())).collect();
    if let Some(tags) = tags {
        found.retain(|read| tags.iter().any(|tag| read.link.has_tag(*tag)));
    }
    if found.is_empty() {
        return Ok(Vec::new());
    }

    let addresses = dump_addresses(socket, 0)?;
    let routes = dump_routes(socket)?;
    let mut observed = Vec::with_capacity(found.len());
    for parsed in found {
        let master = parsed.link.master.and_then(|master| names.get(&master).cloned());
        let mut link = assemble(parsed, master, &addresses, &routes);
        read_neighbors(socket, &mut link).map_err(|error| error.with_op("list neighbors"))?;
        observed.push(link);
    }
    Ok(observed)
}

/// Combines a link with those of the namespace's addresses and routes that belong to it.
fn assemble(
    parsed: ports::ParsedLink,
    master: Option<String>,
    addresses: &[addresses::ObservedAddress],
    routes: &[routes::ObservedRoute],
) -> ObservedLink {
    let index = parsed.link.index;
    let mut link = ObservedLink {
        info: parsed.link,
        master,
        port: parsed.port,
        neighbors: Vec::new(),
        sysctls: parsed.settings,
        addresses: Vec::new(),
        routes: Vec::new(),
        advertised: Advertised { managed: parsed.managed, ..Advertised::default() },
    };

    for observed in addresses.iter().filter(|observed| observed.link == index) {
        if !observed.automatic {
            link.addresses.push(observed.address);
        } else if !is_link_local(&observed.address) {
            link.advertised.addresses.push(observed.address);
        }
    }

    for observed in routes.iter().filter(|observed| observed.link == index) {
        let destination = observed.route.destination;
        let is_connected = is_link_local(&destination) || link.addresses.iter().any(|own| own.trunc() == destination);
        if !observed.automatic {
            link.routes.push(observed.route.clone());
        } else if destination.addr().is_ipv6() && !is_connected {
            link.advertised.has_router |= destination.prefix_len() == 0;
            link.advertised.routes.push(observed.route.clone());
        }
    }
    link
}

/// Fills in the static FDB entries and the permanent neighbors of `link`.
fn read_neighbors(socket: &mut Socket, link: &mut ObservedLink) -> Result<(), NetlinkError> {
    let info = &link.info;
    if let Some(port) = &mut link.port
        && !matches!(info.kind, ObservedKind::Vxlan(_))
    {
        port.stations = ports::stations(socket, info.index)?;
    }
    if info.kind == ObservedKind::Bridge || info.name == plan::dns::LINK || info.is_host_access() {
        link.neighbors = ports::neighbors_of(socket, info.index)?;
    }
    Ok(())
}

/// Returns the link with `index` and its port settings, without addresses and routes. The port's static FDB entries
/// are only searched for `station`.
pub(super) fn port(socket: &mut Socket, index: u32, station: Option<MacAddr>) -> Result<Option<ObservedLink>, Error> {
    let with_op = |error: NetlinkError| error.with_op(format!("look up interface {index}"));
    let found = match socket.get(links::get_index(index), ports::read) {
        Err(error) if error.errno == libc::ENODEV => None,
        found => found.map_err(with_op)?,
    };
    let Some(ports::ParsedLink { link: info, mut port, .. }) = found else { return Ok(None) };

    if let Some(port) = &mut port
        && let Some(station) = station
    {
        let is_present = ports::has_station(socket, index, station).map_err(with_op)?;
        if is_present {
            port.stations.push(station);
        }
    }

    let master = info.master.and_then(|master| name(socket, master).ok());
    Ok(Some(ObservedLink {
        info,
        master,
        port,
        neighbors: Vec::new(),
        sysctls: Vec::new(),
        addresses: Vec::new(),
        routes: Vec::new(),
        advertised: Advertised::default(),
    }))
}

/// Returns whether the socket's namespace has a local route for `address`.
pub(super) fn is_local(socket: &mut Socket, address: std::net::Ipv6Addr) -> bool {
    // The lookup fails while no route exists yet.
    matches!(socket.get(routes::get(address.into()), routes::read_is_local), Ok(Some(true)))
}
