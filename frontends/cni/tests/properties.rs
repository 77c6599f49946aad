//! Property tests for the translation of CNI requests.

#![allow(clippy::unwrap_used)]

use std::net::{IpAddr, Ipv4Addr};

use proptest::prelude::*;
use serde_json::json;
use trunkline_cni::config::Config;
use trunkline_cni::definition::definition;
use trunkline_cni::{Environment, Verb, request};

fn name() -> impl Strategy<Value = String> {
    // The container ID syntax from the CNI specification.
    "[a-zA-Z0-9][a-zA-Z0-9_.-]{0,150}"
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn endpoint_names_are_valid_and_unique(
        containers in prop::collection::btree_set(name(), 2..6),
        ifname in "[a-z]{1,10}[0-9]?"
    ) {
        let config = Config::read(br#"{"name": "n", "network": "n"}"#).unwrap();
        let named = |container: &String| {
            let request = Environment {
                verb: Verb::Add,
                container: container.clone(),
                netns: Some("/n".into()),
                ifname: ifname.clone(),
                arguments: String::new(),
            };
            request::endpoint_spec(&request, &config, &[], false).unwrap().name
        };
        let names: std::collections::BTreeSet<String> = containers.iter().map(named).collect();
        prop_assert_eq!(names.len(), containers.len());
        for name in names {
            prop_assert!(model::Name::new(model::NameKind::Endpoint, &name).is_ok(), "{}", name);
        }
    }

    #[test]
    fn configured_range_bounds_are_preserved(
        subnet in any::<u32>(),
        length in 8u8..=29,
        from in any::<u32>(),
        to in any::<u32>()
    ) {
        let prefix = ipnet::Ipv4Net::new(Ipv4Addr::from_bits(subnet), length).unwrap().trunc();
        let within = |n: u32| Ipv4Addr::from_bits(prefix.network().to_bits() | (n & prefix.hostmask().to_bits()));
        let (first, last) = (within(from).min(within(to)), within(from).max(within(to)));
        let config = json!({ "name": "n", "master": "eth0", "ipam": {
            "subnet": prefix.to_string(), "rangeStart": first.to_string(), "rangeEnd": last.to_string() } });
        let spec = definition(&Config::read(config.to_string().as_bytes()).unwrap(), &[]).unwrap().unwrap();
        let resolved = spec.resolve().unwrap();
        let range = resolved.subnets[0].ranges.first().copied().unwrap_or(resolved.subnets[0].prefix.into());
        prop_assert_eq!((range.first(), range.last()), (IpAddr::V4(first), IpAddr::V4(last)));
        prop_assert_eq!(resolved.subnets[0].gateway, Some(IpAddr::V4(within(1))));
    }
}

#[test]
fn type_error_names_its_field() {
    for (config, field) in [
        (json!({ "vlan": "20" }), "vlan"),
        (json!({ "options": { "probe": false } }), "options.probe"),
        (json!({ "ipam": "dhcp" }), "ipam"),
        (json!({ "ipam": { "subnet": 5 } }), "ipam.subnet"),
        (json!({ "ipam": { "exclude": "10.0.0.0/30" } }), "ipam.exclude"),
        (json!({ "ipam": { "routes": [{}, { "mtu": "1400" }] } }), "ipam.routes[1].mtu"),
        (json!({ "prevResult": { "ips": 5 } }), "ips"),
    ] {
        let error = Config::read(config.to_string().as_bytes()).and_then(|read| read.parse_prev_result()).unwrap_err();
        assert!(error.to_string().contains(&format!("field {field}: invalid type")), "{error}");
    }
}
