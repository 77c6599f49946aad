//! Tests how changed CNI and Podman definitions update a network, and that stale ones do not.

use model::request::{CheckRequest, CollectRequest, ConnectRequest, EndpointSpec, Target};
use model::{ErrorCode, NetworkSpec, Owner, Runtime};
use testkit::until;
use trunkline_engine::Error;

use crate::assert_error;
use crate::fixture::cluster::{Cluster, TestHost};
use crate::fixture::spec;
use crate::network_update::{state, update};

fn version(last: u8, mtu: &str) -> NetworkSpec {
    NetworkSpec {
        gateways: vec!["10.1.0.1".into()],
        ip_ranges: vec![format!("10.1.0.10-10.1.0.{last}")],
        ..spec("macvlan", "n", &["10.1.0.0/24"], &[("parent", "eth0"), ("mtu", mtu)])
    }
}

fn owner(runtime: Runtime, container: &str) -> Owner {
    Owner { runtime, container: container.into(), ifname: "eth0".into() }
}

/// Attaches `container` with a definition, and returns the state of its interface.
pub(crate) fn attach(
    host: &TestHost,
    runtime: Runtime,
    container: &str,
    definition: &NetworkSpec,
) -> Result<String, Error> {
    let endpoint = EndpointSpec { owner: Some(owner(runtime, container)), ..EndpointSpec::default() };
    let target = Target::Path(host.sandbox(container).path);
    host.engine().connect("n", &ConnectRequest { target, endpoint, define: Some(definition.clone()) })?;
    Ok(state(&host.kernel, container))
}

#[test]
fn changed_definition_updates_network_and_stale_one_does_not() {
    for runtime in [Runtime::Cni, Runtime::Podman] {
        let cluster = Cluster::new(2);
        let [a, b] = &cluster.hosts[..] else { unreachable!() };
        let attach = |host, container, definition: &NetworkSpec| {
            cluster.await_sync();
            attach(host, runtime, container, definition).unwrap()
        };
        let [v1, v2, v3] = [version(11, "1500"), version(50, "1400"), version(60, "1400")];
        attach(a, "a1", &v1);
        attach(b, "b1", &v1);
        assert_eq!(attach(a, "a2", &v2), "10.1.0.12 mtu 1400 via 10.1.0.1");
        until!("the other host follows", state(&b.kernel, "b1").contains("mtu 1400"));
        assert_eq!(attach(b, "b2", &v1), "10.1.0.13 mtu 1400 via 10.1.0.1");

        // Neither an unchanged definition nor an unrelated edit undoes a manual update.
        update(&b.engine(), "gateway:10.1.0.254 opt:mtu=1300").unwrap();
        assert_eq!(attach(a, "a3", &v2), "10.1.0.14 mtu 1300 via 10.1.0.254");
        assert_eq!(attach(a, "a4", &v3), "10.1.0.15 mtu 1300 via 10.1.0.254");
        // A host that receives an intermediate version late is stale too, even if it omits the gateway.
        attach(b, "b3", &v2);
        attach(b, "b4", &NetworkSpec { gateways: Vec::new(), ..v1.clone() });
        let free = || a.engine().network("n").unwrap().subnets[0].dynamic_ips_available;
        until!("the range is still that of v3", free() == 51 - 8);

        // The host that made the last change can undo it, unless that would strand a container.
        attach(a, "a5", &v2);
        assert_eq!(free(), 41 - 9);
        assert_eq!(attach(a, "a6", &v1), "10.1.0.19 mtu 1300 via 10.1.0.254");
        let error = self::attach(b, runtime, "b5", &version(12, "1400")).unwrap_err();
        assert_error(&error, ErrorCode::UpdateRejected, &["the new range excludes", "and 2 more"]);
    }
}

#[test]
fn definition_does_not_change_another_owners_network() {
    let cluster = Cluster::new(1);
    let host = &cluster.hosts[0];
    attach(host, Runtime::Cni, "c1", &version(20, "1500")).unwrap();
    attach(host, Runtime::Podman, "c2", &version(20, "1500")).unwrap();
    let error = attach(host, Runtime::Podman, "c3", &version(20, "1400")).unwrap_err();
    assert_error(&error, ErrorCode::NetworkMismatch, &["mtu is 1500, not 1400"]);
    // A definition that matched keeps working after an update.
    update(&host.engine(), "opt:mtu=1300").unwrap();
    assert!(attach(host, Runtime::Podman, "c4", &version(20, "1500")).unwrap().contains("mtu 1300"));
}

#[test]
fn different_subnets_under_one_cni_name_coexist() {
    let cluster = Cluster::new(2);
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    let on = |subnet| spec("macvlan", "n", &[subnet], &[("parent", "eth0")]);
    for (host, container, subnet, address) in [
        (a, "c1", "10.1.0.0/24", "10.1.0.2 "),
        (a, "c2", "10.2.0.0/24", "10.2.0.2 "),
        (b, "c3", "10.2.0.0/24", "10.2.0.3 "),
        (b, "c4", "10.3.0.0/24", "10.3.0.2 "),
    ] {
        cluster.await_sync();
        assert!(attach(host, Runtime::Cni, container, &on(subnet)).unwrap().starts_with(address), "{container}");
    }
    assert_eq!(b.engine().networks().len(), 3);
    // CHECK, DEL and GC find every endpoint by the configuration's name, even if the first network is gone.
    let target = |container| Target::Owner(owner(Runtime::Cni, container));
    a.engine().disconnect("n", &target("c1")).unwrap();
    a.engine().remove_network("n").unwrap();
    let checked = a.engine().check_network("n", &CheckRequest { target: Some(target("c2")), define: None }).unwrap();
    assert_eq!((checked.findings, checked.endpoint.is_some()), (vec![], true));
    a.engine().disconnect("n", &target("c2")).unwrap();
    let collected = b.engine().collect_endpoints("n", &CollectRequest { runtime: Runtime::Cni, keep: Vec::new() });
    assert_eq!(collected.unwrap().gone.len(), 2);
}

/// A network that has no endpoint yet can be replaced by the other definition while the first attach is in progress.
#[test]
fn concurrent_definitions_each_get_their_own_subnet() {
    let cluster = Cluster::new(1);
    let host = &cluster.hosts[0];
    std::thread::scope(|scope| {
        for n in 0..6 {
            scope.spawn(move || {
                let lan = format!("10.{}.0.", n % 2 + 1);
                let definition = spec("macvlan", "n", &[&format!("{lan}0/24")], &[("parent", "eth0")]);
                let state = attach(host, Runtime::Cni, &format!("c{n}"), &definition).unwrap();
                assert!(state.starts_with(&lan), "{state}");
            });
        }
    });
}
