//! Tests how policies are stored: atomic changes, and recovery from lost or invalid records.

use model::request::EndpointSpec;
use model::{Container, EndpointId, EndpointOptions, ErrorCode, Labels, Owner, Runtime};
use policy::view::{ApplyPolicies, PoliciesChanged, PolicyAction, RemovePolicies};
use serde_json::Value;
use store::{Store, Txn};
use testkit::until;
use trunkline_engine::{Error, transfer};

use crate::assert_error;
use crate::fixture::cluster::{Cluster, TestHost};
use crate::fixture::spec;

const KEY: &str = "policy/";

fn document(name: &str, spec: &str) -> String {
    format!("---\napiVersion: trunkline/v1\nkind: NetworkPolicy\nmetadata: {{name: {name}}}\nspec: {{{spec}}}\n")
}

fn apply(host: &TestHost, source: &str) -> Result<PoliciesChanged, Error> {
    host.engine().policies().apply(&ApplyPolicies { source: source.into(), dry_run: false })
}

fn remove(host: &TestHost, names: &[&str]) -> Result<PoliciesChanged, Error> {
    let names = names.iter().map(ToString::to_string).collect();
    host.engine().policies().remove(&RemovePolicies { names, dry_run: false })
}

fn names(host: &TestHost) -> Vec<String> {
    host.engine().policies().list().into_iter().map(|policy| policy.name).collect()
}

fn records(store: &dyn Store, prefix: &str) -> Vec<(String, Value)> {
    // `Cluster::await_sync` writes an empty record.
    let entries = store.list(prefix).unwrap().0.into_iter().filter(|entry| !entry.value.is_empty());
    entries.map(|entry| (entry.key, serde_json::from_slice(&entry.value).unwrap())).collect()
}

#[test]
fn rejected_and_dry_requests_change_nothing() {
    let (cluster, d0) = Cluster::with_two_endpoints();
    let host = &cluster.hosts[0];
    apply(host, &document("a", "networks: [other]")).unwrap();
    let state = || cluster.server.store().get(KEY).unwrap();
    let before = state();

    let invalid = document("b", "") + &document("c", "ingress: [{ports: [{port: 0}]}]");
    assert_error(&apply(host, &invalid).unwrap_err(), ErrorCode::InvalidPolicy, &["line 10"]);
    let by_id = document("b", &format!("networks: [{}]", d0.network_id.short()));
    assert_error(&apply(host, &by_id).unwrap_err(), ErrorCode::InvalidPolicy, &["line 5", "its name, n"]);
    let huge = document("b", "") + &"# comment\n".repeat(25_000);
    assert_error(&apply(host, &huge).unwrap_err(), ErrorCode::InvalidPolicy, &["240 KiB"]);
    assert_error(&remove(host, &["a", "b"]).unwrap_err(), ErrorCode::PolicyNotFound, &["policy b"]);
    let source = document("a", &format!("containerSelector: {{matchNames: [{}]}}", d0.name));
    let planned = host.engine().policies().apply(&ApplyPolicies { source, dry_run: true }).unwrap();
    assert_eq!(planned.policies[0].action, PolicyAction::Updated);
    let affected: Vec<_> = planned.endpoints.iter().map(|it| (&it.subject.container, it.rules_after)).collect();
    assert_eq!(affected, [(&d0.name, Some(0))]);
    assert_eq!(apply(host, &document("a", "networks: [other]")).unwrap().policies[0].action, PolicyAction::Unchanged);
    assert_eq!(state(), before);
}

#[test]
fn only_egress_rules_without_a_guard_get_a_warning() {
    for guard in ["false", "true"] {
        let cluster = Cluster::new(1);
        let host = &cluster.hosts[0];
        let lan = spec("macvlan", "lan", &["10.9.0.0/24"], &[("parent", "eth0"), ("guard", guard)]);
        host.engine().create_network(&lan).unwrap();
        host.attach("lan", "web").unwrap();

        assert!(apply(host, &document("a", "policyTypes: [Ingress]")).unwrap().warnings.is_empty());
        let warnings = apply(host, &document("a", "policyTypes: [Egress]")).unwrap().warnings;
        assert_eq!(warnings.concat().contains("without a guard"), guard == "false");
    }
}

#[test]
fn concurrent_changes_on_several_hosts_are_all_kept() {
    let cluster = Cluster::new(3);
    std::thread::scope(|scope| {
        for host in &cluster.hosts {
            scope.spawn(|| {
                (0..5).for_each(|n| drop(apply(host, &document(&format!("{}-{n}", host.name), "")).unwrap()))
            });
        }
    });
    until!(cluster.hosts.iter().all(|host| names(host).len() == 15));
}

#[test]
fn largest_policies_survive_a_restart_during_an_outage() {
    let cluster = Cluster::new(2);
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    apply(a, &(document("p", "") + &"# comment\n".repeat(22_000))).unwrap();
    until!(b.local.get("cache/policy/").unwrap().is_some());
    b.disconnect_store();
    b.restart();
    assert_eq!(names(b), ["p"]);
    assert_error(&remove(b, &["p"]).unwrap_err(), ErrorCode::StoreUnreachable, &[]);
}

