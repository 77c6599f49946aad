//! Tests of store access with TLS, client certificates, passwords and tokens.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use testkit::{
    Certificate, ConsulOptions, ConsulServer, EtcdOptions, EtcdServer, Host, StoreServer, TestCa, TestDaemon, until,
};

use crate::fixtures::cluster::Underlay;
use crate::fixtures::host::unwrapped;
use crate::fixtures::{advice, views};

const STORE: &str = "etcds://192.168.56.5:2379";

/// `etcdctl` commands that enable authentication and restrict the user `tl` to Trunkline's key prefix.
const AUTH_SETUP: &[&str] = &[
    "user add root:rootpw",
    "user add tl:right",
    "role add ours",
    "role grant-permission ours --prefix=true readwrite trunkline/v1/",
    "user grant-role tl ours",
    "user grant-role root root",
    "auth enable",
];

/// On a busy machine, checking a password at etcd's default cost takes longer than the daemon waits.
fn fast_login() -> EtcdOptions {
    EtcdOptions { arguments: vec!["--bcrypt-cost=4".into()], ..EtcdOptions::default() }
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// The certificates and password file that a daemon uses to connect to etcd.
struct Credentials<'a> {
    ca: &'a Path,
    certificate: Option<&'a Certificate>,
    password: &'a Path,
}

impl Credentials<'_> {
    fn daemon<'h>(&self, host: &'h Host) -> TestDaemon<'h> {
        let mut arguments = vec!["--store", STORE, "--store-ca", text(self.ca)];
        if let Some(certificate) = self.certificate {
            arguments.extend(["--store-cert", text(&certificate.cert), "--store-key", text(&certificate.key)]);
        }
        arguments.extend(["--store-user", "tl", "--store-password-file", text(self.password)]);
        arguments.extend(["--advertise", "eth0", "--host-name", host.name()]);
        TestDaemon::start_with(host, &arguments).unwrap()
    }
}

fn secret(directory: &Path, name: &str, text: &str) -> PathBuf {
    let path = directory.join(name);
    fs::write(&path, format!("{text}\n")).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    path
}

fn ok(daemon: &TestDaemon<'_>, line: &str) -> String {
    let output = daemon.cli(line.split(' ')).unwrap();
    assert!(output.success(), "{output}\n{}", daemon.log());
    output.stdout
}

