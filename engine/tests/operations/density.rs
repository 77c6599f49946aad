//! Tests that an operation's work in the kernel does not depend on what else is on the host.
//!
//! The fake kernel counts calls, and the objects that a real kernel would have listed or rewritten for them.

use std::collections::BTreeSet;
use std::path::Path;

use model::request::EndpointSpec;
use policy::view::ApplyPolicies;
use testkit::until;
use trunkline_engine::{RuntimeEndpoint, RuntimeNetwork};

use crate::fixture::cluster::Cluster;
use crate::fixture::{TestEngine, spec};

type Options = &'static [(&'static str, &'static str)];

const NETWORKS: [(&str, Options); 6] = [
    ("overlay", &[]),
    ("overlay", &[("dns", "true")]),
    ("macvlan", &[("parent", "eth0")]),
    ("macvlan", &[("parent", "eth0"), ("dns", "true")]),
    ("macvlan", &[("parent", "eth0.7"), ("host_access", "true")]),
    ("ipvlan", &[("parent", "eth0"), ("ipvlan_mode", "l3"), ("export_routes", "true")]),
];

const FEW: usize = 10;
const MANY: usize = 100;

/// Returns the kernel's work for `operation`. Takes the best of three runs, because background threads add to it.
fn work(fixture: &mut TestEngine, mut operation: impl FnMut(&mut TestEngine)) -> u64 {
    let total = |fixture: &TestEngine| {
        let counts = fixture.kernel().counts();
        counts.ops + counts.peer_ops + counts.reads + counts.objects
    };
    let mut run = || {
        let before = total(fixture);
        operation(fixture);
        total(fixture) - before
    };
    run().min(run()).min(run())
}

/// Returns the work for `operation` after `grow` was called [`FEW`] and [`MANY`] times.
fn work_by_size(
    mut fixture: TestEngine,
    grow: impl Fn(&TestEngine, usize),
    operation: impl Fn(&mut TestEngine),
) -> [u64; 2] {
    [0..FEW, FEW..MANY].map(|added| {
        for n in added {
            grow(&fixture, n);
        }
        work(&mut fixture, &operation)
    })
}

/// Allows for background work, but not for one unit per added endpoint or network.
#[track_caller]
fn assert_flat([few, many]: [u64; 2], case: impl std::fmt::Debug) {
    assert!(many < few + (MANY - FEW) as u64 / 2, "{case:?}: {few} with {FEW}, but {many} with {MANY}");
}

fn with_network((driver, options): (&str, Options)) -> TestEngine {
    let fixture = TestEngine::shared();
    fixture.create(&spec(driver, "n", &["10.250.0.0/22"], options)).unwrap();
    fixture
}

fn attach(fixture: &TestEngine, network: &str, sandbox: &str) {
    fixture.sandbox(sandbox);
    fixture.connect(network, sandbox, EndpointSpec::default()).unwrap();
}

fn add_endpoint(fixture: &TestEngine, n: usize) {
    attach(fixture, "n", &format!("c{n}"));
}

fn add_network(fixture: &TestEngine, (driver, options): (&str, Options), n: usize) {
    let name = format!("n{n}");
    fixture.create(&spec(driver, &name, &[&format!("10.1.{n}.0/24")], options)).unwrap();
    attach(fixture, &name, &name);
}

fn attach_and_detach(fixture: &mut TestEngine) {
    attach(fixture, "n", "measured");
    fixture.disconnect("n", "measured").unwrap();
}

#[test]
fn attach_cost_is_independent_of_endpoints() {
    for network in NETWORKS {
        assert_flat(work_by_size(with_network(network), add_endpoint, attach_and_detach), network);
    }
}

/// Applies a policy that isolates every endpoint, with `rules` rules that match all of them.
fn apply_policy(fixture: &TestEngine, rules: usize) {
    let rule = |n: usize| format!("{{from: [{{containerSelector: {{}}}}], ports: [{{port: {}}}]}}", 2 * n + 1);
    let ingress = (0..rules).map(rule).collect::<Vec<_>>().join(", ");
    let source = format!(
        "{{apiVersion: trunkline/v1, kind: NetworkPolicy, metadata: {{name: all}}, \
         spec: {{containerSelector: {{}}, ingress: [{ingress}]}}}}"
    );
    let policies = fixture.engine.policies();
    policies.apply(&ApplyPolicies { source, dry_run: false }).unwrap();
    policies.sync(policies.generation()).unwrap();
}

