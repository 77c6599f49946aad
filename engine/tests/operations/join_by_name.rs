//! Tests that Docker's networks join by name across hosts, and live as long as any host has them.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use model::{Container, ErrorCode, NetworkSpec};
use testkit::until;
use trunkline_engine::{
    DOCKER_IPAM_LABEL, DOCKER_PROVISIONAL_LABEL, Error, PoolRequest, RuntimeEndpoint, RuntimeNetwork, transfer,
};

use crate::assert_error;
use crate::fixture::cluster::{Cluster, TestHost};
use crate::fixture::spec;

const SUBNET: &str = "10.9.0.0/24";

/// The arguments of `docker network create`. The name in `spec` is `-o name`.
#[derive(Debug, Clone)]
pub(crate) struct Create {
    spec: NetworkSpec,
    /// The subnets to request from Trunkline's IPAM driver. `4` and `6` stand for default subnets.
    pools: &'static [&'static str],
}

fn overlay(pools: &'static [&'static str], options: &[(&str, &str)]) -> Create {
    Create { spec: spec("overlay", "", &[], options), pools }
}

pub(crate) fn macvlan(pools: &'static [&'static str], options: &[(&str, &str)]) -> Create {
    Create { spec: spec("macvlan", "", &[], &[&[("parent", "eth0")], options].concat()), pools }
}

impl Create {
    fn with_name_option(mut self) -> Self {
        self.spec.name = "app".into();
        self
    }

    fn with_docker_ipam(mut self, subnet: &str) -> Self {
        self.spec.labels.insert(DOCKER_IPAM_LABEL.into(), "default".into());
        self.spec.subnets.push(subnet.into());
        self
    }

    pub(crate) fn with_gateway(mut self, gateway: &str) -> Self {
        self.spec.gateways.push(gateway.into());
        self
    }

    pub(crate) fn with_aux_address(mut self, address: &str) -> Self {
        self.spec.aux_addresses.insert("device".into(), address.into());
        self
    }

    /// Sends the requests that create a Docker network, whose ID is the host's name.
    pub(crate) fn send(&self, host: &TestHost) -> Result<(), Error> {
        self.send_as(host, &host.name, None)
    }

    /// Sends the requests that create the Docker network `id`. `existing` is `-o network`.
    pub(crate) fn send_as(&self, host: &TestHost, id: &str, existing: Option<&str>) -> Result<(), Error> {
        let engine = host.engine();
        let mut spec = self.spec.clone();
        let mut pools = Vec::new();
        for pool in self.pools {
            let subnet = pool.contains('/').then(|| (*pool).to_owned());
            let pool = engine
                .runtimes()
                .request_pool(&PoolRequest { subnet, ipv6: *pool == "6", ..PoolRequest::default() })?
                .id;
            let named = self.spec.gateways.first().map(|gateway| gateway.parse().unwrap());
            let gateway = engine.runtimes().request_address(&pool, named, true)?.addr();
            if named.is_none() {
                spec.gateways.push(gateway.to_string());
            }
            for address in self.spec.aux_addresses.values() {
                engine.runtimes().request_address(&pool, address.parse().ok(), false)?;
            }
            spec.subnets.push(pool.subnet.to_string());
            pools.push(pool);
        }
        spec.labels.extend(spec.name.is_empty().then(|| (DOCKER_PROVISIONAL_LABEL.into(), String::new())));
        let bound = engine.runtimes().bind_network(&RuntimeNetwork {
            id: id.into(),
            existing: existing.map(Into::into),
            spec,
            creation: None,
        });
        bound.map(drop).inspect_err(|_| pools.iter().for_each(|pool| engine.runtimes().release_pool(pool).unwrap()))
    }

    /// Creates a Docker network and reports its name.
    pub(crate) fn run(&self, host: &TestHost, name: &str) -> Result<(), Error> {
        self.send(host)?;
        host.engine().runtimes().name_network(&host.name, &Container::field(name).unwrap())
    }
}

pub(crate) fn start_container(host: &TestHost) -> Result<model::EndpointInterface, Error> {
    host.engine().runtimes().create_endpoint(&host.name, &host.name, &RuntimeEndpoint::default())
}

pub(crate) fn down(host: &TestHost) {
    host.engine().runtimes().unbind_network(&host.name).unwrap();
}

pub(crate) fn stored_names(cluster: &Cluster) -> Vec<String> {
    let keys = cluster.server.keys();
    keys.iter().filter_map(|key| Some(key.strip_prefix("network-name/")?.trim_end_matches('/').to_owned())).collect()
}

