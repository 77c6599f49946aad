//! Failure, TLS and ACL tests of the Consul backend against real servers.

use std::path::Path;
use std::time::Duration;

use store::{Options, Txn};
use testkit::{ConsulCluster, ConsulOptions, ConsulServer, ServerLocation, StoreServer, TestCa};

use crate::servers::{Load, Mirror, faults, open, options, retry};

#[test]
fn commits_survive_server_restarts_under_load() {
    faults::commits_survive_server_restarts_under_load(ConsulServer::start().unwrap(), 3);
}

#[test]
fn client_recovers_from_server_pause_longer_than_lease() {
    // Consul's minimum session TTL is 10 s, and a session can take up to twice its TTL to expire.
    let lease = Duration::from_secs(10);
    let outage = Duration::from_secs(22);
    faults::client_recovers_from_server_pause_longer_than_lease(ConsulServer::start().unwrap(), lease, outage);
}

#[test]
fn commits_survive_member_failure() {
    let mut cluster = ConsulCluster::start(3).unwrap();
    let store = open(&cluster.url(), &options());
    let mut mirror = Mirror::start(&*store, true);
    let load = Load::start(&store, 8);
    load.wait_for_writes(100);
    for member in &mut cluster.members {
        member.kill9().unwrap();
        load.wait_for_writes(100);
        member.launch().unwrap();
        load.wait_for_writes(50);
    }
    faults::stop_and_verify(&*store, load, &mut mirror);
    faults::operations_fail_without_quorum(&mut cluster, &*store);
}

#[test]
fn watch_detects_restore_from_snapshot() {
    let snapshot = |s: &ConsulServer<'_>| s.snapshot().unwrap();
    let restore = |s: &mut ConsulServer<'_>, from: &Path| s.restore(from).unwrap();
    faults::watch_detects_restore_from_snapshot(ConsulServer::start().unwrap(), snapshot, restore);
}

#[test]
fn tls_requires_valid_certificates() {
    let ca = TestCa::new().unwrap();
    let other = TestCa::new().unwrap();
    let site = ServerLocation::loopback().unwrap();
    let certificate = ca.sign("server", &[site.address()]).unwrap();
    let tls = ConsulOptions { tls: Some((certificate, ca.path())), verify_clients: true, ..ConsulOptions::default() };
    let server = ConsulServer::start_with(site, tls).unwrap();
    let client = ca.sign("client", &[]).unwrap();
    let right = Options { ca: Some(ca.path()), cert: Some(client.cert), key: Some(client.key), ..options() };
    let wrong = [
        (Options { ca: Some(other.path()), ..right.clone() }, "UnknownIssuer"),
        (Options { cert: None, key: None, ..right.clone() }, "ertificate"),
    ];
    let url = format!("consuls://{}", server.address());
    let address = server.address().to_string();
    faults::tls_requires_valid_certificates(&url, &address, &right, &wrong);
}

#[test]
fn access_requires_valid_acl_token() {
    const TOKEN: &str = "5a7bf2a0-55b3-4f0f-a0f4-5f5df3a2fd52";
    let guarded = ConsulOptions { token: Some(TOKEN.to_owned()), ..ConsulOptions::default() };
    let server = ConsulServer::start_with(ServerLocation::loopback().unwrap(), guarded).unwrap();
    let url = server.url();
    // Consul creates the master token shortly after leader election, so retry the first write.
    let store = open(&url, &Options { token: Some(TOKEN.to_owned()), ..options() });
    retry(|| store.commit(Txn::new().put("a", "1")));
    // Create a token with minimal permissions: the store's key prefix and sessions.
    let rules = r#"key_prefix "trunkline/v1/" { policy = "write" } session_prefix "" { policy = "write" }"#;
    server.ctl(&["acl", "policy", "create", "-name=ours", &format!("-rules={rules}")]).unwrap();
    let created = server.ctl(&["acl", "token", "create", "-policy-name=ours"]).unwrap();
    let secret = created.lines().find_map(|line| line.strip_prefix("SecretID:")).unwrap().trim().to_owned();
    let store = open(&url, &Options { token: Some(secret), ..options() });
    let mut mirror = Mirror::start(&*store, false);
    let lease = store.grant(Duration::from_secs(10)).unwrap();
    store.commit(Txn::new().put_leased("b", "1", lease).put("a", "2")).unwrap();
    store.keep_alive(lease).unwrap();
    mirror.catch_up(&*store);
    store.revoke(lease).unwrap();
    mirror.catch_up(&*store);
    for (token, prefix) in [(None, "trunkline/v1"), (Some("11111111-55b3-4f0f-a0f4-5f5df3a2fd52"), "trunkline/v1")] {
        let wrong = Options { token: token.map(str::to_owned), prefix: prefix.to_owned(), ..options() };
        let error = open(&url, &wrong).get("a").unwrap_err().to_string();
        let expected = if token.is_none() { "Permission denied" } else { "ACL not found" };
        assert!(error.contains(expected), "{error}");
        assert!(error.contains(&server.address().to_string()), "{error}");
    }
}
