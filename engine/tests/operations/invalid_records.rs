//! Tests that an invalid record never prevents startup or harms running containers, and that `gc` removes it.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};

use dhcp::fake::Server;
use kernel::{Kernel, Netns, SandboxPath};
use model::request::{EndpointSpec, ExitReport, SandboxRequest};
use serde_json::{Value, json};
use store::{Store, Txn};
use testkit::until;
use trunkline_engine::{Caller, PoolRequest, RuntimeEndpoint, RuntimeNetwork};

use crate::fixture::audit::audit;
use crate::fixture::{TestEngine, spec};

/// Parseable but invalid values: part of a key, a JSON pointer, and the new string.
const INVALID_FIELDS: &[(&str, &str, &str)] = &[
    ("network/", "/subnets/0/prefix", "10.1.0.7/24"),
    ("endpoint/", "/id", "1111111111111111111111111111111111111111111111111111111111111111"),
    ("embedded endpoint/", "/ep_iface/addr", "203.0.113.5/24"),
    ("parent/", "/kind/vlan/lower", "eth1.5.6"),
    ("lease/", "/address", "192.0.2.255/24"),
    ("egress/", "/v4", "172.31.0.9/16"),
];

/// Records that may go unreported, because startup rewrites them or any value will do.
const SELF_HEALING: &[&str] = &[
    "epoch/",
    "last-write/",
    "host-id/",
    "host/",
    "machine/",
    "hardware/",
    "egress/",
    "address-space/",
    " cache",
    "origin/",
];

/// A host with running containers and every kind of record.
struct Host {
    fixture: TestEngine,
    containers: Vec<SandboxPath>,
    dhcp: Arc<Mutex<Server>>,
}

impl Host {
    fn new(shared: bool) -> Self {
        let fixture = if shared { TestEngine::shared() } else { TestEngine::new() };
        let pool = (100..104).map(|last| [192, 0, 2, last].into());
        let dhcp = Arc::new(Mutex::new(Server::new("192.0.2.1/24".parse().unwrap(), pool)));
        let server = Arc::clone(&dhcp);
        fixture.kernel().add_machine(&"eth0".parse().unwrap(), move |frame| server.lock().unwrap().respond(frame));
        let vlan = [("parent", "eth1.5.6"), ("host_access", "true"), ("probe", "false")];
        fixture.create(&spec("macvlan", "vlan", &["10.1.0.0/24"], &vlan)).unwrap();
        fixture
            .create(&spec("macvlan", "lan", &[], &[("parent", "eth0"), ("dhcp", "true"), ("probe", "false")]))
            .unwrap();
        fixture.create(&spec("overlay", "overlay", &["10.2.0.0/24"], &[])).unwrap();
        let named = |name: &str| EndpointSpec { name: name.into(), ..EndpointSpec::default() };
        let mut containers = Vec::new();
        for (network, name) in [("lan", "a"), ("overlay", "b"), ("overlay", "stopped")] {
            containers.push(fixture.sandbox(name));
            fixture.connect(network, name, named(name)).unwrap();
        }
        fixture.disconnect("overlay", "stopped").unwrap();
        let pid = std::process::id();
        containers.push(fixture.kernel().add_namespace(Path::new(&format!("/proc/{pid}/ns/net"))));
        let endpoints = vec![EndpointSpec { network: "vlan".into(), ..named("c") }];
        let request = SandboxRequest { name: "c".into(), pid, endpoints, ..SandboxRequest::default() };
        fixture.engine.create_sandbox(Caller::ROOT, &request).unwrap();
        let docker = RuntimeNetwork {
            id: "d".repeat(64),
            existing: Some("vlan".into()),
            spec: spec("macvlan", "", &[], &[]),
            creation: None,
        };
        fixture.engine.runtimes().bind_network(&docker).unwrap();
        fixture.engine.runtimes().create_endpoint(&docker.id, &"e".repeat(64), &RuntimeEndpoint::default()).unwrap();
        let pool = PoolRequest { subnet: Some("10.3.0.0/24".into()), ..PoolRequest::default() };
        fixture.engine.runtimes().request_pool(&pool).unwrap();
        let host = Self { fixture, containers, dhcp };
        until("the cached view is current", || {
            !shared || host.records().keys().any(|k| k.contains("cache/claim/10.1.0.0_24/10.1.0.4/"))
        });
        host.fixture.engine.stop();
        host
    }

    /// Lists each record's store and key under a label that has no random IDs.
    fn records(&self) -> BTreeMap<String, (&dyn Store, String)> {
        let TestEngine { engine, process, .. } = &self.fixture;
        let mut names: BTreeMap<_, _> = engine.networks().into_iter().map(|n| (n.id.to_string(), n.name)).collect();
        names.extend(engine.endpoints().into_iter().map(|e| (e.id.to_string(), e.addresses[0].addr().to_string())));
        let mut records = BTreeMap::new();
        for (location, store) in process.shared.iter().map(|s| ("shared", s)).chain([("embedded", &process.store)]) {
            let keys = store.list("").unwrap().0.into_iter().map(|entry| entry.key);
            // These two exist only for a stopped container or on an IPv6 LAN.
            let rare = ["address/x/", "lease6/x/y/"].map(String::from).into_iter().filter(|_| location == "embedded");
            for key in keys.chain(rare) {
                let stable = |part| names.get(part).map_or(if str::len(part) == 64 { "ID" } else { part }, |name| name);
                let label = key.split('/').map(stable).collect::<Vec<_>>().join("/");
                let label = if key.starts_with("vni/") { "vni/".into() } else { label };
                records.insert(format!("{location} {label}"), (store as &dyn Store, key));
            }
        }
        records
    }

