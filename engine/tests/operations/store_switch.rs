//! Tests switching a host between its local store and a shared store. Running containers must stay connected
//! throughout.

use kernel::{Kernel, Netns};
use model::ErrorCode;
use store::Store;
use store::transfer::{self, ImportMode};
use testkit::until;
use trunkline_engine::{RuntimeEndpoint, RuntimeNetwork, is_shared_record};

use crate::assert_error;
use crate::fixture::cluster::{Cluster, TestHost};
use crate::fixture::spec;

/// Returns the link names in container `c`, on the host, and in the namespace of overlay `n`.
fn links(host: &TestHost) -> [Vec<String>; 3] {
    let inside = host.overlay_netns("n").map(|at| host.kernel.observe(&Netns::Overlay(at), None).unwrap());
    let names = inside.into_iter().flatten().map(|link| link.info.name).collect();
    [host.links_in("c"), host.host_links(), names]
}

/// Copies records between stores, like `trunkline store export` followed by `trunkline store import`.
fn copy_records(from: &dyn Store, to: &dyn Store, into: ImportMode) {
    let mut file = Vec::new();
    transfer::export(from, "", |key| !is_shared_record(key), &mut file).unwrap();
    transfer::import(to, into, &*file).unwrap();
}

#[test]
fn switching_stores_requires_import_and_keeps_endpoints() {
    let cluster = Cluster::new(1);
    let host = &cluster.hosts[0];
    // State cached from an earlier shared store must not carry over to the next one.
    cluster.overlay("old", &["10.8.0.0/24"], &[]);
    host.restart_standalone();
    host.engine().create_network(&spec("overlay", "n", &["10.9.0.0/24"], &[])).unwrap();
    host.attach("n", "c").unwrap();
    let id = "d".repeat(64);
    let binding = RuntimeNetwork {
        id: id.clone(),
        existing: Some("n".into()),
        spec: spec("overlay", "", &[], &[]),
        creation: None,
    };
    host.engine().runtimes().bind_network(&binding).unwrap();
    host.engine().runtimes().create_endpoint(&id, &"e".repeat(64), &RuntimeEndpoint::default()).unwrap();
    let sandbox = host.sandbox("docker");
    host.engine().runtimes().join_endpoint(&"e".repeat(64), &sandbox.path).unwrap();
    let before = links(host);
    let local = host.local_endpoints();

    cluster.server.restore(&[]);
    host.stop();
    let error = host.try_start().unwrap_err();
    assert_error(&error, ErrorCode::StoreConflict, &["store export"]);
    host.restart_standalone();
    assert_eq!(
        (links(host), host.local_endpoints()),
        (before.clone(), local.clone()),
        "links and endpoints must be unchanged"
    );
    assert_eq!(host.findings(), [""; 0]);

    // The switch succeeds once the local records are imported.
    cluster.server.restore(&[]);
    copy_records(host.local.as_ref(), cluster.server.store().as_ref(), ImportMode::Empty);
    host.restart();
    until("the store is reachable", || host.store_reachable());
    assert_eq!((links(host), host.local_endpoints().len()), (before, local.len()));
    until!("check reports no findings", host.findings().is_empty());
    assert_eq!(cluster.records().len(), 2, "the imported records should exist");

    // Switching back is rejected while the local store lacks an endpoint that was attached in the meantime.
    let added = host.attach("n", "d").unwrap();
    host.stop();
    let error = host.try_start_standalone().unwrap_err();
    assert_error(&error, ErrorCode::StoreConflict, &[&format!("({})", added.name)]);
    host.start();
    until("the store is reachable", || host.store_reachable());
    assert_eq!(host.local_endpoints().len(), local.len() + 1);

    // Switching back succeeds after `trunkline store import --replace`, and all running endpoints keep their links. The
    // import discards stale local records, such as that of a Docker container re-created with the same address.
    let engine = host.engine();
    engine.runtimes().leave_endpoint(&"e".repeat(64)).unwrap();
    engine.runtimes().delete_endpoint(&"e".repeat(64)).unwrap();
    engine.runtimes().create_endpoint(&id, &"f".repeat(64), &RuntimeEndpoint::default()).unwrap();
    engine.runtimes().join_endpoint(&"f".repeat(64), &sandbox.path).unwrap();
    engine.create_network(&spec("overlay", "gone", &["10.7.0.0/24"], &[])).unwrap();
    copy_records(
        cluster.server.store().as_ref(),
        host.local.as_ref(),
        ImportMode::Replace { replaced: is_shared_record },
    );
    engine.remove_network("gone").unwrap();
    engine.create_network(&spec("overlay", "z", &["10.6.0.0/24"], &[])).unwrap();
    drop(engine);
    host.attach("z", "zc").unwrap();
    let before = [links(host), [host.links_in("d"), vec![], vec![]]];
    let local = host.local_endpoints();
    host.stop();
    copy_records(
        cluster.server.store().as_ref(),
        host.local.as_ref(),
        ImportMode::Replace { replaced: is_shared_record },
    );
    host.try_start_standalone().unwrap();
    assert_eq!(([links(host), [host.links_in("d"), vec![], vec![]]], host.local_endpoints()), (before, local.clone()));
    assert_eq!((host.findings(), host.engine().networks().len()), (vec![], 2));
    let next = host.attach("n", "x").unwrap();
    assert!(local.iter().all(|endpoint| endpoint.addresses != next.addresses));

    // Switch to the shared store again, which now has a removal record for this host. Locally deleted networks must
    // stay deleted, and running endpoints must stay attached.
    host.detach("z", "zc").unwrap();
    host.engine().remove_network("z").unwrap();
    let local = host.local_endpoints().len();
    host.stop();
    copy_records(
        host.local.as_ref(),
        cluster.server.store().as_ref(),
        ImportMode::Replace { replaced: is_shared_record },
    );
    let removal = format!(r#"{{"nonce": "1", "by": "other", "at": {}}}"#, next.created.0);
    let key = format!("removed-host/{}/", next.host);
    cluster.server.store().commit(store::Txn::new().put(key.clone(), removal)).unwrap();
    host.start();
    until("the removal record is deleted", || cluster.server.store().get(&key).unwrap().is_none());
    until!("check reports no findings", host.findings().is_empty());
    assert_eq!((host.local_endpoints().len(), host.engine().networks().len()), (local, 1));
}

/// A shared store has host-access records only for networks where the host has attached a container.
#[test]
fn host_access_survives_switch_to_local_store() {
    let cluster = Cluster::new(1);
    let host = &cluster.hosts[0];
    for (name, subnet) in [("lan", "192.168.5.0/24"), ("idle", "192.168.6.0/24")] {
        let options = [("parent", "eth0"), ("host_access", "true")];
        host.engine().create_network(&spec("macvlan", name, &[subnet], &options)).unwrap();
    }
    host.attach("lan", "a").unwrap();
    let local = host.engine().network("lan").unwrap().host_addresses;
    assert_eq!(local.len(), 1);
    host.stop();
    copy_records(
        cluster.server.store().as_ref(),
        host.local.as_ref(),
        ImportMode::Replace { replaced: is_shared_record },
    );
    host.try_start_standalone().unwrap();
    assert_eq!(host.engine().network("lan").unwrap().host_addresses, local);
    for (network, sandbox) in [("lan", "b"), ("idle", "c")] {
        let endpoint = host.attach(network, sandbox).unwrap();
        let links = host.kernel.observe(&Netns::Host, None).unwrap();
        let has_route = |to| links.iter().flat_map(|link| &link.routes).any(|route| route.destination.addr() == to);
        assert!(has_route(endpoint.addresses[0].addr()), "{network}");
    }
    assert_eq!(host.findings(), [""; 0]);
    host.restart_standalone();
    for (network, sandbox) in [("lan", "a"), ("lan", "b"), ("idle", "c")] {
        host.detach(network, sandbox).unwrap();
    }
    for network in ["lan", "idle"] {
        host.engine().remove_network(network).unwrap();
    }
    assert_eq!(host.host_links(), ["eth0", "lo"]);
}

/// With a local store, host-access addresses are allocated at network creation.
#[test]
fn host_access_survives_switch_to_shared_store() {
    let cluster = Cluster::new(1);
    let host = &cluster.hosts[0];
    host.restart_standalone();
    for (name, subnet) in [("lan", "192.168.5.0/24"), ("idle", "192.168.6.0/24")] {
        let options = [("parent", "eth0"), ("host_access", "true")];
        host.engine().create_network(&spec("macvlan", name, &[subnet], &options)).unwrap();
    }
    host.attach("lan", "a").unwrap();
    let local = host.engine().network("lan").unwrap().host_addresses;
    assert_eq!(local.len(), 1);
    let mut file = Vec::new();
    host.engine().export(&mut file).unwrap();
    host.stop();
    cluster.server.restore(&[]);
    transfer::import(cluster.server.store().as_ref(), ImportMode::Empty, &*file).unwrap();
    host.start();
    until("the store is reachable", || host.store_reachable());
    until!("check reports no findings", host.findings().is_empty());
    assert_eq!(host.engine().network("lan").unwrap().host_addresses, local);
    let links = || host.kernel.observe(&Netns::Host, None).unwrap();
    let has = |address| links().iter().flat_map(|link| &link.addresses).any(|assigned| assigned.addr() == address);
    assert!(has(local[0]));
    host.detach("lan", "a").unwrap();
    for network in ["lan", "idle"] {
        host.engine().remove_network(network).unwrap();
    }
    assert_eq!(host.host_links(), ["eth0", "lo"]);
    assert!(cluster.server.store().list("claim/").unwrap().0.is_empty());
}