#[test]
fn same_definition_gives_one_network_until_last_host_leaves() {
    let cluster = Cluster::new(3);
    for create in [
        overlay(&["4"], &[]),
        overlay(&["4", "6"], &[("mtu", "1400")]),
        overlay(&[SUBNET, "fd00:9::/64"], &[]),
        overlay(&[SUBNET, "6"], &[]),
        overlay(&[], &[("vxlanid_list", "77")]),
        overlay(&["4"], &[]).with_name_option(),
        overlay(&[SUBNET], &[]).with_name_option(),
        overlay(&[], &[]).with_docker_ipam(SUBNET),
        macvlan(&["192.168.56.0/24"], &[]),
        macvlan(&[], &[("host_access", "true")]).with_docker_ipam("192.168.56.0/24"),
    ] {
        for is_concurrent in [false, true] {
            let up = |host| create.run(host, "app").and_then(|()| start_container(host)).unwrap();
            std::thread::scope(|scope| {
                for host in &cluster.hosts {
                    if is_concurrent { drop(scope.spawn(move || up(host))) } else { drop(up(host)) }
                }
            });
            assert_eq!(stored_names(&cluster), ["app"], "{create:?}");
            let networks: BTreeSet<_> = cluster.records().into_iter().map(|endpoint| endpoint.network).collect();
            assert_eq!((cluster.records().len(), networks.len()), (3, 1), "{create:?}");
            if is_concurrent {
                std::thread::scope(|scope| cluster.hosts.iter().for_each(|host| drop(scope.spawn(|| down(host)))));
                // Hosts that leave at the same moment can each see the other, and leave the removal to the audit.
                until!(cluster.hosts[0].engine().gc(false).is_ok() && stored_names(&cluster).is_empty());
            } else {
                for host in &cluster.hosts {
                    assert_eq!(stored_names(&cluster), ["app"], "{create:?}");
                    cluster.await_sync();
                    down(host);
                }
                assert_eq!(stored_names(&cluster), [""; 0], "{create:?}");
            }
            until!(cluster.hosts.iter().all(|host| host.engine().networks().is_empty()));
        }
    }
}

#[test]
fn conflicting_definition_is_rejected_with_difference() {
    let cluster = Cluster::new(2);
    let [first, second] = &cluster.hosts[..] else { unreachable!() };
    let docker_ipam = |subnet| overlay(&[], &[]).with_docker_ipam(subnet);
    for (existing, conflicting, difference) in [
        (overlay(&["4"], &[]), overlay(&["4"], &[("mtu", "1400")]), "option mtu is unset, not 1400"),
        (overlay(&["4"], &[]), overlay(&["4"], &[("dns", "false")]), "option dns is true, not false"),
        (overlay(&["4"], &[]), overlay(&["4", "6"], &[]), "its subnets are"),
        (overlay(&["4"], &[]), overlay(&[SUBNET], &[]), "not 10.9.0.0/24"),
        (overlay(&["4"], &[]), overlay(&[SUBNET], &[]).with_name_option(), "not 10.9.0.0/24"),
        (overlay(&[SUBNET], &[]), overlay(&[SUBNET], &[("peers", "lazy")]), "different settings"),
        (overlay(&["4"], &[]), macvlan(&["192.168.56.0/24"], &[]), "its driver is overlay"),
        (docker_ipam("172.18.0.0/16"), docker_ipam("172.18.0.0/16"), "--ipam-driver trunkline"),
        (docker_ipam("172.18.0.0/16"), docker_ipam("172.19.0.0/16"), "--ipam-driver trunkline"),
        (docker_ipam("172.18.0.0/16"), overlay(&["4"], &[]), "--ipam-driver trunkline"),
    ] {
        existing.run(first, "app").unwrap();
        cluster.await_network("app");
        let error = conflicting.run(second, "app").unwrap_err();
        assert!(error.to_string().contains(difference), "{error}");
        // An update cannot change a subnet or the driver.
        assert_eq!(error.to_string().contains("network update"), difference.starts_with("option "), "{error}");
        if conflicting.spec.driver == "overlay" {
            start_container(second).unwrap_err();
        }
        let is_created = !second.engine().bound_networks().is_empty();
        assert_eq!(second.findings().iter().any(|found| found.contains(difference)), is_created, "{error}");
        down(second);
        assert_eq!(stored_names(&cluster), ["app"]);
        down(first);
        until!(cluster.hosts.iter().all(|host| host.engine().networks().is_empty()));
    }
}

