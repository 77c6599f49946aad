//! Tests mixed-version clusters. An older host must neither partially apply nor discard data from a newer host.

use model::ErrorCode;
use serde_json::{Value, json};
use store::Txn;
use testkit::until;

use crate::assert_error;
use crate::fixture::cluster::Cluster;

const EPOCH: &str = "epoch/current/";

/// Returns the store key and record of the cluster's only network.
fn record(cluster: &Cluster) -> (String, Value) {
    let entry = cluster.server.store().list("network/").unwrap().0.remove(0);
    (entry.key, serde_json::from_slice(&entry.value).unwrap())
}

#[test]
fn unknown_required_feature_blocks_attach_and_is_preserved() {
    let cluster = Cluster::new(2);
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    cluster.overlay("n", &["10.9.0.0/24"], &[]);
    a.attach("n", "c0").unwrap();
    cluster.converge("n");

    // Simulate a newer host enabling encryption on the overlay.
    let (key, mut later) = record(&cluster);
    later["requires"] = json!(["encryption"]);
    later["settings"]["encryption"] = json!({"kind": "wireguard"});
    cluster.server.store().commit(Txn::new().put(key.clone(), serde_json::to_vec(&later).unwrap())).unwrap();
    cluster.await_sync();
    b.restart();
    for host in [a, b] {
        let error = host.attach("n", "x").unwrap_err();
        assert_error(&error, ErrorCode::Unsupported, &["network n", "encryption", "upgrade"]);
        assert!(host.links_in("x").is_empty());
        assert!(host.findings().concat().contains("[network_unsupported]"));
    }

    // A lost record is restored with its unknown fields intact.
    until("the cached snapshot has the new record", || {
        let observed = a.local.get(&format!("cache/{key}")).unwrap().unwrap();
        serde_json::from_slice::<Value>(&observed.value).unwrap() == later
    });
    cluster.server.delete(&["network/"]);
    until!("the record is restored", cluster.server.keys().contains(&key));
    assert_eq!(record(&cluster).1, later);
}

#[test]
fn unknown_option_blocks_attach() {
    let cluster = Cluster::new(1);
    cluster.overlay("n", &["10.9.0.0/24"], &[("com.docker.network.ignored", "1")]);
    let host = &cluster.hosts[0];
    host.attach("n", "c0").unwrap();
    let (key, mut later) = record(&cluster);
    later["options"]["compression"] = json!("true");
    later["history"]["generation"] = json!(1);
    cluster.server.store().commit(Txn::new().put(key, serde_json::to_vec(&later).unwrap())).unwrap();
    cluster.await_sync();
    assert_error(&host.attach("n", "x").unwrap_err(), ErrorCode::Unsupported, &["network n", "compression", "upgrade"]);
}

#[test]
fn unknown_record_types_are_preserved() {
    let cluster = Cluster::new(2);
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    cluster.overlay("n", &["10.9.0.0/24"], &[]);
    let network = a.engine().network("n").unwrap().id;
    let later = format!("later/{network}/web/");
    cluster.server.store().commit(Txn::new().put(later.clone(), "of another kind")).unwrap();
    b.restart();
    a.attach("n", "c0").unwrap();
    b.attach("n", "d0").unwrap();
    cluster.converge("n");
    for host in [a, b] {
        assert_eq!((host.engine().gc(false).unwrap(), host.findings()), (vec![], vec![]));
    }
    a.detach("n", "c0").unwrap();
    b.detach("n", "d0").unwrap();
    until!("host b observes the change", b.engine().endpoints().is_empty());
    b.engine().remove_network("n").unwrap();
    assert!(cluster.server.keys().contains(&later));
}

#[test]
fn store_in_an_older_format_is_rejected_and_left_untouched() {
    for has_epoch in [true, false] {
        let cluster = Cluster::new(1);
        let host = &cluster.hosts[0];
        let store = cluster.server.store();
        cluster.overlay("n", &["10.9.0.0/24"], &[]);
        host.attach("n", "c0").unwrap();
        cluster.await_sync();
        host.stop();
        let (key, mut network) = record(&cluster);
        network["schema"] = json!(1);
        let mut epoch: Value = serde_json::from_slice(&store.get(EPOCH).unwrap().unwrap().value).unwrap();
        epoch.as_object_mut().unwrap().remove("format").unwrap();
        let txn = Txn::new().put(key, network.to_string());
        store.commit(if has_epoch { txn.put(EPOCH, epoch.to_string()) } else { txn.delete(EPOCH) }).unwrap();
        let records = || Vec::from_iter(store.list("").unwrap().0.into_iter().filter(|e| !e.key.starts_with("host/")));
        let before = records();

        // The host treats the store as unavailable, and keeps its containers.
        host.start();
        // Its registration can notice first that the store has changed, without knowing how.
        until!(host.attach("n", "c1").unwrap_err().to_string().contains("older format"));
        assert_error(&host.attach("n", "c1").unwrap_err(), ErrorCode::StoreUnreachable, &[]);
        assert_eq!(host.local_endpoints().len(), 1);
        assert!(trunkline_engine::promote_store(&*store).is_err());
        host.stop();
        assert_eq!(records(), before);
    }
}
