//! Tests sticky addresses: a container re-created under the same name gets its previous IP and MAC addresses if they
//! are still free.

use kernel::{Kernel as _, Netns};
use model::request::EndpointSpec;
use model::view::EndpointView;
use model::{MacvlanMode, NetworkSpec, Owner, Runtime};
use plan::{Link, LinkKind, LinkNameSpec, LinkTag, Op};
use serde_json::json;
use store::{MAX_OPERATIONS, Store as _, Txn};
use testkit::until;

use crate::fixture::cluster::{Cluster, TestHost};
use crate::fixture::{TestEngine, spec};

const NET: &[&str] = &["192.0.2.0/24"];

/// Network options with random MAC addresses, so that a repeated MAC address proves that it was stored.
const LAN: &[(&str, &str)] = &[("parent", "eth0"), ("mac", "random")];

fn named(name: &str) -> EndpointSpec {
    EndpointSpec { name: name.into(), ..EndpointSpec::default() }
}

/// Builds the endpoint spec for a runtime's container with the ID `container` and the stable name `name`.
fn runtime_endpoint(runtime: Runtime, container: &str, name: &str) -> EndpointSpec {
    let owner = Owner { runtime, container: container.into(), ifname: "eth0".into() };
    EndpointSpec { owner: Some(owner), aliases: vec![name.into(), "www".into()], ..EndpointSpec::default() }
}

fn last_octet(endpoint: &EndpointView) -> String {
    endpoint.addresses[0].addr().to_string().rsplit('.').next().unwrap().to_owned()
}

/// Creates a sandbox and attaches it to the network `n`.
fn start(fixture: &TestEngine, sandbox: &str, endpoint: EndpointSpec) -> EndpointView {
    fixture.sandbox(sandbox);
    fixture.connect("n", sandbox, endpoint).unwrap()
}

/// Returns the stored records of previous address assignments.
fn records(fixture: &TestEngine) -> Vec<store::Entry> {
    fixture.process.store.list("sticky/").unwrap().0
}

/// Returns the stored identity of an endpoint that has no runtime.
fn holder(name: &str) -> serde_json::Value {
    json!({"container": {"name": name}, "ifname": "", "fingerprint": 0})
}

#[test]
fn same_name_gets_previous_address_and_mac() {
    let mut fixture = TestEngine::new();
    fixture.create(&spec("macvlan", "n", &["192.0.2.0/24", "fd00:2::/64"], LAN)).unwrap();
    let before =
        [start(&fixture, "a", named("web")), start(&fixture, "b", runtime_endpoint(Runtime::Podman, "1", "db"))];
    for restart in [false, true] {
        fixture.disconnect("n", "a").unwrap();
        fixture.disconnect("n", "b").unwrap();
        if restart {
            fixture.reopen();
        }
        // Unnamed and differently named endpoints do not get the recently released addresses.
        for (sandbox, endpoint) in [("c", EndpointSpec::default()), ("d", named("other"))] {
            let unrelated = start(&fixture, sandbox, endpoint);
            assert!(before.iter().all(|previous| previous.addresses != unrelated.addresses), "{restart} {unrelated:?}");
        }
        let db = start(&fixture, "b", runtime_endpoint(Runtime::Podman, "2", "db"));
        let web = start(&fixture, "a", named("web"));
        for (previous, current) in before.iter().zip([web, db]) {
            assert_eq!(
                (&previous.addresses, previous.mac),
                (&current.addresses, current.mac),
                "after a restart: {restart}"
            );
        }
        fixture.disconnect("n", "c").unwrap();
        fixture.disconnect("n", "d").unwrap();
    }
    assert_eq!(fixture.findings(), [""; 0]);
    for sandbox in ["a", "b"] {
        fixture.disconnect("n", sandbox).unwrap();
    }
    assert_eq!(records(&fixture).len(), 3);
    fixture.engine.remove_network("n").unwrap();
    assert_eq!(fixture.keys(), [""; 0]);
}