#[test]
fn network_without_addresses_belongs_only_to_the_docker_that_created_it() {
    let cluster = Cluster::new(2);
    let [creator, other] = &cluster.hosts[..] else { unreachable!() };
    macvlan(&[], &[]).run(creator, "frames").unwrap();
    cluster.await_network("frames");
    assert_eq!(creator.engine().bound_networks().len(), 1);
    // Otherwise, that host would report that its Docker has lost the network, and suggest removing it.
    assert_eq!(other.engine().bound_networks().len(), 0);
}

#[test]
fn networks_never_join_by_definition_alone() {
    let cluster = Cluster::new(2);
    let [first, second] = &cluster.hosts[..] else { unreachable!() };
    overlay(&[SUBNET], &[]).run(first, "app").unwrap();
    cluster.await_network("app");
    let error = overlay(&[SUBNET], &[]).run(second, "other").unwrap_err();
    assert_error(&error, ErrorCode::NetworkMismatch, &["only by name", "-o name=app"]);
    second.restart();
    start_container(second).unwrap_err();
    down(second);
    // Containers wait for the name.
    overlay(&["4"], &[]).send(second).unwrap();
    assert_error(&start_container(second).unwrap_err(), ErrorCode::Busy, &["-o name=NAME"]);
    overlay(&["4"], &[]).run(second, "other").unwrap();
    start_container(second).unwrap();
    assert_eq!(stored_names(&cluster), ["app", "other"]);
}

#[test]
fn subnet_that_was_changed_on_one_host_first_names_that_host() {
    let cluster = Cluster::new(2);
    let [first, second] = &cluster.hosts[..] else { unreachable!() };
    let changed = overlay(&[SUBNET], &[]);
    overlay(&["4"], &[]).run(first, "app").unwrap();
    cluster.await_network("app");
    changed.run(second, "app").unwrap_err();
    down(first);
    cluster.await_sync();

    changed.run(first, "app").unwrap_err();
    assert_error(
        &start_container(first).unwrap_err(),
        ErrorCode::Busy,
        &["start a container on that network on host2"],
    );

    // The plugin applies the name again whenever a container starts.
    for host in [second, first] {
        host.engine().runtimes().name_network(&host.name, &Container::field("app").unwrap()).unwrap();
        start_container(host).unwrap();
        cluster.await_sync();
    }
    assert_eq!(stored_names(&cluster), ["app"]);
}

#[test]
fn encryption_must_match_only_if_it_is_specified() {
    let cluster = Cluster::new(2);
    let [first, second] = &cluster.hosts[..] else { unreachable!() };
    for (existing, default, requested, difference) in [
        ("", false, Some(("encrypted", "")), None),
        ("", false, None, None),
        ("", true, Some(("encrypted", "false")), Some("it is encrypted")),
        ("false", true, None, None),
        ("false", true, Some(("encrypted", "")), Some("it is not encrypted")),
        ("false", false, Some(("secure", "")), Some("it is not encrypted")),
    ] {
        first.engine().encryption().set_default(default).unwrap();
        overlay(&["4"], &[("encrypted", existing)]).run(first, "app").unwrap();
        cluster.await_network("app");
        let options = Vec::from_iter(requested);
        let joined = overlay(&["4"], &options).run(second, "app");
        match difference {
            Some(difference) => assert_error(&joined.unwrap_err(), ErrorCode::NetworkMismatch, &[difference]),
            None => joined.unwrap(),
        }
        down(second);
        down(first);
        until!(cluster.hosts.iter().all(|host| host.engine().networks().is_empty()));
    }
}

#[test]
fn networks_on_different_lans_keep_one_docker_name() {
    let cluster = Cluster::new(2);
    macvlan(&["192.168.56.0/24"], &[]).run(&cluster.hosts[0], "lan").unwrap();
    macvlan(&["192.168.57.0/24"], &[]).run(&cluster.hosts[1], "lan").unwrap();
    assert_eq!(stored_names(&cluster), ["lan-host2", "lan"]);
}

#[test]
fn docker_removes_only_networks_that_it_created() {
    let cluster = Cluster::new(1);
    cluster.overlay("app", &[SUBNET], &[]);
    overlay(&["4"], &[]).run(&cluster.hosts[0], "app").unwrap();
    assert_eq!(start_container(&cluster.hosts[0]).unwrap().addr.unwrap().trunc().to_string(), SUBNET);
    down(&cluster.hosts[0]);
    cluster.hosts[0].engine().gc(false).unwrap();
    assert_eq!(stored_names(&cluster), ["app"]);
}

