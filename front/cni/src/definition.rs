//! A configuration to the network that it means: one that is there, by name, or one that it defines in the words of
//! the reference plugins (macvlan, ipvlan, vlan; host-local, static) and whereabouts.

use crate::Error;
use crate::address::Asked;
use crate::config::{Config, Ipam, Range};
use crate::range::ReadRange;
use ipnet::IpNet;
use model::{NetworkSpec, Subnet};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The network that a configuration defines; none if it names one. `asked`: the addresses that the request asks for,
/// whose prefixes are the network's where no range is given.
///
/// # Errors
/// [`Error::Config`], and [`Error::Unsupported`] for what a reference plugin does and Trunkline does not.
pub fn definition(config: &Config, asked: &[Asked]) -> Result<Option<NetworkSpec>, Error> {
    let name = config.network_name()?;
    refuse_unsupported(config)?;
    let ipam = config.ipam.clone().unwrap_or_default();
    if config.network.as_deref().is_some_and(|network| !network.is_empty()) {
        refuse_both(name, config, &ipam)?;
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
    // An overlay's gateway is the daemon's choice, a routed link needs none, and a DHCP server names its own.
    let has_usual_gateway = !overlay && !dhcp && !matches!(config.mode.as_deref(), Some("l3" | "l3s"));
    for subnet in subnets(config, &ipam, asked)? {
        add_subnet(&mut spec, subnet, has_usual_gateway);
    }
    if !overlay && !dhcp && spec.subnets.is_empty() {
        refuse_missing(&ipam)?;
    }
    Ok(Some(spec))
}

/// Whether the LAN's DHCP server is to give the addresses.
pub(crate) fn is_dhcp(ipam: &Ipam) -> bool {
    ipam.kind.as_deref() == Some("dhcp")
}

/// The driver; where none is named the mode tells, for a configuration of the reference ipvlan says no more than that.
fn driver(config: &Config) -> &str {
    match (config.driver.as_deref().unwrap_or_default(), config.mode.as_deref()) {
        ("", Some("l2" | "l3" | "l3s")) => "ipvlan",
        ("", _) => "macvlan",
        (driver, _) => driver,
    }
}

/// Whether addresses, and with them the network's subnets, come with each ADD only, as static's from the runtime.
pub(crate) fn waits_for_addresses(config: &Config) -> bool {
    let Some(ipam) = &config.ipam else { return false };
    ipam.kind.as_deref() == Some("static") && matches!(subnets(config, ipam, &[]), Ok(subnets) if subnets.is_empty())
}

/// A subnet of the network to be, and where it comes from.
struct Wanted {
    key: String,
    read: ReadRange,
    /// host-local's gateway, where none is given, is the first address; others have none then.
    first_is_gateway: bool,
}

fn add_subnet(spec: &mut NetworkSpec, wanted: Wanted, has_usual_gateway: bool) {
    let Wanted { read, first_is_gateway, .. } = wanted;
    let ReadRange { subnet, range, gateway, excluded } = read;
    spec.subnets.push(subnet.to_string());
    spec.ip_ranges.extend(range.map(|r| r.to_string()));
    let gateway = gateway.or_else(|| first(&subnet).filter(|_| first_is_gateway && has_usual_gateway));
    spec.gateways.extend(gateway.map(|g| g.to_string()));
    if gateway.is_some_and(|gateway| !subnet.contains(&gateway)) {
        spec.options.entry("onlink".into()).or_insert_with(|| "true".into());
    }
    let excluded = excluded.into_iter().filter(|address| Some(*address) != gateway);
    spec.aux_addresses.extend(excluded.map(|address| (format!("{}{address}", Subnet::EXCLUDED), address.to_string())));
}

/// Without any address plan a link has no address, and that is for who looks after it himself. Who names a plan has
/// forgotten its subnet.
fn refuse_missing(ipam: &Ipam) -> Result<(), Error> {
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

fn refuse_unsupported(config: &Config) -> Result<(), Error> {
    let unsupported = |key: &str, value: String, remedy| Err(Error::Unsupported { key: key.into(), value, remedy });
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

/// A network that is there has its settings: a second set of them would be believed by somebody.
fn refuse_both(name: &str, config: &Config, ipam: &Ipam) -> Result<(), Error> {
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

/// The subnets in host-local's order: the runtime's, `ipam.subnet`, `ipam.ranges`; then whereabouts' further ones, or
/// else those of the addresses that are asked for.
fn subnets(config: &Config, ipam: &Ipam, asked: &[Asked]) -> Result<Vec<Wanted>, Error> {
    let read = |key: &str, range: &Range| {
        let first_is_gateway = range.range.is_none();
        ReadRange::of(key, range).map(|read| Wanted { key: key.to_owned(), read, first_is_gateway })
    };
    let nested = |key: &str, sets: Option<&Vec<Vec<Range>>>| -> Result<Vec<Vec<Wanted>>, Error> {
        let set = |(n, set): (usize, &Vec<Range>)| {
            set.iter().enumerate().map(|(m, range)| read(&format!("{key}[{n}][{m}]"), range)).collect()
        };
        sets.into_iter().flatten().enumerate().map(set).collect()
    };
    // Of each set comes one address.
    let mut sets = nested("runtimeConfig.ipRanges", config.runtime_config.as_ref().and_then(|r| r.ip_ranges.as_ref()))?;
    let further = ipam.ip_ranges.as_deref().unwrap_or_default();
    // whereabouts' gateway stands beside its ranges.
    let gateway = Range { gateway: ipam.range.gateway.clone(), ..Range::default() };
    if ipam.range != Range::default() && (further.is_empty() || ipam.range != gateway) {
        sets.push(vec![read("ipam", &ipam.range)?]);
    }
    sets.extend(nested("ipam.ranges", ipam.ranges.as_ref())?);
    for (n, range) in further.iter().enumerate() {
        let mut wanted = read(&format!("ipam.ipRanges[{n}]"), range)?;
        let shared = gateway.gateway.as_deref().and_then(|text| text.parse::<IpAddr>().ok());
        let fits = |gateway: &IpAddr| wanted.read.subnet.contains(gateway);
        wanted.read.gateway = wanted.read.gateway.or(shared.filter(fits));
        sets.push(vec![wanted]);
    }
    if sets.is_empty() {
        sets = asked.iter().map(|asked| prefix_of(asked).map(|wanted| vec![wanted])).collect::<Result<_, _>>()?;
    }
    check_families(&sets)?;
    Ok(sets.into_iter().flatten().collect())
}

/// The subnet of an address of which nobody said that it is in a range.
fn prefix_of(asked: &Asked) -> Result<Wanted, Error> {
    let missing = || {
        let Asked { key, address, .. } = asked;
        Error::Config(format!(
            "{key} {address} has no prefix length; hint: use CIDR notation such as {address}/24, or set ipam.subnet"
        ))
    };
    let subnet = asked.subnet.ok_or_else(missing)?;
    let read = ReadRange { subnet, range: None, gateway: asked.gateway, excluded: Vec::new() };
    Ok(Wanted { key: asked.key.clone(), read, first_is_gateway: false })
}

fn check_families(sets: &[Vec<Wanted>]) -> Result<(), Error> {
    let mut seen: Vec<bool> = Vec::new();
    for set in sets {
        let Some(one) = set.first() else { continue };
        let subnets: Vec<IpNet> = set.iter().map(|wanted| wanted.read.subnet).collect();
        if let Some((n, subnet)) = subnets.iter().enumerate().find(|(n, subnet)| subnets[..*n].contains(subnet)) {
            return Err(Error::Unsupported {
                key: set[n].key.clone(),
                value: subnet.to_string(),
                remedy: "use a single range (rangeStart to rangeEnd) per subnet",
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
                remedy: "an interface gets one IP address per family, so put all ranges of a family in one \
                         ipam.ranges set, or attach a second interface",
            });
        }
        seen.push(family);
    }
    Ok(())
}

/// The first address of a subnet that has more than two: host-local's gateway where none is given.
fn first(subnet: &IpNet) -> Option<IpAddr> {
    let roomy = subnet.prefix_len() + 1 < subnet.max_prefix_len();
    subnet.hosts().find(|address| *address != subnet.network()).filter(|_| roomy)
}

#[cfg(test)]
mod tests;
