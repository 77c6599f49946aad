//! Tests that networks share an address space only if they are on the same LAN.

use model::request::EndpointSpec;
use model::view::EndpointView;
use testkit::until;
use trunkline_engine::{Error, Kind};

use crate::fixture::cluster::{Cluster, TestHost};
use crate::fixture::{TestEngine, spec};

const NET: &str = "192.0.2.0/24";

fn fixed(ip: &str) -> EndpointSpec {
    EndpointSpec { ip: Some(ip.into()), ..EndpointSpec::default() }
}

fn address(endpoint: &EndpointView) -> String {
    endpoint.addresses[0].addr().to_string()
}

fn create(member: &TestHost, name: &str, subnet: &str, parent: &str) {
    member.engine().create_network(&spec("macvlan", name, &[subnet], &[("parent", parent)])).unwrap();
}

fn join(fixture: &TestEngine, network: &str, sandbox: &str, endpoint: EndpointSpec) -> Result<String, Error> {
    fixture.sandbox(sandbox);
    fixture.connect(network, sandbox, endpoint).map(|endpoint| address(&endpoint))
}

#[test]
fn different_parents_have_separate_address_spaces() {
    let mut fixture = TestEngine::new();
    for (name, parent) in [("east", "eth0"), ("west", "eth1"), ("vlan", "eth0.7"), ("alone", ""), ("west-too", "eth1")]
    {
        let parent: Vec<_> = Some(("parent", parent)).filter(|(_, p)| !p.is_empty()).into_iter().collect();
        fixture.create(&spec("macvlan", name, &[NET], &parent)).unwrap();
    }
    for name in ["east", "west", "vlan", "alone"] {
        assert_eq!(join(&fixture, name, name, fixed("192.0.2.10")).unwrap(), "192.0.2.10", "{name}");
    }
    let error = join(&fixture, "west-too", "c", fixed("192.0.2.10")).unwrap_err();
    assert_eq!(error.kind(), Kind::Conflict, "{error}");
    // The address spaces are unchanged after they are reloaded from the store.
    fixture.reopen();
    assert_eq!(join(&fixture, "west-too", "c", fixed("192.0.2.10")).unwrap_err().kind(), Kind::Conflict);
    assert_eq!(join(&fixture, "east", "d", EndpointSpec::default()).unwrap(), "192.0.2.2");
    assert_eq!(join(&fixture, "west-too", "e", EndpointSpec::default()).unwrap(), "192.0.2.2");
    assert_eq!(fixture.findings(), [""; 0]);
}

#[test]
fn networks_on_same_lan_share_address_space() {
    let fixture = TestEngine::new();
    for (name, subnet) in [("half", "192.0.2.0/25"), ("whole", NET), ("again", NET), ("more", "192.0.0.0/16")] {
        fixture.create(&spec("macvlan", name, &[subnet], &[("parent", "eth0")])).unwrap();
    }
    assert_eq!(join(&fixture, "whole", "a", EndpointSpec::default()).unwrap(), "192.0.2.2");
    assert_eq!(join(&fixture, "again", "b", EndpointSpec::default()).unwrap(), "192.0.2.3");
    assert_eq!(join(&fixture, "half", "c", EndpointSpec::default()).unwrap(), "192.0.2.4");
    let error = join(&fixture, "more", "d", fixed("192.0.2.3")).unwrap_err();
    assert!(error.to_string().ends_with("of network again"), "{error}");
    assert_eq!(join(&fixture, "more", "d", fixed("192.0.2.9")).unwrap(), "192.0.2.9");
    // The conventional gateway address can be requested explicitly, for a container that acts as the router.
    assert_eq!(join(&fixture, "whole", "router", fixed("192.0.2.1")).unwrap(), "192.0.2.1");
    // An overlay is not part of the LAN, so its subnet must not overlap.
    let error = fixture.create(&spec("overlay", "o", &["192.0.2.0/26"], &[])).unwrap_err();
    assert_eq!(error.kind(), Kind::Conflict, "{error}");
}

/// Interface names differ between hosts, so overlapping subnets count as one LAN unless a single host uses them on
/// different parents.
#[test]
fn lan_address_space_is_shared_across_hosts() {
    let cluster = Cluster::new(3);
    let [a, b, c] = &cluster.hosts[..] else { unreachable!() };
    let await_network = |name: &str| cluster.await_network(name);
    b.kernel.add_physical("eth1");
    create(a, "one", NET, "eth0");
    await_network("one");
    // Host b uses a different parent name and a smaller subnet for the same LAN.
    create(b, "two", "192.0.2.0/25", "eth1");
    await_network("two");
    let first = address(&a.attach("one", "a1").unwrap());
    until!("host b observes the change", b.engine().endpoints().len() == 1);
    assert_eq!(b.attach_as("two", "b1", fixed(&first)).unwrap_err().kind(), Kind::Conflict);
    assert_ne!(address(&b.attach("two", "b1").unwrap()), first);

    // A second parent on the same host is a separate LAN. Other hosts select it by network name.
    create(a, "other", NET, "eth0.5");
    await_network("other");
    assert_eq!(address(&a.attach_as("other", "a2", fixed(&first)).unwrap()), first);
    until!("host c observes the change", c.engine().endpoints().len() == 3);
    assert_eq!(c.attach_as("other", "c1", fixed(&first)).unwrap_err().kind(), Kind::Conflict);
    let next = address(&c.attach("other", "c1").unwrap());
    assert!(next != first, "{next}");

    // Claims still apply after a restart.
    c.restart();
    assert_eq!(c.attach_as("one", "c2", fixed(&first)).unwrap_err().kind(), Kind::Conflict);
    let claims = cluster.server.keys().iter().filter(|key| key.starts_with("claim/")).count();
    assert_eq!(claims, cluster.records().len());
}

/// Two hosts request the same address concurrently, through networks with different prefix lengths.
#[test]
fn concurrent_claims_conflict_across_prefix_lengths() {
    let cluster = Cluster::new(2);
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    create(a, "half", "192.0.2.0/25", "eth0");
    cluster.await_network("half");
    create(b, "whole", NET, "eth0");
    cluster.await_network("whole");
    for n in 10..30 {
        let ip = format!("192.0.2.{n}");
        let name = format!("c{n}");
        let won = std::thread::scope(|scope| {
            let one = scope.spawn(|| a.attach_as("half", &name, fixed(&ip)).is_ok());
            let other = b.attach_as("whole", &name, fixed(&ip)).is_ok();
            usize::from(one.join().unwrap()) + usize::from(other)
        });
        assert!(won <= 1, "{ip} was allocated twice");
    }
    cluster.assert_claims();
}

/// Removing a network must not release addresses claimed through another network on the same LAN.
#[test]
fn claims_survive_removal_of_another_network_on_same_lan() {
    let cluster = Cluster::new(2);
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    for name in ["aa", "bb"] {
        create(a, name, NET, "eth0");
        cluster.await_network(name);
    }
    let first = address(&a.attach("bb", "c").unwrap());
    until!("host b observes the change", b.engine().endpoints().len() == 1);
    a.engine().remove_network("aa").unwrap();
    until("host b observes the network removal", || !b.has_network("aa"));
    assert_ne!(address(&b.attach("bb", "d").unwrap()), first);
    assert_eq!(b.attach_as("bb", "e", fixed(&first)).unwrap_err().kind(), Kind::Conflict);
    cluster.assert_claims();
}