#[test]
fn audit_removes_network_after_outage_and_last_endpoint() {
    let cluster = Cluster::new(2);
    let [first, second] = &cluster.hosts[..] else { unreachable!() };
    overlay(&["4"], &[]).run(first, "app").unwrap();
    cluster.await_network("app");
    second.attach("app", "guest").unwrap();
    first.disconnect_store();
    // Docker ignores the result.
    first.engine().runtimes().unbind_network(&first.name).ok();
    first.reconnect_store();
    first.restart();
    first.engine().gc(false).unwrap();
    assert_eq!(stored_names(&cluster), ["app"]);
    second.detach("app", "guest").unwrap();
    until!(first.engine().gc(false).is_ok() && stored_names(&cluster).is_empty());
    cluster.assert_no_leaks();
}

#[test]
fn host_access_address_avoids_first_address_of_docker_ipam() {
    let cluster = Cluster::new(1);
    let host = &cluster.hosts[0];
    macvlan(&[], &[("host_access", "true")]).with_docker_ipam("192.168.99.0/24").run(host, "lan").unwrap();
    let start = |address: &str| {
        let request = RuntimeEndpoint { addr: address.parse().ok(), ..RuntimeEndpoint::default() };
        let id = address.replace("192.168.99.", "c").replace("/24", "");
        host.engine().runtimes().create_endpoint(&host.name, &id, &request)
    };
    start("192.168.99.2/24").unwrap();
    start("192.168.99.3/24").unwrap();
    let own = || host.engine().networks()[0].host_addresses[0].to_string();
    assert_eq!(own(), "192.168.99.252");
    start("192.168.99.252/24").unwrap();
    assert_ne!(own(), "192.168.99.252");
}

#[test]
fn hosts_with_different_interface_names_share_a_lan_network() {
    let cluster = Cluster::new(2);
    cluster.hosts[1].kernel.change_host_link("eth0", |link| link.name = "enp3s0".into());
    let addressing: [(&[&str], &str); 2] = [(&["192.168.56.0/24"], "false"), (&["4"], "true")];

    for (pools, dhcp) in addressing {
        for parents in [["eth0", "enp3s0"], ["auto", "auto"]] {
            for (host, parent) in cluster.hosts.iter().zip(parents) {
                macvlan(pools, &[("parent", parent), ("dhcp", dhcp)]).run(host, "lan").unwrap();
                cluster.await_sync();
            }
            assert_eq!(stored_names(&cluster), ["lan"]);

            for (host, parent) in cluster.hosts.iter().zip(["eth0", "enp3s0"]) {
                assert_eq!(host.engine().network("lan").unwrap().parent, parent);
                down(host);
            }
            until!(cluster.hosts.iter().all(|host| !host.has_network("lan")));
        }
    }
    for host in &cluster.hosts {
        until!(store::Store::list(&*host.local, "local-parent/").unwrap().0.is_empty());
    }
}

#[test]
fn host_access_address_of_a_named_network_survives_a_restart() {
    let cluster = Cluster::new(1);
    let host = &cluster.hosts[0];
    host.restart_standalone();
    macvlan(&["192.168.9.0/24"], &[("host_access", "true")]).run(host, "lan").unwrap();
    let before = host.engine().network("lan").unwrap().host_addresses;
    let claims = host.local.list("claim/").unwrap().0;

    host.restart_standalone();
    assert_eq!(host.engine().network("lan").unwrap().host_addresses, before);
    assert_eq!(host.local.list("claim/").unwrap().0, claims);
}

#[test]
fn host_that_has_left_removes_a_network_that_another_host_created() {
    let cluster = Cluster::new(2);
    let [creator, leaver] = &cluster.hosts[..] else { unreachable!() };
    for host in [creator, leaver] {
        overlay(&["4"], &[]).run(host, "app").unwrap();
    }
    cluster.await_sync();

    leaver.stop();
    transfer::to_standalone(&*leaver.local, false).unwrap();
    leaver.restart_standalone();
    assert!(leaver.has_network("app"));
    down(leaver);
    assert!(!leaver.has_network("app"));
}

#[test]
fn last_host_removes_a_network_whose_creator_has_left() {
    let cluster = Cluster::new(2);
    let [creator, other] = &cluster.hosts[..] else { unreachable!() };
    let up = |host| overlay(&["4"], &[]).run(host, "app").unwrap();
    up(creator);
    up(other);

    // A creator that is only switched off still needs its network.
    creator.stop();
    creator.end_lease();
    down(other);
    assert_eq!(stored_names(&cluster), ["app"]);

    up(other);
    until!(other.engine().force_remove_host(&creator.name).is_ok());
    down(other);
    assert_eq!(stored_names(&cluster), [""; 0]);
}

