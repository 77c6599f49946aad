//! Tests that an option that protects a network takes effect or is refused, however the network is defined.

use model::{ErrorCode, NetworkSpec, Runtime};
use serde_json::{Value, json};
use store::Txn;
use trunkline_engine::{Error, RuntimeNetwork};

use crate::assert_error;
use crate::definitions::attach;
use crate::fixture::cluster::{Cluster, TestHost};
use crate::fixture::spec;
use crate::network_update::update;

/// Drivers, each with an option that it would ignore.
const UNSUPPORTED: &[(&str, &str, &str)] = &[
    ("ipvlan", "guard", "true"),
    ("overlay", "guard", ""),
    ("ipvlan", "via", "10.1.0.254"),
    ("macvlan", "routers", "10.1.0.254"),
    ("ipvlan", "macvlan_mode", "private"),
    ("ipvlan", "macvlan_mode", "vepa"),
    ("overlay", "macvlan_mode", "source"),
    ("macvlan", "ipvlan_flag", "private"),
    ("overlay", "vlan", "20"),
    ("overlay", "dhcp_servers", "10.1.0.1"),
    ("macvlan", "secure", "yes"),
    ("overlay", "com.docker.network.bridge.enable_icc", "false"),
    ("overlay", "com.docker.network.bridge.enable_ip_masquerade", "false"),
    ("overlay", "com.docker.network.bridge.host_binding_ipv4", "127.0.0.1"),
    ("overlay", "com.docker.network.bridge.gateway_mode_ipv4", "isolated"),
    ("macvlan", "com.docker.network.internal", "true"),
];

fn network(driver: &str, options: &[(&str, &str)]) -> NetworkSpec {
    let parent: &[_] = if driver == "overlay" { &[] } else { &[("parent", "eth0")] };
    spec(driver, "n", &["10.1.0.0/24"], &[parent, options].concat())
}

/// Creates a Docker network that selects the network `existing`, or else creates or joins the one that `spec` names.
fn bind(host: &TestHost, existing: Option<&str>, spec: &NetworkSpec) -> Result<(), Error> {
    let request = RuntimeNetwork { id: "d".into(), existing: existing.map(Into::into), spec: spec.clone() };
    host.engine().bind_network(&request).map(drop)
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
