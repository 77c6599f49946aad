//! Tests of `trunkline run` and the related sandbox commands.

use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;

use serde_json::Value;
use testkit::{Host, Output, Port, Switch, until};

use crate::fixtures::host::TestHost;
use crate::fixtures::{advice, terminal};

/// Returns a switch and a host connected to it through `eth0`.
fn host() -> (Switch, Host) {
    let switch = Switch::plain().unwrap();
    let host = Host::new("host").unwrap();
    host.plug(&switch, "eth0", &Port::Plain).unwrap();
    (switch, host)
}

/// Starts a daemon and creates the network `mcv`.
fn with_network(host: &Host) -> TestHost<'_> {
    let fixture = TestHost::start(host);
    fixture.create("-d macvlan --subnet 192.168.1.0/24 --gateway 192.168.1.1 -o parent=eth0 mcv");
    fixture
}

fn run(fixture: &TestHost, args: &[&str]) -> Output {
    fixture.daemon.cli(["run"].iter().chain(args)).unwrap()
}

fn code(fixture: &TestHost, args: &[&str]) -> Option<i32> {
    run(fixture, args).code()
}

/// Returns all sandboxes, including those that have exited.
fn sandboxes(fixture: &TestHost) -> Vec<Value> {
    fixture.json("ps -a --format json").as_array().unwrap().clone()
}

fn status(fixture: &TestHost, name: &str) -> Value {
    sandboxes(fixture).iter().find(|s| s["name"] == name).map(|s| s["status"].clone()).unwrap_or_default()
}

fn kill(pid: &Value, signal: &str) {
    assert!(testkit::command("kill").args([signal, &pid.to_string()]).status().unwrap().success());
}

#[test]
fn run_returns_command_exit_code() {
    let (_switch, host) = host();
    let fixture = with_network(&host);
    assert_eq!(code(&fixture, &["--net", "mcv", "true"]), Some(0));
    assert_eq!(code(&fixture, &["--net", "mcv", "--", "sh", "-c", "exit 7"]), Some(7));
    assert_eq!(code(&fixture, &["--net", "mcv", "sh", "-c", "kill -TERM $$"]), Some(128 + 15));
    assert_eq!(code(&fixture, &["--net", "mcv", "no-such-command"]), Some(127));
    assert_eq!(code(&fixture, &["--net", "mcv", "/etc/passwd"]), Some(126));
    assert_eq!(code(&fixture, &["--net", "mcv"]), Some(2));
    let codes: Vec<Value> = sandboxes(&fixture).iter().map(|s| s["status"]["code"].clone()).collect();
    assert_eq!(codes.len(), 3, "commands that fail to start must leave no sandbox: {codes:?}");
    assert!([0, 7, 143].iter().all(|code| codes.contains(&(*code).into())), "{codes:?}");
    assert_eq!(fixture.ok("endpoint ls -q"), "");
    fixture.check();
}

#[test]
fn command_runs_in_own_network_namespace() {
    let (_switch, host) = host();
    let fixture = with_network(&host);
    let script = "ip -brief address show eth0; ip -brief link show lo; ip route show default; ls /sys/class/net";
    let output = run(&fixture, &["--rm", "--net", "mcv", "--ip", "192.168.1.20", "sh", "-c", script]);
    assert!(output.success(), "{output}");
    for part in ["192.168.1.20/24", "LOOPBACK,UP", "default via 192.168.1.1 dev eth0"] {
        assert!(output.stdout.contains(part), "{part} in:\n{output}");
    }
    assert!(testkit::own_links(output.stdout.lines()).ends_with(&["eth0", "lo"]), "{output}");
    assert!(sandboxes(&fixture).is_empty(), "--rm");
}

#[test]
fn run_attaches_networks_in_order() {
    let (_switch, host) = host();
    let fixture = with_network(&host);
    fixture.create("-d macvlan --subnet 10.7.0.0/24 -o parent=eth0 other");
    let args = ["--rm", "--net", "mcv", "--net", "other", "--ip", "192.168.1.9", "ip", "-brief", "-4", "address"];
    let output = run(&fixture, &args);
    let lines: Vec<&str> = output.stdout.lines().collect();
    assert!(lines[1].starts_with("eth0"), "{output}");
    assert!(lines[1].contains("192.168.1.9/24"), "{output}");
    assert!(lines[2].starts_with("eth1"), "{output}");
    assert!(lines[2].contains("10.7.0."), "{output}");
}

