//! Tests what `create`, `check`, `status` and `explain` say about routed networks and silent VLANs.

use testkit::{Host, Port, Switch, until};

use crate::fixtures::host::{TestHost, ip, unwrapped};
use crate::fixtures::{advice, views};

/// A server behind the router.
const SERVER: &str = "203.0.113.10";

/// Returns a host at 192.168.1.10, and a router at 192.168.VLAN.1. The host's port carries VLAN 30, but not VLAN 40.
fn trunk() -> (Switch, Host, Host) {
    let switch = Switch::new().unwrap();
    let host = Host::new("host").unwrap();
    host.plug(&switch, "eth0", &Port::trunk([30]).native(1)).unwrap();
    host.add_address("eth0", "192.168.1.10/24").unwrap();
    host.add_route("0.0.0.0/0", "192.168.1.1").unwrap();

    let router = Host::new("router").unwrap();
    for vlan in [1, 30, 40] {
        router.plug(&switch, &format!("eth{vlan}"), &Port::Access(vlan)).unwrap();
        router.add_address(&format!("eth{vlan}"), &format!("192.168.{vlan}.1/24")).unwrap();
    }
    router.add_address("lo", &format!("{SERVER}/32")).unwrap();
    router.run("sysctl", ["-w", "net.ipv4.conf.all.arp_ignore=1"]).unwrap();
    (switch, host, router)
}

#[track_caller]
fn assert_says(text: &str, part: &str) {
    assert!(unwrapped(text).contains(part), "{part:?} is not in:\n{text}");
}

/// Asserts that all views have one problem, with `code`, and that `check` and `explain` both say `part`.
#[track_caller]
fn assert_diagnosis(fixture: &TestHost<'_>, destination: &str, code: &str, part: &str) {
    let findings = advice::findings(&fixture.daemon);
    assert_eq!(findings.len(), 1, "{findings:?}");
    assert_eq!(findings[0]["code"], code);
    assert_says(&findings[0].to_string(), part);
    assert_says(&fixture.cli(&format!("explain web {destination}")).stdout, part);
}

#[test]
fn each_missing_step_of_an_l3_vlan_is_named() {
    let (_switch, host, router) = trunk();
    let fixture = TestHost::start(&host);
    let lack = "no IPv4 address and no default route on eth0.30";
    let warning = fixture.create_with_warning("-d ipvlan -o parent=eth0.30 -o ipvlan_mode=l3 --subnet 10.30.0.0/24 l3");
    assert_says(&warning, lack);
    let report = fixture.finished_check("");
    assert_says(&report, lack);
    assert_says(&report, "Not tested: network l3");

    fixture.ok("run -d --name web --net l3 sleep 3600");
    assert_diagnosis(&fixture, SERVER, "parent_cannot_route", lack);

    let command = advice::command(&warning, "ip address add");
    let command = command.replace("ADDRESS/PREFIX", "192.168.30.10/24").replace("ROUTER", "192.168.30.1");
    let (add_address, add_route) = command.split_once(" && ").unwrap();
    host.run("sh", ["-c", add_address]).unwrap();
    assert_diagnosis(&fixture, SERVER, "parent_cannot_route", "no default route for IPv4 on eth0.30");

    // The background test finds the last fault without a `check`.
    host.run("sh", ["-c", add_route]).unwrap();
    until!(views::of_status(&fixture.daemon).contains("gateway_unreachable"));
    assert_diagnosis(&fixture, SERVER, "gateway_unreachable", "a route to 10.30.0.0/24 via 192.168.30.10");

    // The host's usual address is the wrong next hop, whatever then happens to the packet.
    router.add_route("10.30.0.0/24", "192.168.1.10").unwrap();
    assert_diagnosis(&fixture, SERVER, "gateway_unreachable", "a route to 10.30.0.0/24 via 192.168.30.10");

    ip(&router, "route replace 10.30.0.0/24 via 192.168.30.10");
    fixture.ok(&format!("exec web ping -c 1 {SERVER}"));
    fixture.check();

    // A routing rule serves the containers just as well.
    ip(&host, "route add default via 192.168.30.1 table 30");
    ip(&host, "rule add from 10.30.0.0/24 table 30");
    ip(&host, "route del default via 192.168.30.1");
    fixture.ok(&format!("exec web ping -c 1 {SERVER}"));
    assert_says(&fixture.finished_check("-v"), "router (1)");

    ip(&host, "route replace default via 192.168.30.77 table 30");
    assert_diagnosis(&fixture, SERVER, "gateway_unreachable", "192.168.30.77");
}

