//! Tests host access to a LAN under Docker.

use serde_json::{Value, json};
use testkit::{DhcpServer, Host, until, until_eq};

use super::MACVLAN;
use crate::fixtures::advice;
use crate::fixtures::docker::{DockerHost, lan};

const HOST: &str = "192.168.1.250";
const HOST6: &str = "fd00:1::250";
const STATIC: &str = "--subnet 192.168.1.0/24 --gateway 192.168.1.254 -o parent=eth0 -o host_access=true";

fn sh(host: &Host, script: &str) -> String {
    host.run("sh", ["-ec", script]).unwrap().stdout
}

/// Waits until the host and the container `web` reach each other at these addresses.
fn await_connected(node: &DockerHost<'_>, host: &str, container: &str) {
    until!(node.host.output("ping", ["-c1", "-W1", container]).unwrap().success());
    node.ping("web", &format!("-I {container} {host}"));
}

/// Returns the addresses of the host-access interfaces.
fn own_addresses(host: &Host) -> String {
    sh(host, "ip -o address show scope global | awk '$2 ~ /^tl-/ { print $4 }'").trim().to_owned()
}

#[test]
fn addresses_from_the_router_are_reachable_and_followed() {
    let (host, router) = lan();
    host.add_address("eth0", "192.168.1.250/24").unwrap();
    host.add_address("eth0", "fd00:1::250/64").unwrap();
    let options = ["--no-ping", "--enable-ra", "--dhcp-range=fd00:1::100,fd00:1::1ff,slaac,64,2m"];
    let _server = DhcpServer::dnsmasq(&router, "192.168.1.100,192.168.1.100,2m", &options).unwrap();
    let mut node = DockerHost::start(&host);
    node.docker(&format!("{MACVLAN} -o parent=eth0 -o dhcp=true -o accept_ra=true -o host_access=true lan"));
    node.start_container("--net lan --cap-add NET_ADMIN", "web");

    until!(node.endpoints()[0]["advertised"].as_array().is_some_and(|learned| learned.len() == 2));
    let learned: Vec<String> = serde_json::from_value(node.endpoints()[0]["advertised"].clone()).unwrap();
    let learned: Vec<&str> = learned.iter().map(|address| address.split('/').next().unwrap()).collect();
    for address in &learned {
        await_connected(&node, HOST6, address);
    }
    assert_eq!(own_addresses(&host), "");
    let report = node.ok("check -v");
    assert!(report.contains("host access (1)"), "{report}");
    sh(&router, &format!("ping -c1 -W5 {HOST6}"));

    // A fault in one family is a problem.
    sh(
        &host,
        &format!(
            "nft 'table ip6 f {{ chain c {{ type filter hook input priority 0; ip6 saddr {} drop; }}; }}'",
            learned[1]
        ),
    );
    assert_eq!(advice::findings(&node.daemon)[0]["code"], "host_access_unavailable");
    sh(&host, "nft delete table ip6 f");

    // A restart of the daemon removes no route.
    node.daemon.restart().unwrap();
    assert!(!node.daemon.log().contains("repaired interface"), "{}", node.daemon.log());

    // The host is renumbered, and the container gets another address and another MAC address.
    host.add_address("eth0", "fd00:1::251/64").unwrap();
    sh(&host, "ip address del fd00:1::250/64 dev eth0");
    node.inside("web", "ip address add fd00:1::abc/64 dev eth0");
    await_connected(&node, "fd00:1::251", "fd00:1::abc");
    node.inside("web", "ip link set eth0 address 02:00:00:00:00:99");
    await_connected(&node, HOST, "192.168.1.100");
    assert!(!node.inside("web", "ip -6 neigh show").contains(HOST6));

    node.inside("web", "ip address del fd00:1::abc/64 dev eth0");
    until!(!sh(&host, "ip -6 route").contains("fd00:1::abc"));
    node.docker("rm -f web");
    assert!(!sh(&host, "ip route; ip -6 route").contains("dev tl-"));
}

/// Recreates a network with a small range as Compose does, next to another network on its parent.
fn recreate_repeatedly(node: &DockerHost<'_>, own: &str) {
    for round in 0..6 {
        node.docker(&format!("{MACVLAN} {STATIC} --ip-range 192.168.1.32/30 lan"));
        node.start_container("--net lan --ip 192.168.1.53", "web");
        assert_eq!(own_addresses(node.host), own, "round {round}");
        until!(node.host.output("ping", ["-c1", "-W1", "192.168.1.53"]).unwrap().success());
        node.docker("rm -f web");
        node.docker("network rm lan");
    }
    assert_eq!(node.ok("check").matches("repaired_repeatedly").count(), 0);
}

