//! Pure conversions between netavark's types and the daemon's API types.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use model::request::EndpointSpec;
use model::view::{EndpointView, NetworkView};
use model::{
    AddressRange, Container, DriverKind, EndpointOptions, NetworkSpec, Owner, PublishedPorts, ResolvConf, Resolver,
    Runtime,
};

use crate::Error;
use crate::document::{Address, Attachment, Interface, LeaseRange, Network, Status, Subnet};
use crate::routes::{self, METRIC, NO_DEFAULT_ROUTE};

/// The `ipam_options.driver` value that stops Podman from allocating addresses itself. `none` would also work, but
/// would wrongly suggest that containers have no addresses.
pub const IPAM_DRIVER: &str = "trunkline";

/// Option for a gateway outside the subnet, such as a link-local router address, which Podman's `--gateway` rejects.
pub const GATEWAY: &str = "gateway";

/// The IPAM option that lists the subnets whose gateway Podman will invent, separated by commas.
///
/// On an overlay with `remote` or `group`, a gateway means a real router behind the tunnel. An invented one would
/// replace egress and published ports with a dead route.
pub const NO_GATEWAY: &str = "no_gateway";

/// Removes the gateways that Podman has added to the subnets in [`NO_GATEWAY`].
pub fn remove_invented_gateways(network: &mut Network) {
    let Some(listed) = network.ipam_options.as_ref().and_then(|options| options.get(NO_GATEWAY)) else { return };
    for entry in network.subnets.iter_mut().flatten() {
        if listed.split(',').any(|subnet| subnet.parse() == Ok(entry.subnet)) {
            entry.gateway = None;
        }
    }
}

/// Returns the plugin's file name for `driver`.
pub fn file_name(driver: DriverKind) -> &'static str {
    match driver {
        DriverKind::Macvlan => "trunkline-macvlan",
        DriverKind::Ipvlan => "trunkline-ipvlan",
        DriverKind::Overlay => "trunkline-overlay",
    }
}

/// Returns the driver for a plugin file name, or `None` if the name is unknown.
pub fn driver(file: &str) -> Option<DriverKind> {
    [DriverKind::Macvlan, DriverKind::Ipvlan, DriverKind::Overlay].into_iter().find(|d| file_name(*d) == file)
}

/// Podman's IPAM driver name for interfaces without IP addresses.
pub const NO_IPAM: &str = "none";

/// Podman's IPAM driver name for addresses leased through DHCP.
pub const DHCP: &str = "dhcp";

pub(crate) fn ipam_driver(network: &Network) -> &str {
    network.ipam_options.as_ref().and_then(|options| options.get("driver")).map_or("", String::as_str)
}

/// Returns whether a LAN network names no source of addresses, which means DHCP for Podman's built-in driver.
fn defaults_to_dhcp(kind: DriverKind, network: &Network, options: &BTreeMap<String, String>) -> bool {
    let is_routed = options.get("ipvlan_mode").is_some_and(|mode| mode.starts_with("l3"));
    let supports_dhcp = kind != DriverKind::Overlay && !is_routed;
    let has_subnet = network.subnets.as_ref().is_some_and(|subnets| !subnets.is_empty());
    supports_dhcp && !has_subnet && ipam_driver(network).is_empty() && !options.contains_key("dhcp")
}

/// Returns whether a LAN network has `--ipv6` but configures only IPv4. Podman's built-in driver allocates no IPv6
/// subnet in that case, and a generated one would have no router.
fn leaves_ipv6_to_router(kind: DriverKind, network: &Network, options: &BTreeMap<String, String>) -> bool {
    let subnets = network.subnets.as_deref().unwrap_or_default();
    let uses_dhcp = options.get("dhcp").is_some_and(|value| value != "false");
    let has_ipv4 = uses_dhcp || subnets.iter().any(|entry| entry.subnet.addr().is_ipv4());
    let has_ipv6 = subnets.iter().any(|entry| entry.subnet.addr().is_ipv6());

    let is_routed = options.get("ipvlan_mode").is_some_and(|mode| mode.starts_with("l3"));
    kind != DriverKind::Overlay && !is_routed && network.ipv6_enabled == Some(true) && has_ipv4 && !has_ipv6
}

/// Checks that `--ipam-driver` is supported and consistent with the other settings.
fn validate_ipam(network: &Network) -> Result<(), String> {
    match ipam_driver(network) {
        "" | "host-local" | IPAM_DRIVER | DHCP => Ok(()),
        NO_IPAM if driver(&network.driver) == Some(DriverKind::Overlay) => {
            Err("--ipam-driver none requires a macvlan or ipvlan network; hint: remove --ipam-driver".into())
        }
        NO_IPAM if network.subnets.as_ref().is_some_and(|subnets| !subnets.is_empty()) => {
            Err("--ipam-driver none cannot be combined with --subnet".into())
        }
        NO_IPAM => Ok(()),
        other => {
            Err(format!("unsupported --ipam-driver {other}; hint: remove the flag to use Trunkline's built-in IPAM"))
        }
    }
}

