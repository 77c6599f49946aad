//! Tests of 802.1Q trunks: automatic VLAN provisioning, on-the-wire tags and recovery from parent failures.

use packet::{Frame, Payload, Transport};
use testkit::{Capture, Host, Port, Switch};

use crate::fixtures::host::{TestHost, host_with_dummy, ip, mask_link_state, ping, ping_both};

fn is_echo(frame: &Frame) -> bool {
    matches!(&frame.payload, Payload::Ip(ip) if matches!(ip.transport, Transport::Echo { .. }))
}

/// Counts the captured ICMP echo messages with exactly the given `(EtherType, VLAN ID)` tags, outermost first.
fn echoes(capture: &Capture, tags: &[(u16, u16)]) -> usize {
    let same = |frame: &Frame| frame.tags.iter().map(|tag| (tag.protocol, tag.id)).eq(tags.iter().copied());
    capture.count(|frame| is_echo(frame) && same(frame))
}

/// Returns a host connected to an access port of `vlan`.
fn access(switch: &Switch, vlan: u16, address: &str) -> Host {
    let host = Host::new("access").unwrap();
    host.plug(switch, "eth0", &Port::Access(vlan)).unwrap();
    host.add_address("eth0", address).unwrap();
    host
}

#[test]
fn vlan_parent_is_created_and_removed_with_network() {
    let switch = Switch::new().unwrap();
    let host = Host::new("host").unwrap();
    let port = host.plug(&switch, "eth0", &Port::trunk([215, 216])).unwrap();
    let router = access(&switch, 215, "192.168.215.1/24");
    let fixture = TestHost::start(&host);
    let plan = fixture.ok("network create --dry-run -d macvlan -o parent=eth0.215 --subnet 192.168.215.0/24 m215");
    assert!(plan.starts_with("ip link add link eth0 name eth0.215 "), "{plan}");
    assert!(plan.contains("type vlan protocol 802.1Q id 215\n"), "{plan}");
    assert_eq!(host.links().unwrap(), ["lo", "eth0"]);

    fixture.create("-d macvlan -o parent=eth0.215 --subnet 192.168.215.0/24 --gateway 192.168.215.1 m215");
    fixture.create("-d ipvlan -o parent=eth0.216 --subnet 192.168.216.0/24 i216");
    let shown = ip(&host, "-d link show eth0.215");
    assert!(shown.contains("eth0.215@eth0"), "{shown}");
    assert!(shown.contains("vlan protocol 802.1Q id 215"), "{shown}");
    assert!(fixture.ok("parent ls").contains("created by trunkline"));

    let wire = switch.capture(&port).unwrap();
    let sandbox = fixture.attach("m215", "");
    ping_both((&sandbox, "192.168.215.2"), (&router, "192.168.215.1"));
    assert_eq!((echoes(&wire, &[(0x8100, 215)]), wire.count(is_echo)), (4, 4));
    fixture.check();

    fixture.assert_fails("network rm m215", &["[network_in_use]", "m215"]);
    assert!(fixture.has_link("eth0.215"));
    fixture.disconnect("m215", &sandbox);
    fixture.remove("m215");
    assert_eq!(host.links().unwrap(), ["lo", "eth0", "eth0.216"]);
    fixture.remove("i216");
    assert_eq!(host.links().unwrap(), ["lo", "eth0"]);
}

/// The printed commands must work even though both the host and the sandbox have an `eth0`.
#[test]
fn dry_run_commands_create_working_endpoint() {
    let switch = Switch::new().unwrap();
    let host = Host::new("host").unwrap();
    host.plug(&switch, "eth0", &Port::trunk([215])).unwrap();
    let _router = access(&switch, 215, "192.168.215.1/24");
    let fixture = TestHost::start(&host);
    let network = "-d macvlan -o parent=eth0.215 --subnet 192.168.215.0/24 --gateway 192.168.215.1 m215";
    let plan = fixture.ok(&format!("network create --dry-run {network}"));
    // Use a private mount namespace so that the named network namespace is cleaned up.
    let script = format!(
        "mkdir -p /run/netns; mount -t tmpfs tmpfs /run/netns; ip netns add SANDBOX\n{plan}\n\
         ip netns exec SANDBOX ping -c 1 192.168.215.1; ip -n SANDBOX link; ip -n SANDBOX address"
    );
    let shown = host.run("unshare", ["-m", "sh", "-ec", &script]).unwrap().stdout;
    assert!(shown.contains(": eth0@"), "{plan}\n{shown}");
    assert!(shown.contains("inet 192.168.215.2/24 brd"), "{plan}\n{shown}");
    assert!(shown.contains("alias trunkline endpoint "), "{plan}\n{shown}");
    assert!(!shown.contains("inet6 "), "{plan}\n{shown}");
}

