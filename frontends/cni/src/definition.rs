//! Translates a CNI configuration into a network definition. Accepts the formats of whereabouts and of the reference
//! plugins (macvlan, ipvlan, vlan, host-local and static).

use crate::Error;
use crate::address::StaticAddress;
use crate::config::{Config, Ipam, Range};
use crate::range::ParsedRange;
use ipnet::IpNet;
use model::{NetworkSpec, Subnet};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Returns the network that `config` defines, or `None` if it refers to an existing network. If no range is configured,
/// the subnets are derived from the `requested` static addresses.
///
/// # Errors
/// Returns [`Error::Config`] for invalid settings and [`Error::Unsupported`] for features that Trunkline lacks.
pub fn definition(config: &Config, requested: &[StaticAddress]) -> Result<Option<NetworkSpec>, Error> {
    let name = config.network_name()?;
    reject_unsupported(config)?;
    let ipam = config.ipam.clone().unwrap_or_default();
    if config.network.as_deref().is_some_and(|network| !network.is_empty()) {
        reject_overrides(name, config, &ipam)?;
        return Ok(None);
    }
    let driver = driver(config);
    let mut spec = NetworkSpec {
        name: name.to_owned(),
        driver: driver.to_owned(),
        internal: config.internal.unwrap_or_default(),
        options: options(config, driver)?,
        ..NetworkSpec::default()
    };
    let overlay = driver == "overlay";
    if !overlay && !spec.options.contains_key("parent") {
        return Err(Error::Config(
            "master is missing; hint: set `master` to the parent interface, or `network` to an existing network".into(),
        ));
    }
    let dhcp = is_dhcp(&ipam);
    if dhcp {
        spec.options.insert("dhcp".into(), "true".into());
    }
    // Do not infer a gateway if the daemon chooses it (overlay), DHCP supplies it or none is needed (ipvlan L3).
    let infer_gateway = !overlay && !dhcp && !matches!(config.mode.as_deref(), Some("l3" | "l3s"));
    for subnet in subnets(config, &ipam, requested)? {
        add_subnet(&mut spec, subnet, infer_gateway);
    }
    if !overlay && !dhcp && spec.subnets.is_empty() {
        reject_missing_subnet(&ipam)?;
    }
    Ok(Some(spec))
}

/// Returns whether addresses are leased from the LAN's DHCP server.
pub(crate) fn is_dhcp(ipam: &Ipam) -> bool {
    ipam.kind.as_deref() == Some("dhcp")
}

/// Returns the driver name. If unset, it is inferred from the mode, because reference ipvlan configurations have no
/// `driver` field.
fn driver(config: &Config) -> &str {
    match (config.driver.as_deref().unwrap_or_default(), config.mode.as_deref()) {
        ("", Some("l2" | "l3" | "l3s")) => "ipvlan",
        ("", _) => "macvlan",
        (driver, _) => driver,
    }
}

/// Returns whether the configuration uses static IPAM without ranges, so that its subnets are known only at ADD time.
pub(crate) fn has_runtime_only_subnets(config: &Config) -> bool {
    let Some(ipam) = &config.ipam else { return false };
    ipam.kind.as_deref() == Some("static") && matches!(subnets(config, ipam, &[]), Ok(subnets) if subnets.is_empty())
}

/// A requested subnet and the path of the configuration field that defines it.
struct SubnetRequest {
    key: String,
    read: ParsedRange,
    /// Whether the gateway defaults to the first host address, as it does in host-local.
    first_is_gateway: bool,
}

fn add_subnet(spec: &mut NetworkSpec, request: SubnetRequest, infer_gateway: bool) {
    let SubnetRequest { read, first_is_gateway, .. } = request;
    let ParsedRange { subnet, range, gateway, excluded } = read;
    spec.subnets.push(subnet.to_string());
    spec.ip_ranges.extend(range.map(|r| r.to_string()));
    let gateway = gateway.or_else(|| first_host(&subnet).filter(|_| first_is_gateway && infer_gateway));
    spec.gateways.extend(gateway.map(|g| g.to_string()));
    if gateway.is_some_and(|gateway| !subnet.contains(&gateway)) {
        spec.options.entry("onlink".into()).or_insert_with(|| "true".into());
    }
    let excluded = excluded.into_iter().filter(|address| Some(*address) != gateway);
    spec.aux_addresses.extend(excluded.map(|address| (format!("{}{address}", Subnet::EXCLUDED), address.to_string())));
}