/// The Trunkline network that a Podman network maps to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NetworkTarget {
    /// A network defined by Podman. It is created if missing, and updated if the definition has changed.
    Defined(NetworkSpec),
    /// An existing network selected with `-o network=NAME`.
    Bound {
        /// The name of the Trunkline network.
        name: String,
        /// Whether the network is required to be internal.
        internal: bool,
    },
}

impl NetworkTarget {
    /// Returns the name of the Trunkline network.
    pub fn name(&self) -> &str {
        match self {
            Self::Defined(spec) => &spec.name,
            Self::Bound { name, .. } => name,
        }
    }

    /// Returns Podman's definition of the network, or `None` if it selects an existing network.
    pub fn definition(&self) -> Option<&NetworkSpec> {
        match self {
            Self::Defined(spec) => Some(spec),
            Self::Bound { .. } => None,
        }
    }
}

/// Translates a Podman network into the Trunkline network that it maps to.
///
/// # Errors
/// Fails if the network belongs to another driver or uses unsupported settings.
pub fn network(kind: DriverKind, network: &Network) -> Result<NetworkTarget, Error> {
    let unsupported = |reason: String| Error::Unsupported { name: network.name.clone(), reason };
    if driver(&network.driver) != Some(kind) {
        let name = network.name.clone();
        let given = network.driver.clone();
        return Err(Error::Driver { name, given, driver: file_name(kind) });
    }

    let mut options = network.options.clone().unwrap_or_default();
    // These options apply per endpoint and are handled by `endpoint`.
    options.remove(METRIC);
    options.remove(NO_DEFAULT_ROUTE);
    let bound = options.remove("network").filter(|name| !name.is_empty());

    // Accept `mode`, the option name used by Podman's built-in drivers.
    if let Some(mode) = options.remove("mode") {
        set_option(&mut options, &format!("{kind}_mode"), mode).map_err(unsupported)?;
    }
    if let Some(link) = network.network_interface.clone().filter(|link| !link.is_empty()) {
        set_option(&mut options, "parent", link).map_err(unsupported)?;
    }

    if let Some(name) = bound {
        return match options.keys().next() {
            None => Ok(NetworkTarget::Bound { name, internal: network.internal == Some(true) }),
            Some(key) => Err(unsupported(format!(
                "cannot change the settings of existing network {name}; hint: remove option {key}"
            ))),
        };
    }

    definition(kind, network, options).map(NetworkTarget::Defined).map_err(unsupported)
}

/// Builds the specification of a network that Podman defines.
fn definition(
    kind: DriverKind,
    network: &Network,
    mut options: BTreeMap<String, String>,
) -> Result<NetworkSpec, String> {
    let off_subnet = options.remove(GATEWAY).map(|gateway| parse_gateway(&gateway)).transpose()?;
    validate_ipam(network)?;

    if ipam_driver(network) == DHCP || defaults_to_dhcp(kind, network, &options) {
        set_option(&mut options, "dhcp", "true".into())?;
    }
    if leaves_ipv6_to_router(kind, network, &options) {
        options.entry("accept_ra".into()).or_insert_with(|| "true".into());
    }
    if kind != DriverKind::Overlay && options.get("parent").is_none_or(String::is_empty) {
        options.insert("parent".into(), model::Parent::AUTO.into());
    }

    let subnets = network.subnets.as_deref().unwrap_or_default();
    let mut ip_ranges = Vec::new();
    for subnet in subnets {
        if let Some(lease_range) = subnet.lease_range {
            let range = range(subnet.subnet, lease_range)?;
            ip_ranges.push(range.to_string());
        }
    }

    Ok(NetworkSpec {
        name: network.name.clone(),
        driver: kind.to_string(),
        subnets: subnets.iter().map(|s| s.subnet.trunc().to_string()).collect(),
        gateways: gateways(subnets, off_subnet).iter().map(ToString::to_string).collect(),
        ip_ranges,
        no_subnet: ipam_driver(network) == NO_IPAM,
        ipv6: network.ipv6_enabled == Some(true),
        internal: network.internal == Some(true),
        labels: network.labels.clone().unwrap_or_default(),
        options,
        ..NetworkSpec::default()
    })
}

