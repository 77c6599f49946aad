//! Tests of `trunkline network migrate`. VLANs and ipvlan are in `vm::docker`.

mod proxy;

use std::collections::BTreeSet;

use rustix::process::Signal;
use serde_json::{Value, json};
use testkit::{DnsServer, until};

use self::proxy::Fault;
use crate::fixtures::advice;
use crate::fixtures::docker::{DockerHost, lan};

const POOL: &str = "--subnet 192.168.1.0/24 --gateway 192.168.1.254 --ip-range 192.168.1.64/28";
const STOPPED_MAC: &str = "02:00:00:00:77:41";

/// The version of Docker whose own driver gives a reconnected container a random MAC address. Earlier versions derive
/// it from the IP address, and later ones accept the one that is requested.
const RANDOM_MAC_VERSION: u32 = 28;

/// The steps for [`populate`]: create and remove the trial network, disconnect two containers, remove and create the
/// network, and connect three containers.
const STEPS: usize = 9;

/// Creates a dual-stack network with Docker's driver, two running containers and a stopped one.
fn populate(node: &DockerHost<'_>) {
    node.docker(&format!(
        "network create -d macvlan -o parent=eth0 {POOL} --aux-address nas=192.168.1.64 --ipv6 --subnet fd00:1::/64 \
         --gateway fd00:1::254 --label com.docker.compose.project=home lan"
    ));
    node.start_container("--net lan", "dynamic");
    node.start_container("--net bridge", "fixed");
    node.docker("network connect --ip 192.168.1.40 --ip6 fd00:1::40 --alias db lan fixed");
    node.start_container(&format!("--net lan --ip 192.168.1.41 --mac-address {STOPPED_MAC}"), "stopped");
    node.docker("stop -t 0 stopped");
}

fn inspect(node: &DockerHost<'_>, command: &str) -> Value {
    serde_json::from_str::<Value>(&node.docker(command)).unwrap()[0].take()
}

fn driver(node: &DockerHost<'_>) -> String {
    node.docker("network inspect -f {{.Driver}} lan")
}

/// Returns the MAC addresses and global IP addresses that a container's interfaces really have.
fn addresses(node: &DockerHost<'_>, container: &str) -> BTreeSet<String> {
    let listing = node.inside(container, "ip address");
    let lines = listing.lines().filter(|line| line.contains("link/ether") || line.contains("scope global"));
    let addresses = lines.map(|line| line.split_whitespace().nth(1).unwrap().to_owned());
    // The interfaces that the GRE module adds to every namespace have this address.
    addresses.filter(|address| address != "00:00:00:00:00:00").collect()
}

/// Returns what must be the same with either driver.
fn snapshot(node: &DockerHost<'_>) -> Value {
    let network = inspect(node, "network inspect lan");
    json!({
        "networks": node.docker("network ls --format {{.Name}}"),
        "settings": [network["IPAM"]["Config"], network["Options"], network["Labels"]],
        "addresses": [addresses(node, "dynamic"), addresses(node, "fixed")],
    })
}

/// Returns `earlier` with the current addresses, and asserts that `warnings` announce each new one as a MAC address.
fn with_announced_macs(node: &DockerHost<'_>, mut earlier: Value, warnings: &str) -> Value {
    for (index, name) in ["dynamic", "fixed"].into_iter().enumerate() {
        let old: BTreeSet<String> = serde_json::from_value(earlier["addresses"][index].take()).unwrap();
        let new = addresses(node, name);
        assert_eq!(new.len(), old.len(), "{name} had {old:?}, and has {new:?}");
        for mac in new.difference(&old) {
            assert!(warnings.contains(&format!("container {name} the MAC address {mac}")), "{mac}: {warnings}");
        }
        earlier["addresses"][index] = json!(new);
    }
    earlier
}

/// Asserts that nothing from [`populate`] is lost. This starts the stopped container.
fn assert_intact(node: &DockerHost<'_>, before: &Value) {
    assert_eq!(snapshot(node), *before);
    node.ping("dynamic", "db");
    node.ping("fixed", "192.168.1.254");
    node.docker("start stopped");
    assert!(addresses(node, "stopped").contains("192.168.1.41/24"));
}

