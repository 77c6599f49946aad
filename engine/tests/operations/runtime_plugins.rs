//! Tests the operations that runtime plugins use: inline network definitions, per-endpoint routes, checks, and garbage
//! collection.

use kernel::Kernel;
use model::request::{CheckRequest, CollectRequest, ConnectRequest, EndpointSpec, Target};
use model::view::{EndpointView, NetworkCheck};
use model::{EndpointRoute, ErrorCode, NetworkSpec, Owner, Runtime, Subject};
use trunkline_engine::{Engine, Error, Kind};

use crate::fixture::{TestEngine, path, spec};

fn definition() -> NetworkSpec {
    let mut definition = spec("macvlan", "n", &["192.168.1.0/24"], &[("parent", "eth0")]);
    definition.gateways = vec!["192.168.1.1".into()];
    definition.ip_ranges = vec!["192.168.1.10-192.168.1.19".into()];
    definition
}

fn owner(container: &str) -> Owner {
    Owner { runtime: Runtime::Cni, container: container.into(), ifname: "eth0".into() }
}

/// Attaches `container` with an inline network definition, as a runtime plugin does.
fn attach(engine: &Engine, container: &str, definition: NetworkSpec) -> Result<EndpointView, Error> {
    let endpoint =
        EndpointSpec { owner: Some(owner(container)), ifname: Some("eth0".into()), ..EndpointSpec::default() };
    let target = Target::Path(path(container));
    engine.connect("n", &ConnectRequest { target, endpoint, define: Some(definition) })
}

fn check(fixture: &TestEngine, target: Option<Target>, define: Option<NetworkSpec>) -> Result<NetworkCheck, Error> {
    fixture.engine.check_network("n", &CheckRequest { target, define })
}

fn problems(check: &NetworkCheck) -> Vec<String> {
    check.findings.iter().map(|f| format!("{} {}", f.object, f.code)).collect()
}

#[test]
fn first_attach_creates_network_from_definition() {
    let fixture = TestEngine::new();
    for container in ["c1", "c2"] {
        fixture.sandbox(container);
        attach(&fixture.engine, container, definition()).unwrap();
    }
    let network = fixture.engine.network("n").unwrap();
    assert_eq!(network.endpoints.len(), 2);
    assert_eq!(
        network.subnets[0].subnet.ranges.first().map(|r| r.to_string()).as_deref(),
        Some("192.168.1.10-192.168.1.19")
    );
    let mut addresses: Vec<_> = network.endpoints.iter().map(|e| e.addresses[0].addr().to_string()).collect();
    addresses.sort();
    assert_eq!(addresses, ["192.168.1.10", "192.168.1.11"]);
    assert_eq!(network.endpoints[0].gateways, ["192.168.1.1".parse::<std::net::IpAddr>().unwrap()]);
    assert_eq!(network.endpoints[0].mtu, Some(1500));
    // The definition still matches the network after a restart.
    let mut fixture = fixture;
    fixture.reopen();
    fixture.sandbox("c3");
    attach(&fixture.engine, "c3", definition()).unwrap();
}

#[test]
fn concurrent_attaches_create_one_network() {
    let fixture = TestEngine::new();
    let containers: Vec<String> = (0..10).map(|n| format!("c{n}")).collect();
    for c in &containers {
        drop(fixture.sandbox(c));
    }
    let engine = &*fixture.engine;
    std::thread::scope(|scope| {
        for container in &containers {
            scope.spawn(move || attach(engine, container, definition()).unwrap());
        }
    });
    assert_eq!(fixture.engine.networks().len(), 1);
    assert_eq!(fixture.engine.endpoints().len(), 10);
}

#[test]
fn mismatched_definition_is_rejected() {
    let fixture = TestEngine::new();
    fixture.sandbox("c1");
    let other = NetworkSpec { ip_ranges: vec!["192.168.1.0/25".into()], ..definition() };
    fixture.create(&definition()).unwrap();
    let before = fixture.keys();
    let error = attach(&fixture.engine, "c1", other.clone()).unwrap_err();
    assert_eq!((error.kind(), error.code()), (Kind::Conflict, ErrorCode::NetworkMismatch), "{error}");
    let error = check(&fixture, None, Some(other)).unwrap_err();
    assert_eq!(error.code(), ErrorCode::NetworkMismatch, "{error}");
    let renamed = NetworkSpec { name: "m".into(), ..definition() };
    assert_eq!(attach(&fixture.engine, "c1", renamed).unwrap_err().kind(), Kind::Invalid);
    assert_eq!(fixture.keys(), before);
}