/// Returns `definition` with the `planned` subnets and a gateway for each, unless the network is internal.
///
/// After `create`, Podman defaults each missing gateway to the first host address (`ValidateSubnet` in
/// containers/common), so that address must be reserved. [`NO_GATEWAY`] describes the exception. A subnet that was
/// learned through DHCP is left out, because a network never leaves a subnet that is in its definition.
pub fn with_gateways(definition: &NetworkSpec, planned: &[model::Subnet]) -> NetworkSpec {
    let has_named_peers = definition.driver == "overlay" && model::option::names_peers(&definition.options);
    if definition.internal || has_named_peers {
        return definition.clone();
    }

    let defined = planned.iter().filter(|subnet| !subnet.learned);
    NetworkSpec {
        subnets: defined.clone().map(|s| s.prefix.to_string()).collect(),
        gateways: defined.filter_map(gateway_or_first_host).map(|gateway| gateway.to_string()).collect(),
        ..definition.clone()
    }
}

fn gateway_or_first_host(subnet: &model::Subnet) -> Option<IpAddr> {
    subnet.gateway.or_else(|| subnet.prefix.hosts().find(|address| *address != subnet.prefix.addr()))
}

fn parse_gateway(gateway: &str) -> Result<IpAddr, String> {
    gateway.parse().map_err(|_| format!("option {GATEWAY}: {gateway:?} is not a valid IP address"))
}

/// Returns the subnets' gateways. An `off_subnet` gateway replaces all others of its address family.
fn gateways(subnets: &[Subnet], off_subnet: Option<IpAddr>) -> Vec<IpAddr> {
    let mut gateways: Vec<IpAddr> = subnets.iter().filter_map(|subnet| subnet.gateway).collect();
    if let Some(off_subnet) = off_subnet {
        gateways.retain(|gateway| gateway.is_ipv4() != off_subnet.is_ipv4());
        gateways.push(off_subnet);
    }
    gateways
}

fn set_option(options: &mut BTreeMap<String, String>, key: &str, value: String) -> Result<(), String> {
    match options.insert(key.to_owned(), value.clone()) {
        Some(other) if other != value => Err(format!("conflicting values for {key}: {other:?} and {value:?}")),
        _ => Ok(()),
    }
}

fn range(subnet: IpNet, range: LeaseRange) -> Result<AddressRange, String> {
    let first = range.start_ip.unwrap_or(subnet.network());
    let last = range.end_ip.unwrap_or(subnet.broadcast());
    let found = AddressRange::span(first, last).filter(|range| range.is_in(&subnet));
    found.ok_or_else(|| format!("{first} to {last} is not a valid IP range in {subnet}"))
}

/// Converts a network's subnets to Podman's format.
pub fn subnets(network: &NetworkView) -> Vec<Subnet> {
    network.subnets.iter().map(|used| to_podman_subnet(&used.subnet)).collect()
}

fn to_podman_subnet(subnet: &model::Subnet) -> Subnet {
    let model::Subnet { prefix, gateway, ranges, .. } = subnet;
    let gateway = match *gateway {
        Some(gateway) if prefix.contains(&gateway) => Some(gateway),
        // Podman 6 fails if it has no room to invent a gateway. The `gateway` option overrides this placeholder.
        Some(_) if subnet.is_tiny() => Some(prefix.addr()),
        _ => None,
    };
    let lease_range =
        ranges.first().map(|range| LeaseRange { start_ip: Some(range.first()), end_ip: Some(range.last()) });
    Subnet { subnet: *prefix, gateway, lease_range }
}

/// Returns the owner key that identifies a Podman attachment.
pub fn owner(attachment: &Attachment) -> Owner {
    Owner {
        runtime: Runtime::Podman,
        container: attachment.container_id.clone(),
        ifname: attachment.network_options.interface_name.clone(),
    }
}

/// Builds the endpoint specification for an attachment.
///
/// # Errors
/// Returns [`Error::Unsupported`] for invalid or unsupported settings.
pub fn endpoint(attachment: &Attachment) -> Result<EndpointSpec, Error> {
    let unsupported = |reason: String| Error::Unsupported { name: attachment.network.name.clone(), reason };
    let options = &attachment.network_options;
    let parsed = EndpointOptions::parse(options.options.iter().flatten(), &[]);

    let mut aliases = options.aliases.clone().unwrap_or_default();
    // To the user's aliases, Podman appends the short container ID, and then the hostname if one is set.
    let is_short_id = |alias: &String| attachment.container_id.get(..12) == Some(alias.as_str());
    let hostname_alias = aliases.iter().skip_while(|alias| !is_short_id(alias)).find(|alias| !is_short_id(alias));
    let hostname_alias = hostname_alias.and_then(|alias| Container::field(alias));
    aliases.retain(|alias| !is_short_id(alias));
    if !attachment.container_name.is_empty() {
        aliases.insert(0, attachment.container_name.clone());
    }

    let mut spec = EndpointSpec {
        aliases,
        container: Container {
            id: Container::field(&attachment.container_id),
            name: Container::field(&attachment.container_name),
            hostname: attachment.container_hostname.as_deref().and_then(Container::field),
            hostname_alias,
            ..Container::default()
        },
        options: parsed.map_err(|error| unsupported(error.to_string()))?,
        mac_address: options.static_mac.clone().filter(|mac| !mac.is_empty()),
        ifname: Some(options.interface_name.clone()),
        owner: Some(owner(attachment)),
        publish: if publishes(&attachment.network) { published(attachment).map_err(unsupported)? } else { Vec::new() },
        ..EndpointSpec::default()
    };

    spec.options.labels = spec.options.labels.with_unknown();
    routes::add(&mut spec, attachment).map_err(unsupported)?;
    spec.add_static_addresses(options.static_ips.iter().flatten().copied());
    spec.set_range_sets(&range_sets(&attachment.network));
    Ok(spec)
}