/// Rejects an `ipam` section that requires a subnet but has none. Omitting IPAM entirely is valid and creates an
/// interface without addresses.
fn reject_missing_subnet(ipam: &Ipam) -> Result<(), Error> {
    let missing = match ipam.kind.as_deref().unwrap_or_default() {
        "" if ipam.routes.as_ref().is_none_or(Vec::is_empty) => return Ok(()),
        "" => "ipam.routes requires an IP address; hint: set ipam.subnet",
        "static" => {
            "static IPAM requires an IP address; hint: set ipam.addresses, or have the container runtime pass an \
             address such as 10.1.0.5/24"
        }
        "whereabouts" => "ipam.range is missing; hint: set it to a subnet such as 10.1.0.0/24",
        _ => {
            "ipam.subnet is missing; hint: set it to a subnet such as 10.1.0.0/24, or remove `ipam` to create an \
             interface without an IP address"
        }
    };
    Err(Error::Config(missing.into()))
}

fn reject_unsupported(config: &Config) -> Result<(), Error> {
    let unsupported = |key: &str, value: String, hint| Err(Error::Unsupported { key: key.into(), value, hint });
    if !config.unknown.is_empty() {
        return Err(Error::UnknownKeys(config.unknown.clone()));
    }
    if config.link_in_container == Some(true) {
        return unsupported("linkInContainer", "true".into(), "use a parent interface in the host's network namespace");
    }
    if let Some(length) = config.bcqueuelen.filter(|length| *length > 0) {
        return unsupported(
            "bcqueuelen",
            length.to_string(),
            "remove the field to use the kernel's default queue length",
        );
    }
    let kind = config.ipam.as_ref().and_then(|ipam| ipam.kind.as_deref()).unwrap_or_default();
    match kind {
        "" | "dhcp" | "host-local" | "static" | "whereabouts" | "trunkline" => Ok(()),
        _ => unsupported(
            "ipam.type",
            kind.into(),
            "remove ipam.type and set ipam.subnet, rangeStart and rangeEnd to use Trunkline's built-in IPAM, which \
             covers all hosts that share a store",
        ),
    }
}

/// Rejects settings for an existing network, because ignoring them would mislead the user.
fn reject_overrides(name: &str, config: &Config, ipam: &Ipam) -> Result<(), Error> {
    let runtime = config.runtime_config.as_ref();
    let given = [
        ("driver", config.driver.as_deref().is_some_and(|text| !text.is_empty())),
        ("master", config.master.as_deref().is_some_and(|text| !text.is_empty())),
        ("mode", config.mode.as_deref().is_some_and(|text| !text.is_empty())),
        ("vlan", config.vlan.or(config.vlan_id).is_some_and(|id| id > 0)),
        ("mtu", config.mtu.is_some_and(|mtu| mtu > 0)),
        ("internal", config.internal.is_some()),
        ("options", config.options.as_ref().is_some_and(|options| !options.is_empty())),
        ("ipam.subnet", ipam.range != Range::default()),
        ("ipam.ipRanges", ipam.ip_ranges.as_ref().is_some_and(|ranges| !ranges.is_empty())),
        ("ipam.ranges", ipam.ranges.as_ref().is_some_and(|ranges| !ranges.is_empty())),
        ("runtimeConfig.ipRanges", runtime.and_then(|r| r.ip_ranges.as_ref()).is_some_and(|r| !r.is_empty())),
    ];
    match given.iter().find(|(_, given)| *given) {
        Some((key, _)) => Err(Error::Config(format!(
            "{key} cannot be set for existing network {name}; hint: remove `{key}`, or remove `network` to define a \
             new network"
        ))),
        None => Ok(()),
    }
}

fn options(config: &Config, driver: &str) -> Result<BTreeMap<String, String>, Error> {
    let mut options = config.options.clone().unwrap_or_default();
    let vlans = [config.vlan, config.vlan_id].map(|id| id.filter(|id| *id > 0));
    if let [Some(a), Some(b)] = vlans
        && a != b
    {
        return Err(Error::Config(format!("vlan {a} conflicts with vlanId {b}; hint: set only one of them")));
    }
    let mode = format!("{driver}_mode");
    for (key, value) in [
        ("parent", config.master.clone()),
        (mode.as_str(), config.mode.clone()),
        ("vlan", vlans[0].or(vlans[1]).map(|id| id.to_string())),
        ("mtu", config.mtu.filter(|mtu| *mtu > 0).map(|mtu| mtu.to_string())),
    ] {
        let Some(value) = value.filter(|value| !value.is_empty()) else { continue };
        if driver == "overlay" && key == mode {
            return Err(Error::Config(format!("overlay networks do not support mode {value:?}; hint: remove `mode`")));
        }
        if let Some(other) = options.insert(key.to_owned(), value.clone()).filter(|other| *other != value) {
            return Err(Error::Config(format!("options.{key} {other:?} conflicts with the top-level value {value:?}")));
        }
    }
    Ok(options)
}

