//! Tests what `check` and `explain` say about failures that only Podman has, and runs the fixes that they print.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use testkit::{DnsServer, Podman, Process, TestDaemon, until, wait_for};

use crate::fixtures::dual_stack::DualStackLan;
use crate::fixtures::{advice, bin_dir, host};

/// A host with Podman and the network `lan`. Podman's API socket is off.
struct Server<'h> {
    daemon: TestDaemon<'h>,
    podman: Podman<'h>,
    _dns: DnsServer<'h>,
}

impl<'h> Server<'h> {
    fn start(lan: &'h DualStackLan, is_rootless: bool) -> Self {
        let plugin = bin_dir().join("trunkline-netavark");
        let grants = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/fixtures/testbed/rootless.toml");
        let daemon = TestDaemon::start_with(&lan.host, &["--config", grants]).unwrap();
        fs::set_permissions(daemon.run_dir().parent().unwrap(), Permissions::from_mode(0o711)).unwrap();
        let dns = DnsServer::start(&daemon, &[]).unwrap();
        let podman =
            if is_rootless { Podman::start_rootless(&daemon, &plugin) } else { Podman::start(&daemon, &plugin) };
        let server = Self { podman: podman.unwrap(), daemon, _dns: dns };

        let storage = server.podman.root().join("var/lib/containers/storage");
        server.shell(&format!("echo '[storage]\ngraphroot = {storage:?}' >/etc/containers/storage.conf"));
        server.shell(
            "trunkline network create -o parent=eth0 -o mdns=true --subnet 192.168.1.0/24 --gateway 192.168.1.1 \
             --ip-range 192.168.1.224/27 lan",
        );
        server.podman("network create -d trunkline-macvlan -o network=lan lan");
        server
    }

    fn start_socket(&self) -> Process {
        crate::fixtures::podman_socket::start(&self.podman, &self.daemon)
    }

    #[track_caller]
    fn shell(&self, script: &str) {
        let output = self.daemon.shell(script).unwrap();
        assert!(output.success(), "{output}");
    }

    #[track_caller]
    fn podman(&self, line: &str) -> String {
        self.podman.ok(line).unwrap()
    }

    /// Starts a container that serves a page on port 8123.
    fn serve(&self, name: &str, flags: &str) {
        let line = format!("run -d --stop-signal KILL --name {name} {flags} busybox sh -c");
        let script = "echo page >/index.html; exec busybox httpd -f -h / -p 8123";
        let output = self.podman.podman(line.split_whitespace().chain([script])).unwrap();
        assert!(output.success(), "{output}");
    }

    /// Returns the output of a `trunkline` command without its line breaks.
    fn output(&self, command: &str) -> String {
        host::unwrapped(&self.daemon.cli(command.split(' ')).unwrap().stdout)
    }

    /// Waits until the output of `command` has `part`, and returns it.
    fn await_output(&self, command: &str, part: &str) -> String {
        wait_for(&format!("{part} in the output of {command}"), || {
            let output = self.output(command);
            println!("{output}");
            output.contains(part).then_some(output)
        })
    }

    /// Makes a reload of all containers fail after it has detached them.
    fn fail_reload(&self) {
        self.shell("ip link set eth0 down name away0");
        let reload = self.podman.podman(["network", "reload", "--all"]).unwrap();
        self.shell("ip link set away0 name eth0 up; ip route replace default via 192.168.1.1");
        assert!(!reload.success(), "{reload}");
    }

    /// Returns the names of the containers that `check` reports for a lost network.
    fn lost(&self) -> Vec<String> {
        let mut findings = advice::findings(&self.daemon);
        findings.retain(|finding| finding["code"].as_str().unwrap().starts_with("container_"));
        findings.iter().map(|finding| finding["name"].as_str().unwrap().to_owned()).collect()
    }
}

#[test]
fn failed_reload_is_reported_until_it_is_repeated_or_no_longer_matters() {
    let lan = DualStackLan::new();
    let server = Server::start(&lan, false);
    server.podman("pod create --name web --network lan");
    server.serve("app", "--pod web");
    for name in ["left", "parted", "stopped"] {
        server.serve(name, "--network lan");
    }
    server.podman("network reload parted");
    server.podman("network disconnect lan parted");
    assert_eq!(server.lost(), [""; 0]);

    server.fail_reload();
    assert_eq!(server.lost(), ["left", "stopped", "web"]);
    server.podman("network disconnect lan left");
    server.podman("stop stopped");
    assert_eq!(server.lost(), ["web"]);

    let explained = server.output("explain http://web.local");
    server.podman(&advice::arguments(&explained, "podman network reload"));
    assert_eq!(server.lost(), [""; 0]);
    server.podman("exec app ping -c 1 192.168.1.1");
}

#[test]
fn rootless_user_is_told_to_repeat_a_failed_reload() {
    let lan = DualStackLan::new();
    let server = Server::start(&lan, true);
    server.serve("web", "--network lan:web_port=8123");
    server.fail_reload();
    assert_eq!(server.lost(), ["alice/web"]);

    let report = server.await_output("check", "as user alice");
    server.podman(&advice::arguments(&report, "podman network reload"));
    assert_eq!(server.lost(), [""; 0]);
    server.podman("network disconnect lan web");
    assert_eq!(server.lost(), [""; 0]);
}

