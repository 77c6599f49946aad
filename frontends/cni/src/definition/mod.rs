//! Translates a CNI configuration into a network definition. Accepts the formats of whereabouts and of the reference
//! plugins (macvlan, ipvlan, vlan, host-local and static).

use std::collections::BTreeMap;

use model::NetworkSpec;

use crate::address::StaticAddress;
use crate::config::{Config, DhcpOption, Ipam, Range};
use crate::{Error, subnets};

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
    if !overlay {
        spec.options.entry("parent".into()).or_insert_with(|| model::Parent::AUTO.into());
    }

    let dhcp = is_dhcp(&ipam);
    if dhcp {
        spec.options.insert("dhcp".into(), "true".into());
    }

    // Do not infer a gateway if the daemon chooses it (overlay), DHCP supplies it or none is needed (ipvlan L3).
    let infer_gateway = !overlay && !dhcp && !matches!(config.mode.as_deref(), Some("l3" | "l3s"));
    // An address that is requested from the DHCP server does not define a subnet.
    let requested: Vec<_> = requested.iter().filter(|it| !dhcp || it.address.is_ipv6()).cloned().collect();
    subnets::add_subnets(&mut spec, config, &requested, infer_gateway)?;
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

/// Returns whether the configuration has no ranges and gets its addresses, and with them its subnets, at ADD time.
pub(crate) fn has_runtime_only_subnets(config: &Config) -> bool {
    let Some(ipam) = &config.ipam else { return false };
    let is_assigned = ipam.kind.as_deref() == Some("static") || config.is_delegated();
    is_assigned && subnets::range_sets(config).is_ok_and(|sets| sets.is_empty())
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
    if !config.unknown.is_empty() {
        return Err(Error::UnknownKeys(config.unknown.clone()));
    }
    if config.link_in_container == Some(true) {
        let hint = "use a parent interface in the host's network namespace";
        return Err(Error::Unsupported { key: "linkInContainer".into(), value: "true".into(), hint });
    }
    if let Some(ipam) = &config.ipam {
        reject_custom_dhcp_options(ipam)?;
    }
    Ok(())
}

fn sends_pod_name(entry: &DhcpOption) -> bool {
    matches!(entry.option.as_str(), "host-name" | "12") && entry.from_arg == "K8S_POD_NAME" && entry.value.is_empty()
}

/// Accepts `ipam.provide` and `ipam.request` only if they describe what the DHCP client does anyway.
fn reject_custom_dhcp_options(ipam: &Ipam) -> Result<(), Error> {
    let provided = ipam.provide.as_deref().unwrap_or_default();
    if let Some(entry) = provided.iter().find(|entry| !sends_pod_name(entry)) {
        let hint = "remove the entry; the pod's name is sent as host-name, and options.vendor_class sets the class";
        return Err(Error::Unsupported { key: "ipam.provide".into(), value: entry.option.clone(), hint });
    }

    // Requesting more options is harmless, because the dhcp plugin applies only the ones that Trunkline requests.
    let requested = ipam.request.as_deref().unwrap_or_default();
    if let Some(entry) = requested.iter().find(|entry| entry.skip_default) {
        let hint = "to ignore the lease's routes, set ipam.routes";
        return Err(Error::Unsupported { key: "ipam.request.skipDefault".into(), value: entry.option.clone(), hint });
    }
    Ok(())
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
        ("bcqueuelen", config.bcqueuelen.is_some_and(|length| length > 0)),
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
    let vlan = config.vlan.filter(|id| *id > 0);
    let vlan_id = config.vlan_id.filter(|id| *id > 0);
    if let Some(a) = vlan
        && let Some(b) = vlan_id
        && a != b
    {
        return Err(Error::Config(format!("vlan {a} conflicts with vlanId {b}; hint: set only one of them")));
    }

    let mode = format!("{driver}_mode");
    for (key, value) in [
        ("parent", config.master.clone()),
        (mode.as_str(), config.mode.clone()),
        ("vlan", vlan.or(vlan_id).map(|id| id.to_string())),
        ("mtu", config.mtu.filter(|mtu| *mtu > 0).map(|mtu| mtu.to_string())),
        ("bcqueuelen", config.bcqueuelen.filter(|length| *length > 0).map(|length| length.to_string())),
    ] {
        let Some(value) = value.filter(|value| !value.is_empty()) else { continue };
        if driver == "overlay" && key == mode {
            return Err(Error::Config(format!("overlay networks do not support mode {value:?}; hint: remove `mode`")));
        }
        let previous = options.insert(key.to_owned(), value.clone());
        if let Some(other) = previous
            && other != value
        {
            return Err(Error::Config(format!("options.{key} {other:?} conflicts with the top-level value {value:?}")));
        }
    }
    Ok(options)
}

#[cfg(test)]
mod tests;