#[test]
fn overlay_attach_cost_is_independent_of_isolated_endpoints_and_rules() {
    let grow = |fixture: &TestEngine, n: usize| {
        add_endpoint(fixture, n);
        if n + 1 == FEW || n + 1 == MANY {
            apply_policy(fixture, n + 1);
        }
    };
    assert_flat(work_by_size(with_network(NETWORKS[0]), grow, attach_and_detach), "policy");
}

#[test]
fn docker_attach_cost_is_independent_of_endpoints() {
    for (driver, options) in NETWORKS {
        let fixture = with_network((driver, options));
        let id = "d0c0".repeat(16);
        let endpoint = "e0".repeat(32);
        let spec = spec(driver, "", &["10.250.0.0/22"], options);
        let binding = RuntimeNetwork { id: id.clone(), existing: Some("n".into()), spec, creation: None };
        fixture.engine.runtimes().bind_network(&binding).unwrap();
        let start_and_stop = |fixture: &mut TestEngine| {
            let request = RuntimeEndpoint { addr: "10.250.3.9/22".parse().ok(), ..RuntimeEndpoint::default() };
            fixture.engine.runtimes().create_endpoint(&id, &endpoint, &request).unwrap();
            fixture.engine.runtimes().join_endpoint(&endpoint, Path::new("/run/netns/absent")).unwrap();
            fixture.engine.runtimes().leave_endpoint(&endpoint).unwrap();
            fixture.engine.runtimes().delete_endpoint(&endpoint).unwrap();
        };
        assert_flat(work_by_size(fixture, add_endpoint, start_and_stop), (driver, options));
    }
}

#[test]
fn first_attach_cost_is_independent_of_networks() {
    for network in [NETWORKS[0], NETWORKS[2]] {
        let grow = |fixture: &TestEngine, n| add_network(fixture, network, n);
        assert_flat(work_by_size(with_network(network), grow, attach_and_detach), network);
    }
}

#[test]
fn restart_cost_is_linear() {
    let restart = |fixture: &mut TestEngine| fixture.reopen();
    let assert_linear = |[few, many]: [u64; 2], network| {
        assert!(many <= few * (MANY / FEW) as u64 * 3 / 2, "{network:?}: {few} with {FEW}, but {many} with {MANY}");
    };
    for network in NETWORKS {
        assert_linear(work_by_size(with_network(network), add_endpoint, restart), network);
    }
    for network in [NETWORKS[0], NETWORKS[2]] {
        let grow = |fixture: &TestEngine, n| add_network(fixture, network, n);
        assert_linear(work_by_size(TestEngine::shared(), grow, restart), network);
    }
}

#[test]
fn crowded_host_announces_to_its_own_endpoints_once() {
    // By default, an overlay sends no announcements at all.
    let overlay: (&str, Options) = ("overlay", &[("advertise_addr_nmsgs", "3")]);
    for (network, repeats_on_lan) in [(overlay, false), (NETWORKS[2], true)] {
        let fixture = with_network(network);
        for n in 0..MANY {
            add_endpoint(&fixture, n);
        }
        let rounds = Vec::from_iter(fixture.kernel().announced().iter().map(|a| (a.count, a.repeat_from.is_some())));
        assert_eq!(rounds.first(), Some(&(3, false)), "{network:?}");
        assert_eq!(rounds.last(), Some(if repeats_on_lan { &(3, true) } else { &(1, false) }), "{network:?}");
    }
}

#[test]
fn vxlan_allowlist_follows_cluster_members() {
    let (cluster, _) = Cluster::with_two_endpoints();
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    let members = || {
        let keys = a.kernel.host_keys("trunkline-vxlan", "members4").into_iter();
        BTreeSet::from_iter(keys.map(|key| std::net::IpAddr::from(<[u8; 4]>::try_from(key).unwrap())))
    };
    assert_eq!(members(), BTreeSet::from([a.vtep, b.vtep]));
    assert!(a.kernel.host_rules("trunkline-vxlan").unwrap().contains("udp dport 4789 counter drop"));
    b.stop();
    b.end_lease();
    until!(a.engine().force_remove_host(&b.name).is_ok());
    until!(members() == BTreeSet::from([a.vtep]));
    // A host is allowed as soon as it registers, before it has an endpoint that could send.
    b.start();
    until!(members().contains(&b.vtep));
}