#[test]
fn hints_work_without_the_socket() {
    let lan = DualStackLan::new();
    let server = Server::start(&lan, false);
    server.serve("home", "--network lan");
    server.await_output("explain http://home.local", "--network lan:web_port=8123");
    server.serve("home", "--replace --network lan:web_port=81");
    server.await_output("explain http://home.local", "81 with 8123 in the option web_port");
    server.serve("home", "--replace --network lan:web_port=8123");
    server.await_output("explain http://home.local", "Reachable");

    server.podman("pod create --name idle --network lan:web_port=8123");
    server.podman("run -d --pod idle busybox sleep 100000");
    let report = server.await_output("check", "nothing listens");
    server.podman(&advice::arguments(&report, "logs idle"));

    for _ in 0..4 {
        server.podman("restart home");
    }
    server.podman("run -d --name loop --restart always --network lan busybox sleep 0.5");
    let report = server.await_output("check", "container loop: the container keeps exiting");
    assert!(!report.contains("logs home"), "{report}");
    server.podman(&advice::arguments(&report, "logs loop"));
    server.podman("rm -f -t 0 loop");
    until!(!server.output("check").contains("keeps exiting"));
}

#[test]
fn sidecars_health_checks_and_misplaced_labels_are_reported() {
    let lan = DualStackLan::new();
    let server = Server::start(&lan, false);
    let _socket = server.start_socket();
    server.podman("pod create --name web --network lan");
    server.serve("app", "--pod web --label trunkline.port=8123");
    server.serve("vpn", "--network lan --health-cmd false --health-retries 1 --health-interval disable");
    server.podman("run -d --stop-signal KILL --name torrent --network container:vpn busybox sleep 100000");
    server.podman("restart vpn");
    server.podman.podman(["healthcheck", "run", "vpn"]).unwrap();

    let report = server.await_output("check", "recreate web with the option web_port=8123");
    assert!(report.contains("health check fails"), "{report}");
    server.podman(&advice::arguments(&report, "podman restart torrent"));
    server.podman("pod rm -f -t 0 web");
    server.podman("pod create --name web --network lan:web_port=8123");
    server.serve("app", "--pod web --label trunkline.port=8123");
    until!(advice::findings(&server.daemon).is_empty());

    server.podman("pod stop -t 0 web");
    let explained = server.await_output("explain http://web.local", "podman pod start");
    server.podman(explained.split_once("podman ").unwrap().1.trim());
    server.await_output("explain http://web.local", "Reachable");
}

#[test]
fn url_that_a_firewall_reload_has_cut_off_is_reported() {
    let lan = DualStackLan::new();
    let server = Server::start(&lan, false);
    let _socket = server.start_socket();
    server.serve("films", "-p 8096:8123");
    until!(server.daemon.ok(["expose", "films"]).is_ok());
    server.await_output("explain http://films.local", "Reachable");
    assert_eq!(advice::findings(&server.daemon), [serde_json::Value::Null; 0]);

    server.shell("nft delete table inet netavark");
    let report = server.await_output("check", "service_unreachable");
    let explained = server.output("explain http://films.local");
    assert!(explained.contains("[nat_missing]"), "{explained}");
    server.podman(&advice::arguments(&report, "podman network reload"));
    until!(advice::findings(&server.daemon).is_empty());
}

#[test]
fn port_that_podman_only_reserves_leads_to_the_address_of_the_container() {
    let lan = DualStackLan::new();
    let server = Server::start(&lan, false);
    server.serve("films", "--network lan:ip=192.168.1.230 -p 8080:8123");

    server.await_output("explain http://192.168.1.10:8080", "Open http://films.local:8080");
    let explained = server.output("explain host host:8080");
    assert!(explained.starts_with("Unreachable"), "{explained}");
    assert!(explained.contains("192.168.1.230:8080"), "{explained}");
    server.await_output("explain http://films.local:8080", "Reachable");

    // The host cannot use that address without host access.
    server.shell(explained.split_once("Run: ").unwrap().1);
    server.await_output("explain host 192.168.1.230:8080", "Reachable");
    let explained = server.output("explain host host:8080");
    assert!(!explained.contains("host access"), "{explained}");
}

#[test]
fn host_access_is_not_suggested_to_a_client_that_reaches_the_container() {
    let lan = DualStackLan::new();
    lan.router.wire("iot", &lan.host, "eth1").unwrap();
    lan.router.add_address("iot", "192.168.20.1/24").unwrap();
    let server = Server::start(&lan, false);
    server.podman("network create -d trunkline-macvlan -o parent=eth1 --subnet 192.168.20.0/24 iot");
    server.serve("camera", "--network iot:ip=192.168.20.9 -p 8081:8123");
    server.serve("films", "--network lan:ip=192.168.1.230 -p 8080:8123");
    server.await_output("explain host 192.168.20.9:8081", "Reachable");

    // The host reaches the first through the router, and another device needs no host access for the second.
    for (path, address) in [("host host:8081", "192.168.20.9:8081"), ("192.168.1.20 host:8080", "192.168.1.230:8080")] {
        let explained = server.output(&format!("explain {path}"));
        assert!(explained.contains(address) && !explained.contains("host access"), "{explained}");
    }
}

#[test]
fn name_is_unreachable_on_a_network_without_dns() {
    let lan = DualStackLan::new();
    let server = Server::start(&lan, false);
    server.shell("trunkline network update -o mdns=false -o dns=false lan");
    for name in ["app", "db"] {
        server.serve(name, "--network lan");
    }

    let explained = server.await_output("explain app db:8123", "is reachable");
    assert!(explained.starts_with("Unreachable: db does not resolve in app"), "{explained}");
    server.shell(explained.split_once("Run: ").unwrap().1);
    server.podman("restart app");
    server.await_output("explain app db:8123", "Reachable");
}