/// A changed plugin configuration takes effect without an operator removing the old network on every node.
#[test]
fn changed_definition_replaces_unused_network() {
    let fixture = TestEngine::new();
    fixture.sandbox("c1");
    attach(&fixture.engine, "c1", definition()).unwrap();
    let mut changed = NetworkSpec { ip_ranges: vec!["192.168.1.0/25".into()], ..definition() };
    changed.options.insert("macvlan_mode".into(), "vepa".into());
    let changed = || changed.clone();
    fixture.sandbox("c2");
    let error = attach(&fixture.engine, "c2", changed()).unwrap_err();
    assert_eq!(error.code(), ErrorCode::NetworkMismatch, "in use: {error}");
    fixture.disconnect("n", "c1").unwrap();
    attach(&fixture.engine, "c2", changed()).unwrap();
    let range = fixture.engine.network("n").unwrap().subnets[0].subnet.ranges.first().copied();
    assert_eq!(range.map(|range| range.to_string()).as_deref(), Some("192.168.1.0/25"));
    fixture.disconnect("n", "c2").unwrap();

    // An unused network that conflicts over the parent is removed if a plugin defined it, but not if a user did.
    let passthru =
        |name: &str| spec("macvlan", name, &["10.0.0.0/24"], &[("parent", "eth0"), ("macvlan_mode", "passthru")]);
    let join = |network: NetworkSpec, sandbox: &str| {
        let target = Target::Path(fixture.sandbox(sandbox).path);
        let name = network.name.clone();
        let endpoint = EndpointSpec { owner: Some(owner(sandbox)), ..EndpointSpec::default() };
        fixture.engine.connect(&name, &ConnectRequest { target, endpoint, define: Some(network) })
    };
    join(passthru("first"), "c3").unwrap();
    assert_eq!(fixture.engine.networks().len(), 1);
    fixture.disconnect("first", "c3").unwrap();
    fixture.engine.remove_network("first").unwrap();
    fixture.create(&passthru("by-hand")).unwrap();
    assert_eq!(join(definition(), "c4").unwrap_err().kind(), Kind::Conflict);
}

#[test]
fn invalid_target_creates_no_network() {
    let fixture = TestEngine::new();
    let error = attach(&fixture.engine, "nowhere", definition()).unwrap_err();
    assert_eq!(error.code(), ErrorCode::NamespaceNotFound, "{error}");
    let host = Target::Path("/proc/thread-self/ns/net".into());
    let request = ConnectRequest { target: host, endpoint: EndpointSpec::default(), define: Some(definition()) };
    let error = fixture.engine.connect("n", &request).unwrap_err();
    assert_eq!(error.code(), ErrorCode::HostNamespace, "{error}");
    assert!(fixture.keys().is_empty());
    assert!(fixture.intents() == 0);
}

#[test]
fn per_endpoint_routes_are_installed() {
    let fixture = TestEngine::new();
    let at = fixture.sandbox("c1");
    fixture.create(&definition()).unwrap();
    let route = |destination: &str, gateway: Option<&str>| EndpointRoute {
        destination: destination.parse().unwrap(),
        gateway: gateway.map(|g| g.parse().unwrap()),
        metric: None,
        settings: Default::default(),
    };
    let routes = vec![route("10.99.0.0/16", None), route("10.98.0.0/16", Some("192.168.1.2"))];
    let view = fixture.connect("n", "c1", EndpointSpec { routes: Some(routes), ..EndpointSpec::default() }).unwrap();
    let observed = fixture.kernel().observe(&kernel::Netns::Sandbox(at), None).unwrap();
    let observed = observed.iter().find(|s| s.info.name == "eth0").unwrap();
    let observed: Vec<String> = observed.routes.iter().map(|r| format!("{} {:?}", r.destination, r.via)).collect();
    assert_eq!(
        observed,
        [
            "10.99.0.0/16 Some(192.168.1.1)",
            "10.98.0.0/16 Some(192.168.1.2)",
            "224.0.0.0/4 None",
            "255.255.255.255/32 None"
        ]
    );
    let reported: Vec<String> = view.routes.iter().map(|r| format!("{} {:?}", r.destination, r.gateway)).collect();
    assert_eq!(reported, observed[..2]);
    // An explicitly empty list installs no routes.
    fixture.sandbox("c2");
    let none = EndpointSpec { routes: Some(Vec::new()), ..EndpointSpec::default() };
    assert!(fixture.connect("n", "c2", none).unwrap().routes.is_empty());
    let mut fixture = fixture;
    fixture.reopen();
    assert!(fixture.findings().is_empty(), "{:?}", fixture.findings());
}

