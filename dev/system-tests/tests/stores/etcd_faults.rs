//! Failure, TLS and authentication tests of the etcd backend against real servers.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use store::{Endpoint, Error, Options, ServerList, Txn};
use testkit::{EtcdCluster, EtcdOptions, EtcdServer, ServerLocation, StoreServer, TestCa, until};

use crate::servers::{Load, Mirror, faults, open, options};

#[test]
fn commits_survive_server_restarts_under_load() {
    faults::commits_survive_server_restarts_under_load(EtcdServer::start().unwrap(), 5);
}

#[test]
fn client_recovers_from_server_pause_longer_than_lease() {
    let lease = Duration::from_secs(2);
    let outage = Duration::from_secs(8);
    faults::client_recovers_from_server_pause_longer_than_lease(EtcdServer::start().unwrap(), lease, outage);
}

#[test]
fn only_voter_gets_the_whole_timeout() {
    let server = EtcdServer::start().unwrap();
    let voter = Endpoint { host: server.address().ip().to_string(), port: server.address().port() };
    let learner = Endpoint { port: 1, ..voter.clone() };
    let servers = ServerList::default();
    servers.set(vec![voter, learner], false);
    let store = open(&server.url(), &Options { servers: Some(servers), timeout: Duration::from_secs(5), ..options() });
    until!(store.get("k").is_ok());

    server.pause().unwrap();
    let error = loop {
        if let Err(error) = store.commit(Txn::new().put("k", "")) {
            break error;
        }
    };
    server.resume().unwrap();
    assert!(error.to_string().contains("within 5s"), "{error}");
}

#[test]
fn commits_survive_member_failure_and_replacement() {
    let mut cluster = EtcdCluster::start(3).unwrap();
    let spare = ServerLocation::loopback().unwrap();
    // List the replacement member's address up front, as a DNS name would in production.
    let address = format!("etcd://{},{}:2379", cluster.addresses(), spare.address());
    let store = open(&address, &options());
    let mut mirror = Mirror::start(&*store, true);
    let load = Load::start(&store, 8);
    load.wait_for_writes(100);
    // Fail each member in turn, to cover both the leader and the member that the client is connected to.
    for member in &mut cluster.members {
        member.kill9().unwrap();
        load.wait_for_writes(100);
        member.launch().unwrap();
        load.wait_for_writes(50);
        member.pause().unwrap();
        load.wait_for_writes(100);
        member.resume().unwrap();
        load.wait_for_writes(50);
    }
    cluster.replace(1, spare, &EtcdOptions::default()).unwrap();
    load.wait_for_writes(100);
    faults::stop_and_verify(&*store, load, &mut mirror);
    faults::operations_fail_without_quorum(&mut cluster, &*store);
}

#[test]
fn watch_detects_restore_from_snapshot() {
    let snapshot = |s: &EtcdServer<'_>| s.snapshot().unwrap();
    let restore = |s: &mut EtcdServer<'_>, from: &Path| s.restore(from).unwrap();
    let server = EtcdServer::start().unwrap();
    let (_server, store, last_revision) = faults::watch_detects_restore_from_snapshot(server, snapshot, restore);
    // A new watch from a revision before the restore must also fail.
    let error = store.watch("", Some(last_revision)).unwrap_err();
    assert!(matches!(error, Error::RevisionRolledBack { .. }), "{error}");
}

/// The restored store receives so many writes that its revision exceeds the old one before the client connects.
#[test]
fn restore_is_detected_when_revision_is_higher() {
    let mut server = EtcdServer::start().unwrap();
    let mut restored = EtcdServer::start().unwrap();
    let first = open(&server.url(), &options());
    first.commit(Txn::new().put("old", "")).unwrap();
    restored.restore(&server.snapshot().unwrap()).unwrap();
    for i in 0..100 {
        restored.ctl(&["put", &format!("trunkline/v1/other/{i}"), "x"]).unwrap();
    }
    // Pause the restored server so that the client connects to the original first.
    let both = format!("etcd://{},{}", server.address(), restored.address());
    restored.pause().unwrap();
    let store = open(&both, &options());
    store.commit(Txn::new().put("new", "")).unwrap();
    let mut mirror = Mirror::start(&*store, true);
    restored.resume().unwrap();
    server.kill9().unwrap();
    let error = mirror.wait_for_error();
    assert!(matches!(error, Error::RevisionRolledBack { observed, current } if current > observed), "{error}");
    assert_eq!(store.get("new").unwrap(), None);
}

#[test]
fn watch_from_compacted_revision_fails() {
    let server = EtcdServer::start().unwrap();
    let url = server.url();
    let store = open(&url, &options());
    let other = open(&url, &options());
    store.commit(Txn::new().put("a", "1")).unwrap();
    let early = store.list("").unwrap().1;
    let mut revision = 0;
    for i in 0..10 {
        revision = other.commit(Txn::new().put("a", i.to_string())).unwrap().revision;
    }
    server.ctl(&["compact", &revision.to_string()]).unwrap();
    let error = match store.watch("", Some(early)) {
        Ok(mut watch) => watch.recv().unwrap_err(),
        Err(error) => error,
    };
    assert!(matches!(error, Error::Compacted { oldest } if oldest == revision), "{error}");
    assert!(error.needs_list());
    // A watch from the compaction revision still works.
    let mut watch = store.watch("", Some(revision)).unwrap();
    let next = other.commit(Txn::new().put("a", "last")).unwrap().revision;
    assert_eq!(watch.recv().unwrap().revision, next);
}

