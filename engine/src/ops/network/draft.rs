//! A network about to be made: what is decided on, in the state alone, after the host was looked at.

use crate::records::Records;
use crate::reference::words;
use crate::registry::address_space::Newcomer;
use crate::registry::phase::Phase;
use crate::registry::pools::ula_prefix;
use crate::registry::{Registry, address_space};
use crate::system::now;
use crate::{Error, reference};
use ipnet::IpNet;
use model::{ErrorCode, Network, NetworkId, NetworkSpec, ProvisionedLink, Resolved, Subnet, Vni};
use plan::parent;
use plan::parent::Tenant;
use std::net::IpAddr;

/// A network about to be made.
pub(crate) struct Draft {
    pub(crate) network: Network,
    /// The parents to make for it, the lowest first.
    pub(crate) make: Vec<ProvisionedLink>,
    pub(crate) warnings: Vec<String>,
    /// The revision of the shared address space that the subnets were chosen in.
    pub(crate) space: Option<u64>,
}

/// What the host shows of the parent that was chosen.
#[derive(Default)]
pub(crate) struct ParentFacts {
    pub(crate) addresses: Vec<IpNet>,
    /// Those of them that a DHCP server or a router gave.
    pub(crate) leased: Vec<IpAddr>,
    pub(crate) gateways: Vec<IpAddr>,
    /// Whether it is a bridge without a network card, as container engines have them.
    pub(crate) is_inner: bool,
    /// The link, or the one below those to be made, if it is down.
    pub(crate) down: Option<String>,
}

/// What was seen before the state was locked.
pub(crate) struct HostFacts {
    pub(crate) id: NetworkId,
    pub(crate) choice: parent::ParentChoice,
    pub(crate) facts: ParentFacts,
    pub(crate) avoid: Vec<IpNet>,
    pub(crate) ula: [u8; 5],
}

/// Decides on name, sharing and subnets, and takes them in `state`. On an error nothing is taken.
pub(super) fn settle_on(
    registry: &mut Registry,
    records: &dyn Records,
    looked: HostFacts,
    resolved: Resolved,
    spec: &NetworkSpec,
) -> Result<Draft, Error> {
    let space = registry.addresses.revision();
    let Resolved { name, settings, mut subnets, mut warnings, default_ipv4, default_ipv6, .. } = resolved;
    reference::refuse_id_as_name("network", &name)?;
    if registry.networks.named(name.as_str()).is_some() {
        return Err(Error::Conflict(ErrorCode::NetworkExists, format!("network {name} already exists")));
    }
    if let Some(parent) = &looked.choice.name {
        let on_parent: Vec<&Network> =
            registry.networks.values().filter(|n| n.parent.as_ref() == Some(parent)).collect();
        let has_names = |n: &&&Network| n.settings.names && matches!(n.settings.driver, model::Driver::Ipvlan { .. });
        // ipvlan refuses an address that another link of the parent has (ipvlan_main.c, `ipvlan_addr_busy`).
        if let Some(other) = on_parent.iter().find(has_names).filter(|_| settings.names) {
            return Err(Error::Conflict(
                ErrorCode::ParentInUse,
                format!(
                    "network {} already has DNS enabled on {parent}, and ipvlan supports only one such network per \
                     parent interface; hint: omit -o dns=true",
                    other.name
                ),
            ));
        }
        let tenant = |n: &Network| Tenant { network: n.name.to_string(), driver: n.settings.driver };
        parent::check_sharing(parent, settings.driver, &on_parent.into_iter().map(tenant).collect::<Vec<_>>())?;
    }
    let vni = choose_vni(registry, &settings, resolved.vni, records.first_vni(&looked.id))?;
    if default_ipv4 {
        let next = match settings.driver.has_stored_peers() {
            true => registry.addresses.plan().next_default_global_v4(&looked.avoid),
            false => registry.addresses.plan().next_default_v4(&looked.avoid),
        };
        subnets.insert(0, Subnet::bare(next.map_err(Error::ipam(&name))?));
    }
    if default_ipv6 {
        let ula = ula_prefix(looked.ula);
        subnets.push(Subnet::bare(
            registry.addresses.plan().next_default_v6(ula, &looked.avoid).map_err(Error::ipam(&name))?,
        ));
    }
    if settings.driver.is_overlay() {
        warnings.extend(subnets.iter().filter_map(|subnet| hides(&subnet.prefix, &looked.avoid)));
    }
    if settings.driver.has_stored_peers() {
        subnets.iter_mut().for_each(Subnet::assign_default_gateway);
    }
    let takes_gateway = !settings.driver.is_routed() && !settings.driver.is_overlay() && !settings.internal;
    if let Some(link) = &looked.facts.down {
        warnings.push(format!("{link} is down, so the network has no connectivity; hint: run `ip link set {link} up`"));
    }
    if subnets.is_empty() {
        warnings.push(no_addresses(&looked.facts));
    }
    if takes_gateway {
        warnings.extend(beside_the_lan(&looked, &subnets));
    }
    if settings.driver.traits().takes_parent {
        warnings.extend(loses_parent(&looked));
    }
    warnings.extend(from_the_pool(&looked.facts, &subnets).filter(|_| !settings.dhcp));
    warnings.extend(beside_containers(&looked, &subnets));
    adopt(&looked, takes_gateway, &mut subnets, &mut warnings);
    let newcomer = Newcomer {
        name: name.as_str(),
        settings: &settings,
        parent: looked.choice.name.as_ref(),
        isolated: looked.choice.to_create.first().is_some_and(|first| first.lower().is_none()),
    };
    address_space::choose(registry, records.origin(), &newcomer, &mut subnets)?;
    let requires = settings.dhcp.then(|| Network::DHCP.to_owned()).into_iter().collect();
    let network = Network {
        schema: Network::SCHEMA,
        id: looked.id,
        name,
        parent: looked.choice.name,
        vni,
        settings,
        subnets,
        labels: spec.labels.clone(),
        options: model::option::to_stored(&spec.options),
        in_delete: false,
        host_access_addresses: Vec::new(),
        requires,
        created: now(),
    };
    registry.add_network(&network, Phase::Creating)?;
    Ok(Draft { network, make: looked.choice.to_create, warnings, space })
}

