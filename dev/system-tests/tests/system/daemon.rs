//! Daemon lifecycle and namespace attachment tests. They use macvlan on veth, so they need no VM.

use std::io::{ErrorKind, Read, Write};
use std::os::unix::net::UnixListener;
use std::process::{Child, Stdio};

use serde_json::Value;
use testkit::{Host, Output, Port, Switch, TestDaemon, until};

use crate::fixtures::host::{TestHost, ip, mask_link_state, ping, ping_both};

/// Returns a switch, a host and a router at 192.168.1.1.
fn lan() -> (Switch, Host, Host) {
    let switch = Switch::plain().unwrap();
    let host = Host::new("host").unwrap();
    let router = Host::joined("router", &switch, "192.168.1.1/24").unwrap();
    host.plug(&switch, "eth0", &Port::Plain).unwrap();
    router.add_address("eth0", "fd00:1::1/64").unwrap();
    (switch, host, router)
}

const MCV: &str = "-o parent=eth0 --subnet 192.168.1.0/24 --gateway 192.168.1.1 \
                   --subnet fd00:1::/64 --gateway fd00:1::1 mcv";

/// Starts a daemon and creates the network `mcv`.
fn with_mcv<'h>(host: &'h Host, options: &str) -> TestHost<'h> {
    let fixture = TestHost::start(host);
    fixture.create(&format!("{options} {MCV}"));
    fixture
}

fn cli(fixture: &TestHost, args: &[&str]) -> Output {
    fixture.daemon.cli(args).unwrap()
}

/// Spawns `trunkline` with piped standard streams.
fn start(fixture: &TestHost, args: &[&str]) -> Child {
    let mut command = fixture.daemon.cli_command(args);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    fixture.host.spawn(command).unwrap()
}

fn status_of(fixture: &TestHost, name: &str) -> Value {
    let all = fixture.json("ps -a --format json");
    all.as_array().unwrap().iter().find(|s| s["name"] == name).map_or(Value::Null, |s| s["status"].clone())
}

#[test]
fn run_applies_network_and_process_options() {
    let (_switch, host, router) = lan();
    let fixture = with_mcv(&host, "");
    fixture.create("-o parent=eth0 --subnet 10.9.0.0/24 second");
    let output = cli(
        &fixture,
        &[
            "run",
            "--rm",
            "--net",
            "mcv",
            "--net",
            "second",
            "--ip",
            "192.168.1.20",
            "--ip6",
            "fd00:1::20",
            "--mac-address",
            "02:00:00:00:00:07",
            "--dns",
            "192.168.1.53",
            "-e",
            "WORD=two words",
            "-w",
            "/usr",
            "-u",
            "1:1",
            "--",
            "sh",
            "-c",
            "ip -o address; echo $WORD; pwd; id -u; cat /etc/resolv.conf; ls -d /sys/class/net/eth*; ip -o link show \
             eth0",
        ],
    );
    let reported = &output.stdout;
    for part in [
        "eth0    inet 192.168.1.20/24",
        "eth0    inet6 fd00:1::20/64",
        "eth1    inet 10.9.0.2/24",
        "two words\n",
        "/usr\n1\n",
        "nameserver 192.168.1.53\n",
        "link/ether 02:00:00:00:00:07",
        "/sys/class/net/eth0\n/sys/class/net/eth1\n",
    ] {
        assert!(reported.contains(part), "{part:?} in:\n{output}");
    }
    // The command inherits the caller's stdin and stdout.
    let mut child = start(&fixture, &["run", "-i", "--rm", "--net", "mcv", "--", "tr", "a-z", "A-Z"]);
    child.stdin.take().unwrap().write_all(b"through\n").unwrap();
    let mut response = String::new();
    child.stdout.take().unwrap().read_to_string(&mut response).unwrap();
    assert_eq!((response.as_str(), child.wait().unwrap().code()), ("THROUGH\n", Some(0)));
    drop(router);
}

