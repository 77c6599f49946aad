//! Builds the record of a new network from its specification and facts about the host, without performing I/O.

use std::net::IpAddr;

use ipnet::IpNet;
use model::update::{Definition, History};
use model::{
    Driver, ErrorCode, LinkName, Name, Network, NetworkId, NetworkSpec, Parent, ProvisionedLink, Resolved, Runtime,
    Settings, Subject, Subnet, Timestamp, Vni,
};
use plan::parent;
use plan::parent::Tenant;

use crate::Error;
use crate::networks::mistakes::ParentFacts;
use crate::networks::{mistakes, uplink};
use crate::records::Records;
use crate::registry::addresses::address_space::NetworkPlacement;
use crate::registry::addresses::{address_space, pools};
use crate::registry::phase::Phase;
use crate::registry::{Registry, reference};
use crate::schema::origin;

/// A network that exists in the registry, but not yet in the store or the kernel.
pub(crate) struct Draft {
    pub(crate) network: Network,
    /// The requested parent, with this host's interface in place of `auto`.
    pub(crate) parent: Parent,
    /// The parent interfaces to create, lowest first.
    pub(crate) new_parents: Vec<ProvisionedLink>,
    pub(crate) warnings: Vec<String>,
    /// The revision of the shared address space that the subnets were chosen in.
    pub(crate) space_revision: Option<u64>,
}

/// The inputs for a new network that are gathered before the registry is locked.
pub(crate) struct HostFacts {
    pub(crate) id: NetworkId,
    pub(crate) choice: parent::ParentChoice,
    pub(crate) facts: ParentFacts,
    pub(crate) avoid: Vec<IpNet>,
    pub(crate) ula: [u8; 5],
    pub(crate) now: Timestamp,
}

/// Validates a network's name and parent, chooses its VNI and subnets, and adds it to `registry`. Reserves nothing on
/// failure.
pub(super) fn build_draft(
    registry: &mut Registry,
    records: &dyn Records,
    host: HostFacts,
    resolved: Resolved,
    spec: &NetworkSpec,
) -> Result<Draft, Error> {
    let space_revision = registry.addresses.revision;
    let Resolved { name, settings, mut subnets, mut warnings, default_ipv4, default_ipv6, .. } = resolved;
    let definition = Definition::new(&subnets, &spec.labels, &spec.options);

    check_name(registry, &name)?;
    if let Some(parent) = &host.choice.name {
        check_parent_sharing(registry, parent, &settings)?;
    }
    if subnets.is_empty() && !default_ipv4 && !spec.no_subnet && !settings.dhcp && !settings.accept_ra {
        return Err(no_subnet_error(host.choice.name.as_ref(), &settings));
    }

    let vni = choose_vni(registry, &settings, resolved.vni, records.first_vni(&host.id))?;
    if default_ipv4 {
        let subnet = default_ipv4_subnet(registry, &host, &name, &settings)?;
        subnets.insert(0, subnet);
    }
    if default_ipv6 {
        let subnet = default_ipv6_subnet(registry, &host, &name)?;
        subnets.push(subnet);
    }
    if settings.driver.has_stored_peers() {
        for subnet in &mut subnets {
            subnet.assign_default_gateway();
        }
    }
    warnings.extend(host_warnings(&host, &name, &settings, &subnets));

    let takes_gateway = !settings.driver.is_routed() && !settings.driver.is_overlay() && !settings.internal;
    // In a CNI configuration, a missing gateway means that routes are on-link.
    let inherits_gateway = takes_gateway && !origin::is_defined_by_cni(&spec.labels);
    inherit_from_parent(&host, inherits_gateway, settings.dhcp, &mut subnets, &mut warnings);
    settings.check_floating_ips(&subnets)?;
    settings.check_via(&subnets)?;

    let candidate = NetworkPlacement {
        name: name.as_str(),
        settings: &settings,
        parent: host.choice.name.as_ref(),
        isolated: host.choice.to_create.first().is_some_and(|first| first.lower().is_none()),
    };
    address_space::choose(registry, records.origin(), &candidate, &mut subnets)?;

    let network = Network {
        schema: Network::SCHEMA,
        id: host.id,
        name,
        parent: host.choice.name,
        vni,
        settings,
        history: initial_history(records, spec, definition, &subnets),
        subnets,
        labels: spec.labels.clone(),
        options: spec.options.clone(),
        in_delete: false,
        requires: Vec::new(),
        client: None,
        created: host.now,
    };
    registry.add_network(&network, Phase::Creating)?;
    Ok(Draft { network, parent: resolved.parent, new_parents: host.choice.to_create, warnings, space_revision })
}

