//! Runs the examples from Docker's macvlan and ipvlan walkthrough against Docker Engine.

use testkit::{Host, Lan, Port, Switch, until};

use crate::fixtures::docker::DockerHost;

const MACVLAN: &str = "network create -d trunkline-macvlan --ipam-driver trunkline";
const IPVLAN: &str = "network create -d trunkline-ipvlan --ipam-driver trunkline";

fn links(node: &DockerHost<'_>) -> Vec<String> {
    let mut links = node.host.links().unwrap();
    // Ignore Docker's default bridge.
    links.retain(|link| link != "docker0");
    links.sort();
    links
}

fn ping6(node: &DockerHost<'_>, container: &str, to: &str) {
    until(&format!("{container} reaches {to}"), || {
        node.try_docker(&format!("exec {container} ping -6 -c 1 -W 1 {to}")).success()
    });
}

#[test]
fn macvlan_and_ipvlan_l2_containers_reach_lan() {
    let switch = Switch::new().unwrap();
    let host = Host::new("host").unwrap();
    let server = Host::new("server").unwrap();
    host.plug(&switch, "eth0", &Port::trunk([215]).native(1)).unwrap();
    host.plug(&switch, "eth1", &Port::Access(1)).unwrap();
    server.plug(&switch, "eth0", &Port::Access(1)).unwrap();
    server.add_address("eth0", "192.168.1.254/24").unwrap();
    let node = DockerHost::start(&host);
    let before = links(&node);
    node.docker(&format!("{MACVLAN} --subnet 192.168.1.0/24 --gateway 192.168.1.254 -o parent=eth0 mcv"));
    let ping = node.docker("run --net=mcv --rm busybox ping -c 4 192.168.1.254");
    assert!(ping.contains("4 packets received") || ping.contains("4 packets transmitted, 4"), "{ping}");
    node.start_container("--net=mcv --ip=192.168.1.30", "m1");
    assert!(node.inside("m1", "ip address show eth0").contains("192.168.1.30/24"));
    assert!(node.inside("m1", "ip route").contains("default via 192.168.1.254 dev eth0"));
    // Allocation honors the IP range and skips auxiliary addresses.
    node.docker(&format!(
        "{MACVLAN} --subnet 192.168.32.0/24 --ip-range 192.168.32.128/25 --gateway 192.168.32.254 --aux-address \
         exclude1=192.168.32.128 --aux-address exclude2=192.168.32.129 -o parent=eth0 -o name=macnet32 macnet32"
    ));
    node.start_container("--net=macnet32", "m2");
    assert!(node.inside("m2", "ip address show eth0").contains("192.168.32.130/24"));
    // An ipvlan L2 endpoint shares its parent's MAC address.
    node.docker(&format!(
        "{IPVLAN} --subnet 192.168.1.0/24 --ip-range 192.168.1.64/26 --gateway 192.168.1.254 -o \
                          ipvlan_mode=l2 -o parent=eth1 db_net"
    ));
    node.start_container("--net=db_net", "d1");
    let parent = host.mac("eth1").unwrap().to_string();
    assert!(node.inside("d1", "ip link show eth0").contains(&parent));
    node.ping("d1", "192.168.1.254");
    node.ping("d1", "192.168.1.30");
    node.assert_fails(
        "run --rm --net=db_net --mac-address 02:00:00:00:00:01 busybox true",
        &["[unsupported]", "--mac-address"],
    );
    node.check();
    node.docker("rm -f m1 m2 d1");
    node.docker("network rm mcv macnet32 db_net");
    assert_eq!(links(&node), before);
    node.check();
}

