//! Tests that Docker neither waits long for the daemon nor loses a call to it.

use std::io::{Read, Write};
use std::net::Shutdown;
use std::os::unix::fs::symlink;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::process::Child;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;
use std::{fs, thread};

use testkit::{Dockerd, Host, TestDaemon, until};

use super::MACVLAN;
use crate::fixtures::advice;
use crate::fixtures::docker::{DockerHost, lan};

const LAN: &str = "--subnet 192.168.1.0/24 --gateway 192.168.1.254 -o parent=eth0";

/// Sits between the relay and the daemon, and takes the daemon's response to one call away.
struct Trap {
    /// The method to wait for, and the channel that gets the relay's connection.
    armed: Mutex<Option<(String, mpsc::Sender<UnixStream>)>>,
}

impl Trap {
    /// Starts a host whose relay reaches the daemon through a trap.
    fn start(host: &Host) -> (DockerHost<'_>, Arc<Self>, Child) {
        let daemon = TestDaemon::start(host).unwrap();
        let socket = daemon.socket();
        for suffix in ["heartbeat", "relay"] {
            symlink(socket.with_extension(format!("sock.{suffix}")), socket.with_extension(format!("trap.{suffix}")))
                .unwrap();
        }
        let listener = UnixListener::bind(socket.with_extension("trap")).unwrap();
        let mut relay = daemon.cli_command(["docker-relay", "--socket"]);
        relay.arg(socket.with_extension("trap")).arg("--state-dir").arg(daemon.state_dir());
        let relay = host.spawn(relay).unwrap();

        let trap = Arc::new(Self { armed: Mutex::default() });
        let shared = Arc::clone(&trap);
        thread::spawn(move || {
            for from_relay in listener.incoming().flatten() {
                let trap = Arc::clone(&shared);
                let socket = socket.clone();
                thread::spawn(move || trap.pass(from_relay, &socket));
            }
        });
        let dockerd = Dockerd::start_with(host, &["--host", "unix:///run/docker.sock"]).unwrap();
        (DockerHost { host, daemon, dockerd }, trap, relay)
    }

    /// Returns a channel that yields the relay's connection once the daemon has processed the next call of `method`.
    fn arm(&self, method: &str) -> mpsc::Receiver<UnixStream> {
        let (sender, receiver) = mpsc::channel();
        *self.armed.lock().unwrap() = Some((format!(".{method} HTTP/"), sender));
        receiver
    }

    fn pass(&self, mut relay: UnixStream, socket: &Path) {
        let Ok(mut daemon) = UnixStream::connect(socket) else { return };
        let caught = Mutex::new(None);
        let mut to_relay = relay.try_clone().unwrap();
        let mut from_daemon = daemon.try_clone().unwrap();

        thread::scope(|scope| {
            scope.spawn(|| {
                let mut buffer = [0; 65536];
                while let Ok(length @ 1..) = relay.read(&mut buffer) {
                    let text = String::from_utf8_lossy(&buffer[..length]);
                    if let Some((_, sender)) = self.armed.lock().unwrap().take_if(|(name, _)| text.contains(&*name)) {
                        *caught.lock().unwrap() = Some(sender);
                    }
                    let _ = daemon.write_all(&buffer[..length]);
                }
                let _ = daemon.shutdown(Shutdown::Both);
            });

            let mut buffer = [0; 65536];
            while let Ok(length @ 1..) = from_daemon.read(&mut buffer) {
                if let Some(sender) = caught.lock().unwrap().take() {
                    return sender.send(to_relay).unwrap();
                }
                let _ = to_relay.write_all(&buffer[..length]);
            }
            let _ = to_relay.shutdown(Shutdown::Both);
        });
    }
}