#[test]
fn run_sets_environment_directory_and_dns() {
    let (_switch, host) = host();
    let fixture = with_network(&host);
    let args = ["--rm", "--net", "mcv", "--dns", "192.0.2.53", "-e", "A=b=c", "-w", "/usr", "sh", "-c"];
    let script = "echo $A; pwd; grep nameserver /etc/resolv.conf; ls /proc/self/fd | tr '\\n' ' '";
    let output = run(&fixture, &[&args[..], &[script]].concat());
    // Descriptor 3 is the directory that `ls` is reading.
    assert_eq!(output.stdout.trim_end(), "b=c\n/usr\nnameserver 192.0.2.53\n0 1 2 3", "{output}");
    assert!(!host.run("cat", ["/etc/resolv.conf"]).unwrap().stdout.contains("192.0.2.53"));
    let left: Vec<_> = std::fs::read_dir(fixture.daemon.run_dir().join("resolv")).unwrap().collect();
    assert!(left.is_empty(), "{left:?}");
}

/// A stub resolver on the host's loopback address is unreachable from another network namespace.
#[test]
fn resolv_conf_bypasses_host_stub_resolver() {
    let (_switch, host) = host();
    let fixture = with_network(&host);
    let servers = |real: &str| {
        let line = format!(
            "set -e; mkdir -p /run/systemd/resolve
             echo nameserver 127.0.0.53 > /etc/resolv.conf
             echo nameserver {real} > /run/systemd/resolve/resolv.conf
             trunkline run --rm --net mcv cat /etc/resolv.conf"
        );
        fixture.daemon.shell(&line).unwrap().stdout
    };
    assert_eq!(servers("192.0.2.53"), "nameserver 192.0.2.53\n");
    assert_eq!(servers("127.0.0.1"), "nameserver 127.0.0.53\n");
}

/// systemd-resolved replaces the target of /etc/resolv.conf whenever the host's DNS servers change.
#[test]
fn resolv_conf_survives_replacement_on_host() {
    let (_switch, host) = host();
    let fixture = with_network(&host);
    fixture.create("--subnet 10.7.0.0/24 -o parent=eth0 -o dns=true named");
    let line = "set -e; mkdir -p /run/systemd/resolve
        printf \"nameserver 127.0.0.53\\nsearch corp.example\\n\" > /run/stub
        ln -sf /run/stub /etc/resolv.conf
        printf \"nameserver 192.0.2.53\\nsearch corp.example\\n\" > /run/systemd/resolve/resolv.conf
        trunkline run --rm --net named sh -ec \"cat /etc/resolv.conf
            echo nameserver 127.0.0.54 > /run/new; mv /run/new /run/stub; cat /etc/resolv.conf\"";
    let expected = "nameserver 169.254.53.53\nsearch dns.trunkline corp.example\n";
    assert_eq!(fixture.daemon.shell(line).unwrap().stdout, expected.repeat(2));
}

#[test]
fn first_network_provides_preferred_default_route() {
    let (_switch, host) = host();
    let fixture = with_network(&host);
    for (name, subnet) in [("ov", "10.9.0.0/24"), ("other", "10.8.0.0/24")] {
        fixture.ok(&format!("network create -d overlay --subnet {subnet} {name}"));
    }
    for nets in [["mcv", "ov"], ["ov", "mcv"], ["ov", "other"]] {
        let line = format!("run --rm --net {} --net {} ip -4 route show default", nets[0], nets[1]);
        let routes = fixture.ok(&line);
        let first: Vec<&str> = routes.lines().filter(|route| !route.contains("metric")).collect();
        assert!(routes.lines().count() == 2, "{line}: {routes}");
        assert!(first.len() == 1, "{line}: {routes}");
        assert_eq!(first[0].contains("via 172."), nets[0] == "ov", "{line}: {routes}");
    }
    // Attaching also works if the namespace already has a default route.
    let sandbox = testkit::Host::new("sandbox").unwrap();
    sandbox.run("ip", ["route", "add", "default", "dev", "lo"]).unwrap();
    fixture.ok(&fixture.connect_line("ov", "", &sandbox));
    fixture.check();
}

#[test]
fn command_does_not_inherit_extra_descriptors() {
    let (_switch, host) = host();
    let fixture = with_network(&host);
    let output = fixture.daemon.shell("exec 9</dev/null; trunkline run --net mcv ls /proc/self/fd").unwrap();
    assert_eq!(output.stdout, "0\n1\n2\n3\n", "{output}");
}

