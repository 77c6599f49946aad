//! Fuzzes the validation of network options and specifications.

use std::collections::BTreeMap;

use ::ipam::{AddressSpace, Family, PoolSpec};
use model::{DriverKind, NetworkSpec, Parent, Resolved, option};

use super::round_trip_json;
use crate::message::check_message;

/// Parses `KEY=VALUE` lines as driver options.
pub(super) fn options(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let pair = |line: &str| line.split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned()));
    let given: BTreeMap<String, String> = text.split('\n').filter_map(pair).collect();
    for driver in [DriverKind::Macvlan, DriverKind::Ipvlan] {
        match option::normalize(driver, &given) {
            Err(error) => check_message(error),
            Ok((taken, warnings)) => {
                warnings.iter().for_each(check_message);
                for (key, value) in &taken {
                    let known = option::TABLE.iter().find(|o| o.key == *key);
                    assert!(known.is_some_and(|o| o.drivers.contains(&driver.to_string().as_str())), "{key}");
                    assert!(given.values().any(|v| v == value), "value of {key} is not in the input");
                }
                // The output can be smaller, because an option and its alias are merged.
                assert!(taken.len() + warnings.len() <= given.len(), "output has more options than the input");
            }
        }
    }
}

/// Resolves a JSON network specification and allocates addresses from it.
pub(super) fn spec(input: &[u8]) {
    let Some(spec) = round_trip_json::<NetworkSpec>(input) else { return };
    match spec.resolve() {
        Err(error) => check_message(error),
        Ok(resolved) => {
            resolved.warnings.iter().for_each(check_message);
            check(&spec, &resolved);
            check_allocation(&resolved);
        }
    }
}

fn check(spec: &NetworkSpec, resolved: &Resolved) {
    assert_eq!(resolved.name.as_str(), spec.name);
    for subnet in &resolved.subnets {
        let prefix = subnet.prefix;
        assert_eq!(prefix, prefix.trunc(), "subnet has host bits set");
        let family = |gateway: std::net::IpAddr| gateway.is_ipv6() == subnet.is_ipv6();
        assert!(subnet.gateway.is_none_or(family), "gateway address family does not match {prefix}");
        assert!(subnet.ranges.iter().all(|range| range.is_in(&prefix)), "IP range is outside {prefix}");
        assert!(subnet.aux.values().all(|address| prefix.contains(address)), "auxiliary address is outside {prefix}");
        let overlapping = resolved.subnets.iter().filter(|s| s.prefix.contains(&prefix) || prefix.contains(&s.prefix));
        assert_eq!(overlapping.count(), 1, "{prefix} overlaps another subnet");
    }
    // Every requested subnet, gateway, range and auxiliary address must be preserved.
    let count = |of: fn(&model::Subnet) -> usize| resolved.subnets.iter().map(of).sum::<usize>();
    assert_eq!(resolved.subnets.len(), spec.subnets.len());
    assert_eq!(count(|s| s.gateway.iter().len()), spec.gateways.len());
    assert_eq!(count(|s| s.ranges.len()), spec.ip_ranges.len());
    assert_eq!(count(|s| s.aux.len()), spec.aux_addresses.len());
    let isolated = resolved.parent == Parent::None || resolved.settings.driver.is_overlay();
    assert!(resolved.default_ipv4 == (spec.subnets.is_empty() && isolated));
    let settings = &resolved.settings;
    assert!(settings.mtu.is_none_or(|mtu| (68..=65_535).contains(&mtu)));
    let number = |value: &String| value.bytes().all(|b| b.is_ascii_digit());
    assert!(spec.options.get("mtu").is_none_or(number), "a signed number was accepted");
    assert!(settings.advertise.count <= 3);
    assert!((100..=2000).contains(&settings.advertise.interval_ms));
    assert!(!settings.host_access || resolved.parent != Parent::None);
}

/// Checks that IPAM allocates only unreserved addresses within the resolved subnets.
fn check_allocation(resolved: &Resolved) {
    let pool = |s: &model::Subnet| PoolSpec {
        ranges: s.ranges.clone(),
        gateway: s.gateway,
        routers: Vec::from_iter(s.presumed_router()),
        aux: s.aux.clone(),
        ..PoolSpec::new(s.prefix)
    };
    let specs: Vec<PoolSpec> = resolved.subnets.iter().map(pool).collect();
    let mut space = AddressSpace::new();
    if let Err(error) = space.add_network("n", &specs) {
        return check_message(error);
    }
    for family in [Family::Ipv4, Family::Ipv6] {
        match space.claim_dynamic(&"n", family) {
            Err(error) => check_message(error),
            Ok(claim) => {
                let subnet = resolved.subnets.iter().find(|s| s.prefix == claim.subnet);
                assert!(subnet.is_some_and(|s| s.is_dynamic(claim.address)));
                assert!(subnet.is_some_and(|s| s.gateway != Some(claim.address)));
                assert!(subnet.is_some_and(|s| !s.aux.values().any(|a| *a == claim.address)));
                // The endpoint's address must have the subnet's prefix length.
                assert!(subnet.is_some_and(|s| s.prefix.prefix_len() == claim.cidr().prefix_len()));
            }
        }
    }
}