#[test]
fn manual_and_provisioned_vlan_parents_work() {
    let switch = Switch::new().unwrap();
    let hosts = ["one", "two"].map(|name| Host::new(name).unwrap());
    for host in &hosts {
        host.plug(&switch, "eth0", &Port::trunk([40, 215]).native(1)).unwrap();
    }
    let [host, other] = &hosts;
    other.add_vlan("eth0", "eth0.215", 215).unwrap();
    other.set_up("eth0.215").unwrap();
    other.add_address("eth0.215", "192.168.215.254/24").unwrap();
    let mut node = DockerHost::start(host);
    // Equivalent to `ip link add link eth0 name foo type vlan id 40`.
    host.add_vlan("eth0", "foo", 40).unwrap();
    host.set_up("foo").unwrap();
    let before = links(&node);
    node.docker(&format!("{IPVLAN} --subnet=192.168.40.0/24 --gateway=192.168.40.1 -o parent=foo ipvlan40"));
    node.start_container("--net=ipvlan40", "ivlan_test5");
    node.start_container("--net=ipvlan40 --ip 192.168.40.66", "ivlan_test6");
    node.ping("ivlan_test5", "192.168.40.66");
    // A missing VLAN subinterface is created automatically.
    node.docker(&format!(
        "{MACVLAN} --subnet=192.168.215.0/24 --gateway=192.168.215.1 --subnet=192.168.217.0/24 \
         --gateway=192.168.217.1 -o parent=eth0.215 -o macvlan_mode=bridge macnet215"
    ));
    assert!(host.has_link("eth0.215").unwrap());
    node.start_container("--net=macnet215 --ip=192.168.215.10", "va");
    node.start_container("--net=macnet215 --ip=192.168.217.10", "vb");
    node.ping("va", "192.168.215.254");
    node.docker("run --net=macnet215 --ip=192.168.217.11 --rm busybox ping -c 2 192.168.217.10");
    // The subinterface and the network survive a restart of both daemons.
    node.daemon.restart().unwrap();
    node.dockerd.restart().unwrap();
    node.docker("start va vb");
    node.ping("va", "192.168.215.254");
    node.check();
    node.docker("rm -f ivlan_test5 ivlan_test6 va vb");
    node.docker("network rm macnet215 ipvlan40");
    assert_eq!(links(&node), before, "eth0.215 must be deleted and foo must remain");
    node.check();
}

#[test]
fn ipvlan_l3_routes_between_dual_stack_subnets() {
    let host = Host::new("host").unwrap();
    host.add_dummy("dm0").unwrap();
    host.set_up("dm0").unwrap();
    let node = DockerHost::start(&host);
    // L3 mode uses no ARP, so any next hop works. Docker needs a gateway to connect additional networks.
    node.docker(&format!(
        "{IPVLAN} --subnet=192.168.10.0/24 --subnet=192.168.12.0/24 --gateway=192.168.12.1 --ipv6 \
         --subnet=fded:7a74:dec4:5a18::/64 --gateway=fded:7a74:dec4:5a18::1 --subnet=fded:7a74:dec4:5a19::/64 \
         -o parent=dm0.10 -o ipvlan_mode=l3 dualstack"
    ));
    for (flags, name) in [
        ("--ip6=fded:7a74:dec4:5a18::81", "t1"),
        ("--ip=192.168.10.80 --ip6=fded:7a74:dec4:5a18::80", "t2"),
        ("--ip=192.168.12.90 --ip6=fded:7a74:dec4:5a19::90", "t3"),
    ] {
        node.start_container(&format!("--net=dualstack {flags}"), name);
    }
    for (family, via) in [("-4", "192.168.10.1"), ("-6", "fded:7a74:dec4:5a18::1")] {
        let routes = node.inside("t2", &format!("ip {family} route"));
        assert!(routes.contains(&format!("default via {via} dev eth0")), "{routes}");
    }
    // The container has a single interface besides loopback, with ARP disabled.
    assert_eq!(testkit::own_links(node.inside("t2", "ls /sys/class/net").split_whitespace()), ["eth0", "lo"]);
    assert!(node.inside("t2", "ip link show eth0").contains("NOARP"));
    node.ping("t2", "192.168.12.90");
    node.ping("t3", "192.168.10.80");
    ping6(&node, "t2", "fded:7a74:dec4:5a18::81");
    ping6(&node, "t3", "fded:7a74:dec4:5a18::80");
    ping6(&node, "t1", "fded:7a74:dec4:5a19::90");
    node.check();
    // A container on two networks has exactly one default route, regardless of the connection order.
    node.docker("network create other");
    node.docker(&format!("{IPVLAN} --subnet=192.168.20.0/24 -o parent=dm0.20 -o ipvlan_mode=l3 second"));
    for (first, then) in [("dualstack", "other"), ("other", "dualstack"), ("dualstack", "second")] {
        node.docker(&format!("create --name both --net {first} busybox sleep 100000"));
        node.docker(&format!("network connect {then} both"));
        node.docker("start both");
        node.ping("both", "192.168.12.90");
        node.docker("restart -t 0 both");
        node.docker(&format!("network disconnect {then} both"));
        node.docker(&format!("network connect {then} both"));
        assert_eq!(node.inside("both", "ip route").matches("default").count(), 1);
        node.docker("rm -f both");
    }
    node.docker("network rm other second");
    node.check();
    // A network without a parent is internal and uses its own dummy interface.
    node.docker(&format!("{IPVLAN} --subnet=10.50.0.0/24 -o ipvlan_mode=l3 inner"));
    node.docker("network connect inner t1");
    node.docker("network connect inner t2");
    let address = node.docker("inspect -f {{.NetworkSettings.Networks.inner.IPAddress}} t1");
    node.ping("t2", &address);
    // Such a network gives no default route, which is not a fault.
    node.start_container("--net=inner", "t4");
    node.check();
    node.docker("rm -f t1 t2 t3 t4");
    node.docker("network rm dualstack inner");
    let mut left = links(&node);
    left.retain(|link| link != "lo");
    assert_eq!(left, ["dm0"]);
    node.check();
}