fn check_name(registry: &Registry, name: &Name) -> Result<(), Error> {
    reference::reject_id_as_name("network", name)?;
    if registry.networks.named(name.as_str()).is_some() {
        return Err(Error::Conflict(ErrorCode::NetworkExists, format!("network {name} already exists")));
    }
    Ok(())
}

/// Checks that another network can share `parent` with the networks that already use it.
pub(super) fn check_parent_sharing(registry: &Registry, parent: &LinkName, settings: &Settings) -> Result<(), Error> {
    check_ipvlan_dns(registry, parent, settings)?;

    let tenants: Vec<_> = registry
        .networks
        .values()
        .filter(|network| network.parent.as_ref() == Some(parent))
        .map(|network| Tenant { network: network.name.to_string(), driver: network.settings.driver })
        .collect();
    parent::check_sharing(parent, settings.driver, &tenants)?;
    Ok(())
}

fn default_ipv4_subnet(
    registry: &Registry,
    host: &HostFacts,
    name: &Name,
    settings: &Settings,
) -> Result<Subnet, Error> {
    let allocator = &registry.addresses.allocator;
    let prefix = if settings.driver.has_stored_peers() {
        allocator.next_default_global_v4(&host.avoid)
    } else {
        allocator.next_default_v4(&host.avoid)
    };
    prefix.map(Subnet::bare).map_err(Error::ipam(name))
}

fn default_ipv6_subnet(registry: &Registry, host: &HostFacts, name: &Name) -> Result<Subnet, Error> {
    let prefix = registry.addresses.allocator.next_default_v6(pools::ula_prefix(host.ula), &host.avoid);
    prefix.map(Subnet::bare).map_err(Error::ipam(name))
}

/// Returns warnings about how a new network fits this host's interfaces and routes.
fn host_warnings(host: &HostFacts, name: &Name, settings: &Settings, subnets: &[Subnet]) -> Vec<String> {
    let mut warnings = Vec::new();
    if settings.driver.is_overlay() {
        warnings.extend(subnets.iter().filter_map(|subnet| overlap_warning(&subnet.prefix, &host.avoid)));
    }
    warnings.extend(host.facts.down.clone());

    if let Some(parent) = &host.choice.name
        && let Some(problem) = mistakes::subnet_mismatch(parent, &host.facts, settings, subnets)
    {
        warnings.push(problem.into_finding(Subject::Network, name).message());
    }
    if let Some(problem) = mistakes::range_on_lan(name.as_str(), &host.facts, settings, subnets) {
        warnings.push(problem.into_finding(Subject::Network, name).message());
    }
    warnings.extend(host.facts.uplinks.iter().filter_map(|parent| uplink::describe_lack(parent, subnets)));

    if settings.driver.traits().takes_parent
        && let Some(warning) = passthru_warning(host)
    {
        warnings.push(warning);
    }
    if let Some(warning) = local_bridge_warning(host, subnets) {
        warnings.push(warning);
    }
    warnings
}