/// Answers the relay with an error, in the daemon's place.
fn refuse(mut relay: UnixStream) {
    let body = r#"{"Err":"no space left on device"}"#;
    write!(relay, "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len()).unwrap();
}

/// Starts a `docker` command without waiting for it.
fn spawn_docker(node: &DockerHost<'_>, line: &str) -> Child {
    node.host.spawn(node.dockerd.client(line.split(' '))).unwrap()
}

fn address(node: &DockerHost<'_>, container: &str) -> String {
    let shown = node.inside(container, "ip -4 -o address show scope global");
    shown.split_whitespace().find(|word| word.starts_with("192.168.1.")).unwrap_or_default().to_owned()
}

#[test]
fn calls_complete_after_the_daemon_has_died_with_them() {
    let (host, _router) = lan();
    let (mut node, trap, _relay) = Trap::start(&host);
    node.docker(&format!("{MACVLAN} {LAN} lan"));
    node.start_container("--net lan --stop-timeout 0", "web");
    let before = address(&node, "web");

    for method in ["Leave", "DeleteEndpoint", "ReleaseAddress", "RequestAddress", "CreateEndpoint", "Join"] {
        let caught = trap.arm(method);
        let mut restart = spawn_docker(&node, "restart web");
        let relay = caught.recv().unwrap();
        node.daemon.kill9().unwrap();
        relay.shutdown(Shutdown::Both).unwrap();
        node.daemon.launch().unwrap();

        assert!(restart.wait().unwrap().success(), "{method}\n{}", node.docker_log());
        assert_eq!(address(&node, "web"), before, "{method}");
    }
    node.ping("web", "192.168.1.254");
    assert_eq!(node.endpoints().len(), 1);
    node.check();
}

#[test]
fn docker_works_without_the_daemon_and_nothing_leaks() {
    let (host, _router) = lan();
    let mut node = DockerHost::start(&host);
    node.docker(&format!("{MACVLAN} {LAN} lan"));
    node.docker(&format!("{MACVLAN} --subnet 10.7.0.0/24 -o parent=eth0 old"));
    node.start_container("--net lan --stop-timeout 0", "web");
    node.start_container("--net old --stop-timeout 0", "job");
    node.start_container("--restart always --stop-timeout 0", "plain");
    let before = address(&node, "web");

    // Docker boots, and cleans up after its crash, while the daemon hangs.
    node.dockerd.kill9().unwrap();
    host.run("busybox", ["kill", "-STOP", &node.daemon.pid().unwrap().to_string()]).unwrap();
    thread::scope(|scope| {
        let mut status = node.daemon.cli_command(["status"]);
        let status = scope.spawn(move || status.output().unwrap());
        node.dockerd.launch().unwrap();
        until!(node.docker("ps --format {{.Names}}") == "plain");
        node.docker("volume ls");
        node.assert_fails("start web", &["does not respond", "[daemon_unreachable]"]);
        let status = status.join().unwrap();
        assert!(String::from_utf8_lossy(&status.stderr).contains("does not respond"), "{status:?}");
    });

    // What Docker removes in the meantime is remembered, even if the relay dies too.
    node.daemon.kill9().unwrap();
    node.docker("rm job");
    node.docker("network rm old");
    let pattern = format!("docker-relay .*{}", node.daemon.socket().display());
    let relay = host.run("pgrep", ["-f", &pattern]).unwrap().stdout;
    host.run("busybox", ["kill", "-KILL", relay.trim()]).unwrap();
    until!(!host.output("pgrep", ["-f", &pattern]).unwrap().success());

    // The daemon reads this file as it starts, which now takes longer than Docker would wait for a silent one.
    let pipe = node.daemon.run_dir().join("store-copy.jsonl");
    fs::remove_file(&pipe).unwrap();
    host.run("mkfifo", [&pipe]).unwrap();
    let mut start = spawn_docker(&node, "start web");
    thread::scope(|scope| {
        scope.spawn(|| {
            let _writer = fs::File::create(&pipe).unwrap();
            thread::sleep(Duration::from_secs(11));
            fs::remove_file(&pipe).unwrap();
        });
        node.daemon.launch().unwrap();
    });
    assert!(start.wait().unwrap().success(), "{}", node.docker_log());

    assert_eq!(address(&node, "web"), before);
    assert_eq!(node.endpoints().len(), 1, "{:?}", node.endpoints());
    assert_eq!(node.ok("network ls -q").lines().count(), 1);
    assert_eq!(node.pending_links(), [""; 0]);
    node.check();
}

#[test]
fn container_gets_back_a_network_that_docker_has_dropped() {
    let (host, router) = lan();
    let (mut node, trap, _relay) = Trap::start(&host);
    node.docker(&format!("{MACVLAN} {LAN} lan"));
    node.start_container("--stop-timeout 0", "web");
    node.start_container("", "other");
    node.docker("network connect --ip 192.168.1.40 --alias www lan web");

    // This container never had the network.
    let caught = trap.arm("Join");
    let mut connect = spawn_docker(&node, "network connect lan other");
    refuse(caught.recv().unwrap());
    assert!(!connect.wait().unwrap().success());

    // The daemon misses both the failure and the next start.
    let caught = trap.arm("Join");
    let mut restart = spawn_docker(&node, "restart web");
    let relay = caught.recv().unwrap();
    node.daemon.kill9().unwrap();
    refuse(relay);
    assert!(!restart.wait().unwrap().success());
    // Docker 29 has done this itself.
    drop(node.try_docker("network disconnect lan web"));
    node.docker("start web");
    assert_eq!(address(&node, "web"), "");

    // While another device has the address, the container cannot be connected, and `check` says so.
    router.add_address("eth0", "192.168.1.40/24").unwrap();
    node.daemon.launch().unwrap();
    until!(advice::findings(&node.daemon).iter().any(|found| found["code"] == "container_network_lost"));
    node.daemon.restart().unwrap();
    router.run("ip", ["address", "del", "192.168.1.40/24", "dev", "eth0"]).unwrap();

    until!(address(&node, "web") == "192.168.1.40/24");
    assert!(node.docker("inspect -f {{.NetworkSettings.Networks.lan.Aliases}} web").contains("www"));
    assert_eq!(address(&node, "other"), "");
    until!(advice::findings(&node.daemon).is_empty());

    // Leaving a network on purpose is no problem, even if the daemon has not seen the start succeed.
    let notes = node.daemon.state_dir().join("docker-starts");
    let caught = trap.arm("Join");
    let mut restart = spawn_docker(&node, "restart web");
    let relay = caught.recv().unwrap();
    let note = fs::read_dir(&notes).unwrap().next().unwrap().unwrap().path();
    let content = fs::read(&note).unwrap();
    // The relay repeats the call.
    relay.shutdown(Shutdown::Both).unwrap();
    assert!(restart.wait().unwrap().success());
    node.docker("network disconnect lan web");
    node.daemon.kill9().unwrap();
    fs::write(&note, content).unwrap();
    node.daemon.launch().unwrap();
    until!(!note.exists());
    assert_eq!(address(&node, "web"), "");
    node.check();
}

/// If `Join` failed instead, Docker 29 would remove the network from the container.
#[test]
fn interface_that_the_kernel_refuses_fails_before_the_join() {
    let (host, _router) = lan();
    let node = DockerHost::start(&host);
    node.docker(&format!("{MACVLAN} {LAN} -o mtu=1400 lan"));
    node.docker("create --name web --net lan busybox sleep 100000");
    host.run("ip", ["link", "set", "eth0", "mtu", "1300"]).unwrap();
    node.assert_fails("start web", &["failed to create endpoint"]);
    assert_eq!(node.endpoints().len(), 0);

    host.run("ip", ["link", "set", "eth0", "mtu", "1500"]).unwrap();
    node.docker("start web");
    node.ping("web", "192.168.1.254");
}
