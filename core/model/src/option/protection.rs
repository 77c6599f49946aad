//! The options that protect a network. A driver that lacks one must refuse it, because the user would rely on it.

use std::collections::BTreeMap;

use super::{DOCKER_PREFIX, ENCRYPTED, canonical_key, find};
use crate::{DriverKind, Error};

/// Checks that `driver` supports every option in `given` that asks for protection.
///
/// # Errors
/// Returns [`Error::Options`] for the first one that it would ignore.
pub fn reject_ignored_protection(driver: DriverKind, given: &BTreeMap<String, String>) -> Result<(), Error> {
    for (key, value) in given {
        if let Some(alternative) = alternative(driver, key, value) {
            return Err(Error::Options(format!(
                "option {} would protect nothing, because the {driver} driver does not support it; hint: remove the \
                 option, or {alternative}",
                key.escape_debug()
            )));
        }
    }
    Ok(())
}

/// Returns another way to get the protection that an option asks for, or `None` unless `driver` ignores such an option.
pub(crate) fn alternative(driver: DriverKind, key: &str, value: &str) -> Option<&'static str> {
    let is_ignored = match find(key) {
        Some(option) => !option.drivers.contains(&driver.to_string().as_str()),
        None => key.starts_with(DOCKER_PREFIX),
    };
    let is_on = !ENCRYPTED.values_match(value, "false");
    let is_set = !value.is_empty();
    // An overlay has no external switch that could filter the traffic between its containers.
    let isolates = matches!(value, "private" | "source") || (value == "vepa" && driver != DriverKind::Overlay);

    let alternative = match canonical_key(key.rsplit('.').next()?) {
        "encrypted" if is_on => "use the overlay driver with -o encrypted",
        "guard" if is_on => "use the macvlan driver",
        "via" | "vlan" | "dhcp_servers" if is_set => "use the macvlan driver",
        "routers" if is_set => "use the overlay driver",
        "macvlan_mode" | "ipvlan_flag" if isolates => "replace it with a network policy",
        "enable_ip_masquerade" if !is_on && driver == DriverKind::Overlay => "replace it with --internal",
        "enable_icc" if !is_on => "replace it with a network policy",
        "host_binding_ipv4" if is_set && value != "0.0.0.0" => "replace it with an address in each port mapping",
        "internal" if is_on => "replace it with --internal",
        "gateway_mode_ipv4" | "gateway_mode_ipv6" if value == "isolated" => "replace it with a network policy",
        _ => return None,
    };
    is_ignored.then_some(alternative)
}