#[test]
fn host_in_the_subnet_takes_no_address() {
    let (host, router) = lan();
    host.add_address("eth0", "192.168.1.250/24").unwrap();
    let _server = DhcpServer::dnsmasq(&router, "192.168.1.100,192.168.1.110,2m", &["--no-ping"]).unwrap();
    let mut node = DockerHost::start(&host);
    node.docker(&format!("{MACVLAN} -o parent=eth0 -o dhcp=true -o host_access=true other"));
    recreate_repeatedly(&node, "");

    // This definition is left from a setup with a shim.
    node.docker(&format!("{MACVLAN} {STATIC} --ip-range 192.168.1.32/28 --aux-address host=192.168.1.32 lan"));
    node.start_container("--net lan --ip 192.168.1.33", "web");
    await_connected(&node, HOST, "192.168.1.33");
    assert_eq!(node.inspect("lan")["host_addresses"], json!([HOST]));

    // At boot, containers can start before the parent has its address.
    sh(&host, "ip -4 address flush dev eth0");
    node.daemon.restart().unwrap();
    node.docker("restart -t 0 web");
    assert_eq!(own_addresses(&host), "");
    host.add_address("eth0", "192.168.1.250/24").unwrap();
    await_connected(&node, HOST, "192.168.1.33");
    node.check();
}

#[test]
fn host_outside_the_subnet_has_an_address_that_blocks_no_container() {
    let (host, _router) = lan();
    let node = DockerHost::start(&host);
    let other = "--subnet 192.168.1.0/24 --gateway 192.168.1.254 --ip-range 192.168.1.64/28 -o parent=eth0";
    node.docker(&format!("{MACVLAN} {other} other"));
    node.start_container("--net other", "neighbor");
    recreate_repeatedly(&node, "192.168.1.32/32");

    node.docker(&format!("{MACVLAN} {STATIC} --ip-range 192.168.1.32/31 lan"));
    node.start_container("--net lan --ip 192.168.1.32", "web");
    await_connected(&node, "192.168.1.33", "192.168.1.32");

    // The host also gives up the last address of the range.
    node.start_container("--net lan --ip 192.168.1.33", "db");
    assert_eq!(own_addresses(&host), "");
    assert_eq!(advice::findings(&node.daemon)[0]["code"], "host_access_unavailable");
    node.ok("network update --aux-address host=192.168.1.9 lan");
    await_connected(&node, "192.168.1.9", "192.168.1.32");
    node.assert_fails("run --rm --net lan --ip 192.168.1.9 busybox true", &["address_in_use"]);

    host.add_address("eth0", "192.168.1.250/24").unwrap();
    until_eq("the host gives up its own address", &"", || own_addresses(&host));
    await_connected(&node, HOST, "192.168.1.32");
}

#[test]
fn host_uses_its_named_address_on_a_dhcp_network() {
    let (host, router) = lan();
    let _server = DhcpServer::dnsmasq(&router, "192.168.1.100,192.168.1.100,2m", &["--no-ping"]).unwrap();
    let node = DockerHost::start(&host);
    node.docker(&format!("{MACVLAN} {STATIC} -o dhcp=true --aux-address host=192.168.1.9 lan"));
    node.start_container("--net lan", "web");
    await_connected(&node, "192.168.1.9", "192.168.1.100");
    node.check();
}

#[test]
fn host_gateway_leads_to_the_host_beside_any_other_network() {
    let (host, _router) = lan();
    host.add_address("eth0", "192.168.1.250/24").unwrap();
    let node = DockerHost::start(&host);
    node.docker(&format!("{MACVLAN} {STATIC} lan"));
    node.start_container("--net lan --add-host host.docker.internal:host-gateway", "web");
    node.ping("web", "host.docker.internal");

    // Docker refuses its default bridge to a container that has a route into the bridge's subnet.
    node.docker("network create --internal backend");
    for change in ["connect backend", "connect bridge", "disconnect bridge"] {
        node.docker(&format!("network {change} web"));
        // Unlike a ping, a connection looks its route up again with its source address.
        until!(node.try_docker("exec web timeout 2 wget host.docker.internal:9").stderr.contains("refused"));
    }
    node.check();

    // A bridge with the default route keeps this traffic, so the host's firewall sees the same address as before.
    node.docker("network create --subnet 10.8.0.0/24 apps");
    node.docker("network connect apps web");
    let hosts = node.inside("web", "grep host.docker.internal /etc/hosts");
    let gateway = hosts.split_whitespace().next().unwrap();
    until!(node.inside("web", &format!("ip route get {gateway}")).contains("via 10.8.0.1"));
    node.docker("network disconnect apps web");

    node.ok("network update -o host_access=false lan");
    assert!(!node.inside("web", "ip rule").contains("32764:"));
    let explained = node.daemon.cli(["explain", "web", "host.docker.internal"]).unwrap();
    assert!(!explained.success() && !explained.stdout.contains("carrier"), "{explained}");
}

