//! Tests that a full disk, a damaged store or a restore costs Docker's containers no address and no network.

use testkit::{DhcpServer, Host, until};

use crate::fixtures::advice;
use crate::fixtures::docker::{DockerHost, lan};

const CREATE: &str = "network create -d trunkline-macvlan --ipam-driver trunkline -o parent=eth0";
const CONTAINERS: [&str; 3] = ["web", "db", "leased"];

fn dhcp_server(router: &Host) -> DhcpServer {
    DhcpServer::dnsmasq(router, "192.168.1.100,192.168.1.199,1h", &["--no-ping"]).unwrap()
}

/// Starts two containers on a network with a subnet, and one on a DHCP network.
fn start_containers(node: &DockerHost<'_>) {
    node.docker(&format!("{CREATE} --subnet 192.168.1.0/24 --gateway 192.168.1.254 --ip-range 192.168.1.16/28 lan"));
    node.docker(&format!("{CREATE} -o dhcp=true home"));
    for (name, network) in CONTAINERS.into_iter().zip(["lan", "lan", "home"]) {
        node.start_container(&format!("--net {network}"), name);
    }
    until!(CONTAINERS.iter().all(|name| node.ok("endpoint ls").contains(name)));
}

/// Returns the IP and MAC addresses of all containers.
fn addresses(node: &DockerHost<'_>) -> String {
    node.docker("inspect -f {{range.NetworkSettings.Networks}}{{.IPAddress}},{{.MacAddress}}{{end}} web db leased")
}

fn restart_containers(node: &DockerHost<'_>) {
    for name in CONTAINERS {
        node.docker(&format!("restart -t 0 {name}"));
    }
}

/// Runs a shell script in the state directory.
fn in_state_dir(node: &DockerHost<'_>, script: &str) {
    let script = format!("cd {}; {script}", node.daemon.state_dir().display());
    node.host.run("sh", ["-ec", &script]).unwrap();
}

/// Returns all that `trunkline check` prints, including its warnings.
fn check_output(node: &DockerHost<'_>) -> String {
    let output = node.daemon.cli(["check"]).unwrap();
    format!("{}{}", output.stdout, output.stderr)
}

#[test]
fn containers_start_on_a_full_disk_and_check_warns() {
    let (host, router) = lan();
    let _server = dhcp_server(&router);
    let mut node = DockerHost::start(&host);
    node.daemon.stop().unwrap();
    in_state_dir(&node, "mount -t tmpfs -o size=16m,mode=700 none $PWD");
    node.daemon.launch().unwrap();
    start_containers(&node);
    let before = addresses(&node);
    assert!(!check_output(&node).contains("store_disk_low"));

    node.docker("kill web db leased");
    // Another program takes all the space that the daemon gives up when it stops.
    node.daemon.stop().unwrap();
    in_state_dir(&node, "! cat /dev/zero > filler");
    node.daemon.launch().unwrap();
    node.docker("start web db leased");
    restart_containers(&node);
    assert_eq!(addresses(&node), before);
    assert!(check_output(&node).contains("store_disk_low"));

    in_state_dir(&node, "rm filler");
    assert!(!check_output(&node).contains("store_disk_low"));
    node.check();
}

#[test]
fn damaged_store_is_recovered_with_the_identity_of_the_host() {
    let (host, router) = lan();
    let _server = dhcp_server(&router);
    let mut node = DockerHost::start(&host);
    start_containers(&node);
    let before = addresses(&node);
    let id = node.json("status")["host"]["id"].take();
    assert!(id.is_string());
    // After a crash, only a snapshot that the running daemon took has the containers.
    let latest = node.daemon.state_dir().join("trunkline.snapshots/latest.jsonl");
    until!(std::fs::read_to_string(&latest).is_ok_and(|snapshot| snapshot.contains("\"leased\"")));
    node.daemon.kill9().unwrap();

    for damage in [
        "truncate -s 40000 trunkline.redb",
        "dd if=/dev/urandom of=trunkline.redb bs=4096 seek=1 count=1000 conv=notrunc",
        "truncate -s 0 trunkline.redb",
        "rm trunkline.redb",
    ] {
        in_state_dir(&node, damage);
        node.daemon.launch().unwrap();
        assert_eq!(node.json("status")["host"]["id"], id, "{damage}");
        let printed = check_output(&node);
        assert!(printed.contains("store_recovered"), "{damage}: {printed}");
        advice::run(&node.daemon, &printed, "trunkline.redb.damaged-1");
        assert!(!check_output(&node).contains("store_recovered"), "{damage}");
        node.daemon.stop().unwrap();
    }

    node.daemon.launch().unwrap();
    assert!(node.daemon.log().contains("recovered the store from a snapshot"));
    restart_containers(&node);
    assert_eq!(addresses(&node), before);
    node.check();
}

