//! Tests parent interfaces that are recreated while containers run, or that appear late at boot.

use std::time::Duration;

use kernel::{Kernel, Netns, SandboxPath};
use model::request::EndpointSpec;
use plan::{Link, LinkKind, LinkNameSpec, LinkTag, ObservedKind, Op};
use store::Store as _;
use testkit::until;
use trunkline_engine::{RuntimeEndpoint, RuntimeNetwork};

use crate::fixture::{TestEngine, spec};

/// Creates two networks on eth0, of which the second has a VLAN.
fn create_networks(fixture: &TestEngine, driver: &str) {
    for (name, parent, subnet) in [("a", "eth0", "10.1.0"), ("b", "eth0.7", "10.2.0")] {
        let mut network = spec(driver, name, &[&format!("{subnet}.0/24")], &[("parent", parent)]);
        network.gateways = vec![format!("{subnet}.1")];
        fixture.create(&network).unwrap();
    }
}

/// Describes the names, addresses and routes of the interfaces in `sandbox`.
fn interfaces(fixture: &TestEngine, sandbox: &SandboxPath) -> Vec<String> {
    let links = fixture.kernel().observe(&Netns::Sandbox(sandbox.clone()), None).unwrap();
    let mut all: Vec<_> =
        links.iter().map(|it| format!("{} {:?} {:?}", it.info.name, it.addresses, it.routes)).collect();
    all.sort();
    all
}

/// Connects `sandbox` to `network` as Docker does, which moves, names and configures the interface itself. Returns the
/// interface as it was on the host.
pub(crate) fn connect_docker(
    fixture: &TestEngine,
    network: &str,
    sandbox: &SandboxPath,
    name: &str,
    has_gateway: bool,
) -> Link {
    let id = network.repeat(64);
    let driver = fixture.engine.network(network).unwrap().driver.to_string();
    let docker = RuntimeNetwork {
        id: id.clone(),
        existing: Some(network.into()),
        spec: spec(&driver, "", &[], &[]),
        creation: None,
    };
    fixture.engine.runtimes().bind_network(&docker).unwrap();
    let request = RuntimeEndpoint { sysctls: "net.ipv4.conf.IFNAME.arp_ignore=2".into(), ..RuntimeEndpoint::default() };
    let assigned = fixture.engine.runtimes().create_endpoint(&id, network, &request).unwrap();
    let joined = fixture.engine.runtimes().join_endpoint(network, &sandbox.path).unwrap();
    let staged = fixture.kernel().host_link(&joined.link.parse().unwrap()).unwrap().unwrap();
    let lower = fixture.kernel().host_link_by_index(staged.lower.unwrap()).unwrap().unwrap();
    let link = Link {
        name: LinkNameSpec::Exact(joined.link.parse().unwrap()),
        kind: match staged.kind {
            ObservedKind::Macvlan(mode) => LinkKind::Macvlan(mode),
            ObservedKind::Ipvlan(mode, flag) => LinkKind::Ipvlan(mode, flag),
            kind => panic!("{kind:?}"),
        },
        lower: lower.name.parse().ok(),
        mac: assigned.mac,
        mtu: None,
        broadcast_queue: Default::default(),
        origin: None,
        tag: LinkTag(staged.group),
        alias: staged.alias.unwrap(),
    };
    let mut ops = vec![
        Op::AddLink(Link { name: LinkNameSpec::Exact(name.parse().unwrap()), ..link.clone() }),
        Op::AddAddress { address: assigned.addr.unwrap().into(), dad: false },
        Op::SetUp { alias: link.alias.clone() },
    ];
    ops.extend(joined.routes.into_iter().filter(|_| has_gateway).map(Op::AddRoute));
    fixture.kernel().apply(&Netns::Host, link.tag, &[Op::DelLink]).unwrap();
    fixture.kernel().apply(&Netns::Sandbox(sandbox.clone()), link.tag, &ops).unwrap();
    await_handoff(fixture, network, "\"live\"");
    await_handoff(fixture, network, &format!("\"{name}\""));
    link
}