/// Uses switch-style port names, with one provisioned and one preexisting subinterface.
#[test]
fn switch_port_names_work_as_parents() {
    let switch = Switch::new().unwrap();
    let host = Host::new("switch").unwrap();
    host.plug(&switch, "swp1", &Port::trunk([10, 20])).unwrap();
    let ten = access(&switch, 10, "192.168.10.254/24");
    let twenty = access(&switch, 20, "192.168.20.254/24");
    host.add_vlan("swp1", "swp1.20", 20).unwrap();
    let fixture = TestHost::start(&host);
    fixture.create("-d macvlan -o parent=swp1.10 --subnet 192.168.10.0/24 ten");
    fixture.create("-d ipvlan -o parent=swp1.20 -o mtu=1400 --subnet 192.168.20.0/24 twenty");
    host.set_up("swp1.20").unwrap();
    for (network, router, subnet) in [("ten", &ten, 10), ("twenty", &twenty, 20)] {
        let sandbox = fixture.attach(network, "");
        ping_both((&sandbox, &format!("192.168.{subnet}.2")), (router, &format!("192.168.{subnet}.254")));
        fixture.check();
        fixture.disconnect(network, &sandbox);
    }
    fixture.ok("network rm ten twenty");
    assert_eq!(host.links().unwrap(), ["lo", "swp1", "swp1.20"]);
}

#[test]
fn manual_vlan_parent_is_used_and_preserved() {
    let switch = Switch::new().unwrap();
    let host = Host::new("host").unwrap();
    let port = host.plug(&switch, "eth0", &Port::trunk([40])).unwrap();
    let router = access(&switch, 40, "192.168.40.1/24");
    host.add_vlan("eth0", "foo", 40).unwrap();
    host.set_up("foo").unwrap();
    let fixture = TestHost::start(&host);
    fixture.create("-d ipvlan -o parent=foo --subnet 192.168.40.0/24 --gateway 192.168.40.1 db");
    let wire = switch.capture(&port).unwrap();
    let sandbox = fixture.attach("db", "");
    ping(&sandbox, "192.168.40.1");
    assert_eq!(echoes(&wire, &[(0x8100, 40)]), 2);
    fixture.disconnect("db", &sandbox);
    fixture.remove("db");
    assert!(fixture.has_link("foo"));
    drop(router);
}

/// With `-o vlan`, the subinterface can have any name. An existing interface of that name must match the options.
#[test]
fn vlan_option_allows_custom_parent_name() {
    let switch = Switch::new().unwrap();
    let host = Host::new("host").unwrap();
    let port = host.plug(&switch, "eth0", &Port::trunk([40])).unwrap();
    let router = access(&switch, 40, "192.168.40.1/24");
    host.add_dummy("bar").unwrap();
    host.add_vlan("eth0", "baz", 41).unwrap();
    let fixture = TestHost::start(&host);
    fixture
        .create("-d macvlan -o parent=foo -o link=eth0 -o vlan=40 --subnet 192.168.40.0/24 --gateway 192.168.40.1 db");
    let wire = switch.capture(&port).unwrap();
    let sandbox = fixture.attach("db", "");
    ping_both((&sandbox, "192.168.40.2"), (&router, "192.168.40.1"));
    assert_eq!(echoes(&wire, &[(0x8100, 40)]), 4);

    let links = mask_link_state(&ip(&host, "-d link"));
    for (options, parts) in [
        ("-o parent=bar -o link=eth0 -o vlan=42", ["[invalid_parent]", "not a VLAN", "VLAN 42 (802.1Q) on eth0"]),
        ("-o parent=baz -o link=eth0 -o vlan=42", ["[invalid_parent]", "is VLAN 41", "VLAN 42 (802.1Q) on eth0"]),
        ("-o parent=baz -o link=bar -o vlan=41", ["[invalid_parent]", "baz", "VLAN 41 (802.1Q) on bar"]),
        (
            "-o parent=baz -o link=eth0 -o vlan=41 -o vlan_protocol=802.1ad",
            ["[invalid_parent]", "is VLAN 41 (802.1Q)", "VLAN 41 (802.1ad) on eth0"],
        ),
        ("-o parent=foo -o link=eth0 -o vlan=41", ["[invalid_parent]", "is VLAN 40", "VLAN 41"]),
        ("-o parent=eth0.4095", ["[invalid_option]", "4094", "4095"]),
        ("-o parent=eth7.20", ["[parent_not_found]", "eth7", "trunkline parent ls"]),
        ("-o parent=eth0:20", ["[invalid_argument]", "eth0:20", "interface name"]),
    ] {
        fixture.assert_fails(&format!("network create -d macvlan {options} --subnet 10.9.0.0/24 wrong"), &parts);
    }
    assert_eq!(mask_link_state(&ip(&host, "-d link")), links);
    fixture.check();
    fixture.disconnect("db", &sandbox);
    fixture.remove("db");
    assert_eq!(host.links().unwrap(), ["lo", "eth0", "bar", "baz"]);
}

