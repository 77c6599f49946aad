//! Tests of `-o host_access=true`, which lets a host and its macvlan endpoints reach each other.

use std::net::Ipv4Addr;

use packet::Payload;
use testkit::{Host, Port, Switch};

use crate::fixtures::host::{TestHost, ip, mask_link_state, no_ping, ping, ping_both};

/// Returns a switch, a host (192.168.1.5) and a router (192.168.1.1). Both also have IPv6 addresses.
fn lan() -> (Switch, Host, Host) {
    let switch = Switch::plain().unwrap();
    let host = Host::new("host").unwrap();
    let router = Host::new("router").unwrap();
    for (node, last) in [(&host, 5), (&router, 1)] {
        node.plug(&switch, "eth0", &Port::Plain).unwrap();
        node.add_address("eth0", &format!("192.168.1.{last}/24")).unwrap();
        node.add_address("eth0", &format!("2001:db8:1::{last}/64")).unwrap();
    }
    (switch, host, router)
}

const NETWORK: &str = "-d macvlan -o parent=eth0 --subnet 192.168.1.0/24 --gateway 192.168.1.1 \
                       --subnet 2001:db8:1::/64 --gateway 2001:db8:1::1";

fn access_link(fixture: &TestHost) -> Option<String> {
    fixture.host.links().unwrap().into_iter().find(|link| link.starts_with("tl-"))
}

#[test]
fn host_cannot_reach_endpoints_by_default() {
    let (_switch, host, router) = lan();
    let fixture = TestHost::start(&host);
    fixture.create(&format!("{NETWORK} n"));
    let sandbox = fixture.attach("n", "");
    ping_both((&sandbox, "192.168.1.2"), (&router, "192.168.1.1"));
    no_ping(&host, "192.168.1.2");
    assert_eq!(access_link(&fixture), None);
}

#[test]
fn host_and_endpoints_connect_over_ipv4_and_ipv6() {
    let (_switch, host, router) = lan();
    let mut fixture = TestHost::start(&host);
    let id = fixture.ok(&format!("network create {NETWORK} -o host_access=true n"));
    let one = fixture.attach("n", "--ip 192.168.1.20 --ip6 2001:db8:1::20");
    let two = fixture.attach("n", "--ip 192.168.1.21 --ip6 2001:db8:1::21");
    let link_name = access_link(&fixture).unwrap();
    assert_eq!(link_name, format!("tl-{}", &id[..12]));
    for sandbox in [&one, &two] {
        ping(sandbox, "192.168.1.5");
        ping(sandbox, "2001:db8:1::5");
    }
    for last in [20, 21] {
        ping(&host, &format!("192.168.1.{last}"));
        ping(&host, &format!("2001:db8:1::{last}"));
    }
    assert_eq!(fixture.inspect("n")["host_addresses"], serde_json::json!(["192.168.1.5", "2001:db8:1::5"]));
    ping_both((&one, "192.168.1.20"), (&router, "192.168.1.1"));
    ping_both((&host, "192.168.1.5"), (&router, "192.168.1.1"));
    fixture.check();

    // A daemon restart changes no interfaces or addresses.
    let links = mask_link_state(&ip(&host, "-d address"));
    fixture.daemon.restart().unwrap();
    assert_eq!(mask_link_state(&ip(&host, "-d address")), links);
    ping(&host, "192.168.1.20");
    fixture.daemon.kill9().unwrap();
    ping(&one, "192.168.1.5");
    fixture.daemon.launch().unwrap();
    fixture.check();

    // Each route is removed with its endpoint, and the host-access interface with the last one.
    fixture.disconnect("n", &two);
    let routes = ip(&host, "route show");
    assert!(routes.contains("192.168.1.20 "), "{routes}");
    assert!(!routes.contains("192.168.1.21 "), "{routes}");
    fixture.disconnect("n", &one);
    assert_eq!(access_link(&fixture), None);
    fixture.remove("n");
    assert_eq!(host.links().unwrap(), ["lo", "eth0"]);
}

#[test]
fn deleted_host_access_interface_is_recreated() {
    let (_switch, host, _router) = lan();
    let fixture = TestHost::start(&host);
    fixture.ok(&format!("network create {NETWORK} -o host_access=true n"));
    let sandbox = fixture.attach("n", "--ip 192.168.1.20");
    host.delete(&access_link(&fixture).unwrap()).unwrap();
    while access_link(&fixture).is_none() || !fixture.cli("check").success() {}
    ping_both((&host, "192.168.1.5"), (&sandbox, "192.168.1.20"));
}

/// The host-access interface must not answer ARP requests for the host's addresses.
#[test]
fn host_access_interface_ignores_arp_from_lan() {
    let (_switch, host, router) = lan();
    let fixture = TestHost::start(&host);
    fixture.ok(&format!("network create {NETWORK} -o host_access=true n"));
    let _sandbox = fixture.attach("n", "--ip 192.168.1.20");
    let wire = router.capture("eth0").unwrap();
    ip(&router, "neigh flush all");
    ping(&router, "192.168.1.5");
    let own = Ipv4Addr::new(192, 168, 1, 5);
    let host_mac = host.mac("eth0").unwrap();
    let answers: Vec<_> = wire
        .frames()
        .iter()
        .filter_map(|frame| match frame.payload {
            Payload::Arp(arp) if !arp.request && arp.sender == own => Some(arp.sender_mac),
            _ => None,
        })
        .collect();
    assert_eq!(answers, [host_mac]);
}

#[test]
fn host_access_rejects_unsupported_configurations() {
    let (_switch, host, _router) = lan();
    let fixture = TestHost::start(&host);
    for mode in ["private", "vepa", "passthru"] {
        fixture.assert_fails(
            &format!("network create -d macvlan -o parent=eth0 -o macvlan_mode={mode} -o host_access=true n"),
            &["[invalid_option]", "host_access", "macvlan_mode=bridge"],
        );
    }
    fixture.assert_fails(
        "network create -d macvlan -o host_access=true n",
        &["[invalid_option]", "host_access", "-o parent="],
    );
    fixture.assert_fails(
        "network create -d macvlan -o parent=eth0 -o host_access=maybe n",
        &["host_access", "true or false"],
    );
}