/// After boot, Docker starts containers in any order. Containers without `--ip` must not take a static address.
#[test]
fn docker_static_addresses_are_reused_last_after_restart() {
    let mut fixture = TestEngine::new();
    fixture.create(&spec("macvlan", "n", &["192.0.2.0/29"], LAN)).unwrap();
    let pool: trunkline_engine::PoolId = "192.0.2.0/29".parse().unwrap();
    let network = trunkline_engine::RuntimeNetwork {
        id: "d0c0".repeat(16),
        existing: Some("n".into()),
        spec: spec("macvlan", "", &["192.0.2.0/29"], LAN),
        creation: None,
    };
    fixture.engine.runtimes().bind_network(&network).unwrap();
    let start = |fixture: &TestEngine, container: &str, ip: Option<&str>| {
        let address =
            fixture.engine.runtimes().request_address(&pool, ip.map(|ip| ip.parse().unwrap()), false).unwrap();
        let ipnet::IpNet::V4(addr) = address else { unreachable!() };
        let requested = trunkline_engine::RuntimeEndpoint { addr: Some(addr), ..Default::default() };
        fixture.engine.runtimes().create_endpoint(&network.id, container, &requested).unwrap();
        address.addr().to_string()
    };
    let stop = |fixture: &TestEngine, container: &str, address: &str| {
        fixture.engine.runtimes().delete_endpoint(container).unwrap();
        fixture.engine.runtimes().release_address(&pool, address.parse().unwrap()).unwrap();
    };
    start(&fixture, "named", Some("192.0.2.3"));
    assert_eq!([start(&fixture, "a", None), start(&fixture, "b", None)], ["192.0.2.2", "192.0.2.4"]);
    for (container, address) in [("named", "192.0.2.3"), ("a", "192.0.2.2"), ("b", "192.0.2.4")] {
        stop(&fixture, container, address);
    }
    fixture.reopen();
    // Unidentified containers get the previous dynamic addresses first, then unused ones.
    let others = ["c", "d", "e", "f"].map(|container| start(&fixture, container, None));
    assert_eq!(others, ["192.0.2.2", "192.0.2.4", "192.0.2.5", "192.0.2.6"]);
    start(&fixture, "named", Some("192.0.2.3"));
}

#[test]
fn explicit_requests_override_previous_assignment() {
    let fixture = TestEngine::new();
    fixture.create(&spec("macvlan", "n", NET, LAN)).unwrap();
    let web = start(&fixture, "a", named("web"));
    fixture.disconnect("n", "a").unwrap();
    let requested = EndpointSpec { ip: Some("192.0.2.9".into()), ..named("web") };
    let other = start(&fixture, "a", requested);
    assert!(last_octet(&other) == "9");
    assert!(other.mac != web.mac);
    fixture.disconnect("n", "a").unwrap();
    // An endpoint that specifies a MAC address still gets its previous IP address.
    let requested = EndpointSpec { mac_address: Some("02:00:00:00:00:01".into()), ..named("web") };
    let again = start(&fixture, "a", requested);
    assert_eq!((last_octet(&again).as_str(), again.mac), ("9", Some("02:00:00:00:00:01".parse().unwrap())));
    fixture.disconnect("n", "a").unwrap();
    // Another endpoint explicitly takes the address while it is free.
    start(&fixture, "b", EndpointSpec { ip: Some("192.0.2.9".into()), ..EndpointSpec::default() });
    let moved = start(&fixture, "a", named("web"));
    assert!(last_octet(&moved) == "3", "{moved:?}");
    assert!(moved.mac != again.mac, "{moved:?}");
}

#[test]
fn reuse_delay_survives_restart() {
    let mut fixture = TestEngine::new();
    fixture.create(&spec("macvlan", "n", NET, LAN)).unwrap();
    for (sandbox, name) in [("a", "one"), ("b", "two")] {
        start(&fixture, sandbox, named(name));
    }
    fixture.disconnect("n", "a").unwrap();
    fixture.reopen();
    assert_eq!(last_octet(&start(&fixture, "c", EndpointSpec::default())), "4");
}