#[test]
fn subinterface_with_wrong_vlan_is_rejected() {
    let host = host_with_dummy("eth0");
    host.add_vlan("eth0", "eth0.40", 50).unwrap();
    host.add_dummy("eth0.41").unwrap();
    let fixture = TestHost::start(&host);
    fixture.assert_fails("network create -d macvlan -o parent=eth0.40 n", &["[invalid_parent]", "VLAN 50", "VLAN 40"]);
    fixture.assert_fails("network create -d macvlan -o parent=eth0.41 n", &["[invalid_parent]", "eth0.41", "VLAN 41"]);
    assert_eq!(host.links().unwrap(), ["lo", "eth0", "eth0.40", "eth0.41"]);
}

/// Covers both 802.1Q and 802.1ad as the outer tag.
#[test]
fn qinq_parent_sends_two_tags() {
    for (options, outer) in [("", 0x8100), ("-o vlan_protocol=802.1ad", 0x88a8)] {
        // A switch without VLAN filtering forwards both tags unchanged.
        let switch = Switch::plain().unwrap();
        let host = Host::new("host").unwrap();
        let other = Host::new("other").unwrap();
        let port = host.plug(&switch, "eth0", &Port::Plain).unwrap();
        other.plug(&switch, "eth0", &Port::Plain).unwrap();
        let protocol = if outer == 0x8100 { "802.1Q" } else { "802.1ad" };
        ip(&other, &format!("link add link eth0 name outer type vlan protocol {protocol} id 100"));
        other.set_up("outer").unwrap();
        other.add_vlan("outer", "inner", 10).unwrap();
        other.set_up("inner").unwrap();
        other.add_address("inner", "192.168.10.1/24").unwrap();
        let fixture = TestHost::start(&host);
        fixture.create(&format!(
            "-d macvlan -o parent=eth0.100.10 {options} --subnet 192.168.10.0/24 --gateway 192.168.10.1 double"
        ));
        assert_eq!(host.links().unwrap(), ["lo", "eth0", "eth0.100", "eth0.100.10"]);
        let wire = switch.capture(&port).unwrap();
        let sandbox = fixture.attach("double", "");
        ping_both((&sandbox, "192.168.10.2"), (&other, "192.168.10.1"));
        assert_eq!((echoes(&wire, &[(outer, 100), (0x8100, 10)]), wire.count(is_echo)), (4, 4));
        fixture.check();
        fixture.disconnect("double", &sandbox);
        fixture.remove("double");
        assert_eq!(host.links().unwrap(), ["lo", "eth0"]);
    }
}

#[test]
fn vlan_protocol_option_sends_802_1ad_tag() {
    let switch = Switch::plain().unwrap();
    let host = Host::new("host").unwrap();
    let other = Host::new("other").unwrap();
    let port = host.plug(&switch, "eth0", &Port::Plain).unwrap();
    other.plug(&switch, "eth0", &Port::Plain).unwrap();
    ip(&other, "link add link eth0 name outer type vlan protocol 802.1ad id 30");
    other.set_up("outer").unwrap();
    other.add_address("outer", "192.168.30.1/24").unwrap();
    let fixture = TestHost::start(&host);
    fixture.create(
        "-d ipvlan -o parent=eth0.30 -o vlan_protocol=802.1ad --subnet 192.168.30.0/24 --gateway 192.168.30.1 s",
    );
    let wire = switch.capture(&port).unwrap();
    let sandbox = fixture.attach("s", "");
    ping(&sandbox, "192.168.30.1");
    assert_eq!(echoes(&wire, &[(0x88a8, 30)]), 2);
}