/// Waits until the handoff on Docker's side of `network` has `text` in its record. The engine looks at the interface
/// only once Docker has had time to configure it, which the test's clock would take a minute to give.
fn await_handoff(fixture: &TestEngine, network: &str, text: &str) {
    fixture.advance_clock(Duration::from_secs(1));
    let has_text = |entry: &store::Entry| {
        let record = String::from_utf8_lossy(&entry.value);
        record.contains(&network.repeat(64)) && record.contains(text)
    };
    until!(fixture.process.store.list("handoff/").unwrap().0.iter().any(has_text));
}

#[test]
fn containers_get_the_same_interfaces_back() {
    let cases = [("macvlan", true, false), ("ipvlan", true, true), ("macvlan", false, true), ("ipvlan", false, false)];
    for (driver, is_docker, is_daemon_down) in cases {
        let mut fixture = if driver == "ipvlan" { TestEngine::shared() } else { TestEngine::new() };
        create_networks(&fixture, driver);
        let sandboxes = [fixture.sandbox("c"), fixture.sandbox("reversed")];
        let mut tag = None;
        if is_docker {
            tag = Some(connect_docker(&fixture, "a", &sandboxes[0], "eth3", false).tag);
            connect_docker(&fixture, "b", &sandboxes[0], "eth1", true);
        } else {
            for (network, sandbox) in [("a", "c"), ("b", "reversed"), ("b", "c"), ("a", "reversed")] {
                fixture.connect(network, sandbox, EndpointSpec::default()).unwrap();
            }
        }
        let observe = |fixture: &TestEngine| sandboxes.each_ref().map(|sandbox| interfaces(fixture, sandbox));
        let before = observe(&fixture);
        if is_daemon_down {
            fixture.engine.stop();
        }
        fixture.kernel().remove_host_link("eth0");
        assert_eq!(fixture.links_in(&sandboxes[0]), [""; 0]);
        fixture.kernel().add_physical("eth0");
        if is_daemon_down {
            fixture.reopen();
        }
        until!(fixture.findings().is_empty());
        // The last finding ends when the interface exists, just before the same repair adds its multicast routes.
        // Stopping waits for that repair, and keeps a later audit from hiding a route that it has missed.
        fixture.engine.stop();
        assert_eq!(observe(&fixture), before, "{driver}, Docker: {is_docker}");
        if let Some(tag) = tag {
            assert_eq!(fixture.kernel().sysctls(&Netns::Sandbox(sandboxes[0].clone()), tag)["ipv4/arp_ignore"], "2");
        }
        for endpoint in &["a", "b"] {
            fixture.engine.runtimes().delete_endpoint(endpoint).unwrap();
        }
        assert_eq!(fixture.links_in(&sandboxes[0]).is_empty(), is_docker);
    }
}

#[test]
fn interface_that_docker_disconnected_while_the_daemon_was_down_is_not_recreated() {
    let mut fixture = TestEngine::new();
    create_networks(&fixture, "macvlan");
    let sandbox = fixture.sandbox("c");
    let link = connect_docker(&fixture, "a", &sandbox, "eth5", true);
    fixture.engine.stop();
    fixture.kernel().remove_link(&sandbox.id, "eth5");
    fixture.kernel().apply(&Netns::Host, link.tag, &[Op::AddLink(link)]).unwrap();
    fixture.reopen();
    assert_eq!(fixture.links_in(&sandbox), [""; 0]);
}

#[test]
fn attach_waits_for_a_parent_that_is_late_at_boot() {
    for mut fixture in [TestEngine::new(), TestEngine::shared()] {
        create_networks(&fixture, "macvlan");
        fixture.sandbox("c");
        fixture.connect("b", "c", EndpointSpec::default()).unwrap();
        fixture.disconnect("b", "c").unwrap();
        fixture.engine.stop();
        fixture.kernel().remove_host_link("eth0");
        fixture.reopen();
        until!(fixture.store_reachable());
        std::thread::scope(|scope| {
            let engine = &fixture.engine;
            let target = || model::request::Target::Path(crate::fixture::path("c"));
            let request =
                move || model::request::ConnectRequest { target: target(), endpoint: Default::default(), define: None };
            let attaches = ["a", "b"].map(|network| scope.spawn(move || engine.connect(network, &request())));
            std::thread::sleep(Duration::from_millis(200));
            fixture.kernel().add_physical("eth0");
            for attach in attaches {
                drop(attach.join().unwrap().unwrap());
            }
        });
    }
}
