//! Tests the `--dns` servers of a Podman container, which only Podman's API reveals unless it is on a bridge.

use testkit::{DhcpServer, Host, Podman, TestDaemon, until, until_eq};

use super::{Fixture, TRUNKLINE, WWW, lan, start_as_root};
use crate::dns::fixture::{Behavior, REFUSED, Upstream};
use crate::fixtures::{advice, bin_dir, host, podman_socket};

#[test]
fn dropped_servers_get_the_queries() {
    let (_switch, host, router, of_host) = lan();
    router.add_address("eth0", "192.168.1.2/24").unwrap();
    let chosen = Upstream::start(&router, "192.168.1.2", 2, Behavior::Normal);
    router.add_address("eth0", "10.20.0.1/24").unwrap();
    let _beyond_host = Upstream::start(&router, "10.20.0.1", 3, Behavior::Normal);
    let mut fixture = start_as_root(&host);
    fixture.daemon.ok("network create -o parent=eth0 -o dns=true --subnet 10.20.0.0/24 iot".split(' ')).unwrap();
    fixture.ok("network create -d trunkline-macvlan -o network=iot iot");
    host.run("ip", "route add unreachable 10.20.0.1".split(' ')).unwrap();

    // This container is older than the socket.
    fixture.run("app", "--network lan --dns 192.168.1.2");
    let socket = podman_socket::start(&fixture.podman, &fixture.daemon);
    fixture.run("fallback", "--network lan --dns 192.168.1.2 --dns 192.168.1.1");
    fixture.run("sensor", "--network iot --dns 10.20.0.1");
    fixture.run("filter", "--network lan:ip=192.168.1.30 --dns 127.0.0.1 --dns 192.168.1.30 --dns 192.168.1.2");
    for (container, address) in
        [("app", "203.0.113.2"), ("fallback", "203.0.113.2"), ("sensor", "203.0.113.3"), ("filter", "203.0.113.2")]
    {
        until_eq(container, &address, || fixture.dig(container, TRUNKLINE, WWW));
    }
    let answers = [("+tcp www.example.test", "203.0.113.2"), ("web", "192.168.1.20"), ("web.local", "192.168.1.20")];
    fixture.assert_answers("app", &[TRUNKLINE], &answers);
    assert_eq!(fixture.dig("app", "192.168.1.1", WWW), "203.0.113.1", "a direct query is left alone");

    // Forwarding to Trunkline's own server would be a loop.
    fixture.run("explicit", "--network lan --dns 169.254.53.53");
    let report = advice::finished_check(&fixture.daemon, "");
    assert!(!report.stdout.contains("[dns_"), "{report}");
    for container in ["explicit", "web"] {
        assert_eq!(fixture.dig(container, TRUNKLINE, WWW), "203.0.113.1", "{container}");
    }

    drop(socket);
    fixture.daemon.restart().unwrap();
    chosen.set(REFUSED);
    assert_eq!(fixture.dig("fallback", TRUNKLINE, WWW), "203.0.113.1");
    assert_eq!(fixture.dig("app", TRUNKLINE, "private.wild.test"), "REFUSED");
    assert_eq!(of_host.queries("private"), 0);
    let explained = fixture.output("explain app www.example.test");
    assert!(explained.contains("192.168.1.2"), "{explained}");
}

#[test]
fn host_never_asks_a_chosen_server_in_place_of_the_container() {
    let (_switch, host, _router, of_router) = lan();
    host.add_address("lo", "10.99.0.53/32").unwrap();
    let on_vpn = Upstream::start(&host, "10.99.0.53", 2, Behavior::Normal);
    let fixture = start_as_root(&host);
    host.run("sh", ["-ec", "echo nameserver 10.99.0.53 >/etc/resolv.conf"]).unwrap();
    let _socket = podman_socket::start(&fixture.podman, &fixture.daemon);

    // A VPN client's firewall closes all paths but its tunnel.
    fixture.run("vpn", "--network lan --dns 192.168.1.1");
    until_eq("the answer", &"203.0.113.1", || fixture.dig("vpn", TRUNKLINE, WWW));
    let rules = "table ip vpn { chain out { type filter hook output priority 0; ip daddr 192.168.1.1 drop; }; }";
    host.run("nsenter", ["--net", "--target", &fixture.pid("vpn"), "nft", rules]).unwrap();
    fixture.run_dig("vpn", TRUNKLINE, "private.wild.test");
    assert_eq!(of_router.queries("private"), 0);
    fixture.ok("rm -f -t 0 vpn");

    fixture.run("app", "--network lan --dns 10.99.0.53");
    fixture.run_dig("app", TRUNKLINE, "private.wild.test");
    assert_eq!(on_vpn.queries("private"), 0);
    let report = host::unwrapped(&advice::finished_check(&fixture.daemon, "").stdout);
    assert!(report.contains("app cannot reach its DNS server 10.99.0.53"), "{report}");
}

