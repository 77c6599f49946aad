//! A host that is set to a shared store which does not know what runs here, goes back to its own, and then moves over
//! as it should. What runs has its network all the time.

use crate::assert_error;
use crate::rig::cluster::{Cluster, Member};
use crate::rig::spec;
use kernel::{Kernel, Place};
use lab::until;
use model::EngineKind::Docker;
use model::ErrorCode;
use store::Store;
use store::transfer::{self, Into};
use trunkline_engine::{EngineEndpoint, EngineNetwork, is_shared_record};

/// What the kernel has: in the container, on the host, in the overlays' namespaces.
fn links(host: &Member) -> [Vec<String>; 3] {
    let inside = host.seat("n").map(|at| host.kernel.observe(&Place::Overlay(at), None).unwrap());
    let names = inside.into_iter().flatten().map(|link| link.info.name).collect();
    [host.links_in("c"), host.host_links(), names]
}

/// What `trunkline store export` and `trunkline store import` do.
fn carry(from: &dyn Store, to: &dyn Store, into: Into) {
    let mut file = Vec::new();
    transfer::export(from, "", |key| !is_shared_record(key), &mut file).unwrap();
    transfer::import(to, into, &*file).unwrap();
}

#[test]
fn there_and_back_and_over() {
    let cluster = Cluster::new(1);
    let host = &cluster.hosts[0];
    // On a shared store before: what it knows of that one does not count for the next.
    cluster.overlay("old", &["10.8.0.0/24"], &[]);
    host.restart_alone();
    host.engine().create_network(&spec("overlay", "n", &["10.9.0.0/24"], &[])).unwrap();
    host.attach("n", "c").unwrap();
    let id = "d".repeat(64);
    let asked = EngineNetwork { id: id.clone(), existing: Some("n".into()), spec: spec("overlay", "", &[], &[]) };
    host.engine().bind_network(Docker, &asked).unwrap();
    host.engine().create_endpoint(Docker, &id, &"e".repeat(64), &EngineEndpoint::default()).unwrap();
    let sandbox = host.sandbox("docker");
    host.engine().join_endpoint(Docker, &"e".repeat(64), &sandbox.path).unwrap();
    let (before, own) = (links(host), host.own());

    cluster.server.restore(&[]);
    host.stop();
    let refused = host.try_start().unwrap_err();
    assert_error(&refused, ErrorCode::StoreConflict, &["store export"]);
    host.restart_alone();
    assert_eq!((links(host), host.own()), (before.clone(), own.clone()), "nothing was touched");
    assert_eq!(host.findings(), [""; 0]);

    // With the records that it has, it moves over.
    cluster.server.restore(&[]);
    carry(host.local.as_ref(), cluster.server.now().as_ref(), Into::Empty);
    host.restart();
    until("the store answers", || host.reaches());
    assert_eq!((links(host), host.own().len()), (before, own.len()));
    until("all is in order", || host.findings().is_empty());
    assert_eq!(cluster.records().len(), 2, "the records that were carried over are there");

    // What came since is not in the host's own store, which is not gone back to without it.
    let since = host.attach("n", "d").unwrap();
    host.stop();
    let refused = host.try_start_alone().unwrap_err();
    assert_error(&refused, ErrorCode::StoreConflict, &[&format!("({})", since.name)]);
    host.start();
    until("the store answers", || host.reaches());
    assert_eq!(host.own().len(), own.len() + 1);

    // With it, it is: `trunkline store import --replace`. What runs keeps its links, whenever it was attached. What
    // the host's own store had before is over: Docker has started its container anew since, which has the same address.
    let engine = host.engine();
    engine.leave_endpoint(Docker, &"e".repeat(64)).unwrap();
    engine.delete_endpoint(Docker, &"e".repeat(64)).unwrap();
    engine.create_endpoint(Docker, &id, &"f".repeat(64), &EngineEndpoint::default()).unwrap();
    engine.join_endpoint(Docker, &"f".repeat(64), &sandbox.path).unwrap();
    engine.create_network(&spec("overlay", "gone", &["10.7.0.0/24"], &[])).unwrap();
    carry(cluster.server.now().as_ref(), host.local.as_ref(), Into::Replace { replaced: is_shared_record });
    engine.remove_network("gone").unwrap();
    engine.create_network(&spec("overlay", "z", &["10.6.0.0/24"], &[])).unwrap();
    drop(engine);
    host.attach("z", "zc").unwrap();
    let (before, own) = ([links(host), [host.links_in("d"), vec![], vec![]]], host.own());
    host.stop();
    carry(cluster.server.now().as_ref(), host.local.as_ref(), Into::Replace { replaced: is_shared_record });
    host.try_start_alone().unwrap();
    assert_eq!(([links(host), [host.links_in("d"), vec![], vec![]]], host.own()), (before, own.clone()));
    assert_eq!((host.findings(), host.engine().networks().len()), (vec![], 2));
    let next = host.attach("n", "x").unwrap();
    assert!(own.iter().all(|endpoint| endpoint.addresses != next.addresses));

    // To the shared store once more, which has word of this host's removal by now. What was removed at home does not
    // come back, and what runs is not released.
    host.detach("z", "zc").unwrap();
    host.engine().remove_network("z").unwrap();
    let own = host.own().len();
    host.stop();
    carry(host.local.as_ref(), cluster.server.now().as_ref(), Into::Replace { replaced: is_shared_record });
    let removal = format!(r#"{{"nonce": "1", "by": "other", "at": {}}}"#, next.created.0);
    let key = format!("removed-host/{}/", next.host);
    cluster.server.now().commit(store::Txn::new().put(key.clone(), removal)).unwrap();
    host.start();
    until("the word of the removal is taken away", || cluster.server.now().get(&key).unwrap().is_none());
    until("all is in order", || host.findings().is_empty());
    assert_eq!((host.own().len(), host.engine().networks().len()), (own, 1));
}

/// On a shared store the host's own addresses are in records apart, and it has none where it has no container.
#[test]
fn the_host_reaches_its_containers_on_its_own_store_again() {
    let cluster = Cluster::new(1);
    let host = &cluster.hosts[0];
    for (name, subnet) in [("lan", "192.168.5.0/24"), ("idle", "192.168.6.0/24")] {
        let options = [("parent", "eth0"), ("host_access", "true")];
        host.engine().create_network(&spec("macvlan", name, &[subnet], &options)).unwrap();
    }
    host.attach("lan", "a").unwrap();
    let own = host.engine().network("lan").unwrap().host_addresses;
    assert_eq!(own.len(), 1);
    host.stop();
    carry(cluster.server.now().as_ref(), host.local.as_ref(), Into::Replace { replaced: is_shared_record });
    host.try_start_alone().unwrap();
    assert_eq!(host.engine().network("lan").unwrap().host_addresses, own);
    for (network, sandbox) in [("lan", "b"), ("idle", "c")] {
        let endpoint = host.attach(network, sandbox).unwrap();
        let links = host.kernel.observe(&Place::Host, None).unwrap();
        let has_route = |to| links.iter().flat_map(|link| &link.routes).any(|route| route.destination.addr() == to);
        assert!(has_route(endpoint.addresses[0].addr()), "{network}");
    }
    assert_eq!(host.findings(), [""; 0]);
    host.restart_alone();
    for (network, sandbox) in [("lan", "a"), ("lan", "b"), ("idle", "c")] {
        host.detach(network, sandbox).unwrap();
    }
    for network in ["lan", "idle"] {
        host.engine().remove_network(network).unwrap();
    }
    assert_eq!(host.host_links(), ["eth0", "lo"]);
}

/// With a store of its own the host has its addresses from the networks' making on, in their records.
#[test]
fn the_host_reaches_its_containers_on_a_shared_store() {
    let cluster = Cluster::new(1);
    let host = &cluster.hosts[0];
    host.restart_alone();
    for (name, subnet) in [("lan", "192.168.5.0/24"), ("idle", "192.168.6.0/24")] {
        let options = [("parent", "eth0"), ("host_access", "true")];
        host.engine().create_network(&spec("macvlan", name, &[subnet], &options)).unwrap();
    }
    host.attach("lan", "a").unwrap();
    let own = host.engine().network("lan").unwrap().host_addresses;
    assert_eq!(own.len(), 1);
    let mut file = Vec::new();
    host.engine().export(&mut file).unwrap();
    host.stop();
    cluster.server.restore(&[]);
    transfer::import(cluster.server.now().as_ref(), Into::Empty, &*file).unwrap();
    host.start();
    until("the store answers", || host.reaches());
    until("all is in order", || host.findings().is_empty());
    assert_eq!(host.engine().network("lan").unwrap().host_addresses, own);
    let links = || host.kernel.observe(&Place::Host, None).unwrap();
    let has = |address| links().iter().flat_map(|link| &link.addresses).any(|there| there.addr() == address);
    assert!(has(own[0]));
    host.detach("lan", "a").unwrap();
    for network in ["lan", "idle"] {
        host.engine().remove_network(network).unwrap();
    }
    assert_eq!(host.host_links(), ["eth0", "lo"]);
    assert!(cluster.server.now().list("claim/").unwrap().0.is_empty());
}
