//! Tests what a host does about changes to its registration that its watch does not report, because they came first.

use std::sync::atomic::Ordering;

use model::view::HostState;
use store::{Entry, Txn};
use testkit::until;
use trunkline_engine::transfer;

use crate::fixture::cluster::{Cluster, TestHost};

/// Starts `host` again after its lease has ended. It registers, but does not watch the store yet.
fn restart_without_watch(host: &TestHost) {
    host.stop();
    host.end_lease();
    host.connection.is_watcher_held.store(true, Ordering::SeqCst);
    host.start();
}

fn key(host: &TestHost) -> String {
    format!("host/{}/", transfer::host_id(&*host.local).unwrap())
}

fn registration(host: &TestHost) -> Option<Entry> {
    host.connection.stored(&key(host)).pop()
}

/// Waits until `host` has completed a renewal that began after this call.
fn await_renewal(host: &TestHost) {
    let renewals = || host.connection.renewals.load(Ordering::SeqCst);
    let before = renewals();
    until!(renewals() >= before + 2);
}

fn is_alive_everywhere(cluster: &Cluster, host: &TestHost) -> bool {
    let is_alive = |view: &model::view::HostView| view.name == host.name && view.status == HostState::Alive;
    cluster.hosts.iter().all(|observer| observer.engine().hosts().iter().any(is_alive))
}

#[test]
fn registration_that_was_deleted_before_the_watch_is_written_again() {
    for is_client in [false, true] {
        let cluster = Cluster::new(2);
        let host = &cluster.hosts[1];
        *host.connection.client.lock().unwrap() = is_client.then(|| transfer::host_id(&*host.local).unwrap());
        restart_without_watch(host);
        cluster.server.delete(&[&key(host)]);
        host.connection.is_watcher_held.store(false, Ordering::SeqCst);

        until!(registration(host).is_some() && is_alive_everywhere(&cluster, host));
        host.stop();
        host.end_lease();
        assert_eq!(registration(host), None, "the new registration must end with the lease");
    }
}

#[test]
fn healthy_host_registers_once_however_late_its_watch_is() {
    let cluster = Cluster::new(2);
    let host = &cluster.hosts[1];
    restart_without_watch(host);
    let first = registration(host).unwrap();
    await_renewal(host);

    host.connection.is_watcher_held.store(false, Ordering::SeqCst);
    until!(is_alive_everywhere(&cluster, host));
    await_renewal(host);
    assert_eq!(registration(host), Some(first));
}

#[test]
fn renewal_does_not_undo_a_removal() {
    let cluster = Cluster::new(2);
    let host = &cluster.hosts[1];
    restart_without_watch(host);
    trunkline_engine::isolate_host(&*cluster.server.store(), &transfer::host_id(&*host.local).unwrap()).unwrap();

    await_renewal(host);
    assert_eq!(registration(host), None);
    assert_eq!(host.connection.stored("known-host/").len(), 1);
}

#[test]
fn renewal_does_not_register_a_host_that_is_marked_as_removed() {
    let cluster = Cluster::new(2);
    let host = &cluster.hosts[1];
    restart_without_watch(host);
    let mark = format!("removed-{}", key(host));
    cluster.server.store().commit(Txn::new().delete(key(host)).put(mark, "{}")).unwrap();

    await_renewal(host);
    assert_eq!(registration(host), None);
}

#[test]
fn renewal_does_not_replace_the_registration_of_another_daemon() {
    let cluster = Cluster::new(2);
    let host = &cluster.hosts[1];
    restart_without_watch(host);
    let mut twin: model::Host = serde_json::from_slice(&registration(host).unwrap().value).unwrap();
    twin.machine.as_mut().unwrap().boot = "another".into();
    cluster.server.store().commit(Txn::new().put(key(host), serde_json::to_vec(&twin).unwrap())).unwrap();
    let written = registration(host);

    await_renewal(host);
    assert_eq!(registration(host), written);
}