#[test]
fn failed_run_leaves_no_state() {
    let (_switch, host) = host();
    let fixture = with_network(&host);
    fixture.assert_fails("run --net nope true", &["[network_not_found]", "nope"]);
    fixture.assert_fails("run -d --net mcv --ip 10.0.0.1 sleep 1000", &["10.0.0.1"]);
    fixture.assert_fails("run --net mcv --net nope sleep 1000", &["[network_not_found]", "nope"]);
    fixture.assert_fails("run --ip 192.168.1.9 true", &["--network"]);
    assert!(sandboxes(&fixture).is_empty());
    assert_eq!(fixture.ok("endpoint ls -q"), "");
    let logs = std::fs::read_dir(fixture.daemon.run_dir().join("log")).map_or(0, Iterator::count);
    assert_eq!(logs, 0);
    fixture.check();
}

#[test]
fn detached_sandbox_supports_logs_exec_stop_and_rm() {
    let (_switch, host) = host();
    let fixture = with_network(&host);
    let args = ["-d", "--net", "mcv", "--name", "web", "sh", "-c", "echo out; echo err >&2; exec sleep 1000"];
    let output = run(&fixture, &args);
    assert!(output.success(), "{output}");
    let id = output.stdout.trim_end();
    assert_eq!(id.len(), 64);
    until!(fixture.ok("logs web") == "out\nerr");
    assert_eq!(fixture.ok("ps -q"), &id[..12]);
    assert_eq!(fixture.ok("exec web cat /sys/class/net/eth0/carrier"), "1");
    assert_eq!(fixture.cli("exec -it web false").code(), Some(1));
    assert_eq!(fixture.cli("exec web no-such-command").code(), Some(127));
    let exists = fixture.assert_fails("run -d --net mcv --name web sleep 1", &["[sandbox_exists]", "web"]);
    let running = fixture.assert_fails("rm web", &["[sandbox_running]", "web"]);
    assert_eq!(advice::run(&fixture.daemon, &running, "stop"), "web\n");
    assert_eq!(status(&fixture, "web")["code"], 143);
    fixture.assert_fails("exec web true", &["web", "not running"]);
    assert_eq!(fixture.ok("rm web"), "web");
    for error in [exists, running] {
        fixture.ok("run -d --net mcv --name web sleep 1000");
        advice::run(&fixture.daemon, &error, "rm -f");
    }
    assert!(sandboxes(&fixture).is_empty());
    assert_eq!(std::fs::read_dir(fixture.daemon.run_dir().join("log")).unwrap().count(), 0);
    fixture.check();
}

/// A background child keeps the namespace alive after the command exits, but must lose the interface.
#[test]
fn exit_detaches_network_from_surviving_children() {
    let (_switch, host) = host();
    let fixture = with_network(&host);
    let args = ["-d", "--net", "mcv", "--ip", "192.168.1.20", "--name", "web", "sh", "-c"];
    let output = run(&fixture, &[&args[..], &["sleep 1000 >/dev/null 2>&1 & echo $!"]].concat());
    assert!(output.success(), "{output}");
    until!(status(&fixture, "web")["state"] == "exited");
    let pid = fixture.ok("logs web");
    let links = testkit::command("nsenter").args(["-t", &pid, "-n", "ls", "/sys/class/net"]).output().unwrap();
    assert!(links.status.success(), "the background child must still be running");
    let output = testkit::command("nsenter").args(["-t", &pid, "-n", "ip", "-o", "link"]).output().unwrap();
    let links = String::from_utf8(output.stdout).unwrap();
    assert!(links.contains("lo:"), "{links}");
    assert!(!links.contains("eth0"), "{links}");
    assert_eq!(fixture.ok("endpoint ls -q"), "");
    // The address can be reused.
    assert_eq!(code(&fixture, &["--net", "mcv", "--ip", "192.168.1.20", "true"]), Some(0));
    kill(&Value::from(pid.parse::<u32>().unwrap()), "-KILL");
    fixture.check();
}

#[test]
fn detached_shell_keeps_its_terminal() {
    let (_switch, host) = host();
    let fixture = with_network(&host);
    let script = "tty; test -t 0 && test -t 1 && test -t 2 && echo terminal; exec sh -i";
    assert!(run(&fixture, &["-itd", "--net", "mcv", "--name", "shell", "sh", "-c", script]).success());
    until!(fixture.ok("logs shell").contains("terminal"));
    assert!(fixture.ok("logs shell").contains("/dev/pts/"));
    assert_eq!(status(&fixture, "shell")["state"], "running");
    assert_eq!(fixture.ok("rm -f shell"), "shell");
    assert_eq!(fixture.ok("endpoint ls -q"), "");
}