#[test]
fn containers_keep_their_settings() {
    let (host, router) = lan();
    let node = DockerHost::start(&host);
    populate(&node);
    node.docker("create --name new --net lan --ip 192.168.1.42 --mac-address 02:00:00:00:77:42 busybox sleep 100000");
    let before = snapshot(&node);

    let (planned, steps) = proxy::migrate(&node, "--dry-run lan", Fault::Outage, 1);
    assert!(String::from_utf8_lossy(&planned.stdout).contains("192.168.1.40, fd00:1::40"), "{planned:?}");
    assert_eq!(steps, 0);

    node.docker("pause dynamic");
    node.ok(&format!("network migrate {}", node.docker("network ls -q -f name=lan")));
    node.docker("unpause dynamic");
    assert_eq!(driver(&node), "trunkline-macvlan");
    assert_intact(&node, &before);
    assert!(addresses(&node, "stopped").contains(STOPPED_MAC));
    router.run("ping", ["-c", "1", "-w", "30", "fd00:1::40"]).unwrap();

    node.docker("restart -t 0 dynamic new");
    assert_eq!(snapshot(&node), before);
    assert!(addresses(&node, "new").contains("192.168.1.42/24"));
    assert!(addresses(&node, "new").contains("02:00:00:00:77:42"));
    assert!(node.ok("network migrate lan").contains("already"));
    assert_eq!(node.endpoints().len(), 4);
    node.check();
}

#[test]
fn options_that_docker_has_ignored_are_dropped_with_a_warning() {
    let (host, _router) = lan();
    let node = DockerHost::start(&host);
    let ignored = "-o com.docker.network.bridge.enable_icc=false -o ipvlan_flag=private -o mode=bridge";
    node.docker(&format!("network create -d macvlan -o parent=eth0 {ignored} {POOL} lan"));
    node.start_container("--net lan", "web");

    let migrated = node.daemon.cli(["network", "migrate", "lan"]).unwrap();
    assert!(migrated.success(), "{migrated}");
    for key in ["com.docker.network.bridge.enable_icc", "ipvlan_flag", "mode"] {
        assert!(migrated.stderr.contains(&format!("dropping option {key}")), "{migrated}");
    }
    assert_eq!(driver(&node), "trunkline-macvlan");
    node.ping("web", "192.168.1.254");
}

fn default_route(node: &DockerHost<'_>, container: &str) -> Option<String> {
    let routes = node.inside(container, "ip route");
    routes.lines().find_map(|line| Some(line.strip_prefix("default via ")?.split(' ').next()?.to_owned()))
}

/// Docker 29 gives the first address to a container. Older versions make it the gateway, whatever the LAN's router is.
#[test]
fn network_without_a_named_gateway_keeps_its_routes_names_and_first_address() {
    let (host, router) = lan();
    host.add_address("eth0", "192.168.1.250/24").unwrap();
    host.add_route("0.0.0.0/0", "192.168.1.254").unwrap();
    host.configure("resolv.conf", "nameserver 192.168.1.254").unwrap();
    let flags = ["--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--host-record=nas.example,192.168.1.254"];
    let dnsmasq = router.command("dnsmasq", flags);
    let _upstream = testkit::Process::spawn(&router, dnsmasq).unwrap();
    let node = DockerHost::start(&host);
    let _dns = DnsServer::start(&node.daemon, &[]).unwrap();

    for range in ["", "--ip-range 192.168.1.64/28"] {
        node.docker(&format!("network create -d macvlan -o parent=eth0 --subnet 192.168.1.0/24 {range} lan"));
        node.start_container("--net lan", "first");
        let describe = || {
            node.ping("first", "nas.example");
            let address = node.docker("inspect -f {{.NetworkSettings.Networks.lan.IPAddress}} first");
            (address, default_route(&node, "first"))
        };
        let before = describe();

        node.ok("network migrate lan");
        assert_eq!(describe(), before, "{range}");
        node.docker("rm -f first");
        node.start_container("--net lan", "first");
        assert_eq!(describe(), before, "{range}");
        node.docker("rm -f first");
        node.docker("network rm lan");
    }
}

