//! The Serf agent that the daemon supervises: who can control it, and what happens if it dies or is missing.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::Path;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use testkit::{StoreServer, TestDaemon, until};

use crate::fixtures::agent::Agent;
use crate::fixtures::cluster::{Cluster, Underlay, gossips_with};
use crate::fixtures::host::unwrapped;

fn agent_pid(daemon: &TestDaemon<'_>) -> i32 {
    fs::read_to_string(daemon.run_dir().join("gossip/serf.pid")).unwrap().trim().parse().unwrap()
}

fn is_running(pid: i32) -> bool {
    // A zombie has no executable.
    Path::new(&format!("/proc/{pid}/exe")).exists()
}

fn is_joined(cluster: &Cluster<'_>) -> bool {
    gossips_with(&cluster.daemons[0], "192.168.56.12") && gossips_with(&cluster.daemons[1], "192.168.56.11")
}

#[test]
fn local_users_cannot_control_it() {
    let underlay = Underlay::new(1);
    let etcd = underlay.etcd(1);
    let cluster = Cluster::start(&underlay, &etcd);
    let daemon = &cluster.daemons[0];
    until!(gossips_with(daemon, "192.168.56.11"));
    let pid = agent_pid(daemon);
    assert_ne!(fs::metadata(format!("/proc/{pid}")).unwrap().uid(), 0);

    let directory = daemon.run_dir().join("gossip");
    let settings: Value = serde_json::from_slice(&fs::read(directory.join("serf.json")).unwrap()).unwrap();
    let address = settings["rpc_addr"].as_str().unwrap();
    let key = settings["rpc_auth"].as_str().unwrap();
    let as_user = |line: &str| {
        let line = format!("cd {} && setpriv --reuid 12345 --regid 12345 --clear-groups {line}", directory.display());
        daemon.shell(&line).unwrap()
    };
    for command in ["members", "leave", "event"] {
        let name = if command == "event" { "hello" } else { "" };
        let output = as_user(&format!("serf {command} -rpc-addr={address} {name}"));
        assert!(!output.success(), "{output}");
        assert!(output.to_string().contains("Authentication required"), "{output}");
    }
    let found = as_user(&format!("sh -c 'cat serf.json /proc/{pid}/cmdline /proc/{pid}/environ'"));
    assert!(!found.stdout.contains(key), "{found}");
    // Most machines show every user the command line, even if this one mounts /proc with `hidepid`.
    let command_line = daemon.shell(&format!("cat /proc/{pid}/cmdline")).unwrap();
    assert!(command_line.stdout.contains("serf.json"), "{command_line}");
    assert!(!command_line.stdout.contains(key), "{command_line}");
    // Whoever can open the directory can take the lock that tells whether the agent runs.
    assert!(as_user("ls .").stderr.contains("Permission denied"));

    assert!(as_user(&format!("serf members -rpc-addr={address} -rpc-auth={key}")).success());
    assert_eq!(agent_pid(daemon), pid);
}

#[test]
fn it_is_replaced_when_it_or_the_daemon_dies() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let mut cluster = Cluster::with_net(&underlay, &etcd);
    until!(is_joined(&cluster));
    let observer = Agent::start(&underlay.store, "observer", "192.168.56.5", 7373, &["-join=192.168.56.12"]);
    let assert_event_arrives = |cluster: &Cluster<'_>, address: &str| {
        until!(is_joined(cluster));
        cluster.ok(0, &format!("run -d --net net --ip {address} sleep 3600"));
        observer.wait_for_event(&format!("join {address} 255.255.255.0"));
    };
    assert_event_arrives(&cluster, "10.9.0.20");

    let first = agent_pid(&cluster.daemons[0]);
    kill_process(Pid::from_raw(first).unwrap(), Signal::KILL).unwrap();
    until!(cluster.daemons[0].log().matches("gossip started").count() == 2);
    assert_event_arrives(&cluster, "10.9.0.21");

    let second = agent_pid(&cluster.daemons[0]);
    cluster.daemons[0].kill9().unwrap();
    cluster.daemons[0].launch().unwrap();
    assert_event_arrives(&cluster, "10.9.0.22");
    assert!(!is_running(second));

    let third = agent_pid(&cluster.daemons[0]);
    assert!(is_running(third));
    cluster.daemons[0].stop().unwrap();
    assert!(!is_running(third));
    assert!(!observer.events().contains("member-leave"), "{}", observer.events());
}

/// Returns a directory with links to all programs on the `PATH` but `serf`, and a script `start-trunkline` that uses
/// only those.
fn programs_without_serf() -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755)).unwrap();
    for program in std::env::split_paths(testkit::PATH).filter_map(|found| fs::read_dir(found).ok()).flatten().flatten()
    {
        let link = directory.path().join(program.file_name());
        if program.file_name() != "serf" && !link.is_symlink() {
            symlink(program.path(), link).unwrap();
        }
    }

    let program = testkit::program().unwrap();
    let script = format!("#!/bin/sh\nPATH={} exec {} \"$@\"\n", directory.path().display(), program.display());
    let start = directory.path().join("start-trunkline");
    fs::write(&start, script).unwrap();
    fs::set_permissions(&start, fs::Permissions::from_mode(0o755)).unwrap();
    directory
}

