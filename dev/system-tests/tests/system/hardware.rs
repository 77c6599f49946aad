//! Tests what happens to a server's hardware: its cable moves to another NIC, and its disk is copied or moved.

use std::io::{self, Read, Write};
use std::net::{IpAddr, Shutdown};
use std::os::unix::net::{UnixListener, UnixStream};
use std::thread;

use serde_json::json;
use testkit::{DnsServer, Host, Podman, Port, Switch, TestDaemon, until, wait_for};

use crate::fixtures::docker::DockerHost;
use crate::fixtures::setup::{Setup, dhcp_server};
use crate::fixtures::{advice, bin_dir, host, mdns, recipes};

const LAPTOP: &str = "192.168.1.20";

fn shell(host: &Host, script: &str) -> String {
    host.run("sh", ["-ec", script]).unwrap().stdout
}

fn reaches(host: &Host, address: &str) -> bool {
    host.output("ping", ["-c1", "-W1", address]).unwrap().success()
}

#[test]
fn printed_command_moves_every_container_to_another_nic() {
    let switch = Switch::plain().unwrap();
    let router = Host::joined("router", &switch, "192.168.1.1/24").unwrap();
    let laptop = Host::joined("laptop", &switch, &format!("{LAPTOP}/24")).unwrap();
    let _server = dhcp_server(&router, "192.168.1");
    let host = Host::new("host").unwrap();
    let [old_port, _] = ["eth0", "eth1"].map(|nic| host.plug(&switch, nic, &Port::Plain).unwrap());
    shell(&host, "ip address add 192.168.1.10/24 dev eth0; ip route add default via 192.168.1.1");

    let node = DockerHost::start(&host);
    let _dns = DnsServer::start(&node.daemon, &[]).unwrap();
    let podman = Podman::start(&node.daemon, &bin_dir().join("trunkline-netavark")).unwrap();
    let setup = Setup::new();
    setup.install_podman(&podman, "");
    setup.report(&node.daemon, "");

    node.start_container("--net lan --stop-timeout 0", "leased");
    podman.ok("run -d --name fixed --network lan --ip 192.168.1.53 busybox sleep 1000").unwrap();
    let serve = recipes::serve(80, "wiki");
    let wiki = "run -d --name wiki -p 8080:80 busybox sh -c".split(' ').chain([serve.as_str()]);
    assert!(node.dockerd.docker(wiki).unwrap().success());
    node.ok("expose wiki");

    let resolve = |name: &str| wait_for(name, || mdns::ask(&laptop, LAPTOP, name).pop());
    let addresses: [IpAddr; 3] = ["leased", "fixed", "wiki"].map(resolve);
    let links = node.inside("leased", "cat /sys/class/net/eth0/address");

    // A switch that restarts is no reason to move.
    switch.set_port_state(&old_port, false).unwrap();
    until!(node.daemon.cli(["check"]).unwrap().stdout.contains("eth0"));
    assert!(!node.daemon.cli(["check"]).unwrap().stdout.contains("--parent"));

    shell(&host, "ip -4 address flush dev eth0; ip address add 192.168.1.10/24 dev eth1");
    shell(&host, "ip route replace default via 192.168.1.1 dev eth1");
    let check = node.daemon.cli(["check"]).unwrap().stdout;
    let explanation = node.daemon.cli(["explain", "leased", "192.168.1.1"]).unwrap().stdout;
    for text in [check, explanation, setup.run(&node.daemon, "").stderr] {
        assert!(host::unwrapped(&text).contains("trunkline setup --parent eth1"), "{text}");
    }
    assert_eq!(node.inspect("lan")["parent"], "eth0");

    assert_eq!(setup.report(&node.daemon, "--parent eth1")["moved_from"], json!("eth0"));
    assert_eq!(["leased", "fixed", "wiki"].map(resolve), addresses);
    assert_eq!(node.inside("leased", "cat /sys/class/net/eth0/address"), links);
    for client in [&laptop, &host] {
        until!(addresses.iter().all(|address| reaches(client, &address.to_string())));
        assert_eq!(shell(client, &format!("busybox wget -qO- http://{}", addresses[2])).trim(), "wiki");
    }
    until!(mdns::ask(&host, "192.168.1.10", "wiki") == [addresses[2]]);

    // Both runtimes still have the definition from before the move.
    node.docker("restart leased");
    podman.ok("restart -t 0 fixed").unwrap();
    until!(addresses.iter().all(|address| reaches(&laptop, &address.to_string())));
    assert_eq!(node.inspect("lan")["parent"], "eth1");
    until!(node.daemon.cli(["check"]).unwrap().success());
}

