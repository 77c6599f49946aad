//! Tests that each host's Docker can have a LAN network of its own, although another host's has the same pool.

use model::view::NetworkView;
use model::{Container, ErrorCode};
use trunkline_engine::transfer;

use crate::assert_error;
use crate::fixture::cluster::{Cluster, TestHost};
use crate::fixture::spec;
use crate::join_by_name::{Create, down, macvlan, start_container, stored_names};

const LAN: &[&str] = &["10.9.0.0/24"];

fn lan() -> Create {
    macvlan(LAN, &[])
}

/// Returns a cluster whose first host has the Docker network `hass`.
fn cluster_with(existing: &Create) -> Cluster {
    let cluster = Cluster::new(2);
    existing.run(&cluster.hosts[0], "hass").unwrap();
    cluster.await_sync();
    cluster
}

fn gateway(network: &NetworkView) -> String {
    network.subnets[0].subnet.gateway.unwrap().to_string()
}

#[test]
fn projects_start_again_after_a_join() {
    let definitions = [
        lan(),
        lan().with_gateway("10.9.0.254"),
        lan().with_aux_address("10.9.0.9"),
        macvlan(LAN, &[("host_access", "true"), ("mtu", "1400")]),
    ];
    for own in definitions {
        for is_client in [false, true] {
            let mut cluster = Cluster::new(1);
            lan().run(&cluster.hosts[0], "hass").unwrap();
            let host = TestHost::stopped("host2", 2, &cluster.server);
            host.restart_standalone();
            own.run(&host, "pihole").unwrap();
            let before = host.engine().network("pihole").unwrap();

            host.stop();
            if is_client {
                *host.connection.client.lock().unwrap() = Some(transfer::host_id(&*host.local).unwrap());
            }
            transfer::to_cluster(&*host.local, &*host.shared_store()).unwrap();
            host.start();
            cluster.hosts.push(host);

            for _ in 0..3 {
                for (host, create, name) in [(&cluster.hosts[1], &own, "pihole"), (&cluster.hosts[0], &lan(), "hass")] {
                    cluster.await_sync();
                    down(host);
                    create.run(host, name).unwrap_or_else(|error| panic!("{create:?}, client: {is_client}: {error}"));
                    start_container(host).unwrap();
                    let mut endpoints = cluster.records();
                    endpoints.retain(|endpoint| endpoint.network == host.engine().network(name).unwrap().id);
                    assert_eq!(endpoints.len(), 1, "{own:?}");
                }
                assert_eq!(stored_names(&cluster), ["hass", "pihole"]);
                cluster.assert_claims();
            }

            let after = cluster.hosts[1].engine().network("pihole").unwrap();
            assert_eq!(gateway(&after), gateway(&before));
            assert_eq!(after.options, before.options);
        }
    }
}

#[test]
fn networks_with_one_pool_never_share_an_address() {
    let cluster = cluster_with(&lan());
    let host = &cluster.hosts[1];
    lan().run(host, "pihole").unwrap();
    cluster.await_sync();

    let pool = LAN[0].parse().unwrap();
    let request = |host: &TestHost| host.engine().runtimes().request_address(&pool, "10.9.0.53".parse().ok(), false);
    request(host).unwrap();
    cluster.await_sync();
    assert_eq!(request(&cluster.hosts[0]).unwrap_err().code(), ErrorCode::AddressInUse);
}

#[test]
fn network_of_another_runtime_leaves_the_pool_free_on_other_hosts() {
    let cluster = Cluster::new(2);
    cluster.hosts[0].engine().create_network(&spec("macvlan", "lan", LAN, &[("parent", "eth0")])).unwrap();
    cluster.await_sync();
    lan().run(&cluster.hosts[1], "pihole").unwrap();
    assert_eq!(stored_names(&cluster), ["lan", "pihole"]);
}

#[test]
fn omitted_gateway_comes_only_from_a_network_that_is_joined() {
    let cluster = cluster_with(&lan().with_gateway("10.9.0.254"));
    let host = &cluster.hosts[1];
    for (name, expected) in [("hass", "10.9.0.254"), ("pihole", "10.9.0.1")] {
        lan().run(host, name).unwrap();
        assert_eq!(gateway(&host.engine().network(name).unwrap()), expected);
        down(host);
    }
    lan().send_as(host, "selected", Some("hass")).unwrap();
    assert_eq!(stored_names(&cluster), ["hass"]);
}

#[test]
fn omitted_gateway_of_a_range_is_the_same_on_every_host() {
    let create = macvlan(&["10.9.0.0/24,10.9.0.128/25"], &[]);
    let cluster = cluster_with(&create);
    create.run(&cluster.hosts[1], "pihole").unwrap();
    for name in ["hass", "pihole"] {
        assert_eq!(gateway(&cluster.hosts[1].engine().network(name).unwrap()), "10.9.0.128");
    }
}

#[test]
fn namesake_joins_a_network_whose_range_is_full() {
    let create = macvlan(&["10.9.0.0/24,10.9.0.128/32"], &[]);
    for existing in [create.clone(), create.clone().with_gateway("10.9.0.254")] {
        let cluster = cluster_with(&existing);
        let _ = cluster.hosts[0].attach("hass", "first");
        let host = &cluster.hosts[1];
        // This makes the host load the network's addresses.
        assert_eq!(host.attach("hass", "second").unwrap_err().code(), ErrorCode::PoolExhausted);
        create.run(host, "hass").unwrap();
        assert_eq!(stored_names(&cluster), ["hass"]);
    }
}

