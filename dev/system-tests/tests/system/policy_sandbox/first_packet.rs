//! A container's first packets obey its policies under every runtime.

use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use testkit::{Sandbox, until};

use super::{ALLOWED, DENIED, LAN, OVERLAY, POLICY, apply, count_leaks, create_network, leaks, snmp};
use crate::fixtures::testbed::{HOST_ADDRESS, INTERNET, Runtime, Testbed};

/// Returns the settings that give a container on `network` the label `app=db`.
fn labeled(kind: Runtime, network: &str) -> String {
    match kind {
        Runtime::Docker | Runtime::Run => "--label=app=db".into(),
        Runtime::Podman | Runtime::Rootless => format!("--network={network}:label.app=db"),
        Runtime::Cni => r#"{"args": {"cni": {"labels": [{"key": "app", "value": "db"}]}}}"#.into(),
    }
}

/// Sends a datagram from the router to `port` of the LAN's broadcast address and of the host. Each has a new source
/// port, so that it is translated according to the ports that are published now.
fn send(port: u16) {
    for address in ["192.168.1.255", HOST_ADDRESS] {
        let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
        socket.set_broadcast(true).unwrap();
        socket.send_to(b"x", (address, port)).unwrap();
    }
}

/// Runs `work` while the router keeps sending to the denied port.
fn under_fire(bed: &Testbed<'_>, work: impl FnOnce()) {
    let router = Sandbox::open(&bed.router.path()).unwrap();
    let is_done = AtomicBool::new(false);
    let fire = || {
        while !is_done.load(Ordering::Relaxed) {
            send(DENIED);
            std::thread::sleep(Duration::from_micros(500));
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(|| router.enter(fire).unwrap());
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
        is_done.store(true, Ordering::Relaxed);
        result.unwrap();
    });
}

fn check(kind: Runtime) {
    Testbed::run(kind, |bed| {
        let server = |port| SocketAddr::new(INTERNET[0].parse().unwrap(), port);
        let listener = bed.router.enter(|| TcpListener::bind(server(ALLOWED))).unwrap().unwrap();
        listener.set_nonblocking(true).unwrap();
        count_leaks(bed);
        apply(bed, POLICY);
        for (network, driver, flags) in [("lan", "macvlan", LAN), ("app", "overlay", OVERLAY)] {
            println!("testing {driver}");
            create_network(bed, network, driver, flags);
            let mut settings = vec![labeled(kind, network)];
            bed.runtime.start_client("allowed", network, &settings, server(ALLOWED)).unwrap();
            until!(listener.accept().is_ok());

            let is_reachable = driver == "macvlan" || kind != Runtime::Cni;
            if driver == "overlay" && is_reachable {
                settings.extend([ALLOWED, DENIED].map(|port| format!("--publish={port}:{port}/udp")));
            }
            let received = || {
                let container = bed.runtime.container("denied");
                ["NoPorts", "IgnoredMulti"].map(|name| snmp(&container, "Udp", name)).iter().sum::<u64>()
            };
            under_fire(bed, || {
                bed.runtime.start_client("denied", network, &settings, server(DENIED)).unwrap();
                until!(snmp(&bed.runtime.container("denied"), "Tcp", "ActiveOpens") > 0);
            });
            assert_eq!((received(), leaks(bed)), (0, 0), "packets in and out on {driver}");
            until!(!is_reachable || bed.router.enter(|| send(ALLOWED)).is_ok() && received() > 0);
            bed.trunkline("check").unwrap();
            for name in ["allowed", "denied"] {
                bed.runtime.remove(name).unwrap();
            }
        }
        // Podman's containers count as selected until their labels are known.
        let other = labeled(kind, "lan").replace("db", "web");
        let settings = Vec::from_iter((kind == Runtime::Podman).then_some(other));
        bed.runtime.start_client("unselected", "lan", &settings, server(DENIED)).unwrap();
        until!(leaks(bed) > 0);
        assert!(!bed.host.run("nft", ["list tables"]).unwrap().stdout.contains("trunkline-docker"));
    });
}

#[test]
fn docker_container_is_isolated_from_the_start() {
    check(Runtime::Docker);
}

#[test]
fn podman_container_is_isolated_from_the_start() {
    check(Runtime::Podman);
}

#[test]
fn cni_container_is_isolated_from_the_start() {
    check(Runtime::Cni);
}

#[test]
fn run_sandbox_is_isolated_from_the_start() {
    check(Runtime::Run);
}
