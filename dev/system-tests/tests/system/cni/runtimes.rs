//! Tests of the CNI plugin under Podman 4 (CNI backend) and containerd (`ctr run --cni`).

use std::collections::BTreeSet;

use crate::cni::fixture;
use crate::cni::fixture::runtimes::{Containerd, Podman, RuntimeHost};
use crate::cni::fixture::{GATEWAY, Lan};

/// Returns the addresses of all endpoints, without prefix lengths.
fn addresses(env: &RuntimeHost<'_>) -> Vec<String> {
    let all = env.endpoints();
    let of = |e: &serde_json::Value| e["addresses"][0].as_str().unwrap().split('/').next().unwrap().to_owned();
    all.iter().map(of).collect()
}

#[test]
fn podman_attaches_and_detaches_containers() {
    let lan = Lan::new();
    let mut env = RuntimeHost::new(&lan);
    Podman::prepare(&env);
    let shown = Podman(&env).ok(&["run", "--rm", "--network", "mcv", "bb", "/bin/ip", "-4", "address", "show", "eth0"]);
    assert!(shown.contains("inet 10.20.0.2/24"), "{shown}");
    assert!(addresses(&env).is_empty(), "the endpoint outlived its container");
    let requested = "mcv:ip=10.20.0.77,mac=02:00:00:00:00:77";
    Podman(&env).ok(&["run", "-d", "--name", "c1", "--network", requested, "bb", "/bin/sleep", "1000"]);
    let shown = Podman(&env).ok(&["exec", "c1", "/bin/ip", "address", "show", "eth0"]);
    assert!(shown.contains("inet 10.20.0.77/24"), "{shown}");
    assert!(shown.contains("02:00:00:00:00:77"), "{shown}");
    Podman(&env).ok(&["exec", "c1", "/bin/ping", "-c", "1", GATEWAY]);
    let inspected = Podman(&env).ok(&["inspect", "c1", "--format", "{{json .NetworkSettings.Networks}}"]);
    let inspected: serde_json::Value = serde_json::from_str(&inspected).unwrap();
    assert_eq!(inspected["mcv"]["IPAddress"], "10.20.0.77");
    assert_eq!(inspected["mcv"]["Gateway"], GATEWAY);
    let rejected = Podman(&env).output(&["run", "--rm", "--network", requested, "bb", "/bin/ip", "link"]);
    assert!(!rejected.success(), "{rejected}");
    assert!(rejected.stderr.contains("[mac_in_use]"), "{rejected}");
    Podman(&env).ok(&["run", "-d", "--name", "c2", "--network", "mcv", "bb", "/bin/sleep", "1000"]);
    // Containers stay connected while the daemon is down, and can be removed after it restarts.
    env.daemon.kill9().unwrap();
    Podman(&env).ok(&["exec", "c2", "/bin/ping", "-c", "1", "10.20.0.77"]);
    env.daemon.launch().unwrap();
    Podman(&env).ok(&["rm", "-f", "-t", "0", "c1"]);
    assert_eq!(addresses(&env).len(), 1);
    Podman(&env).ok(&["run", "-d", "--name", "c3", "--network", requested, "bb", "/bin/sleep", "1000"]);
    Podman(&env).ok(&["rm", "-f", "-t", "0", "c2", "c3"]);
    assert!(addresses(&env).is_empty());
}

/// Podman passes the container's name as its Kubernetes namespace.
#[test]
fn policy_in_the_default_namespace_isolates_podman_containers() {
    let lan = Lan::new();
    let env = RuntimeHost::new(&lan);
    Podman::prepare(&env);
    let ping = ["run", "--rm", "--network", "mcv", "bb", "/bin/ping", "-c", "1", "-W", "2", GATEWAY];
    Podman(&env).ok(&ping);
    let policy = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: deny}, \
                  spec: {podSelector: {}, policyTypes: [Egress]}}";
    let file = env.daemon.run_dir().join("deny.yaml");
    std::fs::write(&file, policy).unwrap();
    env.daemon.ok(["policy", "apply", "-f", file.to_str().unwrap()]).unwrap();
    let denied = Podman(&env).output(&ping);
    assert!(!denied.success(), "{denied}");
    assert!(denied.stdout.contains("PING"), "{denied}");
}

#[test]
fn containerd_attaches_and_detaches_containers() {
    let lan = Lan::new();
    let env = RuntimeHost::new(&lan);
    let containerd = Containerd::new(&env);
    let shown = containerd.run(&["--rm"], "c1", &["/bin/ip", "-4", "address", "show", "eth0"]);
    assert!(shown.contains("inet 10.20.0.2/24"), "{shown}");
    assert!(addresses(&env).is_empty(), "the endpoint outlived its container");
    containerd.run(&["-d"], "c2", &["/bin/sleep", "1000"]);
    containerd.run(&["-d"], "c3", &["/bin/sleep", "1000"]);
    let assigned = addresses(&env);
    assert_eq!(assigned.len(), 2);
    containerd.ok(&["task", "exec", "--exec-id", "e1", "c3", "/bin/ping", "-c", "1", GATEWAY]);
    containerd.ok(&["task", "exec", "--exec-id", "e2", "c3", "/bin/ping", "-c", "1", &assigned[0]]);
    // `ctr` calls DEL only for foreground containers, so the daemon must detect these exits itself.
    for id in ["c2", "c3"] {
        containerd.ok(&["task", "rm", "-f", id]);
        containerd.ok(&["container", "rm", id]);
    }
    testkit::until!("the endpoints are removed", addresses(&env).is_empty());
}

/// Covers containerd, Podman, `trunkline run` and a manually attached namespace.
#[test]
fn runtimes_share_one_address_pool() {
    let lan = Lan::new();
    let env = RuntimeHost::new(&lan);
    // Start containerd first, because `Podman::prepare` replaces the cgroup mounts.
    let containerd = Containerd::new(&env);
    containerd.run(&["-d"], "a", &["/bin/sleep", "1000"]);
    Podman::prepare(&env);
    Podman(&env).ok(&["run", "-d", "--name", "b", "--network", "mcv", "bb", "/bin/sleep", "1000"]);
    env.daemon.ok(["run", "-d", "--name", "c", "--net", "mcv", "sleep", "1000"]).unwrap();
    let manual = fixture::Container::new("d");
    env.daemon.ok(["network", "connect", "mcv", manual.host.path().to_str().unwrap()]).unwrap();
    let assigned = addresses(&env);
    assert_eq!(assigned.iter().collect::<BTreeSet<_>>().len(), 4, "{assigned:?}");
    for address in &assigned {
        assert!(manual.ping(address), "{address}");
        Podman(&env).ok(&["exec", "b", "/bin/ping", "-c", "1", address]);
    }
    assert!(env.daemon.ok(["check"]).is_ok());
}
