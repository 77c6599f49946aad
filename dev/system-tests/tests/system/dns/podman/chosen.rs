//! Tests a Podman container that is on no bridge, whose `--dns` servers only Podman's API reveals.

use testkit::{DhcpServer, Host, Podman, TestDaemon, until_eq};

use super::{Fixture, lan, start_as_root};
use crate::dns::fixture::{Behavior, REFUSED, Upstream};
use crate::fixtures::{advice, bin_dir, podman_socket};

const WWW: &str = "www.example.test";
const TRUNKLINE: &str = "169.254.53.53";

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
fn chosen_server_that_only_the_host_reaches_still_answers() {
    let (_switch, host, _router, _upstream) = lan();
    host.add_address("lo", "10.99.0.53/32").unwrap();
    let _on_vpn = Upstream::start(&host, "10.99.0.53", 2, Behavior::Normal);
    let fixture = start_as_root(&host);
    host.run("sh", ["-ec", "echo nameserver 10.99.0.53 >/etc/resolv.conf"]).unwrap();
    let _socket = podman_socket::start(&fixture.podman, &fixture.daemon);

    fixture.run("app", "--network lan --dns 10.99.0.53");
    // Until the daemon has read the flag, the usual servers would answer anyway.
    fixture.run("later", "--network lan --dns 192.168.1.1");
    until_eq("the answer of the later container", &"203.0.113.1", || fixture.dig("later", TRUNKLINE, WWW));
    assert_eq!(fixture.dig("app", TRUNKLINE, WWW), "203.0.113.2");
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
    let storage = fixture.podman.root().join("run/containers/storage");
    host.run("ln", ["-s", storage.to_str().unwrap(), "/run/containers/storage"]).unwrap();
    let servers = |container: &str| {
        let pid = fixture.ok(&format!("inspect -f {{{{.State.Pid}}}} {container}"));
        let text = std::fs::read_to_string(format!("/proc/{pid}/root/etc/resolv.conf")).unwrap();
        text.lines().filter_map(|line| line.strip_prefix("nameserver ")).collect::<Vec<_>>().join(" ")
    };

    fixture.run("plain", "--network lan");
    fixture.run("app", "--network lan --dns 192.168.1.2 --dns 192.168.1.1");
    until_eq("the servers of app", &"192.168.1.2 192.168.1.1", || servers("app"));
    assert_eq!(servers("plain"), "192.168.1.3");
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