/// Returns one range set for each subnet, because Podman gives a container an address in every subnet that it defines.
fn range_sets(network: &Network) -> Vec<Vec<AddressRange>> {
    let is_bound = network.options.as_ref().and_then(|options| options.get("network")).is_some_and(|n| !n.is_empty());
    if is_bound {
        return Vec::new();
    }
    network.subnets.iter().flatten().map(|subnet| vec![subnet.subnet.trunc().into()]).collect()
}

/// Returns whether the network supports published ports. Podman sends the same port mappings to all of a container's
/// networks.
pub fn publishes(network: &Network) -> bool {
    network.internal != Some(true)
}

fn published(attachment: &Attachment) -> Result<Vec<PublishedPorts>, String> {
    let mut published = Vec::new();
    for mapping in attachment.port_mappings.iter().flatten() {
        let invalid = |reason: String| format!("failed to publish port {}: {reason}", mapping.host_port);
        let address: Option<IpAddr> = match mapping.host_ip.as_str() {
            "" => None,
            text => Some(text.parse().map_err(|_| invalid(format!("{text:?} is not a valid IP address")))?),
        };

        let protocols = if mapping.protocol.is_empty() { "tcp" } else { &mapping.protocol };
        for protocol in protocols.split(',') {
            let protocol = protocol.parse().map_err(|()| invalid(format!("unknown protocol {protocol:?}")))?;
            let host = mapping.host_port;
            let inner = mapping.container_port;
            let count = mapping.range.max(1);
            let ports = PublishedPorts::new(address, host, inner, count, protocol);
            published.push(ports.ok_or_else(|| invalid("ports must be between 1 and 65535".into()))?);
        }
    }
    Ok(published)
}

/// Returns the DNS settings for Podman to apply.
fn resolver(network: &Network, endpoint: &EndpointView) -> Resolver {
    let mut resolver = endpoint.resolver.clone();
    if !resolver.is_empty() {
        let host = ResolvConf::of_host(std::fs::read);
        // Only some versions of Podman append the host's search domains to those of a network.
        resolver.search = resolver.over(&host).search;
        if resolver.search == host.search {
            // Podman uses the host's domains by default, and would list each of them twice.
            resolver.search.clear();
        }

        // Podman ignores `--dns` if a network has servers, so omit those that it would take from the host anyway.
        let host = host.behind_stub(std::fs::read).unwrap_or(host);
        if endpoint.name_servers.is_empty() && host.addresses().map(|(ip, _)| ip).eq(resolver.servers.iter().copied()) {
            resolver.servers.clear();
        }
    }
    resolver.with_servers(network.network_dns_servers.as_deref().unwrap_or_default())
}

/// Builds the `setup` response for an endpoint.
pub fn status(attachment: &Attachment, endpoint: &EndpointView) -> Status {
    let addresses = endpoint.addresses.iter().map(|&ipnet| {
        let gateway = endpoint.gateways.iter().copied().find(|gateway| ipnet.contains(gateway));
        Address { ipnet, gateway }
    });
    let resolver = resolver(&attachment.network, endpoint);

    // An ipvlan interface has no MAC address of its own, so report the one it shares with its parent.
    let mac = endpoint.mac.or(endpoint.link_mac);
    let interface = Interface {
        mac_address: mac.map_or_else(|| "00:00:00:00:00:00".to_owned(), |mac| mac.to_string()),
        subnets: addresses.collect(),
    };

    Status {
        dns_server_ips: Some(resolver.servers).filter(|servers| !servers.is_empty()),
        dns_search_domains: Some(resolver.search).filter(|domains| !domains.is_empty()),
        interfaces: [(attachment.network_options.interface_name.clone(), interface)].into(),
    }
}
