//! Tests what the snapshots of the embedded store cost, and what they save.

use std::fs;
use std::path::PathBuf;

use api::{Client, call};
use ipnet::IpNet;
use model::request::{ConnectRequest, DisconnectRequest, EndpointSpec, Target};
use model::{Owner, Runtime};
use testkit::{Host, Sandbox, TestDaemon, until};

const POLICY: &str = "{apiVersion: trunkline/v1, kind: NetworkPolicy, metadata: {name: close-the-database}, \
                      spec: {containerSelector: {matchNames: [db]}}}";

fn start_daemon(host: &Host) -> TestDaemon<'_> {
    host.run("sh", ["-ec", "ip link add eth0 up type veth peer name switch; ip link set switch up"]).unwrap();
    let daemon = TestDaemon::start(host).unwrap();
    daemon.ok("network create -o parent=eth0 -o probe=false --subnet 10.9.0.0/21 lan".split(' ')).unwrap();
    daemon
}

fn store_file(daemon: &TestDaemon<'_>) -> PathBuf {
    daemon.state_dir().join("trunkline.redb")
}

fn snapshot_has(daemon: &TestDaemon<'_>, text: &str) -> bool {
    let latest = daemon.state_dir().join("trunkline.snapshots/latest.jsonl");
    fs::read_to_string(latest).is_ok_and(|snapshot| snapshot.contains(text))
}

fn apply_policy(daemon: &TestDaemon<'_>) {
    let applied = daemon.shell(&format!("echo '{POLICY}' | trunkline policy apply -f -")).unwrap();
    assert!(applied.success(), "{applied}");
    until!(snapshot_has(daemon, "close-the-database"));
}

/// Attaches `sandbox` as the CNI container `name`, and returns its address.
fn start(daemon: &TestDaemon<'_>, sandbox: &Sandbox, name: &str) -> IpNet {
    let owner = Owner { runtime: Runtime::Cni, container: name.into(), ifname: "eth0".into() };
    let endpoint = EndpointSpec { name: name.into(), owner: Some(owner), ..EndpointSpec::default() };
    let request = ConnectRequest { target: Target::Path(sandbox.path()), endpoint, define: None };
    Client::connect(&daemon.socket()).unwrap().send(&call::connect("lan", &request)).unwrap().addresses[0]
}

fn stop(daemon: &TestDaemon<'_>, sandbox: &Sandbox) {
    let request = DisconnectRequest::from(Target::Path(sandbox.path()));
    Client::connect(&daemon.socket()).unwrap().send(&call::disconnect("lan", &request)).unwrap();
}

fn written_bytes(daemon: &TestDaemon<'_>) -> u64 {
    let counters = fs::read_to_string(format!("/proc/{}/io", daemon.pid().unwrap())).unwrap();
    counters.lines().find_map(|line| line.strip_prefix("wchar: ")).unwrap().parse().unwrap()
}

/// Runs a job whose start and stop each get a snapshot. Returns its address, and the bytes that the daemon has written.
fn run_slow_job(daemon: &TestDaemon<'_>, sandbox: &Sandbox, name: &str) -> (IpNet, u64) {
    let before = written_bytes(daemon);
    let address = start(daemon, sandbox, name);
    until!(snapshot_has(daemon, &format!("/{name}/")));
    stop(daemon, sandbox);
    until!(!snapshot_has(daemon, &format!("/{name}/")));
    (address, written_bytes(daemon) - before)
}

#[test]
fn job_writes_no_more_after_a_long_history_and_a_recovery_keeps_that_history() {
    let host = Host::new("host").unwrap();
    let mut daemon = start_daemon(&host);
    let service = Sandbox::new().unwrap();
    let sandbox = Sandbox::new().unwrap();
    let service_address = start(&daemon, &service, "service");
    apply_policy(&daemon);

    let mut costs = Vec::new();
    for jobs in [0..40, 40..400] {
        for number in jobs {
            start(&daemon, &sandbox, &format!("job-{number}"));
            stop(&daemon, &sandbox);
        }
        // The first snapshot also has the jobs above.
        run_slow_job(&daemon, &sandbox, &format!("first-{}", costs.len()));
        costs.push(run_slow_job(&daemon, &sandbox, &format!("measured-{}", costs.len())).1);
    }
    assert!(costs[1] <= 2 * costs[0], "{costs:?}");

    let (job_address, _) = run_slow_job(&daemon, &sandbox, "nightly");
    daemon.kill9().unwrap();
    fs::write(store_file(&daemon), "").unwrap();
    fs::remove_file(daemon.run_dir().join("store-copy.jsonl")).unwrap();
    daemon.launch().unwrap();

    assert!(daemon.ok(["policy", "ls"]).unwrap().contains("close-the-database"));
    assert!(daemon.ok(["endpoint", "ls"]).unwrap().contains(&service_address.addr().to_string()));
    assert_eq!(start(&daemon, &sandbox, "nightly"), job_address);
}

#[test]
fn damaged_last_commit_is_recovered_and_reported() {
    let host = Host::new("host").unwrap();
    let mut daemon = start_daemon(&host);
    apply_policy(&daemon);
    daemon.kill9().unwrap();

    let mut bytes = fs::read(store_file(&daemon)).unwrap();
    let text = b"close-the-database";
    let position = bytes.windows(text.len()).position(|found| found == text).unwrap();
    bytes[position] ^= 1;
    fs::write(store_file(&daemon), bytes).unwrap();
    daemon.launch().unwrap();

    assert!(daemon.ok(["policy", "ls"]).unwrap().contains("close-the-database"));
    assert!(daemon.cli(["check"]).unwrap().stdout.contains("store_recovered"));
}