#[test]
fn vlan_parent_works_on_bond() {
    let switch = Switch::new().unwrap();
    let host = Host::new("host").unwrap();
    let port = host.plug(&switch, "eth0", &Port::trunk([20])).unwrap();
    let router = access(&switch, 20, "192.168.20.1/24");
    ip(&host, "link add bond0 type bond mode active-backup");
    host.set_down("eth0").unwrap();
    ip(&host, "link set eth0 master bond0");
    host.set_up("bond0").unwrap();
    let fixture = TestHost::start(&host);
    fixture.assert_fails("network create -d macvlan -o parent=eth0 n", &["[invalid_parent]", "eth0", "bond0"]);
    fixture.create("-d macvlan -o parent=bond0.20 --subnet 192.168.20.0/24 --gateway 192.168.20.1 bonded");
    let sandbox = fixture.attach("bonded", "");
    let wire = switch.capture(&port).unwrap();
    ping_both((&sandbox, "192.168.20.2"), (&router, "192.168.20.1"));
    assert_eq!(echoes(&wire, &[(0x8100, 20)]), 4);
    fixture.check();
    fixture.disconnect("bonded", &sandbox);
    fixture.remove("bonded");
    assert_eq!(host.links().unwrap(), ["lo", "eth0", "bond0"]);
}

/// Without teamd, a team interface forwards nothing and needs its carrier set manually, but is still a valid parent.
#[test]
fn vlan_parent_works_on_team() {
    let host = Host::new("host").unwrap();
    ip(&host, "link add team0 type team");
    ip(&host, "link set team0 up carrier on");
    let fixture = TestHost::start(&host);
    fixture.create("-d ipvlan -o parent=team0.20 --subnet 192.168.20.0/24 teamed");
    let one = fixture.attach("teamed", "");
    let two = fixture.attach("teamed", "");
    ping_both((&one, "192.168.20.2"), (&two, "192.168.20.3"));
    assert!(ip(&host, "-d link show team0.20").contains("team0.20@team0"));
    fixture.disconnect("teamed", &one);
    fixture.disconnect("teamed", &two);
    fixture.remove("teamed");
    assert_eq!(host.links().unwrap(), ["lo", "team0"]);
}

/// The kernel would report this conflict only when the first endpoint is attached.
#[test]
fn macvlan_and_ipvlan_cannot_share_parent() {
    let host = host_with_dummy("eth0");
    let fixture = TestHost::start(&host);
    fixture.create("-d ipvlan -o parent=eth0.10 --subnet 10.1.0.0/24 ipv");
    fixture.assert_fails(
        "network create -d macvlan -o parent=eth0.10 --subnet 10.2.0.0/24 mcv",
        &["[parent_in_use]", "eth0.10", "network ipv (ipvlan"],
    );
    ip(&host, "link add link eth0 name by-hand type macvlan");
    fixture.assert_fails(
        "network create -d ipvlan -o parent=eth0 --subnet 10.2.0.0/24 ipv2",
        &["[invalid_parent]", "eth0", "by-hand"],
    );
    let warnings = fixture.cli("parent ls").stderr;
    assert!(warnings.contains("eth0: macvlan interface by-hand"), "{warnings}");
    assert!(warnings.contains("use macvlan"), "{warnings}");
    fixture.check();
}

/// Kernels before 6.15 check a new interface's name for conflicts in both the host and the target namespace.
#[test]
fn sandbox_interface_can_share_name_with_host_interface() {
    let host = host_with_dummy("eth0");
    host.add_dummy("eth1").unwrap();
    let fixture = TestHost::start(&host);
    fixture.create("-d macvlan -o parent=eth0.7 --subnet 10.7.0.0/24 seven");
    fixture.create("-d ipvlan -o parent=eth0.8 --subnet 10.8.0.0/24 eight");
    let sandbox = fixture.attach("seven", "");
    fixture.ok(&fixture.connect_line("eight", "", &sandbox));
    assert_eq!(sandbox.links().unwrap(), ["lo", "eth0", "eth1"]);
    // An explicit `--ifname eth0` works too.
    let named = fixture.attach("seven", "--ifname eth0");
    assert_eq!(named.links().unwrap(), ["lo", "eth0"]);
    fixture.check();
}

