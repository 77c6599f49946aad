//! Tests `trunkline setup` with Docker, with Podman, and on LANs on which it must fail.

use std::process::Stdio;

use serde_json::{Value, json};
use testkit::{DnsServer, Podman, TestDaemon, until};

use crate::fixtures::cluster::{Cluster, Underlay};
use crate::fixtures::docker::DockerHost;
use crate::fixtures::dual_stack::DualStackLan;
use crate::fixtures::setup::{Setup, dhcp_server, filter, home, state};
use crate::fixtures::{advice, bin_dir, views};

fn address(node: &DockerHost<'_>, container: &str) -> String {
    node.docker(&format!("inspect -f {{{{.NetworkSettings.Networks.lan.IPAddress}}}} {container}"))
}

fn docker_networks(node: &DockerHost<'_>) -> String {
    node.docker("network ls -q")
}

#[test]
fn docker_network_works_and_survives_repeats_and_a_prune() {
    let lan = DualStackLan::new();
    let node = DockerHost::start(&lan.host);
    let _dns = DnsServer::start(&node.daemon, &[]).unwrap();
    let setup = Setup::new();

    let before = (state(&node.daemon), docker_networks(&node));
    let plan = setup.report(&node.daemon, "--dry-run");
    assert_eq!([&plan["parent"], &plan["subnet"], &plan["driver"]], ["eth0", "192.168.1.0/24", "macvlan"]);
    assert_eq!((state(&node.daemon), docker_networks(&node)), before);

    let output = setup.run(&node.daemon, "");
    assert!(output.success(), "{output}");
    assert_eq!(output.stderr, "");
    assert!(output.stdout.contains(" and fd00:1:"), "{output}");
    assert!(output.stdout.ends_with("open http://jellyfin.local\n"), "{output}");
    assert_eq!(node.inspect("lan")["settings"]["mdns"], true);
    let lock = node.daemon.run_dir().join("setup.lock");
    assert_eq!(lan.host.run("stat", ["-c%a", lock.to_str().unwrap()]).unwrap().stdout, "600\n");

    let created = (state(&node.daemon), docker_networks(&node));
    let [second, third] = [(); 2].map(|()| setup.report(&node.daemon, ""));
    assert_eq!(second["runtimes"], json!([{"runtime": "docker", "created": false, "reconnected": []}]));
    assert_eq!(second["test"]["addresses"][0], third["test"]["addresses"][0]);
    assert_eq!((state(&node.daemon), docker_networks(&node)), created);
    until!(!lan.dhcp.leases().contains("192.168.1."));

    node.start_container("--net lan --network-alias www --stop-timeout 0", "web");
    node.start_container("--net lan --ip 192.168.1.53 --stop-timeout 0", "dns");
    let leased = address(&node, "web");
    node.ping("web", "192.168.1.10");

    node.docker("network create project");
    node.docker("network connect project web");
    node.start_container(&format!("--net {} --stop-timeout 0", node.docker("network inspect -f {{.Id}} lan")), "by-id");
    node.docker("stop web dns by-id");
    // Nothing is left on the NIC that would keep it out of a bridge.
    lan.host.run("ip", "link add br0 type bridge".split(' ')).unwrap();
    until!(lan.host.output("ip", "link set eth0 master br0".split(' ')).unwrap().success());
    lan.host.run("ip", "link del br0".split(' ')).unwrap();
    assert!(node.docker("network prune --force").contains("lan"));
    node.assert_fails("start web", &["not found"]);
    assert!(views::of_status(&node.daemon).contains("docker_network_missing"));
    crate::background_checks::await_findings(&node.daemon, &["docker_network_missing"]);
    let restored = setup.report(&node.daemon, "");
    assert_eq!(restored["runtimes"], json!([{"runtime": "docker", "created": true, "reconnected": ["dns", "web"]}]));
    assert!(restored["warnings"].to_string().contains("container by-id: "), "{restored}");
    // Compose creates the project's own networks again.
    node.docker("network create project");
    node.docker("start dns web");
    assert_eq!([address(&node, "web"), address(&node, "dns")], [leased.as_str(), "192.168.1.53"]);
    node.ping("dns", "www");
    node.check();
}

