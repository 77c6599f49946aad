//! Tests that `host_access` on a LAN stays invisible, and gives forwarded traffic a return path.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use packet::Payload;
use testkit::{DhcpServer, Host, Switch, until};

use crate::fixtures::host::{TestHost, ip, ping, ping_both};

const HOST: &str = "192.168.1.5";
const CONTAINER: &str = "192.168.1.100";
const STATIC: &str = "--subnet 192.168.1.0/24 --gateway 192.168.1.1 --subnet fd00:1::/64 --gateway fd00:1::1";
/// The flags of each kind of network, and those of its container.
const KINDS: [(&str, &str); 2] = [(STATIC, "--ip 192.168.1.100 --ip6 fd00:1::100"), ("-o dhcp=true", "")];

struct Lab<'h> {
    fixture: TestHost<'h>,
    host: &'h Host,
    router: &'h Host,
    container: Host,
    link: String,
}

fn with_network((network, container): (&str, &str), test: impl FnOnce(&Lab<'_>)) {
    let switch = Switch::plain().unwrap();
    let host = &Host::new("host").unwrap();
    // Masquerading on an interface without an address takes that of the first interface.
    ip(host, "link add first0 up type bridge");
    host.add_address("first0", "172.17.0.1/16").unwrap();
    host.plug(&switch, "eth0", &testkit::Port::Plain).unwrap();
    host.add_address("eth0", "192.168.1.5/24").unwrap();
    let router = &Host::joined("router", &switch, "192.168.1.1/24").unwrap();
    let options = ["--no-ping", "--dhcp-sequential-ip"];
    let _dhcp = DhcpServer::dnsmasq(router, "192.168.1.100,192.168.1.199", &options).unwrap();

    let fixture = TestHost::start(host);
    fixture.ok(&format!("network create -o parent=eth0 -o host_access=true {network} lan"));
    let container = fixture.attach("lan", container);
    let link = host.links().unwrap().into_iter().find(|link| link.starts_with("tl-")).unwrap();
    test(&Lab { fixture, host, router, container, link });
}

/// Connects to `address` in `server`, and returns the client's address as the server sees it.
fn source_seen(client: &Host, server: &Host, address: &str) -> String {
    let listener = server.enter(|| TcpListener::bind((address, 0)).unwrap()).unwrap();
    let to: SocketAddr = listener.local_addr().unwrap();
    let _stream = client.enter(|| TcpStream::connect_timeout(&to, Duration::from_secs(20))).unwrap().unwrap();
    listener.accept().unwrap().1.ip().to_string()
}

/// Returns a machine for which `host` is the router, like a VPN client or a container on a bridge.
fn client_behind(host: &Host) -> Host {
    let client = Host::new("client").unwrap();
    host.forward().unwrap();
    host.wire("vpn0", &client, "eth0").unwrap();
    for (prefix, length, default) in [("10.6.0.", 24, "0.0.0.0/0"), ("fd00:6::", 64, "::/0")] {
        host.add_address("vpn0", &format!("{prefix}1/{length}")).unwrap();
        client.add_address("eth0", &format!("{prefix}2/{length}")).unwrap();
        client.add_route(default, &format!("{prefix}1")).unwrap();
    }
    client
}

#[test]
fn only_the_parent_sends_arp_for_the_address_of_the_host() {
    for kind in KINDS {
        with_network(kind, |Lab { fixture, host, router, container, .. }| {
            let wires = [container.capture("eth0").unwrap(), router.capture("eth0").unwrap()];
            host.run("ping", ["-c1", "-I", HOST, CONTAINER]).unwrap();
            ip(container, "neigh flush all");
            ping(container, HOST);
            ping(router, HOST);
            for frame in wires.iter().flat_map(|wire| wire.frames()) {
                if let Payload::Arp(arp) = frame.payload
                    && arp.sender == Ipv4Addr::new(192, 168, 1, 5)
                {
                    assert_eq!(arp.sender_mac, host.mac("eth0").unwrap());
                }
            }

            // An address moves to the host and away again, as with VRRP.
            host.add_address("eth0", "192.168.1.6/24").unwrap();
            until!(ip(container, "neigh show nud permanent").contains("192.168.1.6 "));
            ping(container, "192.168.1.6");
            ip(host, "address del 192.168.1.6/24 dev eth0");
            until!(!ip(container, "neigh show nud permanent").contains("192.168.1.6 "));
            fixture.check();

            fixture.ok("network update -o host_access=false lan");
            assert_eq!(ip(container, "neigh show nud permanent").trim(), "");
            assert!(!host.run("nft", ["list", "tables"]).unwrap().stdout.contains("trunkline"));
            fixture.ok("network update -o host_access=true lan");
            ping_both((container, CONTAINER), (host, HOST));

            ip(container, "neigh flush dev eth0 nud all");
            assert!(fixture.cli("check").stdout.contains("host_access_unavailable"));
        });
    }
}

#[test]
fn dhcp_client_gets_no_lease_through_the_interface() {
    for kind in KINDS {
        with_network(kind, |Lab { host, link, .. }| {
            let request = ["udhcpc", "-fnq", "-T1", "-t2", "-s", "/bin/true", "-i"];
            until!(host.output("busybox", request.into_iter().chain(["eth0"])).unwrap().success());
            let output = host.output("busybox", request.into_iter().chain([link.as_str()])).unwrap();
            assert!(!output.success(), "{output}");
            assert!(ip(host, &format!("link show {link}")).contains("state DORMANT"));
        });
    }
}

#[test]
fn overlay_container_cannot_give_the_host_a_lease() {
    let host = Host::new("host").unwrap();
    let fixture = TestHost::start(&host);
    fixture.ok("network create -d overlay --subnet 10.9.0.0/24 app");
    let container = fixture.attach("app", "");
    container.add_address("eth1", "192.168.7.1/24").unwrap();
    let _dhcp = DhcpServer::dnsmasq(&container, "192.168.7.100,192.168.7.199", &["--no-ping"]).unwrap();

    // The bridge keeps offers from udhcpc, but not from a client that captures all protocols, as dhcpcd does.
    let received = || container.run("awk", ["/^Udp: [0-9]/ { print $2 + $3 }", "/proc/net/snmp"]).unwrap().stdout;
    let before = received();
    let output = host.output("busybox", "udhcpc -fnq -T1 -t2 -s /bin/true -i tl-gw0".split(' ')).unwrap();
    assert!(output.stderr.contains("discover"), "{output}");
    assert_eq!(received(), before, "the container received the request");
}

#[test]
fn forwarded_traffic_has_a_return_path() {
    for kind in KINDS {
        with_network(kind, |Lab { fixture, host, router, container, .. }| {
            let client = client_behind(host);
            assert_eq!(source_seen(&client, container, CONTAINER), HOST);
            if kind.0 == STATIC {
                assert_eq!(source_seen(&client, container, "fd00:1::100"), "fd00:1::2");
            }

            host.run("iptables", "-t nat -A POSTROUTING -s 10.6.0.0/24 -j MASQUERADE".split(' ')).unwrap();
            assert_eq!(source_seen(&client, container, CONTAINER), HOST);

            // A device on the LAN must not be able to pose as the host.
            router.add_route("192.168.1.100/32", HOST).unwrap();
            assert_eq!(source_seen(router, container, CONTAINER), "192.168.1.1");

            host.run("sh", ["-ec", "nft list table inet trunkline-lan-access | nft -c -f -"]).unwrap();
            fixture.check();
        });
    }
}

#[test]
fn lan_device_cannot_pose_as_the_host_through_another_interface() {
    // A floating IP gives the host-access interface an address, without which it accepts only the containers.
    let network = format!("{STATIC} -o floating_ips=192.168.1.200");
    with_network((&network, KINDS[0].1), |Lab { host, router, container, link, .. }| {
        host.forward().unwrap();
        host.add_route("0.0.0.0/0", "192.168.1.1").unwrap();
        // This stands for a second NIC on the LAN, such as Wi-Fi.
        ip(host, "link add second0 link eth0 up type macvlan mode bridge");
        host.add_address("second0", "192.168.1.6/32").unwrap();
        router.add_address("eth0", "10.77.0.1/32").unwrap();

        for (entry, source) in [("second0", "192.168.1.1"), (link.as_str(), "10.77.0.1")] {
            let mac = host.mac(entry).unwrap();
            ip(router, &format!("neigh replace {CONTAINER} dev eth0 lladdr {mac}"));
            ip(router, &format!("route replace {CONTAINER} dev eth0 src {source}"));
            assert_eq!(source_seen(router, container, CONTAINER), source, "through {entry}");
        }
    });
}

#[test]
fn host_that_is_the_gateway_keeps_the_addresses_of_its_clients() {
    with_network(("--subnet 192.168.1.0/24 --gateway 192.168.1.5", "--ip 192.168.1.100"), |lab| {
        assert_eq!(source_seen(&client_behind(lab.host), &lab.container, CONTAINER), "10.6.0.2");
    });
}