#[test]
fn container_gains_no_default_route_from_its_other_network() {
    let (host, _router) = lan();
    let node = DockerHost::start(&host);
    let _dns = DnsServer::start(&node.daemon, &[]).unwrap();
    node.docker("network create -d macvlan -o parent=eth0 --subnet 192.168.1.0/24 cameras");
    node.docker("network create proxy");
    node.start_container("--net cameras", "recorder");
    node.docker("network connect proxy recorder");
    let before = default_route(&node, "recorder");

    // Before version 29, Docker has given it a gateway on its first network.
    if before.is_none() {
        let refusal = node.daemon.cli(["network", "migrate", "--dry-run", "cameras"]).unwrap();
        assert!(!refusal.success(), "{refusal}");
        node.docker(refusal.stderr.split('`').find_map(|part| part.strip_prefix("docker ")).unwrap());
    }
    node.ok("network migrate cameras");
    assert_eq!(default_route(&node, "recorder"), before);
}

#[test]
fn service_keeps_an_address_that_a_removed_container_once_asked_for() {
    let (host, _router) = lan();
    let node = DockerHost::start(&host);
    node.docker(&format!("{} -o parent=eth0 {POOL} trial", super::MACVLAN));
    node.start_container("--net trial --ip 192.168.1.64", "test");
    node.docker("rm -f test");
    node.docker("network rm trial");

    node.docker(&format!("network create -d macvlan -o parent=eth0 {POOL} lan"));
    node.start_container("--net lan", "web");
    node.ok("network migrate lan");
    for update in 0..3 {
        node.docker("rm -f web");
        node.start_container("--net lan", "web");
        assert!(addresses(&node, "web").contains("192.168.1.64/24"), "update {update}");
    }
}

#[test]
fn port_mappings_that_take_effect_are_announced() {
    let (host, _router) = lan();
    let node = DockerHost::start(&host);
    node.docker(&format!("network create -d macvlan -o parent=eth0 {POOL} lan"));
    node.start_container("--net lan -p 127.0.0.1:5432:5432", "closed");
    node.docker("create --name redirected --net lan -p 80:8080 busybox true");
    node.start_container("--net lan -p 53:53/udp -p 8096 -p 192.168.1.10:81:82", "unchanged");

    for command in ["network migrate --dry-run lan", "network migrate lan"] {
        let output = node.daemon.cli(command.split(' ')).unwrap();
        assert!(output.success(), "{output}");
        assert!(output.stderr.contains("127.0.0.1:5432:5432"), "{output}");
        assert!(output.stderr.contains("80:8080"), "{output}");
        assert!(!output.stderr.contains("unchanged"), "{output}");
    }
}

#[test]
fn clash_of_settings_is_refused_by_the_dry_run_too() {
    let (host, _router) = lan();
    let node = DockerHost::start(&host);
    node.docker(&format!("network create -d macvlan -o parent=eth0 {POOL} lan"));
    node.ok(&format!("network create {POOL} -o parent=eth0 -o macvlan_mode=private lan"));

    for command in ["network migrate --dry-run lan", "network migrate lan"] {
        let output = node.daemon.cli(command.split(' ')).unwrap();
        assert_eq!(output.code(), Some(1), "{output}");
        assert!(output.stderr.contains("[subnet_overlap]"), "{output}");
        assert!(!output.stderr.contains("[runtime_unavailable]"), "{output}");
    }
    assert_eq!(driver(&node), "macvlan");
}

#[test]
fn container_that_exits_without_its_network_gets_it_back() {
    let (host, router) = lan();
    let node = DockerHost::start(&host);
    node.docker(&format!("network create -d macvlan -o parent=eth0 {POOL} lan"));
    let run = "run -d --restart always --net lan --ip 192.168.1.40 busybox sh -c".split(' ');
    node.dockerd.docker_ok(run.chain(["while usleep 50000; ip address | grep -q 192.168; do :; done"])).unwrap();

    node.ok("network migrate lan");
    until!(router.run("ping", ["-c", "1", "-W", "1", "192.168.1.40"]).is_ok());
}

#[test]
fn obstacles_are_found_before_anything_changes() {
    let (host, _router) = lan();
    let node = DockerHost::start(&host);
    populate(&node);
    let id = node.docker("network inspect -f {{.Id}} lan");
    let assert_refused = |network: &str, reason: &str| {
        for flags in ["--dry-run", ""] {
            let before = node.docker("network inspect lan");
            let output = node.daemon.cli(format!("network migrate {flags} {network}").split_whitespace()).unwrap();
            assert!(!output.success(), "{output}");
            assert!(output.stderr.contains(reason), "{output}");
            assert_eq!(node.docker("network inspect lan"), before);
        }
    };

    assert_refused("../missing", "[network_not_found]");
    assert_refused("bridge", "[unsupported]");

    node.ok(&format!("network create {POOL} -o parent=eth0 rival"));
    assert_refused("lan", "rival");
    node.ok("network rm rival");

    node.start_container(&format!("--net {id}"), "bound");
    assert_refused("lan", "container bound");
    node.docker("rm -f bound");

    node.docker("create --name odd --net name=lan,driver-opt=color=red busybox true");
    assert_refused("lan", "color");
}