#[test]
fn previous_address_is_skipped_when_external_device_uses_it() {
    let mut fixture = TestEngine::new();
    fixture.create(&spec("macvlan", "n", NET, LAN)).unwrap();
    start(&fixture, "a", EndpointSpec { ip: Some("192.0.2.77".into()), ..named("web") });
    start(&fixture, "b", EndpointSpec { ip: Some("192.0.2.78".into()), ..named("db") });
    fixture.disconnect("n", "a").unwrap();
    fixture.disconnect("n", "b").unwrap();
    // Restart so that the engine has no cached knowledge of the LAN.
    fixture.reopen();
    let mac = "02:00:00:00:00:77".parse().unwrap();
    fixture.kernel().add_neighbor(&"eth0".parse().unwrap(), "192.0.2.77".parse().unwrap(), mac);
    assert_eq!(last_octet(&start(&fixture, "a", named("web"))), "2");
    assert_eq!(last_octet(&start(&fixture, "b", named("db"))), "78");
}

#[test]
fn oldest_assignments_are_evicted_at_capacity() {
    const CAPACITY: usize = 1024;
    let mut fixture = TestEngine::new();
    fixture.create(&spec("macvlan", "n", &["10.0.0.0/16"], LAN)).unwrap();
    let network = fixture.engine.network("n").unwrap().id;
    let record = |n: usize| {
        let address = format!("10.0.{}.{}", 100 + n / 250, 1 + n % 250);
        let key = format!("sticky/{network}/job-{n}/");
        (
            key,
            json!({"addresses": [address], "released": n, "created": 0, "holder": holder(&format!("job-{n}"))})
                .to_string(),
        )
    };
    let all: Vec<_> = (0..CAPACITY + 2).map(record).collect();
    for chunk in all.chunks(MAX_OPERATIONS) {
        let txn = chunk.iter().fold(Txn::new(), |txn, (key, value)| txn.put(key.clone(), value.clone()));
        fixture.process.store.commit(txn).unwrap();
    }
    fixture.reopen();
    start(&fixture, "a", named("web"));
    for _ in 0..2 {
        fixture.disconnect("n", "a").unwrap();
        let keys: Vec<String> = records(&fixture).into_iter().map(|entry| entry.key).collect();
        assert_eq!(keys.len(), CAPACITY);
        assert!(!keys.contains(&all[2].0), "the oldest records should be evicted");
        assert!(keys.contains(&all[3].0), "the oldest records should be evicted");
        assert_eq!(last_octet(&start(&fixture, "a", named("web"))), "2");
    }
    // A crash can leave these records behind when a network is removed, so `gc` must delete them.
    let stray = "sticky/".to_owned() + &"ab".repeat(32) + "/web/";
    fixture.process.store.commit(Txn::new().put(stray.clone(), &*all[0].1)).unwrap();
    assert_eq!(fixture.engine.gc(false).unwrap(), []);
    assert!(records(&fixture).len() == CAPACITY);
    assert!(records(&fixture).iter().all(|entry| entry.key != stray));
}

#[test]
fn immediately_recreated_container_keeps_address_and_mac() {
    let fixture = TestEngine::new();
    fixture.create(&spec("macvlan", "n", NET, LAN)).unwrap();
    let sandbox = fixture.sandbox("a");
    let ended = fixture.connect("n", "a", runtime_endpoint(Runtime::Podman, "1", "db")).unwrap();
    // Simulate a killed runtime: the namespace disappears without a detach.
    fixture.kernel().destroy_namespace(&sandbox.id);
    let db = start(&fixture, "b", runtime_endpoint(Runtime::Podman, "2", "db"));
    assert_eq!((&db.addresses, db.mac), (&ended.addresses, ended.mac));
}

#[test]
fn previous_mac_is_skipped_when_another_link_uses_it() {
    let fixture = TestEngine::new();
    fixture.create(&spec("macvlan", "n", NET, LAN)).unwrap();
    let web = start(&fixture, "a", named("web"));
    fixture.disconnect("n", "a").unwrap();
    let tag = LinkTag(7);
    let link = Link {
        name: LinkNameSpec::Numbered("eth".into()),
        kind: LinkKind::Macvlan(MacvlanMode::Bridge),
        lower: Some("eth0".parse().unwrap()),
        mac: web.mac,
        mtu: None,
        broadcast_queue: None,
        origin: None,
        tag,
        alias: "unmanaged".into(),
    };
    let ops = [Op::AddLink(link), Op::SetUp { alias: "unmanaged".into() }];
    fixture.kernel().apply(&Netns::Sandbox(fixture.sandbox("foreign")), tag, &ops).unwrap();
    let again = start(&fixture, "a", named("web"));
    assert!(again.mac != web.mac, "{again:?}");
}