#[test]
fn docker_and_podman_follow_a_new_router() {
    let (host, router) = home();
    let server = dhcp_server(&router, "192.168.1");
    let node = DockerHost::start(&host);
    let podman = Podman::start(&node.daemon, &bin_dir().join("trunkline-netavark")).unwrap();
    let setup = Setup::new();
    setup.install_podman(&podman, "");
    setup.report(&node.daemon, "");

    drop(server);
    for (machine, address) in [(&router, "10.7.0.1/24"), (&host, "10.7.0.10/24")] {
        machine.run("ip", ["-4", "address", "flush", "dev", "eth0"]).unwrap();
        machine.add_address("eth0", address).unwrap();
    }
    host.add_route("0.0.0.0/0", "10.7.0.1").unwrap();
    let _server = dhcp_server(&router, "10.7.0");

    node.start_container("--net lan", "web");
    assert_eq!(address(&node, "web"), "10.7.0.100");
    assert!(node.inside("web", "ip route").contains("default via 10.7.0.1 "));
    node.ping("web", "10.7.0.10");
    podman.ok("run --rm --network lan --ip 10.7.0.53 busybox ping -c 1 -w 30 10.7.0.1").unwrap();

    // Docker before 29 needs a new network for static addresses.
    node.docker("kill web");
    let output = setup.run(&node.daemon, "");
    assert!(output.success(), "{output}");
    if !node.try_docker("run --rm --net lan --ip 10.7.0.54 busybox true").success() {
        node.docker(&advice::arguments(&output.stdout, "docker network rm"));
        setup.report(&node.daemon, "");
    }
    node.start_container("--net lan --ip 10.7.0.54", "dns");
    node.docker("start web");
    node.ping("dns", "10.7.0.100");
}

#[test]
fn existing_docker_networks_are_never_changed() {
    let (host, router) = home();
    let _server = dhcp_server(&router, "192.168.1");
    let node = DockerHost::start(&host);
    let setup = Setup::new();

    node.docker("network create -d macvlan --subnet 192.168.1.0/24 -o parent=eth0 lan");
    let networks = docker_networks(&node);
    let refusal = setup.assert_fails(&node.daemon, "", "[network_exists]");
    assert_eq!(docker_networks(&node), networks);
    setup.report(&node.daemon, "--name home");
    node.start_container("--net home", "first");
    node.ping("first", "192.168.1.1");

    advice::run(&node.daemon, &refusal, "network migrate");
    assert_eq!(node.docker("network inspect -f {{.Driver}} lan"), "trunkline-macvlan");

    node.docker("network rm lan");
    node.docker("network create -d trunkline-macvlan --ipam-driver trunkline -o parent=auto -o dhcp=true lan");
    until!(node.daemon.cli(["network", "inspect", "lan"]).unwrap().success());
    let settings = node.inspect("lan")["settings"].clone();
    let output = setup.run(&node.daemon, "");
    assert!(output.success(), "{output}");
    assert!(!output.stdout.contains("jellyfin.local"), "{output}");
    assert_eq!(node.inspect("lan")["settings"], settings);
    setup.assert_fails(&node.daemon, "--driver ipvlan", "uses the macvlan driver");

    for option in ["mdns", "host_access", "accept_ra"] {
        advice::run(&node.daemon, &format!("{}{}", output.stdout, output.stderr), option);
        assert_eq!(node.inspect("lan")["settings"][option], true);
    }
}

