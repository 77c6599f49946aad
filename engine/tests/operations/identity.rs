//! Tests what identifies a container under each runtime, and the names that users see.

use std::sync::Mutex;

use dhcp::fake::Server;
use model::Runtime::{Cni, Podman};
use model::request::{EndpointSpec, Target};
use model::view::EndpointView;
use model::{Container, ErrorCode, Owner, Runtime};
use testkit::until;
use trunkline_engine::{Engine, PoolId, RuntimeEndpoint, RuntimeNetwork};

use crate::fixture::cluster::Cluster;
use crate::fixture::{TestEngine, spec};

const SUBNET: &str = "192.0.2.0/24";
/// MAC addresses are random, so that a repeated one proves that it was restored.
const LAN: &[(&str, &str)] = &[("parent", "eth0"), ("mac", "random")];

/// A container's runtime, and its `NAMESPACE/NAME/GROUP`.
type Identity = (Runtime, &'static str);

fn endpoint((runtime, path): Identity, id: &str) -> EndpointSpec {
    let mut parts = path.split('/').map(Container::field);
    let [namespace, name, group] = [(); 3].map(|()| parts.next().flatten());
    let container = Container { id: Container::field(id), name, namespace, group, ..Container::default() };
    let owner = Owner { runtime, container: id.into(), ifname: "eth0".into() };
    EndpointSpec { owner: Some(owner), container, ..EndpointSpec::default() }
}

fn start(fixture: &TestEngine, identity: Identity, id: &str) -> EndpointView {
    fixture.sandbox(id);
    fixture.connect("n", id, endpoint(identity, id)).unwrap()
}

fn addresses(endpoint: &EndpointView) -> String {
    format!("{:?} {:?}", endpoint.addresses, endpoint.mac)
}

#[test]
fn recreated_containers_get_their_own_addresses_in_any_order() {
    let identities = [
        (Podman, "/web"),
        (Cni, "/web"),
        (Cni, "shop/web"),
        (Cni, "blog/web"),
        (Cni, "shop/web/api"),
        // Two replicas of one Nomad group.
        (Cni, "shop/web/ui"),
        (Cni, "shop/web/ui"),
    ];
    for (driver, dhcp) in [("macvlan", "false"), ("macvlan", "true"), ("ipvlan", "true")] {
        let mut fixture = TestEngine::new();
        let pool = (100..120).map(|last| [192, 0, 2, last].into());
        let server = Mutex::new(Server::new("192.0.2.1/24".parse().unwrap(), pool));
        fixture.kernel().add_machine(&"eth0".parse().unwrap(), move |frame| server.lock().unwrap().respond(frame));
        fixture.create(&spec(driver, "n", &[SUBNET], &[LAN, &[("dhcp", dhcp)]].concat())).unwrap();
        // With ipvlan, only one replica has a stable DHCP client identifier.
        let all = || identities.into_iter().take(if driver == "ipvlan" { 6 } else { 7 }).enumerate();
        let mut before: Vec<_> = all().map(|(n, who)| addresses(&start(&fixture, who, &format!("old{n}")))).collect();
        for (n, _) in all() {
            drop(fixture.disconnect("n", &format!("old{n}")).unwrap());
        }
        fixture.reopen();
        let mut after: Vec<_> =
            all().rev().map(|(n, who)| addresses(&start(&fixture, who, &format!("new{n}")))).collect();
        after.reverse();
        // Replicas are interchangeable.
        before[5..].sort();
        after[5..].sort();
        assert_eq!(after, before, "{driver}, dhcp={dhcp}");
    }
}

#[test]
fn containers_with_one_name_on_two_hosts_keep_their_own_addresses() {
    let cluster = Cluster::new(2);
    cluster.overlay("n", &[SUBNET], &[]);
    let start = |host: usize, id: &str| cluster.hosts[host].attach_as("n", id, endpoint((Podman, "/web"), id)).unwrap();
    let before = [start(0, "a"), start(1, "b")];
    cluster.hosts[0].detach("n", "a").unwrap();
    cluster.hosts[1].detach("n", "b").unwrap();
    until!("the first host observes the removal", cluster.hosts[0].engine().endpoints().is_empty());
    assert_eq!([start(0, "c"), start(1, "d")].each_ref().map(addresses), before.each_ref().map(addresses));
}

#[test]
fn errors_and_commands_use_container_names() {
    let fixture = TestEngine::new();
    fixture.create(&spec("macvlan", "n", &[SUBNET], LAN)).unwrap();
    let shop = start(&fixture, (Cni, "shop/web"), "a");
    start(&fixture, (Cni, "blog/web"), "b");
    assert_eq!(shop.name, "shop/web");
    fixture.sandbox("c");
    let taken = EndpointSpec { ip: Some(shop.addresses[0].addr().to_string()), ..EndpointSpec::default() };
    let error = fixture.connect("n", "c", taken).unwrap_err();
    assert!(error.code() == ErrorCode::AddressInUse, "{error}");
    assert!(error.to_string().contains("shop/web"), "{error}");
    let disconnect = |name: &str| fixture.engine.disconnect("n", &Target::Sandbox(name.into()));
    assert_eq!(disconnect("web").unwrap_err().code(), ErrorCode::InvalidArgument);
    assert_eq!(disconnect("shop/web").unwrap().id, shop.id);
    assert_eq!(disconnect("web").unwrap().name, "blog/web");
}

/// Creates the Docker network `id` without a name.
fn create_docker_network(engine: &Engine, id: &str, driver: &str, subnet: &str, options: &[(&str, &str)]) {
    let spec = spec(driver, "", &[subnet], options);
    engine.runtimes().bind_network(&RuntimeNetwork { id: id.into(), existing: None, spec, creation: None }).unwrap();
}

#[test]
fn docker_container_gets_previous_address_of_its_candidates() {
    let fixture = TestEngine::new();
    let engine = &fixture.engine;
    let pool = SUBNET.parse::<PoolId>().unwrap();
    create_docker_network(engine, "lan", "macvlan", SUBNET, LAN);
    let container = |name: &str| Container { name: Container::field(name), ..Container::default() };
    // Each row starts containers with the given candidates and then stops them.
    for row in [
        &[("a", "a", 2), ("b", "b", 3), ("c", "c", 4)][..],
        &[("b", "c b", 3)],
        &[("d", "d e", 5)],
        &[("c", "c", 4)],
        // After a wrong guess, the containers swap addresses instead of using new ones.
        &[("c", "a c", 2), ("a", "a", 4)],
    ] {
        let mut started = Vec::new();
        for &(name, candidates, expected) in row {
            let candidates: Vec<_> = candidates.split(' ').map(container).collect();
            let address = engine.runtimes().request_container_address(&pool, None, &candidates).unwrap();
            assert_eq!(address.to_string(), format!("192.0.2.{expected}/24"), "{name} in {row:?}");
            let request = RuntimeEndpoint { addr: address.to_string().parse().ok(), ..RuntimeEndpoint::default() };
            engine.runtimes().create_endpoint("lan", name, &request).unwrap();
            engine.runtimes().name_endpoint(name, &container(name), &[], None).unwrap();
            started.push((name, address.addr()));
        }
        for (name, address) in started {
            engine.runtimes().delete_endpoint(name).unwrap();
            engine.runtimes().release_address(&pool, address).unwrap();
        }
    }
}

#[test]
fn docker_container_that_exits_before_it_is_identified_keeps_its_address() {
    let fixture = TestEngine::new();
    let engine = &fixture.engine;
    let pool = SUBNET.parse::<PoolId>().unwrap();
    create_docker_network(engine, "lan", "macvlan", SUBNET, LAN);
    let web = Container { name: Container::field("web"), ..Container::default() };

    // Docker's API does not answer while Docker boots.
    for candidates in [vec![web.clone()], Vec::new(), vec![web]] {
        let address = engine.runtimes().request_container_address(&pool, None, &candidates).unwrap().to_string();
        assert_eq!(address, "192.0.2.2/24");
        let request = RuntimeEndpoint { addr: address.parse().ok(), candidates, ..RuntimeEndpoint::default() };
        engine.runtimes().create_endpoint("lan", "e", &request).unwrap();
        engine.runtimes().delete_endpoint("e").unwrap();
    }
}

#[test]
fn docker_containers_keep_their_addresses_when_their_network_is_recreated() {
    let fixture = TestEngine::new();
    let engine = &fixture.engine;
    let pool = SUBNET.parse::<PoolId>().unwrap();
    for (id, row) in [("one", &[("a", 2), ("b", 3)][..]), ("two", &[("c", 4), ("b", 3)]), ("three", &[("a", 2)])] {
        create_docker_network(engine, id, "macvlan", SUBNET, LAN);
        engine.runtimes().name_network(id, &Container::field("lan").unwrap()).unwrap();
        for &(name, expected) in row {
            let candidates = vec![Container { name: Container::field(name), ..Container::default() }];
            let address = engine.runtimes().request_container_address(&pool, None, &candidates).unwrap().to_string();
            assert_eq!(address, format!("192.0.2.{expected}/24"), "{name} on {id}");
            let request = RuntimeEndpoint { addr: address.parse().ok(), candidates, ..RuntimeEndpoint::default() };
            engine.runtimes().create_endpoint(id, name, &request).unwrap();
        }
        engine.runtimes().unbind_network(id).unwrap();
    }
}

#[test]
fn docker_network_takes_its_name_on_every_host() {
    let cluster = Cluster::new(2);
    let name = Container::field("app").unwrap();
    let names = |host: usize| cluster.hosts[host].engine().networks().into_iter().map(|n| n.name).collect::<Vec<_>>();
    create_docker_network(&cluster.hosts[0].engine(), "one", "overlay", "10.1.0.0/24", &[]);
    until!("the second host has the network", names(1) == ["docker-one"]);
    cluster.hosts[0].engine().runtimes().name_network("one", &name).unwrap();
    until!("the second host has the new name", names(1) == ["app"]);
    cluster.hosts[1].attach_as("docker-one", "a", EndpointSpec::default()).unwrap();
    // The name is taken, so the second host adds its own.
    create_docker_network(&cluster.hosts[1].engine(), "two", "overlay", "10.2.0.0/24", &[]);
    cluster.hosts[1].engine().runtimes().name_network("two", &name).unwrap();
    assert_eq!(names(1), ["app".to_owned(), format!("app-{}", cluster.hosts[1].name)]);
    assert_eq!(cluster.server.keys().iter().filter(|key| key.starts_with("network-name/")).count(), 2);
}

#[test]
fn docker_network_is_not_renamed_while_it_has_endpoints() {
    let mut fixture = TestEngine::new();
    let name = Container::field("lan").unwrap();
    create_docker_network(&fixture.engine, "one", "macvlan", SUBNET, &[("parent", "eth0"), ("host_access", "true")]);
    fixture.engine.runtimes().create_endpoint("one", "e", &RuntimeEndpoint::default()).unwrap();
    fixture.engine.runtimes().name_network("one", &name).unwrap();
    assert_eq!(fixture.engine.network("lan").unwrap().name, "docker-one");
    fixture.engine.runtimes().delete_endpoint("e").unwrap();
    assert!(fixture.engine.bound_networks()[0].needs_name);
    fixture.engine.runtimes().name_network("one", &name).unwrap();
    assert_eq!(fixture.findings(), [""; 0]);
    fixture.reopen();
    assert_eq!(fixture.engine.network("docker-one").unwrap().name, "lan");
    fixture.engine.runtimes().unbind_network("one").unwrap();
    assert_eq!(fixture.keys(), [""; 0]);
}
