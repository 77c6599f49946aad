//! Bandwidth limits, measured with iperf3. `matrix::` sets them through every runtime.

use std::net::UdpSocket;

use testkit::{Host, TestDaemon, until, wait_for};

use crate::fixtures::host::{TestHost, ip, lan, ping};
use crate::fixtures::iperf::Direction::{In, Out};
use crate::fixtures::iperf::Iperf;
use crate::fixtures::testbed::{Driver, INTERNET, Runtime, Testbed};
use crate::stats::scrape;

const ROUTER: &str = "192.168.1.1";
const UNLIMITED: &str = "--ingress-rate 0 --egress-rate 0";

/// Runs `test` on a host that has the macvlan network `lan` and the overlay `ov`, both with `options`.
fn with_networks(options: &str, test: impl FnOnce(&mut TestHost<'_>, &Host)) {
    let (_switch, host, router) = lan();
    router.add_address("eth0", "192.168.1.1/24").unwrap();
    host.add_address("eth0", "192.168.1.250/24").unwrap();
    host.add_route("0.0.0.0/0", ROUTER).unwrap();
    let daemon = TestDaemon::start_with(&host, &["--metrics-endpoints", "10"]).unwrap();
    let mut fixture = TestHost { daemon, host: &host };
    fixture.ok(&format!("network create -o parent=eth0 --subnet 192.168.1.0/24 --gateway {ROUTER} {options} lan"));
    fixture.ok(&format!("network create -d overlay --subnet 10.9.0.0/24 --subnet fd00:9::/64 {options} ov"));
    test(&mut fixture, &router);
}

fn iperf(client: &Host, server: &Host, address: &str) -> Iperf {
    Iperf { client: client.path(), servers: vec![(server.path(), address.into())] }
}

/// Lists the qdiscs and interfaces that enforce limits in a namespace.
fn leftovers(host: &Host) -> Vec<String> {
    let listing = host.run("tc", ["qdisc", "show"]).unwrap().stdout + &ip(host, "-oneline link");
    // The egress bridge and its ports always have a clsact qdisc, for the port filter.
    let listing = listing.replace("clsact ffff: dev tl-gw", "").replace("clsact ffff: dev trunkline-gw", "");
    let is_ours = |line: &&str| ["tbf", "clsact", "tlrx-", "tltx-"].iter().any(|word| line.contains(word));
    listing.lines().filter(is_ours).map(str::to_owned).collect()
}

#[test]
fn updates_set_change_and_remove_the_limits_of_running_containers() {
    with_networks("", |fixture, router| {
        for (network, own, peer) in [("lan", "", ROUTER), ("ov", "--ip6 fd00:9::5", "fd00:9::5")] {
            let client = fixture.attach(network, "");
            let other = fixture.attach(network, &format!("{own} {UNLIMITED}"));
            let iperf = iperf(&client, if network == "lan" { router } else { &other }, peer);
            // At the low rates, the qdisc must split every segmentation offload packet, and at 200 Mbit/s, none. An
            // overlay's egress limit delivers single segments, whose acknowledgments need more than 1 Mbit/s.
            for (ingress, egress) in [(8, 200), (200, 1)] {
                fixture.ok(&format!("network update -o ingress_rate={ingress}m -o egress_rate={egress}m {network}"));
                iperf.expect(In, ingress.into()).unwrap();
                iperf.expect(Out, egress.into()).unwrap();
                fixture.check();
            }
            assert!(!leftovers(&client).is_empty());
            assert!(leftovers(&other).is_empty());
            assert!(!ip(&client, "-6 route show table all").contains(" tl"));
            fixture.ok(&format!("network update --opt-rm ingress_rate --opt-rm egress_rate {network}"));
            assert_eq!([leftovers(&client), leftovers(fixture.host)].concat(), [""; 0]);
            ping(&client, peer);
        }
    });
}

#[test]
fn metrics_count_the_drops_of_each_direction() {
    with_networks("-o ingress_rate=1mbit -o egress_rate=1mbit", |fixture, _| {
        fixture
            .ok("network create -d overlay --internal --subnet 10.8.0.0/24 -o ingress_rate=1m -o egress_rate=1m int");
        let flood = |from: &Host, to: &str| {
            let socket = from.enter(|| UdpSocket::bind("0.0.0.0:0").unwrap()).unwrap();
            socket.set_nonblocking(true).unwrap();
            (0..200).for_each(|_| _ = socket.send_to(&[0; 1000], (to, 9)));
        };
        for (network, subnet) in [("lan", "192.168.1"), ("ov", "10.9.0"), ("int", "10.8.0")] {
            let own = format!("{subnet}.8");
            let other = format!("{subnet}.9");
            let limited = fixture.attach(network, &format!("--ip {own}"));
            let peer = fixture.attach(network, &format!("--ip {other} {UNLIMITED}"));
            let drops = |direction: &str| -> u64 {
                let labels = format!(r#"network="{network}",direction="{direction}"}} "#);
                let value = |line: &str| {
                    line.strip_prefix("trunkline_endpoint_limit_drops_total")?.split_once(&labels)?.1.parse().ok()
                };
                wait_for("the limit has a series", || scrape(&fixture.daemon).lines().find_map(value))
            };
            ping(&limited, &other);
            assert_eq!((drops("in"), drops("out")), (0, 0), "{network}");
            until!({
                flood(&peer, &own);
                drops("in") > 0
            });
            assert_eq!(drops("out"), 0, "{network}");
            until!({
                flood(&limited, &other);
                drops("out") > 0
            });
        }
    });
}

/// Without its filters, the container's packets take the same path as those of a socket with `PACKET_QDISC_BYPASS`.
#[test]
fn overlay_limits_hold_when_the_container_removes_its_filters() {
    with_networks("-o ingress_rate=20mbit -o egress_rate=10mbit", |fixture, router| {
        let client = fixture.attach("ov", "");
        let peer = fixture.attach("ov", &format!("--ip 10.9.0.9 {UNLIMITED}"));
        let before = leftovers(&client).len();
        fixture.daemon.kill9().unwrap();
        client.run("sh", ["-ec", "tc qdisc del dev eth0 clsact; tc qdisc del dev eth1 clsact"]).unwrap();
        for iperf in [iperf(&client, &peer, "10.9.0.9"), iperf(&client, router, ROUTER)] {
            iperf.expect(In, 20.0).unwrap();
            iperf.expect(Out, 10.0).unwrap();
        }
        fixture.daemon.launch().unwrap();
        until!(leftovers(&client).len() == before);
        fixture.check();

        // The periodic audit can repair the drift before `check` sees it.
        until("check reports the drift", || {
            client.output("tc", ["qdisc", "del", "dev", "eth0", "clsact"]).unwrap();
            fixture.cli("check").stdout.contains("configuration_drift")
        });
        fixture.disconnect("ov", &client);
        assert_eq!([leftovers(&client), leftovers(fixture.host)].concat(), [""; 0]);
        let netns = format!("--net={}", fixture.ok("network inspect -f {{.netns}} ov"));
        assert!(!fixture.host.run("nsenter", [&netns, "ip", "link"]).unwrap().stdout.contains("tlrx-"));
    });
}

#[test]
fn deleted_devices_are_recreated() {
    with_networks("-o ingress_rate=40gbit -o egress_rate=8kbit", |fixture, _| {
        let client = fixture.attach("ov", "");
        let name = format!("tlrx-{}", &fixture.ok("endpoint ls -q")[..10]);
        for place in [&client, fixture.host] {
            place.delete(&name).unwrap();
            until!(place.has_link(&name).unwrap() && fixture.cli("check").success());
            ping(&client, ROUTER);
        }
    });
}

/// A Docker container has one interface on docker_gwbridge for all of its overlays.
#[test]
fn docker_egress_interface_gets_the_lowest_limit_of_its_overlays() {
    Testbed::run(Runtime::Docker, |bed| {
        for (name, flags) in [("fast", "9.0/24 --opt=egress_rate=40mbit"), ("slow", "8.0/24 --opt=egress_rate=10mbit")]
        {
            let settings = bed.runtime.network_settings(name, &format!("--subnet=10.0.{flags}"));
            bed.runtime.create_network(name, Driver::Trunkline("overlay"), &settings).unwrap();
        }
        bed.runtime.start("web", "fast", &[]).unwrap();
        let web = bed.runtime.container("web");
        let servers = vec![(bed.router.path(), INTERNET[0].into())];
        let iperf = Iperf { client: web.netns.path(), servers };
        bed.runtime.connect("web", "slow").unwrap();
        iperf.expect(Out, 10.0).unwrap();
        bed.runtime.disconnect("web", "slow").unwrap();
        iperf.expect(Out, 40.0).unwrap();
        bed.trunkline("check").unwrap();
        drop(web);
        bed.reset();
        until!(leftovers(bed.host).is_empty());
    });
}