#[test]
fn one_unusable_runtime_does_not_stop_the_other() {
    let (host, router) = home();
    let _server = dhcp_server(&router, "192.168.1");
    let node = DockerHost::start(&host);
    let _dns = DnsServer::start(&node.daemon, &[]).unwrap();
    let podman = Podman::start(&node.daemon, &bin_dir().join("trunkline-netavark")).unwrap();
    let setup = Setup::new();
    let break_podman = |step: &str| {
        setup.install_podman(&podman, &format!(r#"case "$*" in "{step}"*) echo "disk full" >&2; exit 125; esac"#));
    };
    let assert_only = |runtime: &str, warning: &str| {
        let report = setup.report(&node.daemon, "");
        assert_eq!(report["runtimes"].as_array().unwrap().len(), 1, "{report}");
        assert_eq!(report["runtimes"][0]["runtime"], runtime, "{report}");
        assert_eq!(report["test"]["service"]["runtime"], runtime, "{report}");
        assert!(report["warnings"].to_string().contains(warning), "{report}");
    };

    for step in ["network create", "network ls", "info", "run"] {
        break_podman(step);
        assert_only("docker", "disk full");
        assert_eq!(podman.ok("network ls -q").unwrap(), "podman", "{step}");
    }

    // Docker can now create networks, but no containers.
    node.docker("network rm lan");
    let networks = docker_networks(&node);
    host.run("sh", ["-c", "mount --bind /bin/false $(command -v runc)"]).unwrap();
    let error = setup.assert_fails(&node.daemon, "", "disk full");
    assert!(error.contains("Docker"), "{error}");
    setup.install_podman(&podman, "");
    assert_only("podman", "Docker");
    assert_eq!(docker_networks(&node), networks);
}

#[test]
fn podman_shares_the_network_and_a_signal_undoes_both() {
    let (host, router) = home();
    let _server = dhcp_server(&router, "192.168.1");
    let node = DockerHost::start(&host);
    let podman = Podman::start(&node.daemon, &bin_dir().join("trunkline-netavark")).unwrap();
    let setup = Setup::new();

    let networks = docker_networks(&node);
    // The signal arrives during the last step.
    setup.install_podman(&podman, r#"[ "$2" != create ] || kill -INT $PPID"#);
    let before = state(&node.daemon);
    let interrupted = setup.run(&node.daemon, "");
    assert_eq!(interrupted.code(), Some(130), "{interrupted}");
    assert_eq!((state(&node.daemon), docker_networks(&node)), (before, networks));
    assert_eq!(podman.ok("network ls -q").unwrap(), "podman");

    setup.install_podman(&podman, "");
    assert_eq!(setup.report(&node.daemon, "")["runtimes"][1]["created"], true);
    assert_eq!(setup.report(&node.daemon, "")["runtimes"][1]["created"], false);
    podman.ok("run -d --name web --network lan --ip 192.168.1.53 busybox sleep 1000").unwrap();
    node.start_container("--net lan", "client");
    node.ping("client", "192.168.1.53");
    assert_eq!(node.inspect("lan")["endpoints"].as_array().unwrap().len(), 2);

    // Podman's network and its stopped containers outlive Trunkline's network.
    podman.ok("stop -t 0 web").unwrap();
    node.docker("rm -f client");
    node.docker("network rm lan");
    until!(node.daemon.cli(["network", "rm", "--force", "lan"]).unwrap().success());
    assert_eq!(setup.report(&node.daemon, "")["runtimes"][1]["created"], false);
    podman.ok("start web").unwrap();
    podman.ok("exec web ping -c 1 -w 30 192.168.1.1").unwrap();
}

#[test]
fn hosts_of_a_cluster_share_one_network_even_if_they_run_it_together() {
    let underlay = Underlay::new(2);
    let _server = dhcp_server(&underlay.store, "192.168.56");
    let etcd = underlay.etcd(1);
    let cluster = Cluster::start(&underlay, &etcd);
    let setup = Setup::new();

    let runs = [0, 1].map(|host| {
        let mut command = setup.command(&cluster.daemons[host], "--format json");
        command.stdout(Stdio::piped());
        underlay.hosts[host].spawn(command).unwrap()
    });
    let [first, second] = runs.map(|run| {
        let output = run.wait_with_output().unwrap();
        assert!(output.status.success(), "{output:?}");
        serde_json::from_slice::<Value>(&output.stdout).unwrap()
    });
    assert_ne!(first["created"], second["created"]);
    assert_ne!(first["test"]["addresses"], second["test"]["addresses"]);
    assert_eq!(cluster.json(0, "network ls").as_array().unwrap().len(), 1);
}

#[test]
fn hosts_that_both_ran_it_form_a_cluster_without_stopping_a_container() {
    let underlay = Underlay::new(2);
    let _server = dhcp_server(&underlay.store, "192.168.56");
    for host in &underlay.hosts {
        host.add_route("0.0.0.0/0", "192.168.56.5").unwrap();
        host.configure("resolv.conf", "nameserver 192.168.56.5").unwrap();
    }
    let first = TestDaemon::start_with(&underlay.hosts[0], &["--host-name", "h0"]).unwrap();
    let node = DockerHost::start_with(&underlay.hosts[1], &["--host-name", "h1"]);
    let _dns = DnsServer::start(&node.daemon, &[]).unwrap();
    let setup = Setup::new();
    for daemon in [&first, &node.daemon] {
        daemon.ok(["cluster", "update", "--encrypted=false"]).unwrap();
        setup.report(daemon, "");
    }
    node.start_container("--net lan --ip 192.168.56.53 --stop-timeout 0", "dns");
    node.start_container("--net lan --stop-timeout 0", "web");
    let leased = address(&node, "web");
    node.ping("dns", "web");
    node.docker("stop web");
    first.ok("run -d --name db --net lan sleep 1000".split(' ')).unwrap();

    node.ok(&format!("cluster join {}", first.ok(["cluster", "init", "-q"]).unwrap()));
    node.ping("dns", "db");
    node.ping("dns", "192.168.56.12");
    node.docker("start web");
    assert_eq!(address(&node, "web"), leased);
    assert_eq!(node.inspect("lan")["endpoints"].as_array().unwrap().len(), 3);
    node.check();
}

#[test]
fn missing_dhcp_server_and_mac_filter_are_told_apart() {
    let (host, router) = home();
    let daemon = TestDaemon::start(&host).unwrap();
    let setup = Setup::new();

    let error = setup.assert_fails(&daemon, "", "[dhcp_server_unreachable]");
    assert!(!error.contains("MAC"), "{error}");

    let _server = dhcp_server(&router, "192.168.1");
    let foreign = format!("ether saddr != {}", host.mac("eth0").unwrap());
    filter(&router, &format!("{foreign} drop"));
    let error = setup.assert_fails(&daemon, "", "[mac_address_filtered]");
    assert!(error.contains("`trunkline setup --driver ipvlan`"), "{error}");

    // A lease alone proves nothing, because some filters pass DHCP. The gateway is probed without the DNS server, too.
    filter(&router, &format!("udp dport 67 accept; {foreign} drop"));
    setup.assert_fails(&daemon, "", "gateway 192.168.1.1");
}

#[test]
fn host_without_a_usable_runtime_is_told_what_to_do() {
    let (host, router) = home();
    let _server = dhcp_server(&router, "192.168.1");
    host.sysctl("net/ipv6/conf/all/disable_ipv6", "1").unwrap();
    let daemon = TestDaemon::start(&host).unwrap();

    let stopped = Setup::new();
    stopped.install("dockerd", "");
    stopped.assert_fails(&daemon, "", "Docker is installed, but is not running");
    let outdated = Setup::new();
    outdated.install("podman", "echo podman version 4.3.1");
    outdated.assert_fails(&daemon, "", "does not support network plugins");

    // A run that is killed leaves its test container to the next one.
    let setup = Setup::new();
    filter(&router, "arp daddr ip 192.168.1.1 drop");
    let mut command = setup.command(&daemon, "");
    command.stdout(Stdio::null()).stderr(Stdio::null());
    let mut killed = host.spawn(command).unwrap();
    until!(daemon.ok(["ps"]).unwrap().contains("trunkline-setup-"));
    killed.kill().unwrap();
    killed.wait().unwrap();
    until!(!daemon.ok(["ps"]).unwrap().contains("trunkline-setup-"));
    filter(&router, "accept");

    let output = setup.run(&daemon, "");
    assert!(output.success(), "{output}");
    assert_eq!(daemon.ok(["ps", "-a", "-q"]).unwrap(), "");
    let next_step = output.stdout.lines().last().unwrap().trim_start_matches("sudo ");
    let addresses = daemon.shell(next_step).unwrap();
    assert!(addresses.stdout.contains("inet 192.168.1.1"), "{addresses}");
    let networks: Value = serde_json::from_str(&daemon.ok(["network", "inspect", "lan"]).unwrap()).unwrap();
    assert_eq!(
        networks[0]["options"],
        json!({"parent": "auto", "dhcp": "true", "host_access": "true", "mdns": "true"})
    );
}

#[test]
fn public_subnet_is_used_only_if_its_interface_is_named() {
    let (host, router) = home();
    router.add_address("eth0", "198.51.100.1/24").unwrap();
    let script =
        "ip address flush eth0; ip address add 198.51.100.10/24 dev eth0; ip route add default via 198.51.100.1";
    host.run("sh", ["-ec", script]).unwrap();
    let _server = dhcp_server(&router, "198.51.100");
    let daemon = TestDaemon::start(&host).unwrap();

    let setup = Setup::new();
    setup.assert_fails(&daemon, "", "198.51.100.0/24 is not private");
    assert_eq!(setup.report(&daemon, "--parent eth0")["parent"], "eth0");
}