/// Fails if `settings` enable DNS although an ipvlan network on `parent` already has it.
pub(super) fn check_ipvlan_dns(registry: &Registry, parent: &LinkName, settings: &Settings) -> Result<(), Error> {
    if !settings.dns {
        return Ok(());
    }

    // ipvlan rejects an address that another link on the parent has (ipvlan_main.c, `ipvlan_addr_busy`).
    let other = registry.networks.values().find(|network| {
        network.parent.as_ref() == Some(parent)
            && network.settings.dns
            && matches!(network.settings.driver, Driver::Ipvlan { .. })
    });
    let Some(other) = other else { return Ok(()) };
    Err(Error::Conflict(
        ErrorCode::ParentInUse,
        format!(
            "network {} already has DNS enabled on {parent}, and ipvlan supports only one such network per parent \
             interface; hint: omit -o dns=true and -o mdns=true",
            other.name
        ),
    ))
}

/// Warns if an overlay subnet overlaps a prefix that the host already routes. The host's routes to endpoints are more
/// specific and would take precedence.
fn overlap_warning(subnet: &IpNet, routed: &[IpNet]) -> Option<String> {
    let other = routed.iter().find(|other| other.contains(subnet) || subnet.contains(*other))?;
    Some(format!(
        "subnet {subnet} overlaps {other}, which this host already uses, so containers may be unable to reach devices \
         there; hint: omit --subnet to select a free subnet automatically"
    ))
}

/// Returns the error for a network that has no subnet and cannot take its parent's.
fn no_subnet_error(parent: Option<&LinkName>, settings: &Settings) -> Error {
    let reason = if settings.driver.is_routed() {
        "a routed ipvlan network needs a subnet of its own".to_owned()
    } else {
        format!("{} has no IP address to derive one from", reference::display_or_empty(parent))
    };
    // Routed modes cannot use DHCP. With host access, it needs an address on the parent.
    let options = if settings.driver.is_routed() || settings.host_access {
        "--subnet CIDR"
    } else {
        "--subnet CIDR or -o dhcp=true"
    };
    Error::Invalid(
        ErrorCode::InvalidSubnet,
        format!(
            "no subnet specified, and {reason}; hint: add {options}, or --no-subnet if containers configure \
             their own addresses"
        ),
    )
}

/// Starts the history of a new network with the CNI or Podman definition that it is created from, if any.
fn initial_history(records: &dyn Records, spec: &NetworkSpec, definition: Definition, subnets: &[Subnet]) -> History {
    if ![Runtime::Cni, Runtime::Podman].iter().any(|runtime| spec.labels.contains_key(&runtime.network_label())) {
        return History::default();
    }

    // Include inherited gateways, because Podman adds them to its copy of the definition.
    let gateways = Definition::new(subnets, &spec.labels, &spec.options).gateways;
    let definition = Some(Definition { gateways, ..definition });
    History { definition, defined_by: records.origin().cloned(), ..History::default() }
}

/// Warns if passthru mode would take over an interface on which the host has an address.
fn passthru_warning(host: &HostFacts) -> Option<String> {
    let parent = host.choice.name.as_ref()?;
    let address = host.facts.addresses.iter().find(|address| !plan::is_link_local(address))?;
    let own = address.addr();
    Some(format!(
        "passthru mode takes over {parent}, so this host will be unreachable at {own} while a container is attached"
    ))
}

/// Warns if the parent is a local bridge, such as Docker's, whose owner may allocate the same addresses.
fn local_bridge_warning(host: &HostFacts, subnets: &[Subnet]) -> Option<String> {
    if !host.facts.is_local_bridge {
        return None;
    }

    let parent = host.choice.name.as_ref()?;
    let subnet = subnets.iter().find(|subnet| subnet.ranges.is_empty() && has_address_in(&host.facts, subnet))?;
    let shared = subnet.prefix;
    Some(format!(
        "{parent} is a bridge for local containers or virtual machines, and its owner may also allocate addresses from \
         {shared}; hint: set --ip-range to a range that it does not use"
    ))
}