    fn read(&self, label: &str) -> Option<Value> {
        let (store, key) = &self.records()[label];
        serde_json::from_slice(&store.get(key).unwrap()?.value).ok()
    }

    fn write(&self, label: &str, value: String) -> String {
        let (store, key) = self.records().remove(label).unwrap();
        store.commit(Txn::new().put(key.clone(), value)).unwrap();
        key
    }

    /// Describes what the running containers have: interfaces, IP addresses, claims and leases.
    fn resources(&self) -> String {
        let observe = |at: &SandboxPath| self.fixture.kernel().observe(&Netns::Sandbox(at.clone()), None).unwrap();
        let links: Vec<_> = self.containers.iter().flat_map(observe).map(|l| (l.info.index, l.addresses)).collect();
        let mut claims = self.fixture.process.claims();
        claims.retain(|key| links.iter().flat_map(|l| &l.1).any(|a| key.ends_with(&format!("/{}/", a.addr()))));
        format!("{links:?} {claims:?} {}", self.dhcp.lock().unwrap().leases.len())
    }

    fn reported(&self) -> Vec<String> {
        audit(&self.fixture.engine).into_iter().filter(|f| f.object == model::Subject::Record).map(|f| f.name).collect()
    }
}

fn assert_survives(mut host: Host, label: &str, value: String) {
    let case = format!("{label} = {value}");
    let before = host.resources();
    println!("corrupting {label}");
    let key = host.write(label, value);
    host.fixture.reopen();
    // A damaged epoch looks like a restore.
    until!("the store is usable", host.fixture.engine.store_state().name() == "reachable");
    let reported = host.reported().contains(&key);
    assert!(reported || SELF_HEALING.iter().any(|part| label.contains(part)), "not reported: {case}");
    // Detaching the last valid endpoint must not tear down an overlay that an endpoint with an invalid record uses.
    host.fixture.sandbox("visitor");
    if host.fixture.connect("overlay", "visitor", EndpointSpec::default()).is_ok() {
        host.fixture.disconnect("overlay", "visitor").unwrap();
    } else {
        assert!(label.contains("network/overlay"), "failed to attach: {case}");
    }
    for _ in 0..2 {
        host.fixture.engine.gc(false).unwrap();
        assert_eq!(host.resources(), before, "{case}");
    }
    if !label.contains("sandbox/") {
        host.fixture.engine.sandbox_exited(Caller::ROOT, "c", &ExitReport { code: 0 }).unwrap();
    }
    for container in &host.containers {
        host.fixture.kernel().destroy_namespace(&container.id);
    }
    host.fixture.engine.runtimes().delete_endpoint(&"e".repeat(64)).unwrap();
    until(&format!("gc cleans up {case}"), || {
        host.fixture.engine.gc(false).unwrap();
        host.reported().is_empty()
    });
    if host.fixture.engine.network("overlay").is_err() {
        host.fixture.create(&spec("overlay", "overlay", &["10.2.0.0/24"], &[])).unwrap();
    }
}

fn corrupt_each_record(shared: bool, location: &str) {
    let template = Host::new(shared);
    let labels: Vec<_> = template.records().into_keys().filter(|label| label.starts_with(location)).collect();
    assert!(labels.len() > 15, "{labels:?}");
    for label in &labels {
        assert_survives(Host::new(shared), label, "{broken".into());
        for (_, pointer, value) in INVALID_FIELDS.iter().filter(|(part, ..)| label.contains(part)) {
            if template.read(label).is_some_and(|record| record.pointer(pointer).is_some()) {
                let host = Host::new(shared);
                let mut record = host.read(label).unwrap();
                *record.pointer_mut(pointer).unwrap() = json!(value);
                assert_survives(host, label, record.to_string());
            }
        }
    }
}

#[test]
fn standalone_host_survives_any_corrupt_record() {
    corrupt_each_record(false, "embedded");
}

#[test]
fn cluster_host_survives_any_corrupt_local_record() {
    corrupt_each_record(true, "embedded");
}

#[test]
fn cluster_host_survives_any_corrupt_shared_record() {
    corrupt_each_record(true, "shared");
}

#[test]
fn invalid_intent_files_are_skipped() {
    let mut host = Host::new(false);
    let intents = host.fixture.engine.run_dir().join("intents");
    let before = host.resources();
    std::fs::write(intents.join("broken.json"), "{broken").unwrap();
    std::fs::create_dir(intents.join("directory.json")).unwrap();
    host.fixture.reopen();
    assert_eq!(host.resources(), before);
}