#[test]
fn move_needs_no_usable_runtime() {
    let switch = Switch::plain().unwrap();
    let router = Host::joined("router", &switch, "192.168.1.1/24").unwrap();
    let _server = dhcp_server(&router, "192.168.1");
    let host = Host::joined("host", &switch, "192.168.1.10/24").unwrap();
    host.plug(&switch, "eth1", &Port::Plain).unwrap();
    let daemon = TestDaemon::start(&host).unwrap();
    daemon.ok("network create -d macvlan -o parent=eth0 -o dhcp=true lan".split(' ')).unwrap();

    let setup = Setup::new();
    setup.install("podman", "echo podman version 4.3.1");
    setup.assert_fails(&daemon, "--parent eth0", "does not support network plugins");
    let report = setup.report(&daemon, "--parent eth1");
    assert_eq!(report["moved_from"], "eth0");
    assert!(report["warnings"].to_string().contains("does not support network plugins"), "{report}");
}

/// Passes the requests of `client` to `daemon`, and hangs up once it has passed on one that moves a network.
fn relay_until_move(mut client: UnixStream, mut daemon: UnixStream) -> io::Result<()> {
    let mut responses = daemon.try_clone()?;
    let mut to_client = client.try_clone()?;
    thread::spawn(move || io::copy(&mut responses, &mut to_client));

    let mut buffer = [0; 4096];
    while let length @ 1.. = client.read(&mut buffer)? {
        if String::from_utf8_lossy(&buffer[..length]).contains("/move?dry_run=false") {
            client.shutdown(Shutdown::Both)?;
        }
        daemon.write_all(&buffer[..length])?;
    }
    Ok(())
}

#[test]
fn setup_does_not_claim_that_nothing_changed_after_it_has_lost_the_daemon() {
    let switch = Switch::plain().unwrap();
    let router = Host::joined("router", &switch, "192.168.1.1/24").unwrap();
    let _server = dhcp_server(&router, "192.168.1");
    let host = Host::joined("host", &switch, "192.168.1.10/24").unwrap();
    host.plug(&switch, "eth1", &Port::Plain).unwrap();
    let daemon = TestDaemon::start(&host).unwrap();
    daemon.ok("network create -d macvlan -o parent=eth0 -o dhcp=true lan".split(' ')).unwrap();

    let relay = daemon.run_dir().join("relay.sock");
    let listener = UnixListener::bind(&relay).unwrap();
    let socket = daemon.socket();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let connection = UnixStream::connect(&socket).unwrap();
            thread::spawn(move || relay_until_move(client, connection));
        }
    });

    let setup = Setup::new();
    let output = setup.command(&daemon, "--parent eth1").env("TRUNKLINE_SOCKET", &relay).output().unwrap();
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(text.contains("lost the connection"), "{text}");
    assert!(!text.contains("Nothing was changed"), "{text}");
    advice::run(&daemon, &text, "trunkline network ls");
}

#[test]
fn copy_of_a_server_leaves_the_original_alone_until_that_is_gone() {
    let switch = Switch::plain().unwrap();
    let router = Host::joined("router", &switch, "192.168.1.1/24").unwrap();
    let server = dhcp_server(&router, "192.168.1");
    let [first, second] = [10, 11].map(|n| Host::joined("nas", &switch, &format!("192.168.1.{n}/24")).unwrap());
    let start_web = |daemon: &TestDaemon<'_>| daemon.cli("run -d --name web --net lan sleep 1000".split(' ')).unwrap();

    let mut original = TestDaemon::start(&first).unwrap();
    original.ok("network create -d macvlan -o parent=eth0 -o dhcp=true lan".split(' ')).unwrap();
    let disk = tempfile::tempdir().unwrap();
    original.stop().unwrap();
    shell(&first, &format!("cp -a {}/. {}", original.state_dir().display(), disk.path().display()));
    original.launch().unwrap();
    assert!(start_web(&original).success());
    until!(reaches(&router, "192.168.1.100"));

    let mut copy = TestDaemon::start_on(&second, disk.path()).unwrap();
    let refused = start_web(&copy);
    assert!(refused.stderr.contains("probably a copy"), "{refused}");
    until!(copy.cli(["check"]).unwrap().stdout.contains("host_copied"));
    let report = host::unwrapped(&copy.cli(["check"]).unwrap().stdout);
    let (harmless, _) = report.split_once("delete ").unwrap();
    assert!(harmless.contains("`trunkline network update -o probe=false lan`"), "{report}");
    copy.ok(["gc"]).unwrap();
    assert!(server.leases().contains(" 192.168.1.100 "), "{}", server.leases());
    until!(reaches(&router, "192.168.1.100"));

    // The original may only be rebooting, so the copy waits until the user says that it is gone.
    first.set_down("eth0").unwrap();
    copy.restart().unwrap();
    assert!(start_web(&copy).stderr.contains("probably a copy"));
    advice::run(&copy, &copy.cli(["check"]).unwrap().stdout, "trunkline gc");
    assert!(start_web(&copy).success());
    until!(reaches(&router, "192.168.1.100"));
    until!(copy.cli(["check"]).unwrap().success());
}