#[test]
fn lost_or_outdated_record_is_restored() {
    let cluster = Cluster::new(2);
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    let stored = || cluster.server.store().get(KEY).unwrap().map(|entry| entry.value);
    apply(a, &document("p", "")).unwrap();
    let outdated = stored().unwrap();
    apply(b, &document("q", "")).unwrap();
    let latest = stored();
    for txn in [Txn::new().delete(KEY), Txn::new().put(KEY, outdated)] {
        cluster.await_sync();
        cluster.server.store().commit(txn).unwrap();
        until!(stored() == latest);
        until!([a, b].map(names) == [["p", "q"]; 2]);
    }
}

#[test]
fn invalid_record_never_opens_a_network() {
    let cluster = Cluster::new(1);
    let host = &cluster.hosts[0];
    cluster.overlay("guarded", &["10.8.0.0/24"], &[]);
    cluster.overlay("open", &["10.9.0.0/24"], &[]);
    let file = document("p", "networks: [guarded]");
    apply(host, &file).unwrap();
    cluster.server.store().commit(Txn::new().put(KEY, "garbage")).unwrap();
    until!(host.local.get("cache/policy/").unwrap().is_some_and(|entry| entry.value == b"garbage"));
    assert_eq!(names(host), ["p"]);

    host.restart();
    host.engine().gc(false).unwrap();
    let compiled = host.engine().policies().compiled();
    assert_eq!(["guarded", "open"].map(|network| compiled.covers(network)), [true, false]);
    assert!(
        host.findings().iter().any(|finding| finding.contains(KEY) && finding.contains("[invalid_record]")),
        "{:?}",
        host.findings()
    );

    // A host that has never seen a valid record cannot tell which networks have policies.
    host.stop();
    host.local.commit(Txn::new().delete("policy-fallback/")).unwrap();
    host.start();
    let compiled = host.engine().policies().compiled();
    assert_eq!(["guarded", "open"].map(|network| compiled.covers(network)), [true, true]);
    apply(host, &file).unwrap();
    assert_eq!((names(host), host.findings()), (vec!["p".to_owned()], vec![]));
}

#[test]
fn policies_follow_a_host_into_and_out_of_a_cluster() {
    let cluster = Cluster::new(2);
    let [member, joining] = &cluster.hosts[..] else { unreachable!() };
    joining.restart_standalone();
    joining.engine().create_network(&spec("overlay", "n", &["10.9.0.0/24"], &[])).unwrap();
    apply(joining, &document("own", "")).unwrap();
    joining.restart_standalone();
    assert_eq!(names(joining), ["own"]);
    joining.stop();

    let founded = crate::fixture::cluster::Server::from_snapshot(&[], 0).store();
    transfer::to_cluster(&*joining.local, &*founded).unwrap();
    assert_eq!(records(&*founded, KEY), records(&*joining.local, KEY));

    let join = || transfer::to_cluster(&*joining.local, &*cluster.server.store());
    assert_error(&join().unwrap_err(), ErrorCode::StoreConflict, &["policies", "own"]);
    apply(member, &(document("own", "") + &document("shared", ""))).unwrap();
    join().unwrap();
    joining.start();
    until!(names(joining) == ["own", "shared"]);
    joining.stop();
    transfer::to_standalone(&*joining.local, false).unwrap();
    joining.restart_standalone();
    assert_eq!(names(joining), ["own", "shared"]);
}

#[test]
fn key_without_a_value_is_refused_where_it_widens_access_but_stays_valid_in_the_store() {
    let peer = |peer: &str| format!("ingress: [{{from: [{{{peer}}}]}}]");
    // Each spec has a `?` for the missing value, and is followed by the explicit value that means the same.
    for (spec, explicit) in [
        ("ingress: [{from: ?}]".to_owned(), "[]"),
        ("egress: [{to: ?}]".to_owned(), "[]"),
        ("ingress: [{ports: ?}]".to_owned(), "[]"),
        ("ingress: [{ports: [{protocol: ?}]}]".to_owned(), "TCP"),
        ("egress: ?".to_owned(), "[]"),
        (peer("ipBlock: {cidr: 10.0.0.0/8, except: ?}"), "[]"),
        (peer("internet: {except: ?}"), "[]"),
        (peer("podSelector: {matchLabels: ?}"), "{}"),
        (peer("containerSelector: {matchExpressions: ?}"), "[]"),
        (peer("namespaceSelector: {matchLabels: ?}"), "{}"),
    ] {
        let cluster = Cluster::new(1);
        let host = &cluster.hosts[0];
        let source = document("p", &spec.replace('?', "null"));
        assert_error(&apply(host, &source).unwrap_err(), ErrorCode::InvalidPolicy, &["line 5", "needs a value"]);

        let record = serde_json::json!({"generation": 1, "policies": [source]});
        cluster.server.store().commit(Txn::new().put(KEY, record.to_string())).unwrap();
        until!(names(host) == ["p"]);
        apply(host, &document("q", "")).unwrap();
        let change = apply(host, &document("p", &spec.replace('?', explicit))).unwrap().policies.remove(0);
        assert_eq!((change.action, change.added.len(), change.removed.len()), (PolicyAction::Updated, 0, 0), "{spec}");
    }
}

