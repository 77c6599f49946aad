//! Chooses the address from which the host reaches each container on a LAN.

use std::net::IpAddr;

use ipam::Family;
use ipnet::IpNet;
use kernel::HostAddress;
use model::{ErrorCode, Network, Subnet};
use plan::LinkInfo;

use crate::Error;
use crate::context::Context;
use crate::managers::host_access::{Source, own_address};
use crate::registry::Registry;

/// The prefix length of a LAN that uses router advertisements (RFC 4862 section 5.5.3). A DHCPv6 address has none.
const ADVERTISED_PREFIX_LEN: u8 = 64;

/// The host's place on the LAN of one network.
#[derive(Default)]
pub(super) struct Lan {
    /// The prefixes in which the host reaches containers, each with its source address. The first match applies.
    pub(super) sources: Vec<Source>,
    /// The addresses of the host-access interface itself.
    pub(super) own: Vec<IpAddr>,
    /// The families in which the host needs such an address.
    pub(super) needs: Vec<Family>,
    /// The families in which the parent has no address yet, as during boot.
    pub(super) unconfigured: Vec<Family>,
    pub(super) has_carrier: bool,
    /// The gateways of this host and of the network.
    gateways: Vec<IpAddr>,
    /// The addresses of the host's other interfaces.
    local: Vec<IpAddr>,
}

impl Lan {
    /// Reads the host's addresses. Returns `None` if the parent is missing.
    pub(super) fn read(cx: &Context, network: &Network, own: Vec<IpAddr>) -> Result<Option<Self>, Error> {
        let Some(name) = &network.parent else { return Ok(None) };
        let parent = cx.kernel.host_link(name).map_err(Error::kernel("inspect parent interface", name))?;
        let Some(parent) = parent else { return Ok(None) };
        let on_parent = addresses_of(cx, &parent)?;

        let mut lan = Self { own, has_carrier: parent.carrier, ..Self::default() };
        for family in [Family::Ipv4, Family::Ipv6] {
            lan.add_configured_subnets(cx, network, family, &on_parent)?;
            if !on_parent.iter().any(|found| Family::of_net(&found.address) == family) {
                lan.unconfigured.push(family);
            }
        }

        // Any device can act as a DHCP server or a router, so what they assign must be in a prefix of the parent.
        for found in on_parent.iter().filter(|found| !found.tentative) {
            let is_served =
                if found.address.addr().is_ipv4() { network.settings.dhcp } else { network.follows_router() };
            let prefix = lan_prefix(found.address);
            if is_served && !lan.sources.iter().any(|(known, _)| *known == prefix) {
                lan.sources.push((prefix, found.address.addr()));
            }
        }

        lan.gateways = network.subnets.iter().filter_map(|subnet| subnet.gateway).collect();
        let host = &cx.registry.lock().addresses.excluded;
        lan.gateways.extend(host.routers());
        lan.local = host.local().filter(|(link, _)| !is_access_link(link)).map(|(_, address)| address).collect();
        Ok(Some(lan))
    }

    fn add_configured_subnets(
        &mut self,
        cx: &Context,
        network: &Network,
        family: Family,
        on_parent: &[HostAddress],
    ) -> Result<(), Error> {
        let subnets: Vec<&Subnet> = configured_subnets(network, family).collect();
        if subnets.is_empty() {
            return Ok(());
        }

        let mut shared = on_parent.to_vec();
        shared.retain(|found| subnets.iter().any(|subnet| subnet.prefix.contains(&found.address.addr())));
        if shared.is_empty() {
            shared = on_other_links(cx, &subnets)?;
        }
        if shared.is_empty() || has_floating_ips(network, family) {
            self.needs.push(family);
        }

        let mut usable: Vec<IpAddr> =
            shared.iter().filter(|found| !found.tentative).map(|found| found.address.addr()).collect();
        usable.extend(self.own.iter().filter(|own| own.is_ipv6() == (family == Family::Ipv6)));
        for subnet in subnets {
            // Containers in the network's other subnets reply through their gateway.
            let source = usable.iter().find(|address| subnet.prefix.contains(*address)).or(usable.first());
            self.sources.extend(source.map(|source| (subnet.prefix, *source)));
        }
        Ok(())
    }

    /// Returns the address from which the host reaches a container at `address`, or why it gets no route.
    ///
    /// `is_dynamic` is set if a device on the LAN or the container itself chose the address.
    pub(super) fn source_for(&self, address: IpAddr, is_dynamic: bool) -> Result<IpAddr, &'static str> {
        if self.is_local(address) {
            return Err("the host itself has that address; hint: change one of the two addresses");
        }
        if is_dynamic && self.gateways.contains(&address) {
            return Err("it belongs to a gateway; hint: check the DHCP server's pool");
        }

        match self.sources.iter().find(|(prefix, _)| prefix.contains(&address)) {
            Some((_, source)) => Ok(*source),
            None if is_dynamic => {
                Err("the parent interface has no address in its subnet; hint: give it one, or check the DHCP pool")
            }
            None => Err("it has no address in that subnet; hint: give the parent interface one, or reserve an unused \
                         one as the network's auxiliary address named host"),
        }
    }

    pub(super) fn is_local(&self, address: IpAddr) -> bool {
        self.local.contains(&address) || self.own.contains(&address)
    }

    /// Returns whether the host-access interface has an address in exactly the families that need one.
    pub(super) fn has_what_it_needs(&self) -> bool {
        self.needs == families(&self.own)
    }
}

/// Returns the families of `addresses`, with IPv4 first.
pub(super) fn families(addresses: &[IpAddr]) -> Vec<Family> {
    let is_present = |family: &Family| addresses.iter().any(|address| address.is_ipv6() == (*family == Family::Ipv6));
    [Family::Ipv4, Family::Ipv6].into_iter().filter(is_present).collect()
}

