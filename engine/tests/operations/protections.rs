//! Tests that an option that protects a network takes effect or is refused, however the network is defined.

use model::{ErrorCode, NetworkSpec, Runtime};
use serde_json::{Value, json};
use store::Txn;
use trunkline_engine::{Error, RuntimeNetwork};

use crate::assert_error;
use crate::definitions::attach;
use crate::fixture::cluster::{Cluster, TestHost};
use crate::fixture::spec;
use crate::network_update::{changes, update};

/// Drivers, each with an option that it would ignore.
const UNSUPPORTED: &[(&str, &str, &str)] = &[
    ("ipvlan", "guard", "true"),
    ("ipvlan", "via", "10.1.0.254"),
    ("ipvlan", "macvlan_mode", "private"),
    ("ipvlan", "macvlan_mode", "vepa"),
    ("overlay", "macvlan_mode", "source"),
    ("macvlan", "ipvlan_flag", "private"),
    ("overlay", "vlan", "20"),
    ("macvlan", "secure", "yes"),
    ("overlay", "com.docker.network.bridge.enable_icc", "false"),
    ("overlay", "com.docker.network.bridge.enable_ip_masquerade", "false"),
    ("overlay", "com.docker.network.bridge.host_binding_ipv4", "127.0.0.1"),
    ("overlay", "com.docker.network.bridge.gateway_mode_ipv4", "isolated"),
    ("macvlan", "com.docker.network.internal", "true"),
];

/// Networks, each with an option that it ignores at no cost to its containers. `internal` stands for the flag.
const HARMLESS: &[(&str, &str, &str, &str)] = &[
    ("overlay", "", "guard", "true"),
    ("overlay", "", "dhcp_servers", "10.1.0.1"),
    ("macvlan", "", "dhcp_servers", "10.1.0.1"),
    ("macvlan", "", "routers", "10.1.0.254"),
    ("ipvlan", "", "routers", "10.1.0.254"),
    ("overlay", "internal", "com.docker.network.bridge.enable_ip_masquerade", "false"),
    ("overlay", "internal", "com.docker.network.bridge.host_binding_ipv4", "127.0.0.1"),
    ("overlay", "internal", "com.docker.network.bridge.gateway_mode_ipv4", "isolated"),
    ("macvlan", "internal", "com.docker.network.internal", "true"),
    ("macvlan", "macvlan_mode=private", "com.docker.network.bridge.enable_icc", "false"),
    ("ipvlan", "ipvlan_flag=private", "macvlan_mode", "private"),
];

fn network(driver: &str, options: &[(&str, &str)]) -> NetworkSpec {
    let parent: &[_] = if driver == "overlay" { &[] } else { &[("parent", "eth0")] };
    spec(driver, "n", &["10.1.0.0/24"], &[parent, options].concat())
}

/// Creates a Docker network that selects the network `existing`, or else creates or joins the one that `spec` names.
fn bind(host: &TestHost, existing: Option<&str>, spec: &NetworkSpec) -> Result<(), Error> {
    let request =
        RuntimeNetwork { id: "d".into(), existing: existing.map(Into::into), spec: spec.clone(), creation: None };
    host.engine().runtimes().bind_network(&request).map(drop)
}

#[test]
fn protection_that_the_driver_lacks_is_refused() {
    let host = &TestHost::standalone();
    for &(driver, key, value) in UNSUPPORTED {
        let definition = network(driver, &[(key, value)]);
        let mut results = vec![
            host.engine().create_network(&definition).map(drop),
            attach(host, Runtime::Podman, "podman", &definition).map(drop),
            attach(host, Runtime::Cni, "cni", &definition).map(drop),
            bind(host, None, &definition),
        ];
        assert!(!host.has_network("n"), "{driver} {key}");

        host.engine().create_network(&network(driver, &[])).unwrap();
        results.push(bind(host, Some("n"), &definition));
        results.push(update(&host.engine(), &format!("opt:{key}={value}")).map(drop));
        for result in results {
            assert_error(&result.unwrap_err(), ErrorCode::InvalidOption, &[&format!("option {key}"), driver]);
        }
        host.engine().remove_network("n").unwrap();
    }
}

#[test]
fn option_that_is_harmless_to_ignore_is_accepted() {
    for &(driver, setting, key, value) in HARMLESS {
        let mut plain = network(driver, setting.split_once('=').as_slice());
        plain.internal = setting == "internal";
        let mut definition = plain.clone();
        definition.options.insert(key.into(), value.into());
        let accept = |result: Result<(), Error>| result.unwrap_or_else(|error| panic!("{driver} {key}: {error}"));

        let host = &TestHost::standalone();
        let created = host.engine().create_network(&definition).unwrap();
        assert!(created.warnings.iter().any(|it| it.starts_with("ignoring") && it.contains(key)), "{driver} {key}");
        accept(attach(host, Runtime::Podman, "plain", &plain).map(drop));
        accept(bind(&TestHost::standalone(), None, &definition));

        for runtime in [Runtime::Podman, Runtime::Cni] {
            let host = &TestHost::standalone();
            accept(attach(host, runtime, "first", &definition).map(drop));
            // The option can come and go while containers are running.
            accept(attach(host, runtime, "second", &plain).map(drop));
            accept(attach(host, runtime, "third", &definition).map(drop));
        }

        // A definition can also join a network that lacks the option.
        let host = &TestHost::standalone();
        host.engine().create_network(&plain).unwrap();
        accept(attach(host, Runtime::Podman, "joined", &definition).map(drop));
        accept(bind(host, Some("n"), &definition));
        // No update changes a driver's mode, whichever driver the option belongs to.
        if key != "macvlan_mode" {
            accept(update(&host.engine(), &format!("opt:{key}={value}")).map(drop));
        }
    }
}