#[test]
fn network_is_found_although_the_watch_has_yet_to_deliver_it() {
    type Request<'a> = &'a (dyn Fn(&str) -> Result<(), Error> + Sync);
    let cluster = Cluster::new(2);
    let [member, client] = &cluster.hosts[..] else { unreachable!() };
    let select = |name: &str| {
        let spec = spec("overlay", "", &[], &[]);
        client
            .engine()
            .runtimes()
            .bind_network(&RuntimeNetwork { id: name.into(), existing: Some(name.into()), spec, creation: None })
            .map(drop)
    };
    let request_pool = |name: &str| {
        client
            .engine()
            .runtimes()
            .request_pool(&PoolRequest { network: Some(name.into()), ..PoolRequest::default() })
            .map(drop)
    };
    let inspect = |name: &str| client.engine().network(name).map(drop);
    let attach = |name: &str| client.attach(name, name).map(drop);
    let requests: [Request; 4] = [&select, &request_pool, &inspect, &attach];

    for (number, request) in requests.into_iter().enumerate() {
        let name = format!("app{number}");
        assert_error(&request(&name).unwrap_err(), ErrorCode::NetworkNotFound, &[&name]);
        cluster.await_sync();
        client.connection.watch_limit.store(0, Ordering::SeqCst);
        member.engine().create_network(&spec("overlay", &name, &[], &[])).unwrap();
        std::thread::scope(|scope| {
            let answer = scope.spawn(|| request(&name));
            std::thread::sleep(Duration::from_millis(200));
            client.connection.watch_limit.store(u64::MAX, Ordering::SeqCst);
            answer.join().unwrap().unwrap();
        });
    }
}

#[test]
fn overlay_on_the_subnet_of_dockers_gateway_bridge_is_named() {
    const DOCKERS_NEXT: &str = "172.18.0.0/16";
    let host = TestHost::standalone();
    let add_bridge = |name: &str, address: &str| {
        host.kernel.add_host_link(name, plan::ObservedKind::Bridge);
        host.kernel.add_host_address(name, address.parse().unwrap());
    };
    let warnings = || {
        let mut found = host.engine().warnings();
        found.retain(|finding| finding.code.to_string() == "overlay_covers_docker_bridge");
        Vec::from_iter(found.into_iter().map(|finding| finding.problem))
    };
    add_bridge("docker0", "172.17.0.1/16");

    overlay(&["172.19.0.0/16"], &[]).run(&host, "app").unwrap();
    assert_eq!(warnings(), [""; 0]);
    down(&host);

    // Docker creates the bridge for the first container.
    overlay(&[DOCKERS_NEXT], &[]).run(&host, "app").unwrap();
    assert!(warnings()[0].contains("will probably give docker_gwbridge"), "{:?}", warnings());
    add_bridge("docker_gwbridge", "172.18.0.1/16");
    assert!(warnings()[0].contains("172.18.0.0/16 on docker_gwbridge"), "{:?}", warnings());
    down(&host);

    for subnets in [&[DOCKERS_NEXT], &["172.18.5.0/24"]] {
        let error = overlay(subnets, &[]).run(&host, "app").unwrap_err();
        assert_error(&error, ErrorCode::SubnetOverlap, &["docker_gwbridge"]);
    }

    // An overlay without a store uses the bridge too, unless it has a gateway of its own.
    let mut pair = overlay(&[], &[("remote", "192.168.56.12"), ("vxlanid_list", "42")]).with_docker_ipam(DOCKERS_NEXT);
    assert_error(&pair.run(&host, "pair").unwrap_err(), ErrorCode::SubnetOverlap, &["docker_gwbridge"]);
    pair.spec.gateways.push("172.18.0.254".into());
    pair.run(&host, "pair").unwrap();
    assert_eq!(warnings(), [""; 0]);
    down(&host);

    // Neither an internal overlay nor one without Docker uses that bridge.
    let mut internal = overlay(&["172.18.5.0/24"], &[]);
    internal.spec.internal = true;
    internal.run(&host, "app").unwrap();
    host.engine().create_network(&spec("overlay", "podman", &["172.18.6.0/24"], &[])).unwrap();
    assert_eq!(warnings(), [""; 0]);
}