/// The restarted daemon must also record the exit code of a process that exited while it was down.
#[test]
fn processes_outlive_the_daemon() {
    let (_switch, host, router) = lan();
    let mut fixture = with_mcv(&host, "");
    let fifo = tempfile::tempdir().unwrap();
    let pipe = fifo.path().join("go");
    host.run("mkfifo", [&pipe]).unwrap();
    fixture.ok("run -d --name stays --net mcv --ip 192.168.1.20 -- sleep 1000");
    let line = format!("read word < {}; exit 6", pipe.display());
    assert!(
        cli(
            &fixture,
            &["run", "-d", "--name", "goes", "--net", "mcv", "--ip", "192.168.1.21", "--", "sh", "-c", &line]
        )
        .success()
    );
    let before = fixture.json("ps --format json");
    fixture.daemon.kill9().unwrap();
    ping(&router, "192.168.1.20");
    std::fs::write(&pipe, "go\n").unwrap();
    // Wait until the monitor process has written the exit code.
    until!(std::fs::read_dir(fixture.daemon.run_dir().join("exit")).is_ok_and(|mut files| files.next().is_some()));
    fixture.daemon.launch().unwrap();
    until!(status_of(&fixture, "goes")["state"] == "exited");
    assert_eq!(status_of(&fixture, "goes")["code"], 6);
    let after = fixture.json("ps --format json");
    assert_eq!(after.as_array().unwrap().len(), 1);
    let stays = |all: &Value| all.as_array().unwrap().iter().find(|s| s["name"] == "stays").cloned().unwrap();
    assert_eq!(stays(&after), stays(&before));
    ping(&router, "192.168.1.20");
    let shown = cli(&fixture, &["exec", "stays", "--", "ip", "-o", "address"]);
    assert!(shown.stdout.contains("192.168.1.20/24"), "{shown}");
    let endpoints = fixture.json("endpoint ls --format json");
    assert_eq!(endpoints.as_array().unwrap().len(), 1);
    fixture.check();
    fixture.ok("stop stays");
    fixture.ok("rm stays goes");
    fixture.remove("mcv");
}

#[test]
fn daemon_restarts_lose_no_packets() {
    let (_switch, host, _router) = lan();
    let mut fixture = with_mcv(&host, "");
    let one = fixture.attach("mcv", "--ip 192.168.1.20 --ip6 fd00:1::20");
    let _two = fixture.attach("mcv", "--ip 192.168.1.21 --ip6 fd00:1::21");
    let links = mask_link_state(&ip(&one, "-d address show eth0"));
    let mut pings: Vec<Child> = ["192.168.1.21", "192.168.1.1", "fd00:1::21"]
        .iter()
        .map(|to| {
            let mut command = one.command("ping", ["-q", "-i", "0.01", "-c", "200", to]);
            command.stdout(Stdio::piped());
            one.spawn(command).unwrap()
        })
        .collect();
    let mut rounds = 0;
    while rounds < 2 || pings[0].try_wait().unwrap().is_none() {
        fixture.daemon.restart().unwrap();
        fixture.daemon.kill9().unwrap();
        fixture.daemon.launch().unwrap();
        rounds += 1;
    }
    for child in pings {
        let output = child.wait_with_output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(text.contains("200 packets transmitted, 200 received, 0% packet loss"), "{text}");
    }
    let changes = |text: &str| text.lines().filter(|l| !l.contains("valid_lft")).map(str::to_owned).collect::<Vec<_>>();
    assert_eq!(changes(&mask_link_state(&ip(&one, "-d address show eth0"))), changes(&links));
    fixture.check();
}

#[test]
fn connect_accepts_pid_path_or_name() {
    let (_switch, host, router) = lan();
    let fixture = with_mcv(&host, "");
    let bare = Host::new("bare").unwrap();
    let mut process = bare.spawn(bare.command("sleep", ["1000"])).unwrap();
    let pid = process.id().to_string();
    fixture.ok(&format!("network connect --ip 192.168.1.30 --mac-address 02:00:00:00:00:30 mcv {pid}"));
    ping_both((&bare, "192.168.1.30"), (&router, "192.168.1.1"));
    assert_eq!(bare.mac("eth0").unwrap().to_string(), "02:00:00:00:00:30");
    // The path and the PID refer to the same namespace.
    fixture.assert_fails(&fixture.connect_line("mcv", "", &bare), &["[endpoint_exists]", "mcv"]);
    fixture.disconnect("mcv", &bare);
    assert_eq!(bare.links().unwrap(), ["lo"]);
    fixture.assert_fails(&format!("network disconnect mcv {pid}"), &["[endpoint_not_found]", "net:[", "mcv"]);
    fixture.ok(&fixture.connect_line("mcv", "--ifname lan7 --ip6 fd00:1::31", &bare));
    assert!(ip(&bare, "-o address show lan7").contains("fd00:1::31/64"));
    fixture.ok(&format!("network disconnect mcv {pid}"));

    fixture.ok("run -d --name web -- sleep 1000");
    fixture.ok("network connect --ip 192.168.1.40 mcv web");
    ping(&router, "192.168.1.40");
    fixture.ok("network disconnect mcv web");
    fixture.ok("rm -f web");

    // Deleting the namespace removes its endpoint.
    fixture.ok(&fixture.connect_line("mcv", "", &bare));
    process.kill().unwrap();
    process.wait().unwrap();
    drop(bare);
    until!(fixture.json("endpoint ls --format json") == Value::Array(Vec::new()));
    fixture.check();
    fixture.remove("mcv");
}