#[test]
fn server_on_the_host_answers_a_container_on_a_bridge_without_host_access() {
    let (_switch, host, _router, of_router) = lan();
    host.add_address("eth0", "192.168.1.11/24").unwrap();
    let _own = Upstream::start(&host, "192.168.1.11", 2, Behavior::Normal);
    let fixture = start_as_root(&host);
    let _socket = podman_socket::start(&fixture.podman, &fixture.daemon);
    fixture.ok("network create --internal inner");

    for bridge in ["back", "inner"] {
        fixture.run(bridge, &format!("--network lan --network {bridge} --dns 192.168.1.11"));
        until_eq(bridge, &"203.0.113.2", || fixture.dig(bridge, TRUNKLINE, WWW));
        assert_eq!(fixture.dig(bridge, TRUNKLINE, &format!("+tcp {WWW}")), "203.0.113.2");
    }
    let report = fixture.report();
    assert!(!report.contains("[dns_"), "{report}");

    // With this setting, the host can bind the address of any other server too.
    host.run("sysctl", ["net.ipv4.ip_nonlocal_bind=1"]).unwrap();
    fixture.run("app", "--network lan:ip=192.168.1.30 --network back --dns 192.168.1.1");
    until_eq("app", &"203.0.113.1", || fixture.dig("app", TRUNKLINE, "own.wild.test"));
    assert_eq!(of_router.client("own.wild.test"), Some([192, 168, 1, 30].into()));
}

#[test]
fn chosen_ipv6_server_sees_the_container_over_udp_and_tcp() {
    let (_switch, host, router, _upstream) = lan();
    host::ip(&router, "address add fd00:1::2/64 dev eth0 nodad");
    let chosen = Upstream::start(&router, "fd00:1::2", 2, Behavior::Normal);
    let fixture = start_as_root(&host);
    let _socket = podman_socket::start(&fixture.podman, &fixture.daemon);
    let flags = "-o parent=eth0 -o dns=true --subnet 10.20.0.0/24 --subnet fd00:1::/64";
    fixture.daemon.ok(format!("network create {flags} dual").split(' ')).unwrap();
    fixture.ok("network create -d trunkline-macvlan -o network=dual dual");

    for (name, address, bridge) in [("alone", "fd00:1::30", ""), ("bridged", "fd00:1::31", "--network back")] {
        fixture.run(name, &format!("--network dual:ip6={address} {bridge} --dns fd00:1::2"));
        for behavior in [Behavior::Normal, Behavior::Truncates] {
            chosen.set(behavior);
            until_eq(name, &"203.0.113.2", || fixture.dig(name, TRUNKLINE, WWW));
            assert_eq!(chosen.client(WWW), address.parse().ok(), "{name} with {behavior:?}");
        }
    }
}

#[test]
fn resolv_conf_has_no_way_around_the_chosen_server() {
    let (switch, host, _router, _upstream) = lan();
    host::ip(&host, "address flush dev eth0");
    let dhcp = Host::joined("dhcp", &switch, "192.168.1.4/24").unwrap();
    let flags =
        ["--dhcp-range=192.168.1.100,192.168.1.110", "--dhcp-option=option:dns-server,192.168.1.1", "--no-ping"];
    let _dhcp = DhcpServer::home_router(&dhcp, &flags).unwrap();
    let daemon = TestDaemon::start(&host).unwrap();
    let podman = Podman::start(&daemon, &bin_dir().join("trunkline-netavark")).unwrap();
    let fixture = Fixture::start(daemon, podman, "-o parent=eth0 -o dhcp=true -o dns=true lan");

    fixture.run("app", "--network lan --dns 192.168.1.2");
    fixture.run("plain", "--network lan");
    assert_eq!(fixture.servers("app"), TRUNKLINE);
    assert_eq!(fixture.dig("plain", TRUNKLINE, WWW), "203.0.113.1");

    host.add_address("eth0", "192.168.1.10/24").unwrap();
    let report = advice::finished_check(&fixture.daemon, "");
    assert!(!report.stdout.contains("[dns_servers_disagree]"), "{report}");
}