#[test]
fn guides_work_on_a_trunk() {
    for page in ["docs/guides/vlans-ipv6.md", "docs/guides/host-access.md"] {
        let lan = Lan::new().unwrap();
        lan.add_vlans().unwrap();
        let node = DockerHost::start(&lan.host1);
        for script in crate::docs::trunk_scripts(page) {
            lan.host1.run("sh", ["-ec", &script]).unwrap();
        }

        // The page's container has exited, and `check` sends its probes from one.
        node.start_container("--net iot", "probe");
        node.check();
    }
}

#[test]
fn migration_replaces_dockers_vlans_and_keeps_the_hosts_routes() {
    let lan = Lan::new().unwrap();
    lan.add_vlans().unwrap();
    let _remote = lan.add_remote_host().unwrap();
    let node = DockerHost::start(&lan.host1);
    let before = links(&node);
    node.docker("network create -d macvlan -o parent=eth0.20 --subnet 192.168.20.0/24 --gateway 192.168.20.1 bridged");
    node.docker("network create -d ipvlan -o parent=eth0.30 --subnet 10.30.0.0/24 -o ipvlan_mode=l3 routed");
    lan.host1.add_address("eth0.30", "192.168.30.10/24").unwrap();
    lan.host1.run("ip", "route add default via 192.168.30.1 metric 5000".split(' ')).unwrap();

    for name in ["bridged", "routed"] {
        node.start_container(&format!("--net {name}"), name);
        let address = || node.docker(&format!("inspect -f {{{{.NetworkSettings.Networks.{name}.IPAddress}}}} {name}"));
        let original = address();

        // Trunkline refuses a container whose address answers on the LAN, which makes the migration return.
        if name == "bridged" {
            lan.router.add_address("eth0.20", &format!("{original}/32")).unwrap();
            let refused = node.daemon.cli(["network", "migrate", name]).unwrap();
            assert!(refused.stderr.contains("[address_in_use]"), "{refused}");
            lan.router.run("ip", ["address", "del", &format!("{original}/32"), "dev", "eth0.20"]).unwrap();
            node.ping(name, "203.0.113.10");
        }

        node.ok(&format!("network migrate {name}"));
        assert_eq!(address(), original);
        node.ping(name, "203.0.113.10");
    }
    assert_eq!(node.endpoints().len(), 2);
    node.check();

    node.docker("rm -f bridged routed");
    node.docker("network rm bridged routed");
    assert_eq!(links(&node), before);
}

#[test]
fn exposed_container_works_with_ipvlan() {
    crate::expose::only_published_ports_open_and_nothing_else_changes("ipvlan");
}

#[test]
fn readme_networks_share_a_trunk() {
    let switch = Switch::new().unwrap();
    let host = Host::new("trunk").unwrap();
    host.plug(&switch, "eth0", &Port::trunk([20, 30])).unwrap();
    let router = Host::new("router").unwrap();
    for vlan in [20, 30] {
        router.plug(&switch, &format!("eth{vlan}"), &Port::Access(vlan)).unwrap();
        router.add_address(&format!("eth{vlan}"), &format!("192.168.{vlan}.1/24")).unwrap();
    }
    router.add_address("lo", "1.1.1.1/32").unwrap();
    // Linux would otherwise answer ARP for that address, and the host would reach it without a route.
    router.run("sysctl", ["-w", "net.ipv4.conf.all.arp_ignore=1"]).unwrap();
    // The README asks for this route in its text.
    router.add_route("10.30.0.0/24", "192.168.30.10").unwrap();

    let node = DockerHost::start(&host);
    // The README's first example has put macvlan interfaces on the trunk itself.
    host.run("ip", "link add lan0 link eth0 up type macvlan mode bridge".split(' ')).unwrap();
    let sudo = format!(r#"sudo() {{ DOCKER_HOST=unix://{} "$@"; }}"#, node.dockerd.socket().display());
    for script in crate::docs::trunk_scripts("README.md") {
        host.run("sh", ["-ec", &format!("{sudo}\n{script}")]).unwrap();
    }
    node.check();
}