#[test]
fn etcd_access_requires_valid_certificates_and_password() {
    let underlay = Underlay::new(2);
    let ca = TestCa::new().unwrap();
    let other = TestCa::new().unwrap();
    let server = ca.sign("server", &["192.168.56.5".parse().unwrap()]).unwrap();
    let client = ca.sign("hosts", &[]).unwrap();
    let options = EtcdOptions { tls: Some(server), client_ca: Some(ca.path()), ..fast_login() };
    let _etcd = EtcdServer::start_with(underlay.site(0), options).unwrap();
    let authority = ca.path();
    let cert = client.cert.clone();
    let key = client.key.clone();
    let login = [
        "--endpoints=https://192.168.56.5:2379".to_owned(),
        format!("--cacert={}", text(&authority)),
        format!("--cert={}", text(&cert)),
        format!("--key={}", text(&key)),
    ];
    let etcdctl = |more: &[&str]| {
        let args = login.iter().map(String::as_str).chain(more.iter().copied());
        let mut command = underlay.store.command("etcdctl", args);
        command.args(["--dial-timeout=60s", "--command-timeout=60s"]);
        command.env("ETCDCTL_API", "3");
        let output = command.output().unwrap();
        assert!(output.status.success(), "etcdctl {more:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    for line in AUTH_SETUP {
        drop(etcdctl(&line.split(' ').collect::<Vec<_>>()));
    }
    let secrets = tempfile::tempdir().unwrap();
    let right = secret(secrets.path(), "right", "right");
    let wrong = secret(secrets.path(), "wrong", "guess");

    let credentials = Credentials { ca: &authority, certificate: Some(&client), password: &right };
    let daemons = underlay.hosts.iter().map(|host| credentials.daemon(host)).collect::<Vec<_>>();
    ok(&daemons[0], "network create -d overlay --internal --subnet 10.9.0.0/24 net");
    until!(daemons[1].cli(["network", "inspect", "net"]).unwrap().success());
    for (n, daemon) in daemons.iter().enumerate() {
        ok(daemon, &format!("run -d --net net --ip 10.9.0.{} --name c{n} sleep 3600", 10 + n));
    }
    until!(daemons[0].cli(["peers", "--check", "net"]).unwrap().stdout.contains("10.9.0.11"));
    ok(&daemons[0], "exec c0 ping -c 1 10.9.0.11");
    assert!(ok(&daemons[0], "status -v").contains("reachable since"));
    let keys = etcdctl(&["--user=root:rootpw", "get", "--prefix", "--keys-only", "trunkline/v1/endpoint/"]);
    assert_eq!(keys.lines().filter(|line| !line.is_empty()).count(), 2, "{keys}");
    for secret in ["right", "rootpw"] {
        assert!(!daemons[0].log().contains(&format!("{secret}\n")));
        assert!(!ok(&daemons[0], "status -v").contains(secret));
    }
    drop(daemons);

    // With any one credential wrong, the daemon still starts, reports the cause and rejects changes.
    let foreign = other.path();
    for (credentials, reason) in [
        (Credentials { ca: &authority, certificate: Some(&client), password: &wrong }, "invalid user ID or password"),
        (Credentials { ca: &authority, certificate: None, password: &right }, "certificate"),
        (Credentials { ca: &foreign, certificate: Some(&client), password: &right }, "certificate"),
    ] {
        let daemon = credentials.daemon(&underlay.hosts[0]);
        let status = unwrapped(&ok(&daemon, "status")).to_lowercase();
        assert!(status.contains("unreachable"), "{reason}:\n{status}");
        assert!(status.contains(&reason.to_lowercase()), "{reason}:\n{status}");
        let output = daemon.cli("network create -d overlay more".split(' ')).unwrap();
        assert_eq!((output.code(), output.messages().len()), (Some(1), 1), "{output}");
    }
}

/// Waits for a refusal, and asserts that it is then the only problem in every check.
fn assert_always_refused(daemon: &TestDaemon<'_>) {
    until!(views::of_status(daemon).contains("store_access_denied"));
    for _ in 0..10 {
        let findings = advice::findings(daemon);
        assert_eq!(findings.len(), 1, "{findings:?}");
        assert_eq!(findings[0]["code"], "store_access_denied", "{findings:?}");
    }
}

#[test]
fn etcd_refusal_is_reported_until_the_credentials_work() {
    let underlay = Underlay::new(1);
    let etcd = EtcdServer::start_with(underlay.site(0), fast_login()).unwrap();
    let etcdctl = |line: &str| etcd.ctl(&line.split(' ').collect::<Vec<_>>()).unwrap();
    for line in AUTH_SETUP {
        etcdctl(line);
    }
    let grant =
        |right| etcdctl(&format!("--user=root:rootpw role grant-permission ours --prefix {right} trunkline/v1/"));

    let store = etcd.url();
    let anonymous = ["--store", &store, "--advertise", "eth0"];
    assert_always_refused(&TestDaemon::start_with(&underlay.hosts[0], &anonymous).unwrap());

    let secrets = tempfile::tempdir().unwrap();
    let password = secret(secrets.path(), "password", "guess");
    let login = ["--store-user", "tl", "--store-password-file", text(&password)];
    let daemon = TestDaemon::start_with(&underlay.hosts[0], &[anonymous, login].concat()).unwrap();
    assert_always_refused(&daemon);
    secret(secrets.path(), "password", "right");
    until!(daemon.cli(["check"]).unwrap().success());

    // Reads and the renewals of the lease still succeed.
    grant("read");
    assert!(!daemon.cli("network create -d overlay net".split(' ')).unwrap().success());
    assert_always_refused(&daemon);
    grant("readwrite");
    until!(daemon.cli(["check"]).unwrap().success());
}

#[test]
fn consul_refusal_is_reported_until_the_token_has_the_policy_of_the_guide() {
    const ADMIN: &str = "5a7bf2a0-55b3-4f0f-a0f4-5f5df3a2fd52";
    const TOKEN: &str = "11111111-55b3-4f0f-a0f4-5f5df3a2fd52";
    let guide = include_str!("../../../../docs/operations/security.md");
    let (_, rest) = guide.split_once("```hcl\n").unwrap();
    let (policy, _) = rest.split_once("```").unwrap();
    let (keys, sessions) = policy.split_once('\n').unwrap();

    let underlay = Underlay::new(1);
    let options = ConsulOptions { token: Some(ADMIN.to_owned()), ..ConsulOptions::default() };
    let consul = ConsulServer::start_with(underlay.site(0), options).unwrap();
    let set_policy = |verb, rules: &str| consul.ctl(&["acl", "policy", verb, "-name=hosts", "-rules", rules]);
    until!(set_policy("create", keys).is_ok());
    consul.ctl(&["acl", "token", "create", "-policy-name=hosts", "-secret", TOKEN]).unwrap();

    let secrets = tempfile::tempdir().unwrap();
    let token = secret(secrets.path(), "token", TOKEN);
    let arguments = ["--store", &consul.url(), "--advertise", "eth0", "--store-token-file", text(&token)];
    let daemon = TestDaemon::start_with(&underlay.hosts[0], &arguments).unwrap();
    assert_always_refused(&daemon);
    set_policy("update", policy).unwrap();
    until!(daemon.cli(["check"]).unwrap().success());

    let read_only = format!("{}\n{sessions}", keys.replace("write", "read"));
    for rules in [read_only.as_str(), sessions] {
        set_policy("update", rules).unwrap();
        assert!(!daemon.cli("network create -d overlay net".split(' ')).unwrap().success());
        assert_always_refused(&daemon);
        set_policy("update", policy).unwrap();
        until!(daemon.cli(["check"]).unwrap().success());
    }
}

/// Asserts that `store` is reported as refusing a missing, a foreign and an expired certificate, until it is replaced.
fn assert_certificates_are_refused(host: &Host, store: &str, ca: &TestCa) {
    let other = TestCa::new().unwrap();
    let valid = ca.sign("valid", &[]).unwrap();
    let rejected = [other.sign("foreign", &[]).unwrap(), ca.sign_expired("expired").unwrap()];

    let authority = ca.path();
    let anonymous = ["--store", store, "--store-ca", text(&authority), "--advertise", "eth0"];
    assert_always_refused(&TestDaemon::start_with(host, &anonymous).unwrap());

    for Certificate { cert, key } in &rejected {
        let login = ["--store-cert", text(cert), "--store-key", text(key)];
        let daemon = TestDaemon::start_with(host, &[anonymous.as_slice(), &login].concat()).unwrap();
        assert_always_refused(&daemon);

        fs::copy(&valid.key, key).unwrap();
        fs::copy(&valid.cert, cert).unwrap();
        until!(daemon.cli(["check"]).unwrap().success());
    }
}

#[test]
fn etcd_rejection_of_a_certificate_is_a_refusal() {
    let underlay = Underlay::new(1);
    let ca = TestCa::new().unwrap();
    let server = ca.sign("server", &[underlay.site(0).address()]).unwrap();
    let options = EtcdOptions { tls: Some(server), client_ca: Some(ca.path()), ..EtcdOptions::default() };
    let _etcd = EtcdServer::start_with(underlay.site(0), options).unwrap();
    assert_certificates_are_refused(&underlay.hosts[0], STORE, &ca);
}

#[test]
fn consul_rejection_of_a_certificate_is_a_refusal() {
    let underlay = Underlay::new(1);
    let ca = TestCa::new().unwrap();
    let server = ca.sign("server", &[underlay.site(0).address()]).unwrap();
    let options = ConsulOptions { tls: Some((server, ca.path())), verify_clients: true, ..ConsulOptions::default() };
    let consul = ConsulServer::start_with(underlay.site(0), options).unwrap();
    assert_certificates_are_refused(&underlay.hosts[0], &format!("consuls://{}", consul.address()), &ca);
}