/// What to know of an overlay's subnet that this host has a route to already: the host reaches each endpoint by a route
/// of its own, which is more specific.
fn hides(subnet: &IpNet, reached: &[IpNet]) -> Option<String> {
    let other = reached.iter().find(|other| other.contains(subnet) || subnet.contains(*other))?;
    Some(format!(
        "subnet {subnet} overlaps {other}, which this host already uses, so containers may be unable to reach devices \
         there; hint: omit --subnet to select a free subnet automatically"
    ))
}

/// What to know of a network on a LAN that no subnet was named for.
fn no_addresses(facts: &ParentFacts) -> String {
    let on_lan = facts.addresses.iter().find(|a| !plan::is_link_local(a)).map(IpNet::trunc);
    let subnet = on_lan.map_or_else(|| "CIDR".to_owned(), |subnet| subnet.to_string());
    format!("no subnet specified, so containers will not get IP addresses; hint: add --subnet {subnet}")
}

/// What to know of passthru on a link by which the host itself is reached.
fn loses_parent(looked: &HostFacts) -> Option<String> {
    let parent = looked.choice.name.as_ref()?;
    let own = looked.facts.addresses.iter().find(|address| !plan::is_link_local(address))?.addr();
    Some(format!(
        "passthru mode takes over {parent}, so this host will be unreachable at {own} while a container is attached"
    ))
}

/// What to know of subnets in which the parent itself has no address: one of them may be mistyped.
fn beside_the_lan(looked: &HostFacts, subnets: &[Subnet]) -> Option<String> {
    let parent = looked.choice.name.as_ref()?;
    let asked = subnets.iter().map(|subnet| subnet.prefix).find(|prefix| prefix.addr().is_ipv4())?;
    let mut own = looked.facts.addresses.iter().filter(|a| a.addr().is_ipv4() && !plan::is_link_local(a)).peekable();
    let lan = own.peek()?.trunc();
    let beside = !own.any(|own| subnets.iter().any(|subnet| subnet.prefix.contains(&own.addr())));
    beside.then(|| {
        format!("{parent} is in subnet {lan}, not {asked}, so containers can only reach its LAN through a router")
    })
}

/// Warns of a range that the LAN's DHCP server gives addresses from, too: this host's own leased address lies in it.
fn from_the_pool(facts: &ParentFacts, subnets: &[Subnet]) -> Option<String> {
    let is_given = |own: &IpAddr, subnet: &Subnet| match &subnet.range {
        Some(range) => range.contains(own),
        None => subnet.prefix.contains(own),
    };
    let own = facts.leased.iter().filter(|own| own.is_ipv4()).find(|own| subnets.iter().any(|s| is_given(own, s)))?;
    Some(format!(
        "this host got {own} from a DHCP server, which may also lease container addresses to other devices; hint: set \
         --ip-range to a range outside the DHCP pool"
    ))
}