#[test]
fn routing_rule_that_breaks_host_access_is_named() {
    let (host, _router) = lan();
    host.add_address("eth0", "192.168.1.250/24").unwrap();
    host.add_address("eth0", "fd00:1::250/64").unwrap();
    let node = DockerHost::start(&host);
    node.docker(&format!("{MACVLAN} {STATIC} --ipv6 --subnet fd00:1::/64 --gateway fd00:1::254 lan"));
    node.start_container("--net lan --ip 192.168.1.20 --ip6 fd00:1::20", "web");
    sh(
        &host,
        "ip link add vpn up type veth peer name far; ip link set far up
         ip route add 192.168.1.0/24 dev vpn table 52; ip route add fd00:1::/64 dev vpn table 52",
    );

    for (family, rule, own, detail) in [
        ("-4", "lookup 52", HOST, "table 52"),
        ("-4", "from 192.168.1.250 lookup 52", HOST, "table 52"),
        ("-4", "to 192.168.1.16/28 prohibit", HOST, "prohibit"),
        ("-6", "lookup 52", HOST6, "table 52"),
    ] {
        sh(&host, &format!("ip {family} rule add priority 5270 {rule}"));
        let explained = node.daemon.cli(["explain", "web", own, "--format", "json"]).unwrap();
        let steps = serde_json::from_str::<Value>(&explained.stdout).unwrap()["steps"].to_string();
        assert!(!explained.success(), "{explained}");
        assert!(steps.contains("rule 5270"), "{steps}");

        let found = Value::from(advice::findings(&node.daemon)).to_string();
        assert!(found.contains("rule 5270"), "{rule}: {found}");
        assert!(found.contains(detail), "{rule}: {found}");
        advice::follow_check(&node.daemon);
        node.ping("web", own);
        // The host's replies to other devices on the LAN must not enter the VPN either.
        let laptop = if family == "-4" { "192.168.1.21" } else { "fd00:1::21" };
        let route = host.run("ip", ["route", "get", laptop]).unwrap().stdout;
        assert!(route.contains("dev eth0"), "{rule}: {route}");
        sh(&host, &format!("ip {family} rule del priority 5269; ip {family} rule del priority 5270"));
    }

    // A neighbor entry that host access needs is corrected, and not deleted.
    let link = host.links().unwrap().into_iter().find(|link| link.starts_with("tl-")).unwrap();
    let mut explained = String::new();
    // The periodic audit can repair the entry while `explain` is still sending its probes.
    until("explain finds the wrong entry", || {
        sh(&host, &format!("ip neigh replace 192.168.1.20 lladdr 02:00:00:00:00:99 dev {link} nud permanent"));
        let output = node.daemon.cli(["explain", "host", "192.168.1.20", "--format", "json"]).unwrap();
        explained.clone_from(&output.stdout);
        !output.success()
    });
    advice::run(&node.daemon, &explained, "ip neigh replace");
    sh(&host, "ping -c1 -W5 192.168.1.20");
}

#[test]
fn host_gives_its_overlay_address_to_a_container() {
    let (host, _router) = lan();
    host.add_address("eth0", "192.168.1.250/24").unwrap();
    let node = DockerHost::start(&host);
    let options = "--subnet 10.9.0.0/24 -o host_access=true";
    node.docker(&format!("network create -d trunkline-overlay --ipam-driver trunkline {options} app"));
    until!(!own_addresses(&host).is_empty());
    let before = own_addresses(&host).replace("/24", "");

    node.start_container(&format!("--net app --ip {before}"), "web");
    until!(!own_addresses(&host).is_empty());
    let after = own_addresses(&host).replace("/24", "");
    assert_ne!(after, before);
    await_connected(&node, &after, &before);
    node.check();
}

/// Docker's own IPAM driver does not know the host's address, and would assign it next.
#[test]
fn host_stays_out_of_the_way_of_dockers_allocator() {
    let (host, _router) = lan();
    let node = DockerHost::start(&host);
    node.docker(&format!("network create -d trunkline-macvlan {STATIC} --ip-range 192.168.1.32/28 lan"));
    node.start_container("--net lan", "web");
    let own = own_addresses(&host);
    assert_ne!(own, "");
    for name in ["db", "cache", "queue"] {
        node.start_container("--net lan", name);
        assert_eq!(own_addresses(&host), own, "{name}");
    }
    node.check();
}