#[test]
fn network_check_reports_attach_blockers() {
    let fixture = TestEngine::new();
    // The network does not exist yet.
    assert!(problems(&check(&fixture, None, Some(definition())).unwrap()).is_empty());
    assert_eq!(check(&fixture, None, None).unwrap_err().kind(), Kind::NotFound);
    let nowhere = spec("macvlan", "n", &["10.0.0.0/24"], &[("parent", "nowhere0")]);
    assert_eq!(problems(&check(&fixture, None, Some(nowhere)).unwrap()), ["network network_definition_rejected"]);
    fixture.kernel().change_host_link("eth0", |link| link.up = false);
    assert_eq!(check(&fixture, None, Some(definition())).unwrap().findings[0].object, Subject::Parent);
    fixture.kernel().change_host_link("eth0", |link| link.up = true);
    assert!(fixture.keys().is_empty(), "a check must not write records");

    let one = NetworkSpec { ip_ranges: vec!["192.168.1.9/32".into()], ..definition() };
    fixture.create(&one).unwrap();
    assert!(problems(&check(&fixture, None, Some(one)).unwrap()).is_empty());
    fixture.sandbox("c1");
    fixture.connect("n", "c1", EndpointSpec::default()).unwrap();
    assert_eq!(problems(&check(&fixture, None, None).unwrap()), ["pool pool_exhausted"]);
    fixture.kernel().change_host_link("eth0", |link| link.up = false);
    let reported = problems(&check(&fixture, None, None).unwrap());
    assert_eq!(reported[0], "parent parent_down", "{reported:?}");
}

#[test]
fn endpoint_check_reports_missing_interface() {
    let fixture = TestEngine::new();
    let at = fixture.sandbox("c1");
    attach(&fixture.engine, "c1", definition()).unwrap();
    let target = || Some(Target::Owner(owner("c1")));
    let found = check(&fixture, target(), None).unwrap();
    assert!(found.findings.is_empty(), "{found:?}");
    assert_eq!(found.endpoint.unwrap().owner, Some(owner("c1")));
    assert_eq!(check(&fixture, Some(Target::Owner(owner("c2"))), None).unwrap_err().kind(), Kind::NotFound);
    // A deleted link is repaired quickly, so retry until a check runs before the repair.
    let reported = (0..10_000).find_map(|_| {
        fixture.kernel().remove_link(&at.id, "eth0");
        let reported = problems(&check(&fixture, target(), None).unwrap());
        (!reported.is_empty()).then_some(reported)
    });
    assert_eq!(reported.as_deref(), Some(["endpoint interface_missing".to_owned()].as_slice()));
}

#[test]
fn collect_removes_endpoints_unknown_to_runtime() {
    let fixture = TestEngine::new();
    for container in ["c1", "c2", "c3", "c4"] {
        fixture.sandbox(container);
    }
    for container in ["c1", "c2", "c3"] {
        attach(&fixture.engine, container, definition()).unwrap();
    }
    fixture.connect("n", "c4", EndpointSpec::default()).unwrap();
    let collect = |runtime, keep: &[&str]| {
        let keep = keep.iter().map(|c| owner(c)).collect();
        let done = fixture.engine.collect_endpoints("n", &CollectRequest { runtime, keep }).unwrap();
        assert!(done.failed.is_empty(), "{done:?}");
        let mut gone: Vec<_> = done.gone.into_iter().map(|e| e.owner.unwrap().container).collect();
        gone.sort();
        gone
    };
    // Collecting for Docker must not remove CNI endpoints.
    assert!(collect(Runtime::Docker, &[]).is_empty());
    assert_eq!(collect(Runtime::Cni, &["c2", "gone"]), ["c1", "c3"]);
    assert!(collect(Runtime::Cni, &["c2"]).is_empty());
    assert_eq!(collect(Runtime::Cni, &[]), ["c2"]);
    assert_eq!(fixture.engine.endpoints().len(), 1);
    assert!(fixture.findings().is_empty(), "{:?}", fixture.findings());
}

#[test]
fn collect_continues_after_failure() {
    let fixture = TestEngine::new();
    for container in ["c1", "c2", "c3"] {
        fixture.sandbox(container);
        attach(&fixture.engine, container, definition()).unwrap();
    }
    fixture.process.kernel.fail_at(fixture.process.kernel.steps() + 1);
    let request = CollectRequest { runtime: Runtime::Cni, keep: Vec::new() };
    let done = fixture.engine.collect_endpoints("n", &request).unwrap();
    assert_eq!((done.gone.len(), done.failed.len()), (2, 1), "{done:?}");
    fixture.engine.gc(false).unwrap();
    assert!(fixture.engine.endpoints().is_empty());
    assert!(fixture.intents() == 0);
    assert!(fixture.findings().is_empty(), "{:?}", fixture.findings());
}