#[test]
fn only_the_events_need_it() {
    let underlay = Underlay::new(2);
    let mut etcd = underlay.etcd(1);
    let programs = programs_without_serf();
    let cluster = Cluster::start_program(&underlay, &etcd, &programs.path().join("start-trunkline"));
    cluster.ok(0, "network create -d overlay --internal --subnet 10.9.0.0/24 net");
    cluster.wait_for_network(1, "net");
    cluster.ok(0, "run -d --net net --ip 10.9.0.10 --name web sleep 3600");
    let start_db = "run -d --net net --ip 10.9.0.11 --name db sleep 3600";
    cluster.ok(1, start_db);
    let is_reachable = || cluster.cli(0, "exec web ping -c 1 -W 1 10.9.0.11").success();
    until!(is_reachable());

    // A warning does not fail the check.
    let report = cluster.ok(0, "check --peers");
    assert!(report.contains("serf is not installed"), "{report}");
    assert!(report.contains("gossip_unavailable"), "{report}");

    cluster.ok(1, "stop -t 0 db");
    until!(cluster.peers(0, "net").is_empty());
    etcd.members[0].stop().unwrap();
    until!((0..2).all(|host| cluster.ok(host, "status").contains("unreachable since ")));
    cluster.ok(1, "rm db");
    cluster.ok(1, start_db);
    until!(is_reachable());
    etcd.members[0].launch().unwrap();

    let serf = underlay.store.run("sh", ["-c", "command -v serf"]).unwrap().stdout;
    symlink(serf.trim(), programs.path().join("serf")).unwrap();
    until!(is_joined(&cluster));
    until!(cluster.cli(0, "check").success());
    assert!(!cluster.ok(0, "check").contains("serf"));
}

#[test]
fn with_a_keyring_it_admits_only_agents_that_have_the_key() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let directory = tempfile::tempdir().unwrap();
    let keys = directory.path().join("keyring").display().to_string();
    fs::write(&keys, "[\"T9jncgl9mbLus+baTTa7q7nPSUrXwbDi2dhbtqir37s=\"]").unwrap();
    let cluster = Cluster::start_with(&underlay, &etcd, |_| format!("--keyring {keys}"));
    until!(is_joined(&cluster));

    // Serf's usual RPC port is free on a host that runs the daemon.
    let arguments = ["-join=192.168.56.11:7946", &format!("-keyring-file={keys}")];
    let observer = Agent::start(&underlay.hosts[0], "observer", "192.168.56.11:7956", 7373, &arguments);
    observer.wait_for_status("h1", "alive", "vtep=192.168.56.12");
    until!(cluster.ok(1, "status").contains("observer  192.168.56.11:7956 alive"));
    let keyless = Agent::start(&underlay.store, "keyless", "192.168.56.5", 7373, &[]);
    assert_eq!(keyless.output(&["join", "192.168.56.11"]), None);

    let network = cluster.ok(0, "network create -d overlay --internal --subnet 10.9.0.0/24 --subnet fd00:9::/64 net");
    cluster.wait_for_network(1, "net");
    cluster.ok(1, "run -d --net net --ip 10.9.0.9 --ip6 fd00:9::9 --name c sleep 3600");
    observer.wait_for_event(&format!("user jl 192.168.56.12 {network} "));
    observer.wait_for_event("join 10.9.0.9 255.255.255.0 02:42:0a:09:00:09");
    observer.wait_for_event("join fd00:9::9 ");
    cluster.ok(1, "rm -f c");
    observer.wait_for_event("leave 10.9.0.9 255.255.255.0 02:42:0a:09:00:09");
    observer.wait_for_event("member-join ");
}

#[test]
fn check_warns_while_it_reaches_no_other_host() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let chain = "chain in { type filter hook input priority 0; th dport 7946 reject; }";
    for host in &underlay.hosts {
        host.run("nft", [format!("table ip cut {{ {chain}; }}")]).unwrap();
    }
    let cluster = Cluster::start(&underlay, &etcd);
    let has_warning = |host| cluster.cli(host, "check").stdout.contains("gossip_unavailable");
    until!(has_warning(0) && has_warning(1));
    let report = unwrapped(&cluster.ok(0, "check"));
    assert!(report.contains("serf cannot join h1 (192.168.56.12:7946)"), "{report}");

    for host in &underlay.hosts {
        host.run("nft", ["delete table ip cut"]).unwrap();
    }
    until!(is_joined(&cluster));
    until!(!has_warning(0) && !has_warning(1));
}
