//! Hosts of different versions on one store: what a later one writes, an earlier one neither obeys halfway nor loses.

use crate::assert_error;
use crate::rig::cluster::Cluster;
use lab::until;
use model::ErrorCode;
use serde_json::{Value, json};
use store::Txn;

/// The record of the only network.
fn record(cluster: &Cluster) -> (String, Value) {
    let entry = cluster.server.now().list("network/").unwrap().0.remove(0);
    (entry.key, serde_json::from_slice(&entry.value).unwrap())
}

#[test]
fn what_a_later_version_requires_is_refused_in_words_and_kept_in_the_record() {
    let cluster = Cluster::new(2);
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    cluster.overlay("n", &["10.9.0.0/24"], &[]);
    a.attach("n", "c0").unwrap();
    cluster.converge("n");

    // A host of a later version encrypts the overlay.
    let (key, mut later) = record(&cluster);
    later["requires"] = json!(["encryption"]);
    later["settings"]["encryption"] = json!({"kind": "wireguard"});
    cluster.server.now().commit(Txn::new().put(key.clone(), serde_json::to_vec(&later).unwrap())).unwrap();
    cluster.await_followers();
    b.restart();
    for host in [a, b] {
        let error = host.attach("n", "x").unwrap_err();
        assert_error(&error, ErrorCode::Unsupported, &["network n", "encryption", "upgrade"]);
        assert!(host.links_in("x").is_empty());
    }

    // Records that are lost come back whole.
    until("it is in the last view", || {
        let seen = a.local.get(&format!("view/{key}")).unwrap().unwrap();
        serde_json::from_slice::<Value>(&seen.value).unwrap() == later
    });
    cluster.server.delete(&["network/"]);
    until("the record is there again", || cluster.server.keys().contains(&key));
    assert_eq!(record(&cluster).1, later);
}

#[test]
fn records_of_a_later_kind_are_left_alone() {
    let cluster = Cluster::new(2);
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    cluster.overlay("n", &["10.9.0.0/24"], &[]);
    let network = a.engine().network("n").unwrap().id;
    let later = format!("later/{network}/web/");
    cluster.server.now().commit(Txn::new().put(later.clone(), "of another kind")).unwrap();
    b.restart();
    a.attach("n", "c0").unwrap();
    b.attach("n", "d0").unwrap();
    cluster.converge("n");
    for host in [a, b] {
        assert_eq!((host.engine().gc(false).unwrap(), host.findings()), (vec![], vec![]));
    }
    a.detach("n", "c0").unwrap();
    b.detach("n", "d0").unwrap();
    until("b has heard", || b.engine().endpoints().is_empty());
    b.engine().remove_network("n").unwrap();
    assert!(cluster.server.keys().contains(&later));
}