#[test]
fn resolver_inside_the_container_gets_the_queries() {
    let (_switch, host, _router, _upstream) = lan();
    let _of_host = Upstream::start(&host, "127.0.0.1", 2, Behavior::Normal);
    let fixture = start_as_root(&host);
    host.run("sh", ["-ec", "echo nameserver 127.0.0.1 >/etc/resolv.conf"]).unwrap();
    let _socket = podman_socket::start(&fixture.podman, &fixture.daemon);

    fixture.run("app", "--network lan --dns 127.0.0.1");
    let pid = fixture.ok("inspect -f {{.State.Pid}} app");
    let dnsmasq = "dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts";
    let line = format!("--net --target {pid} {dnsmasq} --host-record={WWW},203.0.113.9");
    let mut resolver = host.spawn(host.command("nsenter", line.split(' '))).unwrap();

    until_eq("the answer", &"203.0.113.9", || fixture.dig("app", TRUNKLINE, WWW));
    let answers = [("+tcp www.example.test", "203.0.113.9"), ("web", "192.168.1.20")];
    fixture.assert_answers("app", &[TRUNKLINE], &answers);
    resolver.kill().unwrap();
    resolver.wait().unwrap();
}

#[test]
fn dropped_servers_replace_those_of_a_lease() {
    let (switch, host, _router, _upstream) = lan();
    let dhcp = Host::joined("dhcp", &switch, "192.168.1.4/24").unwrap();
    let flags =
        ["--dhcp-range=192.168.1.100,192.168.1.110", "--dhcp-option=option:dns-server,192.168.1.3", "--no-ping"];
    let _dhcp = DhcpServer::home_router(&dhcp, &flags).unwrap();
    let daemon = TestDaemon::start(&host).unwrap();
    let podman = Podman::start(&daemon, &bin_dir().join("trunkline-netavark")).unwrap();
    let fixture = Fixture::start(daemon, podman, "-o parent=eth0 -o dhcp=true lan");
    let _socket = podman_socket::start(&fixture.podman, &fixture.daemon);

    // The daemon cannot write this container's resolv.conf, as it cannot if the container has a user namespace.
    fixture.run("mapped", "--network lan --dns 192.168.1.1");
    until!(fixture.report().contains("instead of its --dns"));
    let report = fixture.report();

    fixture.reveal("/run/containers/storage");
    fixture.run("plain", "--network lan");
    fixture.run("app", "--network lan --dns 192.168.1.2 --dns 192.168.1.1");
    until_eq("the servers of app", &"192.168.1.2 192.168.1.1", || fixture.servers("app"));
    assert_eq!(fixture.servers("plain"), "192.168.1.3");
    assert_eq!(fixture.report().matches("instead of its --dns").count(), 1);

    advice::run(&fixture.daemon, &report, "dns=true");
    fixture.ok("restart -t 0 mapped");
    until_eq("the answer", &"203.0.113.1", || fixture.dig("mapped", &fixture.servers("mapped"), WWW));
    assert!(!fixture.report().contains("instead of its --dns"));
}

#[test]
fn equal_hostnames_do_not_share_a_local_name() {
    let (_switch, host, _router, _upstream) = lan();
    let fixture = start_as_root(&host);
    let _socket = podman_socket::start(&fixture.podman, &fixture.daemon);

    fixture.run("shop", "--network lan:ip=192.168.1.30,alias=www --hostname app");
    until_eq("app.local", &"192.168.1.30", || fixture.dig("web", TRUNKLINE, "app.local"));
    fixture.run("wiki", "--network lan:ip=192.168.1.31,alias=www --hostname app");
    // The alias is shared only once Podman has reported the labels of both.
    until_eq("www.local is shared", &true, || {
        let answer = fixture.dig("web", TRUNKLINE, "www.local");
        answer.contains("192.168.1.30") && answer.contains("192.168.1.31")
    });
    assert_eq!(fixture.dig("web", TRUNKLINE, "app.local"), "192.168.1.30");
}