/// Collects subnets from `runtimeConfig.ipRanges`, `ipam.subnet`, `ipam.ranges` and `ipam.ipRanges`, in that order.
/// Falls back to the prefixes of the `requested` addresses.
fn subnets(config: &Config, ipam: &Ipam, requested: &[StaticAddress]) -> Result<Vec<SubnetRequest>, Error> {
    let read = |key: &str, range: &Range| {
        let first_is_gateway = range.range.is_none();
        ParsedRange::of(key, range).map(|read| SubnetRequest { key: key.to_owned(), read, first_is_gateway })
    };
    let nested = |key: &str, sets: Option<&Vec<Vec<Range>>>| -> Result<Vec<Vec<SubnetRequest>>, Error> {
        let set = |(n, set): (usize, &Vec<Range>)| {
            set.iter().enumerate().map(|(m, range)| read(&format!("{key}[{n}][{m}]"), range)).collect()
        };
        sets.into_iter().flatten().enumerate().map(set).collect()
    };
    // The container gets one address from each set.
    let mut sets = nested("runtimeConfig.ipRanges", config.runtime_config.as_ref().and_then(|r| r.ip_ranges.as_ref()))?;
    let ip_ranges = ipam.ip_ranges.as_deref().unwrap_or_default();
    // In whereabouts format, `ipam.gateway` applies to `ipRanges` and does not define a range by itself.
    let gateway = Range { gateway: ipam.range.gateway.clone(), ..Range::default() };
    if ipam.range != Range::default() && (ip_ranges.is_empty() || ipam.range != gateway) {
        sets.push(vec![read("ipam", &ipam.range)?]);
    }
    sets.extend(nested("ipam.ranges", ipam.ranges.as_ref())?);
    for (n, range) in ip_ranges.iter().enumerate() {
        let mut request = read(&format!("ipam.ipRanges[{n}]"), range)?;
        let shared = gateway.gateway.as_deref().and_then(|text| text.parse::<IpAddr>().ok());
        let fits = |gateway: &IpAddr| request.read.subnet.contains(gateway);
        request.read.gateway = request.read.gateway.or(shared.filter(fits));
        sets.push(vec![request]);
    }
    if sets.is_empty() {
        sets = requested
            .iter()
            .map(|requested| prefix_of(requested).map(|request| vec![request]))
            .collect::<Result<_, _>>()?;
    }
    check_families(&sets)?;
    Ok(sets.into_iter().flatten().collect())
}

/// Derives a subnet from the prefix length of a static address.
fn prefix_of(requested: &StaticAddress) -> Result<SubnetRequest, Error> {
    let missing = || {
        let StaticAddress { key, address, .. } = requested;
        Error::Config(format!(
            "{key} {address} has no prefix length; hint: use CIDR notation such as {address}/24, or set ipam.subnet"
        ))
    };
    let subnet = requested.subnet.ok_or_else(missing)?;
    let read = ParsedRange { subnet, range: None, gateway: requested.gateway, excluded: Vec::new() };
    Ok(SubnetRequest { key: requested.key.clone(), read, first_is_gateway: false })
}

fn check_families(sets: &[Vec<SubnetRequest>]) -> Result<(), Error> {
    let mut seen: Vec<bool> = Vec::new();
    for set in sets {
        let Some(one) = set.first() else { continue };
        let subnets: Vec<IpNet> = set.iter().map(|request| request.read.subnet).collect();
        if let Some((n, subnet)) = subnets.iter().enumerate().find(|(n, subnet)| subnets[..*n].contains(subnet)) {
            return Err(Error::Unsupported {
                key: set[n].key.clone(),
                value: subnet.to_string(),
                hint: "use a single range (rangeStart to rangeEnd) per subnet",
            });
        }
        let family = one.read.subnet.addr().is_ipv6();
        if subnets.iter().any(|subnet| subnet.addr().is_ipv6() != family) {
            return Err(Error::Config(
                "a range set cannot mix IPv4 and IPv6; hint: use a separate set for each address family".into(),
            ));
        }
        if seen.contains(&family) {
            return Err(Error::Unsupported {
                key: one.key.clone(),
                value: subnets.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "),
                hint: "an interface gets one IP address per family, so put all ranges of a family in one \
                         ipam.ranges set, or attach a second interface",
            });
        }
        seen.push(family);
    }
    Ok(())
}

/// Returns host-local's default gateway, the first host address. Returns `None` if the subnet has at most two
/// addresses.
fn first_host(subnet: &IpNet) -> Option<IpAddr> {
    let large_enough = subnet.prefix_len() + 1 < subnet.max_prefix_len();
    subnet.hosts().find(|address| *address != subnet.network()).filter(|_| large_enough)
}

#[cfg(test)]
mod tests;