#[test]
fn update_cannot_turn_a_harmless_option_into_a_broken_promise() {
    let host = &TestHost::standalone();
    let isolated = network("overlay", &[("com.docker.network.bridge.gateway_mode_ipv4", "isolated")]);
    host.engine().create_network(&NetworkSpec { internal: true, ..isolated }).unwrap();

    let error = update(&host.engine(), "opt:host_access=true").unwrap_err();
    assert_error(&error, ErrorCode::InvalidOption, &["gateway_mode_ipv4"]);
}

#[test]
fn update_that_removes_a_protection_warns_about_definitions() {
    for (key, value) in [("guard", "true"), ("dhcp_servers", "10.1.0.1")] {
        let host = &TestHost::standalone();
        let definition = network("macvlan", &[("dhcp", "true"), (key, value)]);
        host.engine().create_network(&definition).unwrap();
        let warnings =
            |items: &str| host.engine().update_network("n", &changes(items), false).unwrap().warnings.concat();
        assert!(!warnings("opt:mtu=1400").contains("Podman or CNI"));

        let removal = warnings(&format!("opt-rm:{key}"));
        assert!(removal.contains("Podman or CNI"), "{removal}");
        assert!(removal.contains(&format!("`trunkline network update -o {key}={value} n`")), "{removal}");
        for runtime in [Runtime::Podman, Runtime::Cni] {
            assert_error(&attach(host, runtime, "c", &definition).unwrap_err(), ErrorCode::NetworkMismatch, &[key]);
        }
        assert!(!warnings(&format!("opt:{key}={value}")).contains("Podman or CNI"));
    }
}

#[test]
fn option_that_asks_for_no_protection_is_only_ignored() {
    let options = [("guard", "false"), ("via", ""), ("macvlan_mode", "bridge"), ("com.docker.network.enable_icc", "1")];
    let created = TestHost::standalone().engine().create_network(&network("ipvlan", &options)).unwrap();
    assert_eq!(created.warnings.iter().filter(|warning| warning.starts_with("ignoring")).count(), options.len());
}

#[test]
fn stored_network_with_an_ignored_protection_keeps_working() {
    let cluster = Cluster::new(1);
    let host = &cluster.hosts[0];
    host.engine().create_network(&network("ipvlan", &[])).unwrap();
    let entry = cluster.server.store().list("network/").unwrap().0.remove(0);
    let mut record: Value = serde_json::from_slice(&entry.value).unwrap();
    record["options"]["guard"] = json!("true");
    record["history"]["generation"] = json!(1);
    cluster.server.store().commit(Txn::new().put(entry.key, serde_json::to_vec(&record).unwrap())).unwrap();
    cluster.await_sync();
    host.restart();

    host.attach("n", "c").unwrap();
    host.detach("n", "c").unwrap();
    update(&host.engine(), "opt:mtu=1400").unwrap();
    assert_eq!(update(&host.engine(), "opt-rm:guard").unwrap(), ["option guard: true -> (unset)"]);
    host.engine().remove_network("n").unwrap();
}

#[test]
fn definition_with_a_guard_never_joins_a_network_without_one() {
    let host = &TestHost::standalone();
    host.engine().create_network(&network("macvlan", &[])).unwrap();
    // After an update, a definition may differ from its network in other options.
    update(&host.engine(), "opt:mtu=1400").unwrap();

    let guarded = network("macvlan", &[("guard", "true")]);
    let attached = attach(host, Runtime::Podman, "c", &guarded).map(drop);
    for result in [attached, bind(host, None, &guarded)] {
        assert_error(&result.unwrap_err(), ErrorCode::NetworkMismatch, &["guard"]);
    }
}

#[test]
fn hint_never_leads_a_definition_with_a_protection_to_a_network_without_it() {
    let host = &TestHost::standalone();
    let plain = network("macvlan", &[("dhcp", "true")]);
    host.engine().create_network(&plain).unwrap();
    let refusal = |runtime, definition: &NetworkSpec| {
        let error = attach(host, runtime, "c", definition).unwrap_err();
        assert_eq!(error.code(), ErrorCode::NetworkMismatch, "{error}");
        error.to_string()
    };

    for runtime in [Runtime::Podman, Runtime::Cni] {
        for protection in [("guard", "true"), ("dhcp_servers", "10.1.0.1")] {
            // The message names only the first difference, which may be another one.
            let protected = network("macvlan", &[("dhcp", "true"), protection]);
            let with_other_parent = network("macvlan", &[("dhcp", "true"), protection, ("parent", "eth0.7")]);
            for definition in [protected, with_other_parent] {
                let message = refusal(runtime, &definition);
                assert!(!message.contains("-o network=") && !message.contains("match the"), "{message}");
                assert!(message.contains("choose another name"), "{message}");
            }
        }

        let message = refusal(runtime, &network("macvlan", &[("dhcp", "true"), ("mtu", "1400")]));
        assert!(message.contains("-o network=n"), "{message}");
    }
}