/// Previous assignments must be validated, because anyone with write access to a shared store can forge them.
#[test]
fn forged_previous_assignment_cannot_bypass_allocation_rules() {
    let mut fixture = TestEngine::new();
    let ranged = NetworkSpec { ip_ranges: vec!["192.0.2.32/27".into()], ..spec("macvlan", "n", NET, LAN) };
    fixture.create(&ranged).unwrap();
    let network = fixture.engine.network("n").unwrap().id;
    for (address, mac, same_address, same_mac) in [
        ("192.0.2.40", "02:00:00:00:00:07", true, true),
        ("192.0.2.40", "00:16:3e:00:00:07", true, false),
        ("192.0.2.7", "02:00:00:00:00:07", false, false),
        ("198.51.100.7", "02:00:00:00:00:07", false, false),
    ] {
        let record = json!({"addresses": [address], "mac": mac, "released": 1, "created": 0, "holder": holder("web")})
            .to_string();
        for genuine in records(&fixture).into_iter().chain(fixture.process.store.list("address/").unwrap().0) {
            fixture.process.store.commit(Txn::new().delete(genuine.key)).unwrap();
        }
        fixture.process.store.commit(Txn::new().put(format!("sticky/{network}/web/"), record)).unwrap();
        fixture.reopen();
        let web = start(&fixture, "a", named("web"));
        let current = (web.addresses[0].addr().to_string() == address, web.mac == Some(mac.parse().unwrap()));
        assert_eq!(current, (same_address, same_mac), "{address} {mac} {web:?}");
        fixture.disconnect("n", "a").unwrap();
    }
}

/// Attaches an endpoint called `name` to the network `n` on `host`.
fn run(host: &TestHost, name: &str) -> EndpointView {
    host.attach_as("n", name, named(name)).unwrap()
}

#[test]
fn addresses_move_with_container_to_another_host() {
    let cluster = Cluster::new(2);
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    cluster.overlay("n", &["10.9.0.0/24"], &[("mac", "random")]);
    let [web, db, _] = ["web", "db", "cache"].map(|name| run(a, name));
    a.detach("n", "web").unwrap();
    // Host b has not watched this network's endpoints before.
    let moved = run(b, "web");
    assert_eq!((&moved.addresses, moved.mac), (&web.addresses, web.mac));
    // Addresses are also sticky during a store outage.
    a.disconnect_store();
    a.detach("n", "cache").unwrap();
    a.detach("n", "db").unwrap();
    let reattached = run(a, "db");
    assert_eq!((&reattached.addresses, reattached.mac), (&db.addresses, db.mac));
    a.detach("n", "db").unwrap();
    a.reconnect_store();
    until!("host b observes the change", b.engine().endpoints().len() == 1 && cluster.records().len() == 1);
    let moved = run(b, "db");
    assert_eq!((&moved.addresses, moved.mac), (&db.addresses, db.mac));
    cluster.converge("n");
    cluster.assert_claims();
    // Addresses also stay sticky when their host is removed from the cluster.
    b.stop();
    b.end_lease();
    until("host b is no longer alive", || {
        a.engine().hosts().iter().any(|h| h.name == b.name && h.status != model::view::HostState::Alive)
    });
    a.engine().force_remove_host(&b.name).unwrap();
    until!("host a observes the removal", a.engine().endpoints().is_empty());
    let reattached = run(a, "web");
    assert_eq!((&reattached.addresses, reattached.mac), (&web.addresses, web.mac));
    a.detach("n", "web").unwrap();
    a.engine().remove_network("n").unwrap();
    assert!(!cluster.server.keys().iter().any(|key| key.starts_with("sticky/")));
}
