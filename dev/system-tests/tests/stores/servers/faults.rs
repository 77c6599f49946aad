//! Failure scenarios that run against both etcd and Consul.

use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use store::{Error, Options, Store, Txn};
use testkit::{StoreCluster, StoreServer, until};

use super::{Load, Mirror, Written, assert_requests_fail, check, is_reachable, open, options, retry};

/// Stops the load and checks that the store and the watch both reflect every applied write.
pub(crate) fn stop_and_verify(store: &dyn Store, load: Load, mirror: &mut Mirror) {
    let written = load.stop();
    print_summary(&written);
    check(store, &written);
    mirror.catch_up(store);
}

fn print_summary(written: &Written) {
    println!("{} keys, {} errors, {} of them unknown", written.present.len(), written.errors, written.unknown);
}

pub(crate) fn commits_survive_server_restarts_under_load<'h, S: StoreServer<'h>>(mut server: S, times: usize) {
    let store = open(&server.url(), &options());
    let mut mirror = Mirror::start(&*store, true);
    let load = Load::start(&store, 8);
    for _ in 0..times {
        load.wait_for_writes(100);
        server.kill9().unwrap();
        server.launch().unwrap();
    }
    load.wait_for_writes(100);
    stop_and_verify(&*store, load, &mut mirror);
}

/// Pauses the server under load. `lease` is the TTL to request, and `outage` must be long enough for it to expire.
pub(crate) fn client_recovers_from_server_pause_longer_than_lease<'h, S: StoreServer<'h>>(
    server: S,
    lease: Duration,
    outage: Duration,
) {
    let store = open(&server.url(), &options());
    let lease = store.grant(lease).unwrap();
    store.commit(Txn::new().put_leased("host/1", "", lease).put("kept", "")).unwrap();
    let mut mirror = Mirror::start(&*store, true);
    let load = Load::start(&store, 4);
    load.wait_for_writes(50);
    server.pause().unwrap();
    let start = Instant::now();
    until("store is reported unreachable", || !is_reachable(&*store));
    assert_requests_fail(&*store, &server.address().to_string());
    until("watch is reported disconnected", || mirror.is_disconnected());
    sleep(outage.saturating_sub(start.elapsed()));
    server.resume().unwrap();
    load.wait_for_writes(50);
    let written = load.stop();
    assert!(written.errors > 0);
    // Writes that were in progress during the pause must not be applied after they were read as missing.
    check(&*store, &written);
    until("lease has expired", || retry(|| store.get("host/1")).is_none());
    sleep(Duration::from_secs(1));
    check(&*store, &written);
    assert!(is_reachable(&*store));
    mirror.catch_up(&*store);
    assert!(mirror.state.contains_key("kept"));
}

/// Kills two of three members and checks that operations fail with an error.
pub(crate) fn operations_fail_without_quorum<'h, S: StoreServer<'h>>(cluster: &mut StoreCluster<S>, store: &dyn Store) {
    cluster.members[0].kill9().unwrap();
    cluster.members[2].kill9().unwrap();
    until("store is reported unreachable", || !is_reachable(store));
    assert_requests_fail(store, "127.");
}

/// Restores an old snapshot and checks that a running watch reports the rollback. Returns the server, the store and the
/// last revision before the restore.
pub(crate) fn watch_detects_restore_from_snapshot<'h, S: StoreServer<'h>>(
    mut server: S,
    snapshot: impl Fn(&S) -> std::path::PathBuf,
    restore: impl Fn(&mut S, &std::path::Path),
) -> (S, Arc<dyn Store>, u64) {
    let store = open(&server.url(), &options());
    for i in 0..20 {
        store.commit(Txn::new().put(format!("old/{i}"), "")).unwrap();
    }
    let saved = snapshot(&server);
    for i in 0..50 {
        store.commit(Txn::new().put(format!("new/{i}"), "")).unwrap();
    }
    let mut mirror = Mirror::start(&*store, true);
    let last_revision = mirror.last;
    restore(&mut server, &saved);
    let error = mirror.wait_for_error();
    assert!(
        matches!(error, Error::RevisionRolledBack { observed, current }
            if observed >= last_revision && current < last_revision),
        "{error}"
    );
    let (entries, revision) = store.list("new/").unwrap();
    assert_eq!(entries, []);
    assert!(revision < last_revision, "a list at {revision} hides the restore");
    let mut mirror = Mirror::start(&*store, true);
    store.commit(Txn::new().put("after", "")).unwrap();
    mirror.catch_up(&*store);
    (server, store, last_revision)
}

/// Checks that the options `right` work, and that each entry of `wrong` fails with an error that contains the given
/// text and the server's address.
pub(crate) fn tls_requires_valid_certificates(url: &str, address: &str, right: &Options, wrong: &[(Options, &str)]) {
    let store = open(url, right);
    let mut mirror = Mirror::start(&*store, true);
    store.commit(Txn::new().put("a", "1")).unwrap();
    mirror.catch_up(&*store);
    for (options, expected) in wrong {
        let error = open(url, options).get("a").unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
        assert!(error.contains(address), "{error}");
    }
}