#[test]
fn deleted_endpoint_interface_is_recreated() {
    let (_switch, host, router) = lan();
    let fixture = with_mcv(&host, "");
    let sandbox = fixture.attach("mcv", "--ip 192.168.1.20");
    sandbox.delete("eth0").unwrap();
    until!(sandbox.has_link("eth0").unwrap() && fixture.cli("check").success());
    ping_both((&sandbox, "192.168.1.20"), (&router, "192.168.1.1"));
}

#[test]
fn ipv6_autoconf_and_mac_follow_network_options() {
    let (_switch, host, _router) = lan();
    let fixture = with_mcv(&host, "");
    fixture.create("-o parent=eth0 -o accept_ra=true --subnet fd00:2::/64 ra");
    fixture.create("-o parent=eth0 --subnet 10.4.0.0/24 v4");
    let line = "cd /proc/sys/net/ipv6/conf/eth0; cat disable_ipv6 accept_ra autoconf; ip -6 -o address show eth0";
    let settings = |network: &str| cli(&fixture, &["run", "--rm", "--net", network, "--", "sh", "-c", line]).stdout;
    let observed = settings("mcv");
    assert!(observed.starts_with("0\n0\n0\n"), "{observed}");
    assert!(observed.contains("inet6 fd00:1::2/64 scope global nodad"), "{observed}");
    assert!(!observed.contains("tentative fd00"), "{observed}");
    assert!(settings("ra").starts_with("0\n1\n1\n"));
    assert_eq!(settings("v4").lines().next(), Some("1"));
    // The MAC address is 02:42 followed by the IPv4 address. It is random with `mac=random` or without IPv4.
    let mac = |network: &str| {
        let output = cli(&fixture, &["run", "--rm", "--net", network, "--", "cat", "/sys/class/net/eth0/address"]);
        output.stdout.trim().to_owned()
    };
    assert_eq!(mac("v4"), "02:42:0a:04:00:03");
    assert!(!mac("ra").starts_with("02:42"));
    fixture.create("-o parent=eth0 -o mac=random --subnet 10.5.0.0/24 random");
    assert_ne!(mac("random"), mac("random"));
}

#[test]
fn existing_default_route_keeps_priority() {
    let (_switch, host, _router) = lan();
    let fixture = with_mcv(&host, "");
    let container = Host::new("container").unwrap();
    let elsewhere = Host::new("elsewhere").unwrap();
    container.wire("eth0", &elsewhere, "eth0").unwrap();
    container.set_up("eth0").unwrap();
    container.add_address("eth0", "10.1.1.2/24").unwrap();
    container.add_route("0.0.0.0/0", "10.1.1.1").unwrap();
    fixture.ok(&format!("network connect mcv {}", container.path().display()));
    let routes = ip(&container, "-4 route show default");
    let own: Vec<&str> = routes.lines().map(str::trim_end).collect();
    assert!(own[0].starts_with("default via 10.1.1.1 dev eth0"), "{routes}");
    assert!(own[1].starts_with("default via 192.168.1.1 dev eth1"), "{routes}");
    assert!(own[1].ends_with("metric 100"), "{routes}");
    ping(&container, "192.168.1.1");
    assert_eq!(fixture.json("check --format json"), serde_json::json!([]));
    fixture.ok(&format!("network disconnect mcv {}", container.path().display()));
    assert_eq!(ip(&container, "-4 route show default").lines().count(), 1);
}