/// Returns the subnets of one family in which the host can get an address of its own. A DHCP server's subnet is among
/// them only if the user has named that address.
pub(super) fn configured_subnets(network: &Network, family: Family) -> impl Iterator<Item = &Subnet> {
    let of_family = network.subnets.iter().filter(move |subnet| subnet.is_ipv6() == (family == Family::Ipv6));
    of_family.filter(|subnet| network.allocates_from(subnet) || own_address::is_named_in(subnet))
}

/// Returns whether the host must find the holder of a floating IP. Asking from the parent's address would make the
/// holder's LAN send the host's traffic to the host-access interface.
pub(super) fn has_floating_ips(network: &Network, family: Family) -> bool {
    plan::floating::host_destinations(network).any(|address| address.is_ipv6() == (family == Family::Ipv6))
}

/// Returns the prefix that is on the link of `address`.
pub(super) fn lan_prefix(address: IpNet) -> IpNet {
    if address.addr().is_ipv6() && address.prefix_len() > ADVERTISED_PREFIX_LEN {
        return IpNet::new(address.addr(), ADVERTISED_PREFIX_LEN).unwrap_or(address).trunc();
    }
    address.trunc()
}

fn is_access_link(name: &str) -> bool {
    name.starts_with("tl-")
}

/// Returns the addresses of an interface, except link-local IPv6 ones. Those that last longest come first.
fn addresses_of(cx: &Context, link: &LinkInfo) -> Result<Vec<HostAddress>, Error> {
    let mut all = cx.kernel.host_addresses(Some(link.index)).map_err(Error::kernel("inspect interface", &link.name))?;
    all.retain(|found| !plan::is_link_local(&found.address));
    // The kernel lists the primary IPv4 address first, but the newest IPv6 address.
    all.sort_by_key(|found| found.address.addr().is_ipv6().then_some((found.temporary, found.leased, found.address)));
    Ok(all)
}

/// Returns the addresses in `subnets` that the host has on its other interfaces, such as a second NIC on the LAN.
fn on_other_links(cx: &Context, subnets: &[&Subnet]) -> Result<Vec<HostAddress>, Error> {
    let failed = Error::kernel("inspect", "the host's addresses");
    let mut found = Vec::new();
    for candidate in cx.kernel.host_addresses(None).map_err(&failed)? {
        let address = candidate.address.addr();
        // An interface on another LAN can have the address of this LAN's router.
        if !subnets.iter().any(|subnet| subnet.prefix.contains(&address) && subnet.gateway != Some(address)) {
            continue;
        }
        let link = cx.kernel.host_link_by_index(candidate.link).map_err(&failed)?;
        if link.is_some_and(|link| !is_access_link(&link.name)) {
            found.push(candidate);
        }
    }
    Ok(found)
}

/// Returns the addresses of the host's other interfaces that containers reach through the host-access interface,
/// starting with the parent's.
pub(super) fn reachable_addresses(registry: &Registry, network: &Network) -> Vec<IpAddr> {
    let own_link = plan::host_access_name(&network.id);
    let has_ipv6 = network.ipv6() || network.settings.accept_ra;

    let mut on_parent = Vec::new();
    let mut others = Vec::new();
    for (link, address) in registry.addresses.excluded.local() {
        if link == own_link || (address.is_ipv6() && !has_ipv6) || plan::is_link_local(&address.into()) {
            continue;
        }
        let is_on_parent = network.parent.as_ref().is_some_and(|parent| parent.as_str() == link);
        let list = if is_on_parent { &mut on_parent } else { &mut others };
        list.push(address);
    }

    others.retain(|address| match network.subnet_of(*address) {
        Some(subnet) => subnet.gateway != Some(*address),
        None => address.is_ipv6() && on_parent.iter().any(|own| lan_prefix((*own).into()).contains(address)),
    });
    [on_parent, others].concat()
}

/// Returns the host's usual addresses on the LAN of `network`, if containers can reach them.
pub(crate) fn shared_addresses(registry: &Registry, network: &Network) -> Vec<IpAddr> {
    if !super::uses_macvlan(network) {
        return Vec::new();
    }

    let access = registry.addresses.excluded.local().filter(|(link, _)| is_access_link(link));
    let access: Vec<IpAddr> = access.map(|(_, address)| address).collect();
    let mut addresses = reachable_addresses(registry, network);
    addresses.retain(|address| {
        let is_on_lan = network.subnet_of(*address).is_some() || (address.is_ipv6() && network.settings.accept_ra);
        is_on_lan && !access.contains(address)
    });
    addresses
}

/// Rejects host access to a DHCP network if the host has no IPv4 address there, and `subnets` name none for it.
pub(crate) fn check_parent(cx: &Context, parent: Option<&LinkInfo>, subnets: &[Subnet]) -> Result<(), Error> {
    if subnets.iter().any(|subnet| !subnet.is_ipv6() && own_address::is_named_in(subnet)) {
        return Ok(());
    }
    if let Some(parent) = parent
        && addresses_of(cx, parent)?.iter().any(|found| found.address.addr().is_ipv4())
    {
        return Ok(());
    }

    let name = parent.map_or("the parent interface", |parent| &parent.name);
    let message = format!(
        "option host_access with dhcp requires an IPv4 address on {name}; hint: add one, give the host one outside \
         the DHCP pool with --subnet and --aux-address host=ADDRESS, or omit host_access if this host reaches that \
         LAN through a router or another interface"
    );
    Err(Error::Invalid(ErrorCode::InvalidOption, message))
}