#[test]
fn running_containers_keep_their_addresses_after_a_restore() {
    let (host, router) = lan();
    let _server = dhcp_server(&router);
    let mut node = DockerHost::start(&host);
    start_containers(&node);
    node.start_container("--net lan", "removed");
    let before = addresses(&node);
    let export = node.daemon.run_dir().join("export.jsonl").display().to_string();
    node.ok(&format!("store export {export}"));
    node.daemon.stop().unwrap();
    in_state_dir(&node, "tar -cf ../backup.tar .");
    node.daemon.launch().unwrap();
    node.docker("rm -f removed");
    restart_containers(&node);

    let program = node.daemon.program().display().to_string();
    let import = format!("{program} store import --store redb:$PWD/trunkline.redb --replace {export}");
    for restore in [import.as_str(), "rm -r ./*; tar -xf ../backup.tar"] {
        node.daemon.stop().unwrap();
        in_state_dir(&node, restore);
        node.daemon.launch().unwrap();
        assert_eq!(node.endpoints().len(), CONTAINERS.len(), "{restore}");
        node.check();

        restart_containers(&node);
        assert_eq!(addresses(&node), before, "{restore}");
        assert_eq!(node.pending_links(), [""; 0], "{restore}");
    }
}

#[test]
fn restored_host_gives_its_own_address_to_the_container_that_uses_it() {
    let (host, _router) = lan();
    // A parent without any address would first wait two minutes for one.
    host.add_address("eth0", "192.168.2.250/24").unwrap();
    let mut node = DockerHost::start(&host);
    let subnet = "--subnet 192.168.1.0/24 --gateway 192.168.1.254 --ip-range 192.168.1.32/28";
    node.docker(&format!("{CREATE} {subnet} -o host_access=true lan"));
    node.start_container("--net lan", "db");
    assert_eq!(node.inspect("lan")["host_addresses"][0], "192.168.1.32");
    node.daemon.stop().unwrap();
    in_state_dir(&node, "tar -cf ../backup.tar .");
    node.daemon.launch().unwrap();
    node.start_container("--net lan --ip 192.168.1.32", "web");

    node.daemon.stop().unwrap();
    in_state_dir(&node, "rm -r ./*; tar -xf ../backup.tar");
    node.daemon.launch().unwrap();
    assert_eq!(node.endpoints().len(), 2);
    assert_ne!(node.inspect("lan")["host_addresses"][0], "192.168.1.32");
    until!(host.output("ping", ["-c1", "-W1", "192.168.1.32"]).unwrap().success());
    node.check();
}

#[test]
fn check_names_the_docker_networks_of_a_lost_state_directory() {
    let (host, _router) = lan();
    let mut node = DockerHost::start(&host);
    // Docker's default location for the file, which the fixture changes.
    host.run("touch", ["/run/docker.pid"]).unwrap();
    node.docker(&format!("{CREATE} --subnet 192.168.1.0/24 --gateway 192.168.1.254 lan"));
    node.start_container("--net lan", "web");
    node.check();

    node.daemon.stop().unwrap();
    in_state_dir(&node, "rm -r ./*");
    node.daemon.launch().unwrap();
    node.docker("rm -f web");
    assert_eq!(node.pending_links(), [""; 0]);

    let findings = advice::findings(&node.daemon);
    let finding = findings.iter().find(|finding| finding["code"] == "unknown_docker_network").unwrap();
    node.docker(&advice::arguments(finding["hint"].as_str().unwrap(), "docker network rm lan"));
    until!(advice::findings(&node.daemon).iter().all(|finding| finding["code"] != "unknown_docker_network"));
}