/// Warns of a network on a bridge such as Docker's: Docker gives out the same addresses, and asks nobody.
fn beside_containers(looked: &HostFacts, subnets: &[Subnet]) -> Option<String> {
    let parent = looked.choice.name.as_ref().filter(|_| looked.facts.is_inner)?;
    let has_own = |subnet: &&Subnet| looked.facts.addresses.iter().any(|own| subnet.prefix.contains(&own.addr()));
    let shared = subnets.iter().find(|subnet| subnet.range.is_none() && has_own(subnet))?.prefix;
    Some(format!(
        "{parent} is a bridge for local containers or virtual machines, and its owner may also allocate addresses from \
         {shared}; hint: set --ip-range to a range that it does not use"
    ))
}

/// Takes over what the parent itself has in the subnets: its gateway, and its own addresses, which no
/// endpoint may have.
fn adopt(looked: &HostFacts, takes_gateway: bool, subnets: &mut [Subnet], warnings: &mut Vec<String>) {
    let Some(parent) = &looked.choice.name else { return };
    let own = |prefix: &IpNet| looked.facts.addresses.iter().any(|a| prefix.contains(&a.addr()));
    for subnet in subnets {
        // An IPv6 router goes by its link-local address; it is the subnet's if it is the host's there.
        let link_local = |a: &IpAddr| {
            subnet.is_ipv6() && a.is_ipv6() && plan::is_link_local(&IpNet::from(*a)) && own(&subnet.prefix)
        };
        let here = |a: &&IpAddr| subnet.prefix.contains(*a) || link_local(a);
        let unset = takes_gateway && subnet.gateway.is_none();
        if let Some(gateway) = looked.facts.gateways.iter().find(here).copied().filter(|_| unset) {
            warnings.push(format!("using gateway {gateway} from the default route on {parent}"));
            subnet.gateway = Some(gateway);
            // Kept free already, perhaps as `router`: it is now, as the gateway.
            subnet.aux.retain(|_, aux| *aux != gateway);
        }
        let addresses: Vec<IpAddr> = looked.facts.addresses.iter().map(IpNet::addr).collect();
        for address in addresses.iter().filter(|a| subnet.prefix.contains(*a)) {
            if subnet.gateway != Some(*address) && !subnet.aux.values().any(|a| a == address) {
                // Somebody may have called another address by the link's name.
                let names = [parent.to_string()].into_iter().chain((1..).map(|n| format!("{parent}-{n}")));
                let free = names.into_iter().find(|name| !subnet.aux.contains_key(name));
                free.map(|name| subnet.aux.insert(name, *address));
            }
        }
    }
}

/// An overlay's VNI: the one asked for, or the next that is free: from the first on where hosts share a store, and else
/// from one that follows from the network's identifier, so that hosts with stores of their own can join a shared one.
fn choose_vni(
    registry: &Registry,
    settings: &model::Settings,
    asked: Option<Vni>,
    first: Vni,
) -> Result<Option<Vni>, Error> {
    if !settings.driver.is_overlay() {
        return Ok(None);
    }
    if let Some(other) = registry.networks.values().find(|n| asked.is_some() && n.vni == asked) {
        return Err(Error::Conflict(
            ErrorCode::VniInUse,
            format!(
                "VNI {} is already used by network {}; hint: choose another VNI, or omit it to allocate one \
                 automatically",
                words(asked.as_ref()),
                other.name
            ),
        ));
    }
    if let Some(vni) = asked.filter(|vni| registry.unknown_links.vnis().contains(vni)) {
        return Err(Error::Conflict(
            ErrorCode::VniInUse,
            format!(
                "VNI {vni} is in use by running containers that are missing from the store; hint: stop the containers \
                 listed by `trunkline check`, or choose another VNI"
            ),
        ));
    }

    let free = || registry.free_vni(first).or_else(|| registry.free_vni(Vni::FIRST));
    match asked.or_else(free) {
        Some(vni) => Ok(Some(vni)),
        None => Err(Error::Conflict(ErrorCode::PoolExhausted, "no free VNI is available".into())),
    }
}