#[test]
fn failure_or_interruption_at_any_step_returns_to_dockers_driver() {
    let (host, _router) = lan();
    let node = DockerHost::start(&host);
    populate(&node);
    let before = snapshot(&node);
    let mut expected = before.clone();
    let has_random_macs = node.dockerd.version().unwrap() == RANDOM_MAC_VERSION;

    // Ctrl-C has no effect once the last step has begun.
    for (fault, steps) in [(Fault::Refusal, 1..=STEPS), (Fault::Signal(Signal::INT), 1..=STEPS - 1)] {
        for step in steps {
            let (output, _) = proxy::migrate(&node, "lan", fault, step);
            println!("{fault:?} at step {step}: {output:?}");
            assert_eq!(output.status.code(), Some(if fault == Fault::Refusal { 1 } else { 130 }));
            assert_eq!(driver(&node), "macvlan");
            assert_eq!(node.ok("network ls -q"), "");
            if has_random_macs {
                expected = with_announced_macs(&node, expected, &String::from_utf8_lossy(&output.stderr));
            }
            assert_intact(&node, &expected);
            node.docker("stop -t 0 stopped");
        }
    }

    let (output, steps) = proxy::migrate(&node, "lan", Fault::Refusal, STEPS + 1);
    assert!(output.status.success(), "{output:?}");
    assert_eq!(steps, STEPS);
    assert_intact(&node, &before);
    assert!(addresses(&node, "stopped").contains(STOPPED_MAC));
}

fn second_run_finishes_after(fault: Fault) {
    let (host, _router) = lan();
    let node = DockerHost::start(&host);
    for step in 1..=STEPS {
        populate(&node);
        let before = snapshot(&node);
        let (output, steps) = proxy::migrate(&node, "lan", fault, step);
        println!("{fault:?} at step {step}: {output:?}");
        assert!(steps >= step);

        node.ok("network migrate lan");
        assert_eq!(driver(&node), "trunkline-macvlan");
        assert_intact(&node, &before);
        assert!(addresses(&node, "stopped").contains(STOPPED_MAC));
        assert_eq!(host.run("ls", ["/var/lib/trunkline/migrations"]).unwrap().stdout, "");

        node.docker("rm -f dynamic fixed stopped");
        node.docker("network rm lan");
        assert_eq!(node.ok("network ls -q"), "");
    }
}

#[test]
fn second_run_finishes_after_a_kill_at_any_step() {
    second_run_finishes_after(Fault::Signal(Signal::KILL));
}

#[test]
fn second_run_finishes_after_a_lost_response_at_any_step() {
    second_run_finishes_after(Fault::LostResponse);
}

#[test]
fn resumed_migration_does_not_list_a_removed_container() {
    let (host, _router) = lan();
    let node = DockerHost::start(&host);
    populate(&node);

    // Docker fails after it has removed the network.
    let (output, _) = proxy::migrate(&node, "lan", Fault::Outage, 6);
    assert_eq!(node.docker("network ls -q --filter name=lan"), "", "{output:?}");
    node.docker("rm -f dynamic");

    let summary = node.ok("network migrate lan");
    assert!(summary.contains("and 2 containers") && !summary.contains("dynamic"), "{summary}");
    node.check();
}

#[test]
fn settings_survive_a_failed_return_and_new_containers() {
    let (host, _router) = lan();
    let node = DockerHost::start(&host);
    populate(&node);
    let before = snapshot(&node);

    // Docker fails after it has disconnected the containers, and then gives one's address to another container.
    let (output, _) = proxy::migrate(&node, "lan", Fault::Outage, 5);
    assert!(!output.status.success(), "{output:?}");
    node.start_container("--net lan", "late");

    advice::run(&node.daemon, &String::from_utf8_lossy(&output.stderr), "migrate");
    assert_eq!(driver(&node), "trunkline-macvlan");
    assert_intact(&node, &before);
    node.ping("late", "192.168.1.254");
    node.check();
}