#[test]
fn label_that_looks_secret_is_recorded_only_if_a_policy_selects_by_it() {
    const LONG: &str = "0123456789abcdef0123456789abcdef";
    let host = &TestHost::standalone();
    host.engine().create_network(&spec("macvlan", "lan", &["10.9.0.0/24"], &[("parent", "eth0")])).unwrap();
    let start = |name: &str, labels: &[(&str, &str)]| {
        let id = host.attach("lan", name).unwrap().id;
        let labels = labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        host.engine().runtimes().describe_container(&id, Some(&labels), false, None).unwrap();
        id
    };
    let view = |id: &EndpointId| host.engine().endpoints().into_iter().find(|endpoint| endpoint.id == *id).unwrap();

    let early = start("early", &[("tenant.key", LONG), ("tsdproxy.authkey", LONG), ("auth", "required")]);
    assert_eq!(Vec::from_iter(view(&early).labels.values()), ["required", Labels::OMITTED, Labels::OMITTED]);

    apply(host, &document("p", &format!("containerSelector: {{matchLabels: {{tenant.key: {LONG}}}}}"))).unwrap();
    let late = start("late", &[("tenant.key", LONG), ("tsdproxy.authkey", LONG)]);
    let other = start("other", &[("tenant.key", &LONG.replace('0', "1"))]);
    assert_eq!(Vec::from_iter(view(&late).labels.values()), [LONG, Labels::OMITTED]);

    // The labels in an endpoint's own options follow the same rule.
    let options = EndpointOptions::parse([("label.tenant.key", LONG), ("label.widget.key", LONG)], &[]).unwrap();
    let explicit = host.attach_as("lan", "explicit", EndpointSpec { options, ..EndpointSpec::default() }).unwrap();
    assert_eq!(Vec::from_iter(explicit.labels.values()), [LONG, Labels::OMITTED]);

    host.engine().policies().sync(0).unwrap();
    let selecting = |id| view(id).policy.map(|policy| policy.policies.len());
    // The first container's value is unknown, so it is isolated although no policy is certain to select it.
    assert_eq!([&early, &late, &other].map(selecting), [Some(0), Some(1), None]);
    assert!(host.findings().concat().contains("label tenant.key"), "{:?}", host.findings());
}

#[test]
fn value_that_no_selector_can_name_isolates_nobody_unless_the_record_has_no_list_of_secrets() {
    let cluster = Cluster::new(2);
    let [host, other] = &cluster.hosts[..] else { unreachable!() };
    host.engine().create_network(&spec("macvlan", "lan", &["10.9.0.0/24"], &[("parent", "eth0")])).unwrap();
    let owner = Owner { runtime: Runtime::Cni, container: "audit".into(), ifname: "eth0".into() };
    let container = Container { id: Container::field("audit"), ..Container::default() };
    let endpoint = EndpointSpec { owner: Some(owner), container, ..EndpointSpec::default() };
    let id = host.attach_as("lan", "audit", endpoint).unwrap().id;
    let labels = [("routing.key".to_owned(), "orders.*".to_owned())].into();
    let describe = || host.engine().runtimes().describe_container(&id, Some(&labels), false, None).unwrap();
    describe();

    apply(host, &document("p", "containerSelector: {matchLabels: {routing.key: orders.created.eu}}")).unwrap();
    let assert_selected = |expected: usize| {
        cluster.await_sync();
        host.engine().policies().sync(0).unwrap();
        assert_eq!(host.engine().endpoints().iter().filter(|endpoint| endpoint.policy.is_some()).count(), expected);
        // Another host judges by the record in the store.
        until!(apply_again(other).warnings.concat().contains("hidden as secrets") == (expected > 0));
    };
    assert_selected(0);

    host.stop();
    for (store, prefix) in [(&*cluster.server.store() as &dyn Store, "endpoint/"), (&*host.local, "cache/endpoint/")] {
        for (key, mut record) in records(store, prefix) {
            record.as_object_mut().unwrap().remove("secret_labels").unwrap();
            store.commit(Txn::new().put(key, serde_json::to_vec(&record).unwrap())).unwrap();
        }
    }
    host.start();
    assert_selected(1);
    describe();
    assert_selected(1);
}

/// Applies the stored policy again, for the sake of the warnings.
fn apply_again(host: &TestHost) -> PoliciesChanged {
    apply(host, &host.engine().policies().list()[0].source).unwrap()
}