#[test]
fn namesake_with_other_settings_starts_no_container() {
    let cluster = cluster_with(&lan());
    let host = &cluster.hosts[1];
    let other = lan().with_gateway("10.9.0.254");
    assert_error(&other.send_as(host, "selected", Some("hass")).unwrap_err(), ErrorCode::NetworkMismatch, &["omit"]);

    other.send(host).unwrap();
    assert_error(&start_container(host).unwrap_err(), ErrorCode::Busy, &["-o name=NAME"]);
    assert_error(&other.run(host, "hass").unwrap_err(), ErrorCode::NetworkMismatch, &["10.9.0.254"]);
    assert_error(&start_container(host).unwrap_err(), ErrorCode::NetworkMismatch, &["10.9.0.254"]);
}

#[test]
fn one_docker_never_uses_two_networks_with_one_pool() {
    let cluster = cluster_with(&lan());
    let host = &cluster.hosts[1];
    lan().run(host, "pihole").unwrap();
    for existing in [None, Some("hass")] {
        let error = lan().send_as(host, "second", existing).unwrap_err();
        assert_error(&error, ErrorCode::SubnetOverlap, &["-o network=pihole"]);
    }
}

#[test]
fn namesake_joins_while_the_store_is_unreachable() {
    let cluster = cluster_with(&lan());
    let host = &cluster.hosts[1];
    host.disconnect_store();
    lan().run(host, "hass").unwrap();
    host.reconnect_store();
    start_container(host).unwrap();
    assert_eq!(stored_names(&cluster), ["hass"]);
}

/// Reports that the Docker network of `host` is called `name`, as happens whenever one of its containers starts.
fn report_name(host: &TestHost, name: &str) -> Result<(), trunkline_engine::Error> {
    host.engine().runtimes().name_network(&host.name, &Container::field(name).unwrap())
}

#[test]
fn network_from_an_outage_is_created_once_the_store_is_back() {
    for create in [lan(), macvlan(&["10.9.0.0/24,10.9.0.240/29"], &[]).with_gateway("10.9.0.1")] {
        for restarts in [false, true] {
            let cluster = cluster_with(&create);
            let host = &cluster.hosts[1];
            host.disconnect_store();
            assert_eq!(create.run(host, "shop").unwrap_err().code(), ErrorCode::StoreUnreachable);
            assert_eq!(start_container(host).unwrap_err().code(), ErrorCode::StoreUnreachable);

            host.reconnect_store();
            if restarts {
                host.restart();
            }
            cluster.await_sync();
            report_name(host, "shop").unwrap();
            start_container(host).unwrap();
            assert_eq!(stored_names(&cluster), ["hass", "shop"]);

            let [own, other] = ["shop", "hass"].map(|name| host.engine().network(name).unwrap());
            assert_eq!(own.subnets[0].subnet.ranges, other.subnets[0].subnet.ranges);
            assert_eq!(cluster.records()[0].network, own.id);
            down(host);
            down(&cluster.hosts[0]);
            assert_eq!(stored_names(&cluster), [""; 0]);
        }
    }
}

#[test]
fn outage_is_not_blamed_on_another_network() {
    let cluster = cluster_with(&lan());
    let host = &cluster.hosts[1];
    host.disconnect_store();
    let error = macvlan(LAN, &[("mtu", "1400")]).send(host).unwrap_err();
    assert_eq!(error.code(), ErrorCode::StoreUnreachable);
    assert!(!error.to_string().contains("hass"), "{error}");
}

#[test]
fn binding_from_an_earlier_version_is_cured_by_down_and_up() {
    let cluster = cluster_with(&lan());
    let host = &cluster.hosts[1];
    host.disconnect_store();
    lan().send(host).unwrap();
    host.reconnect_store();

    host.stop();
    let entry = host.local.list("runtime-network/").unwrap().0.remove(0);
    let mut binding: serde_json::Value = serde_json::from_slice(&entry.value).unwrap();
    binding.as_object_mut().unwrap().remove("postponed").unwrap();
    host.local.commit(store::Txn::new().put(entry.key, binding.to_string())).unwrap();
    host.start();
    cluster.await_sync();

    let error = report_name(host, "shop").unwrap_err();
    assert_error(&error, ErrorCode::NetworkMismatch, &["docker compose down", "docker network rm shop"]);
    assert!(!error.to_string().contains("hass"), "{error}");
    down(host);
    lan().run(host, "shop").unwrap();
    start_container(host).unwrap();
}

#[test]
fn no_hint_leads_from_a_guarded_network_to_one_without_a_guard() {
    let host = &TestHost::standalone();
    let guard = [("parent", "eth0"), ("guard", "true")];
    host.engine().create_network(&spec("macvlan", "home", LAN, &guard[..1])).unwrap();
    let guarded = macvlan(LAN, &guard[1..]);
    let mut errors = vec![guarded.send(host).unwrap_err(), guarded.send_as(host, "id", Some("home")).unwrap_err()];

    lan().send_as(host, "home", Some("home")).unwrap();
    errors.push(guarded.send(host).unwrap_err());
    host.engine().create_network(&spec("macvlan", "guest", LAN, &guard)).unwrap();
    errors.push(lan().send_as(host, "guest", Some("guest")).unwrap_err());
    for error in errors.iter().map(ToString::to_string) {
        assert!(error.contains("--ip-range") && !error.contains("-o network") && !error.contains("omit"), "{error}");
    }

    host.engine().remove_network("guest").unwrap();
    let mut guest = spec("macvlan", "guest", LAN, &guard);
    guest.ip_ranges.push("10.9.0.240/29".into());
    host.engine().create_network(&guest).unwrap();
    macvlan(&["10.9.0.0/24,10.9.0.240/29"], &[]).send_as(host, "guest", Some("guest")).unwrap();
}