#[test]
fn stop_kills_command_that_ignores_sigterm() {
    let (_switch, host) = host();
    let fixture = with_network(&host);
    let script = "trap '' TERM; echo ready; while :; do sleep 1; done";
    for name in ["one", "two"] {
        assert!(run(&fixture, &["-d", "--net", "mcv", "--name", name, "sh", "-c", script]).success());
        until!(fixture.ok(&format!("logs {name}")) == "ready");
    }
    assert_eq!(fixture.ok("stop -t 1 one two"), "one\ntwo");
    assert_eq!(status(&fixture, "one")["code"], 137);
    assert_eq!(status(&fixture, "two")["code"], 137);
}

#[test]
fn run_forwards_signals() {
    let (_switch, host) = host();
    let fixture = with_network(&host);
    let script = "trap 'exit 9' TERM; echo up; while :; do sleep 0.1; done";
    let mut command = fixture.daemon.cli_command(["run", "--rm", "--net", "mcv", "sh", "-c", script]);
    command.stdout(Stdio::piped());
    let mut child = host.spawn(command).unwrap();
    let mut line = String::new();
    BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
    assert_eq!(line, "up\n");
    kill(&child.id().into(), "-TERM");
    assert_eq!(child.wait().unwrap().code(), Some(9));
    assert!(sandboxes(&fixture).is_empty());
}

#[test]
fn ctrl_c_interrupts_command() {
    let (_switch, host) = host();
    let fixture = with_network(&host);
    let program = testkit::program().unwrap();
    let args = ["run", "-it", "--net", "mcv", "--name", "web", "cat"];
    // Reset SIGINT, which is inherited as ignored when the test runs as a background job.
    let before = ["--ctty", "--wait", "env", "--default-signal=INT", program.to_str().unwrap()];
    let mut command = host.command("setsid", before.iter().chain(&args));
    command.env("TRUNKLINE_SOCKET", fixture.daemon.socket());
    let mut keyboard = terminal::attach(&mut command);
    let mut child = host.spawn(command).unwrap();
    // Wait for the terminal's echo and then for the output of `cat`, which shows that it is running.
    keyboard.write_all(b"up\n").unwrap();
    let mut lines = BufReader::new(keyboard.try_clone().unwrap()).lines();
    assert_eq!((lines.next().unwrap().unwrap(), lines.next().unwrap().unwrap()), ("up".into(), "up".into()));
    keyboard.write_all(b"\x03").unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(128 + 2));
    assert_eq!(status(&fixture, "web")["code"], 130);
    assert_eq!(fixture.ok("endpoint ls -q"), "");
}

#[test]
fn exit_during_daemon_outage_is_recorded() {
    let (_switch, host) = host();
    let mut fixture = with_network(&host);
    for name in ["stays", "ends"] {
        let script = "trap 'exit 3' TERM; echo up; while :; do sleep 0.1; done";
        assert!(run(&fixture, &["-d", "--net", "mcv", "--name", name, "sh", "-c", script]).success());
        until!(fixture.ok(&format!("logs {name}")) == "up");
    }
    let ends = sandboxes(&fixture).iter().find(|s| s["name"] == "ends").unwrap().clone();
    fixture.daemon.kill9().unwrap();
    kill(&ends["pid"], "-TERM");
    let report = fixture.daemon.run_dir().join("exit").join(ends["id"].as_str().unwrap());
    until!(report.exists());
    assert_eq!(std::fs::read_to_string(&report).unwrap(), "3\n");
    fixture.daemon.launch().unwrap();
    until!(status(&fixture, "ends")["code"] == 3);
    assert_eq!(status(&fixture, "stays")["state"], "running");
    assert_eq!(fixture.ok("exec stays cat /sys/class/net/eth0/carrier"), "1");
    until!(!report.exists());
    fixture.check();
}

#[test]
fn run_emits_lifecycle_events() {
    let (_switch, host) = host();
    let fixture = with_network(&host);
    assert_eq!(code(&fixture, &["--rm", "--net", "mcv", "--name", "web", "true"]), Some(0));
    let events = fixture.ok("events --since 1h --until now --format json");
    let events: Vec<Value> = events.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let observed = |object: &str, action: &str| events.iter().any(|e| e["object"] == object && e["action"] == action);
    assert!(observed("network", "create"));
    assert!(observed("endpoint", "connect"));
    assert!(observed("sandbox", "start"));
    assert!(observed("sandbox", "exit"));
    assert!(observed("endpoint", "disconnect"));
    let lines = fixture.ok("events --since 1h --until now --filter object=network");
    assert!(lines.lines().count() == 1, "{lines}");
    assert!(lines.contains(" network create "), "{lines}");
}
