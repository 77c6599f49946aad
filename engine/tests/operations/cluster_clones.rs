//! Tests that a host takes a new identity only if another running host has the same one.

use model::{ErrorCode, FindingCode, HostId};
use store::Txn;
use testkit::until;

use crate::fixture::audit::audit;
use crate::fixture::cluster::{Cluster, Condition, TestHost};

fn id(host: &TestHost) -> HostId {
    String::from_utf8(host.local.get("host-id/").unwrap().unwrap().value).unwrap().parse().unwrap()
}

/// Gives the stopped host `clone` the disk of `original`, and boots its kernel.
fn copy_disk(original: &TestHost, clone: &TestHost) {
    clone.power_off();
    for entry in clone.local.list("").unwrap().0 {
        clone.local.commit(Txn::new().delete(entry.key)).unwrap();
    }
    for entry in original.local.list("").unwrap().0 {
        clone.local.commit(Txn::new().put(entry.key, entry.value)).unwrap();
    }
}

#[test]
fn host_keeps_its_id_if_its_registration_outlives_a_reboot() {
    let (cluster, _) = Cluster::with_two_endpoints();
    let host = &cluster.hosts[0];
    let store = cluster.server.store();
    let before = id(host);
    let key = format!("host/{}/", id(host));
    until!(store.get(&key).unwrap().is_some());
    let registration = store.get(&format!("known-{key}")).unwrap().unwrap().value;
    host.power_off();
    // A store that restarts renews all leases, so the registration can last for any length of time.
    store.commit(Txn::new().put(key, registration)).unwrap();
    host.start();
    assert_eq!(id(host), before);
    assert_eq!(host.engine().hosts().len(), 2);
}

#[test]
fn clone_of_a_running_host_sets_its_state_aside() {
    let (cluster, _) = Cluster::with_two_endpoints();
    let original = &cluster.hosts[0];
    let clone = TestHost::named("clone", 3, &cluster.server);
    let before = id(original);
    // More records than one transaction can move.
    for number in 0..100 {
        original.local.commit(Txn::new().put(format!("other/{number}/"), "kept")).unwrap();
    }
    until("the clone takes a new ID", || {
        // On a busy machine, the original can miss the deadline for its response.
        copy_disk(original, &clone);
        clone.start();
        id(&clone) != before
    });
    assert_eq!(id(original), before);
    assert!(clone.local.list("other/").unwrap().0.is_empty());
    assert_eq!(clone.local.list(&format!("cloned/{before}/other/")).unwrap().0.len(), 100);
    assert!(clone.local_endpoints().is_empty());
    until!(original.local_endpoints().len() == 1 && cluster.records().len() == 2);
}

#[test]
fn original_keeps_its_state_if_the_clone_started_first() {
    let cluster = Cluster::new(2);
    let [original, clone] = &cluster.hosts[..] else { unreachable!() };
    let before = id(original);
    original.stop();
    copy_disk(original, clone);
    clone.start();
    until("the original refuses to start", || {
        original.stop();
        let registration = || cluster.server.store().get(&format!("host/{before}/")).unwrap();
        until!(registration().is_some_and(|entry| String::from_utf8_lossy(&entry.value).contains(&clone.name)));
        original.try_start().is_err_and(|error| error.code() == ErrorCode::HostConflict)
    });
    assert_eq!(id(original), before);
}

#[test]
fn clone_that_started_without_the_store_is_reported() {
    let cluster = Cluster::new(2);
    let [original, clone] = &cluster.hosts[..] else { unreachable!() };
    copy_disk(original, clone);
    clone.connection.set(Condition::Disconnected);
    clone.start();
    clone.reconnect_store();
    let reports = |host: &TestHost| audit(&host.engine()).iter().any(|f| f.code == FindingCode::DuplicateHostId);
    until!(reports(original) || reports(clone));
    until("the clone takes a new ID, as the hint says", || {
        clone.power_off();
        clone.start();
        id(clone) != id(original)
    });
    until!(!reports(original) && !reports(clone));
}