/// A watch fails over to a server that has already compacted the watch's revision.
#[test]
fn watch_fails_after_failover_to_compacted_server() {
    let mut server = EtcdServer::start().unwrap();
    let mut later = EtcdServer::start().unwrap();
    let first = open(&server.url(), &options());
    first.commit(Txn::new().put("a", "")).unwrap();
    later.restore(&server.snapshot().unwrap()).unwrap();
    later.pause().unwrap();
    let store = open(&format!("etcd://{},{}", server.address(), later.address()), &options());
    let mut mirror = Mirror::start(&*store, true);
    let compacted = mirror.last + 10;
    // The watch connects in the background. Receiving an event proves that it uses the first server.
    server.ctl(&["put", "trunkline/v1/connected", "x"]).unwrap();
    mirror.catch_up(&*store);
    later.resume().unwrap();
    for i in 0..10 {
        later.ctl(&["put", &format!("trunkline/v1/b/{i}"), "x"]).unwrap();
    }
    later.ctl(&["compact", &compacted.to_string()]).unwrap();
    server.kill9().unwrap();
    assert_eq!(mirror.wait_for_error(), Error::Compacted { oldest: compacted });
    let mut mirror = Mirror::start(&*store, true);
    store.commit(Txn::new().put("c", "")).unwrap();
    mirror.catch_up(&*store);
}

fn tls_server(ca: &TestCa) -> EtcdServer<'static> {
    let site = ServerLocation::loopback().unwrap();
    let certificate = ca.sign("server", &[site.address()]).unwrap();
    let options = EtcdOptions { tls: Some(certificate), client_ca: Some(ca.path()), ..EtcdOptions::default() };
    EtcdServer::start_with(site, options).unwrap()
}

/// An untrusted client certificate is overwritten with one from the CA that the server trusts.
#[test]
fn rotated_client_certificate_is_reloaded() {
    let ca = TestCa::new().unwrap();
    let other = TestCa::new().unwrap();
    let server = tls_server(&ca);
    let old = other.sign("client", &[]).unwrap();
    let new = ca.sign("client", &[]).unwrap();
    let renewed = [(&old.cert, &new.cert), (&old.key, &new.key)];
    let certificates =
        Options { ca: Some(ca.path()), cert: Some(old.cert.clone()), key: Some(old.key.clone()), ..options() };
    let store = open(&server.url(), &certificates);
    assert!(store.get("a/").is_err());
    for (file, with) in renewed {
        std::fs::copy(with, file).unwrap();
    }
    while store.get("a/").is_err() {
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn tls_requires_valid_certificates() {
    let ca = TestCa::new().unwrap();
    let other = TestCa::new().unwrap();
    let server = tls_server(&ca);
    let client = ca.sign("client", &[]).unwrap();
    let right = Options { ca: Some(ca.path()), cert: Some(client.cert), key: Some(client.key), ..options() };
    let wrong = [
        (Options { ca: Some(other.path()), ..right.clone() }, "UnknownIssuer"),
        (Options { cert: None, key: None, ..right.clone() }, "ertificate"),
    ];
    let url = format!("etcds://{}", server.address());
    let address = server.address().to_string();
    faults::tls_requires_valid_certificates(&url, &address, &right, &wrong);
    let plain = open(&server.url(), &options()).get("a").unwrap_err().to_string();
    assert!(plain.contains(&address), "{plain}");
    let missing = Options { ca: Some("/nowhere/ca.pem".into()), ..right };
    let error = store::open(&url.parse().unwrap(), &missing).unwrap_err().to_string();
    assert!(error.contains("/nowhere/ca.pem"), "{error}");
}

#[test]
fn access_requires_valid_password_and_permission() {
    let server = EtcdServer::start().unwrap();
    for command in [
        "user add root:rootpw",
        "user add tl:right",
        "role add ours",
        "role grant-permission ours readwrite trunkline/v1/ trunkline/v10",
        "user grant-role tl ours",
        "user grant-role root root",
        "auth enable",
    ] {
        server.ctl(&command.split(' ').collect::<Vec<_>>()).unwrap();
    }
    let host: IpAddr = server.address().ip();
    // etcd hashes the password at each login, which takes seconds on a busy machine.
    let options = || Options { timeout: Duration::from_secs(20), ..options() };
    let store = open(&format!("etcd://tl:right@{host}"), &options());
    let mut mirror = Mirror::start(&*store, true);
    let lease = store.grant(Duration::from_secs(5)).unwrap();
    store.commit(Txn::new().absent("a").put_leased("a", "1", lease)).unwrap();
    store.keep_alive(lease).unwrap();
    mirror.catch_up(&*store);
    store.revoke(lease).unwrap();
    let fails = |url: &str, options: &Options, expected: &str| {
        let error = open(url, options).get("a").unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
        assert!(error.contains(&host.to_string()), "{error}");
        assert!(!error.contains("secret"), "{error}");
    };
    fails(&format!("etcd://tl:secret@{host}"), &options(), "invalid user ID or password");
    fails(&format!("etcd://{host}"), &options(), "user name is empty");
    // The user has no permission for keys under a different prefix.
    let elsewhere = Options { prefix: "other".to_owned(), ..options() };
    fails(&format!("etcd://tl:right@{host}"), &elsewhere, "permission denied");
}