/// Reserves the parent's addresses in `subnets`. If `takes_gateway` is set, subnets without a gateway inherit the
/// parent's.
fn inherit_from_parent(
    host: &HostFacts,
    takes_gateway: bool,
    dhcp: bool,
    subnets: &mut [Subnet],
    warnings: &mut Vec<String>,
) {
    let Some(parent) = &host.choice.name else { return };
    for subnet in subnets {
        if takes_gateway
            && subnet.gateway.is_none()
            && !subnet.no_gateway
            && let Some(gateway) = parent_gateway(&host.facts, subnet)
        {
            warnings.push(format!("using gateway {gateway} from the default route on {parent}"));
            subnet.gateway = Some(gateway);
            // The address is now reserved as the gateway, so drop any auxiliary entry for it.
            subnet.aux.retain(|_, aux| *aux != gateway);
        }

        // The DHCP server may move the host, and lease its old address to a container.
        for address in host.facts.addresses.iter().map(IpNet::addr) {
            if subnet.prefix.contains(&address) && (!dhcp || address.is_ipv6()) {
                reserve_parent_address(subnet, parent, address);
            }
        }
    }
}

fn has_address_in(facts: &ParentFacts, subnet: &Subnet) -> bool {
    facts.addresses.iter().any(|own| subnet.prefix.contains(&own.addr()))
}

/// Returns the parent's default gateway that serves `subnet`.
fn parent_gateway(facts: &ParentFacts, subnet: &Subnet) -> Option<IpAddr> {
    // IPv6 routers use link-local addresses. Accept such a gateway if the host has an address in the subnet.
    let accepts_link_local = subnet.is_ipv6() && has_address_in(facts, subnet);
    facts.gateways.iter().copied().find(|gateway| {
        let is_link_local = gateway.is_ipv6() && plan::is_link_local(&IpNet::from(*gateway));
        subnet.prefix.contains(gateway) || (accepts_link_local && is_link_local)
    })
}

/// Adds `address` to the subnet's auxiliary addresses, unless it is already reserved.
fn reserve_parent_address(subnet: &mut Subnet, parent: &LinkName, address: IpAddr) {
    if subnet.gateway == Some(address) || subnet.aux.values().any(|aux| *aux == address) {
        return;
    }

    // The user may already have named another auxiliary address after the parent.
    let mut name = parent.to_string();
    let mut suffix = 0;
    while subnet.aux.contains_key(&name) {
        suffix += 1;
        name = format!("{parent}-{suffix}");
    }
    subnet.aux.insert(name, address);
}

/// Returns the requested VNI, or the next free one starting at `first`. Returns `None` for non-overlay networks.
///
/// A standalone host derives `first` from the network ID, so that VNIs are unlikely to collide if it joins a cluster.
fn choose_vni(
    registry: &Registry,
    settings: &Settings,
    requested: Option<Vni>,
    first: Vni,
) -> Result<Option<Vni>, Error> {
    if !settings.driver.is_overlay() {
        return Ok(None);
    }

    if let Some(vni) = requested
        && let Some(other) = registry.networks.values().find(|network| network.vni == Some(vni))
    {
        return Err(Error::Conflict(
            ErrorCode::VniInUse,
            format!(
                "VNI {vni} is already used by network {}; hint: choose another VNI, or omit it to allocate one \
                 automatically",
                other.name
            ),
        ));
    }
    if let Some(vni) = requested
        && registry.orphans.vnis().contains(&vni)
    {
        return Err(Error::Conflict(
            ErrorCode::VniInUse,
            format!(
                "VNI {vni} is in use by running containers that are missing from the store; hint: stop the containers \
                 listed by `trunkline check`, or choose another VNI"
            ),
        ));
    }

    match requested.or_else(|| registry.free_vni(first)).or_else(|| registry.free_vni(Vni::FIRST)) {
        Some(vni) => Ok(Some(vni)),
        None => Err(Error::Conflict(ErrorCode::PoolExhausted, "no free VNI is available".into())),
    }
}