#[test]
fn l3s_needs_a_route_back_in_each_family() {
    let (_switch, host, router) = trunk();
    ip(&host, "address add fd00:1::10/64 dev eth0 nodad");
    ip(&router, "address add fd00:1::1/64 dev eth1 nodad");
    ip(&router, "address add fe80::1/64 dev eth1 nodad");
    host.add_route("::/0", "fd00:1::1").unwrap();
    router.add_route("10.30.0.0/24", "192.168.1.10").unwrap();

    let fixture = TestHost::start(&host);
    fixture.create("-d ipvlan -o parent=eth0 -o ipvlan_mode=l3s --subnet 10.30.0.0/24 --subnet fd00:30::/64 l3s");
    fixture.ok("run -d --name web --net l3s sleep 3600");
    let route = "a route to fd00:30::/64 via fd00:1::10";
    assert_diagnosis(&fixture, "fd00:1::1", "gateway_unreachable", route);

    // Routers advertise their link-local address, whose silence proves less.
    ip(&host, "route replace ::/0 via fe80::1 dev eth0");
    until!(fixture.cli("check").success());
    assert_says(&fixture.finished_check(""), route);

    router.add_route("fd00:30::/64", "fd00:1::10").unwrap();
    assert_says(&fixture.finished_check("-v"), "router (1)");
}

#[test]
fn switch_is_suspected_only_if_no_device_answers_in_the_vlan() {
    let (_switch, host, router) = trunk();
    let fixture = TestHost::start(&host);
    fixture.create("-o parent=eth0.30 --subnet 192.168.30.0/24 --gateway 192.168.30.254 mistyped");
    fixture.ok("run -d --name web --net mistyped --ip 192.168.30.50 sleep 3600");
    let verdict = "192.168.30.1 answers, but gateway 192.168.30.254 does not";
    assert_says(&fixture.cli(&format!("explain web {SERVER}")).stdout, verdict);
    // On a slow machine, the diagnosis outlasts the first check.
    until!(unwrapped(&fixture.cli("check").stdout).contains(verdict));

    // A router at an unusual address is known from the container's neighbor table.
    ip(&router, "address flush dev eth30");
    router.add_address("eth30", "192.168.30.77/24").unwrap();
    fixture.ok("exec web ping -c 1 192.168.30.77");
    assert_says(&fixture.cli(&format!("explain web {SERVER}")).stdout, "192.168.30.77 answers");

    // A sibling answers without the switch, so it does not prove that the switch carries the VLAN.
    fixture.create("-o parent=eth0.40 --subnet 192.168.40.0/24 --gateway 192.168.40.1 blocked");
    fixture.ok("run -d --name app --net blocked sleep 3600");
    fixture.ok("run -d --name db --net blocked --ip 192.168.40.254 sleep 3600");
    let report = fixture.cli(&format!("explain app {SERVER}")).stdout;
    assert_says(&report, "No answer from 192.168.40.1");
    assert_says(&report, "allow VLAN 40");
}

#[test]
fn native_vlan_is_never_to_be_tagged_on_the_switch() {
    let (_switch, host, _router) = trunk();
    let fixture = TestHost::start(&host);
    fixture.ok("network create -o parent=eth0.1 --subnet 192.168.1.0/24 --gateway 192.168.1.1 native");
    fixture.ok("run -d --name web --net native sleep 3600");
    assert_says(&fixture.cli("explain web 192.168.1.1").stdout, "Recreate the network with -o parent=eth0,");
}