#[test]
fn network_recovers_when_missing_parent_appears() {
    let host = Host::new("host").unwrap();
    let other = Host::new("other").unwrap();
    host.wire("eth1", &other, "eth0").unwrap();
    other.add_address("eth0", "192.168.1.1/24").unwrap();
    let mut fixture = TestHost::start(&host);
    fixture.create("-d macvlan -o parent=eth1 --subnet 192.168.1.0/24 --gateway 192.168.1.1 plain");
    fixture.create("-d ipvlan -o parent=eth1.30 --subnet 192.168.30.0/24 tagged");
    let sandbox = fixture.attach("plain", "");
    ping(&sandbox, "192.168.1.1");
    fixture.daemon.stop().unwrap();
    host.delete("eth1").unwrap();
    assert_eq!(host.links().unwrap(), ["lo"]);
    fixture.daemon.launch().unwrap();
    let degraded = fixture.degraded();
    assert!(degraded.contains(&"eth1 parent_missing".to_owned()), "{degraded:?}");
    assert!(degraded.contains(&"eth1.30 parent_missing".to_owned()), "{degraded:?}");
    let late = Host::new("late").unwrap();
    fixture.assert_fails(&fixture.connect_line("plain", "", &late), &["eth1"]);

    host.wire("eth1", &other, "eth0").unwrap();
    other.add_address("eth0", "192.168.1.1/24").unwrap();
    while !fixture.degraded().is_empty() {}
    assert!(ip(&host, "-d link show eth1.30").contains("vlan protocol 802.1Q id 30"));
    // The existing endpoint is restored with the same addresses.
    ping_both((&sandbox, "192.168.1.2"), (&other, "192.168.1.1"));
    assert_eq!(sandbox.mac("eth0").unwrap().to_string(), "02:42:c0:a8:01:02");
    fixture.ok(&fixture.connect_line("plain", "", &late));
    ping(&late, "192.168.1.2");
    fixture.check();
}

#[test]
fn traffic_recovers_after_parent_flap_or_deletion() {
    let switch = Switch::new().unwrap();
    let host = Host::new("host").unwrap();
    host.plug(&switch, "eth0", &Port::trunk([215])).unwrap();
    let router = access(&switch, 215, "192.168.215.1/24");
    let fixture = TestHost::start(&host);
    fixture.create("-d macvlan -o parent=eth0.215 --subnet 192.168.215.0/24 --gateway 192.168.215.1 m215");
    let sandbox = fixture.attach("m215", "");
    ping(&sandbox, "192.168.215.1");
    host.set_down("eth0").unwrap();
    assert_eq!(fixture.degraded(), ["eth0.215 parent_down"]);
    host.set_up("eth0").unwrap();
    while !fixture.degraded().is_empty() || !fixture.cli("check").success() {}
    ping_both((&sandbox, "192.168.215.2"), (&router, "192.168.215.1"));

    host.delete("eth0.215").unwrap();
    while !fixture.degraded().is_empty() || !fixture.cli("check").success() {}
    ping_both((&sandbox, "192.168.215.2"), (&router, "192.168.215.1"));
    fixture.disconnect("m215", &sandbox);
    fixture.remove("m215");
    assert_eq!(host.links().unwrap(), ["lo", "eth0"]);
}

#[test]
fn check_reports_only_the_vlan_that_the_switch_filters() {
    let switch = Switch::new().unwrap();
    let host = Host::new("host").unwrap();
    host.plug(&switch, "eth0", &Port::trunk([20]).native(10)).unwrap();
    host.add_address("eth0", "10.0.10.5/24").unwrap();
    host.add_route("0.0.0.0/0", "10.0.10.1").unwrap();
    let routers = [10, 20, 30].map(|vlan| access(&switch, vlan, &format!("10.0.{vlan}.1/24")));
    routers[0].add_route("10.1.0.0/24", "10.0.10.5").unwrap();
    let fixture = TestHost::start(&host);
    fixture.create("-d ipvlan -o parent=eth0 -o ipvlan_mode=l3 --subnet 10.1.0.0/24 routed");
    fixture.create("-d ipvlan -o parent=eth0.20 --subnet 10.0.20.0/24 --gateway 10.0.20.1 allowed");
    fixture.create("-d macvlan -o parent=eth0.30 --subnet 10.0.30.0/24 --gateway 10.0.30.1 filtered");
    let _sandboxes = ["routed", "allowed", "filtered"].map(|network| fixture.attach(network, ""));

    let findings = crate::fixtures::advice::findings(&fixture.daemon);
    assert_eq!(findings.len(), 1, "{findings:?}");
    assert_eq!(findings[0]["name"], "filtered");
    assert!(findings[0]["hint"].as_str().unwrap().contains("VLAN"), "{findings:?}");
}