#[test]
fn second_default_route_takes_over_after_disconnect() {
    let (_switch, host, router) = lan();
    let mut fixture = with_mcv(&host, "");
    fixture.create(
        "-o parent=eth0 -o mtu=1400 --subnet 192.168.2.0/24 --gateway 192.168.2.1 \
         --subnet fd00:2::/64 --gateway fd00:2::1 second",
    );
    router.add_address("eth0", "192.168.2.1/24").unwrap();
    router.add_address("lo", "10.20.30.40/32").unwrap();
    let sandbox = fixture.attach("mcv", "");
    fixture.ok(&fixture.connect_line("second", "", &sandbox));
    let default_routes = |kind: &str| {
        let shown = ip(&sandbox, &format!("{kind} route show default"));
        shown.lines().map(|line| line.split(" proto").next().unwrap().to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(default_routes("-4"), ["default via 192.168.1.1 dev eth0", "default via 192.168.2.1 dev eth1"]);
    assert_eq!(default_routes("-6"), ["default via fd00:1::1 dev eth0", "default via fd00:2::1 dev eth1"]);
    assert!(ip(&sandbox, "-4 route show default").contains("metric 100"));
    ping(&sandbox, "10.20.30.40");
    assert!(ip(&sandbox, "link show eth1").contains("mtu 1400"));
    fixture.check();
    // Recreating a deleted interface also restores its default route.
    fixture.daemon.stop().unwrap();
    ip(&sandbox, "link del eth1");
    fixture.daemon.launch().unwrap();
    assert_eq!(default_routes("-4").len(), 2);
    fixture.disconnect("mcv", &sandbox);
    assert_eq!(default_routes("-4"), ["default via 192.168.2.1 dev eth1"]);
    ping(&sandbox, "10.20.30.40");
    // The reattached network gets the lowest route metric again.
    fixture.ok(&fixture.connect_line("mcv", "", &sandbox));
    assert_eq!(default_routes("-4"), ["default via 192.168.1.1 dev eth0", "default via 192.168.2.1 dev eth1"]);
    fixture.check();
    let output =
        cli(&fixture, &["run", "--rm", "--net", "second", "--net", "mcv", "--", "ip", "route", "show", "default"]);
    assert!(output.success(), "{output}");
    assert!(output.stdout.starts_with("default via 192.168.2.1 dev eth0"), "{output}");
}

#[test]
fn reboot_keeps_networks_and_removes_endpoints() {
    let (_switch, host, router) = lan();
    let mut fixture = with_mcv(&host, "-o host_access=true");
    let one = fixture.attach("mcv", "--ip 192.168.1.20");
    fixture.ok("run -d --name web --net mcv -- sleep 1000");
    let addresses = fixture.inspect("mcv")["host_addresses"].clone();
    let boot_id = || host.run("cat", ["/proc/sys/kernel/random/boot_id"]).unwrap().stdout;
    let before = (boot_id(), host.mac("eth0").unwrap());
    fixture.daemon.cut_power().unwrap();
    drop(one);
    assert_eq!(host.links().unwrap(), ["lo"]);
    fixture.daemon.launch().unwrap();
    until!(fixture.json("endpoint ls --format json") == Value::Array(Vec::new()));
    assert!(boot_id() != before.0);
    assert!(host.mac("eth0").unwrap() == before.1);
    until!(status_of(&fixture, "web")["state"] == "exited");
    assert_eq!(fixture.inspect("mcv")["host_addresses"], addresses);
    until!(fixture.cli("check").success());
    // The addresses were released and the host-access interface was recreated.
    let sandbox = fixture.attach("mcv", "--ip 192.168.1.20");
    ping_both((&sandbox, "192.168.1.20"), (&router, "192.168.1.1"));
    ping(&host, "192.168.1.20");
    fixture.disconnect("mcv", &sandbox);
    fixture.ok("rm web");
    fixture.remove("mcv");
    assert_eq!(host.links().unwrap(), ["lo", "eth0"]);
}

/// systemd listens on the socket of a Docker that was stopped on purpose, and starts it for any connection.
#[test]
fn no_command_connects_to_a_stopped_docker() {
    let (_switch, host, _router) = lan();
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("docker.sock");
    let systemd = UnixListener::bind(&socket).unwrap();
    systemd.set_nonblocking(true).unwrap();
    let daemon = TestDaemon::start_with(&host, &["--docker-socket", socket.to_str().unwrap()]).unwrap();
    let fixture = TestHost { daemon, host: &host };
    fixture.create(MCV);
    fixture.ok("run -d --name app --net mcv -- sleep 1000");

    for command in ["status", "check", "explain app web:80", "expose --all"] {
        fixture.cli(command);
        assert_eq!(systemd.accept().unwrap_err().kind(), ErrorKind::WouldBlock, "{command}");
    }

    std::fs::write(socket.with_extension("pid"), "1").unwrap();
    fixture.cli("explain app web:80");
    systemd.accept().expect("a running Docker must be asked");
}
