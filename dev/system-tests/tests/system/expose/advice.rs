//! Tests the diagnoses of an exposed service, and follows their advice. The laptop judges whether that has helped.

use std::net::{SocketAddr, TcpStream};

use testkit::until;

use super::{HOST, Server, VISITOR, shell};
use crate::fixtures::dual_stack::DualStackLan;
use crate::fixtures::exchange::ATTEMPT;
use crate::fixtures::{advice, host};

/// Faults of the host, each with the cause that `explain` must give, and the repair unless `explain` must print one.
/// `$web` is the container's address.
const FAULTS: [(&str, &str, Option<&str>); 14] = [
    ("ip route add blackhole $web", "no_route", Some("ip route del $web")),
    ("ip route add unreachable $web", "no_route", Some("ip route del $web")),
    ("ip rule add pref 90 iif eth0 to $web prohibit", "no_route", Some("ip rule del pref 90")),
    ("ip route add prohibit 192.168.1.0/25", "no_route", Some("ip route del 192.168.1.0/25")),
    ("ip rule add pref 90 from $web prohibit", "no_route", Some("ip rule del pref 90")),
    ("ip link set docker0 down", "interface_down", None),
    (
        "nft 'table ip marks { chain c { type filter hook prerouting priority 0; meta mark set 7; }; }'",
        "wrong_route",
        Some("nft delete table ip marks"),
    ),
    (
        "ip route add default dev vpn0 table 9; ip rule add pref 90 from $web lookup 9
        sysctl -w net.ipv4.conf.all.rp_filter=1 net.ipv4.conf.eth0.rp_filter=1",
        "reverse_path_filter",
        Some("ip rule del pref 90; sysctl -w net.ipv4.conf.all.rp_filter=2"),
    ),
    ("sysctl -w net.ipv4.conf.eth0.forwarding=0", "forwarding_disabled", None),
    ("sysctl -w net.ipv4.ip_forward=0", "forwarding_disabled", None),
    ("ip route add 172.16.0.0/12 dev vpn0 table 52", "wrong_route", None),
    ("ip route add 192.168.1.0/24 dev vpn0 table 52", "asymmetric_route", None),
    ("iptables -I DOCKER-USER -i eth0 -j DROP", "firewall_drop", None),
    ("nft 'table ip own { chain c { type filter hook forward priority 0; policy drop; }; }'", "firewall_drop", None),
];

/// Starts a host with the exposed service `web`.
fn start(lan: &DualStackLan) -> Server<'_> {
    let server = Server::start(lan, "macvlan");
    server.serve("web", "-p 8096:80", 80);
    server.node.ok("expose web");
    until!(opens(&server));
    server
}

fn opens(server: &Server<'_>) -> bool {
    let url = SocketAddr::new(server.resolve("web"), 80);
    server.laptop.enter(|| TcpStream::connect_timeout(&url, ATTEMPT)).unwrap().is_ok()
}

fn output(server: &Server<'_>, command: &str) -> String {
    host::unwrapped(&server.node.daemon.cli(command.split(' ')).unwrap().to_string())
}

#[test]
fn explain_names_the_hosts_routes_and_firewalls() {
    let lan = DualStackLan::new();
    let server = start(&lan);
    let url = format!("http://{}", server.resolve("web"));
    let web = server.node.inside("web", "hostname -i");
    // A test host need not have procps.
    let prelude = format!(r#"sysctl() {{ busybox sysctl "$@"; }}; web={}"#, web.trim());
    let run = |script: &str| shell(&lan.host, &format!("{prelude}; {script}"));
    run("ip link add vpn0 up type veth peer name far; ip link set far up; ip rule add pref 5270 lookup 52");

    run("ip address add 198.51.100.10/24 dev vpn0");
    let report = server.explain(&format!("{VISITOR} {url}"));
    assert!(report["summary"].as_str().unwrap().contains("through vpn0"), "{report:#}");
    assert!(report["fix"].as_str().unwrap().contains(&format!("{HOST}:8096")), "{report:#}");

    for (fault, cause, repair) in FAULTS {
        run(fault);
        assert!(!opens(&server), "{fault}");
        let report = server.explain(&url);
        assert_eq!(report["cause"], cause, "{fault}: {report:#}");
        match repair {
            Some(repair) => run(repair),
            None => run(&advice::command(report["fix"].as_str().unwrap(), "")),
        };
        until(&format!("the URL opens after the repair of `{fault}`"), || opens(&server));
    }

    run("ip route add blackhole $web table 52");
    assert_eq!(server.explain(&format!("host {url}"))["cause"], "no_route");
}

#[test]
fn silent_docker_is_unknown_and_needs_no_restart() {
    let lan = DualStackLan::new();
    let mut server = start(&lan);
    server.run("idle", "-p 8097:80");
    server.node.ok("expose idle");

    let pid = server.node.dockerd.pid().unwrap();
    shell(&lan.host, &format!("kill -STOP {pid}"));
    let commands = ["explain http://films.local", "explain http://idle.local", "explain web host:22", "check"];
    let outputs = commands.map(|command| output(&server, command));
    let status = output(&server, "status");
    let working = server.explain("http://web.local");
    shell(&lan.host, &format!("kill -CONT {pid}"));

    for text in outputs {
        assert!(text.contains("Docker does not respond, so its containers are unknown"), "{text}");
        assert!(!text.to_lowercase().contains("restart"), "{text}");
    }
    assert!(status.contains("unknown"), "{status}");
    assert_eq!(working["verdict"], "reachable", "{working:#}");

    server.node.dockerd.stop().unwrap();
    for command in ["check", "expose"] {
        let text = output(&server, command);
        assert!(text.contains("Docker's API socket is off"), "{text}");
    }
}

#[test]
fn advice_replaces_or_removes_an_address_that_outlives_its_container() {
    let lan = DualStackLan::new();
    let server = start(&lan);
    let daemon = &server.node.daemon;

    let namespace = daemon.run_dir().join("netns/expose");
    shell(&lan.host, &format!("nsenter --net={} ip link set url0 down", namespace.display()));
    advice::run(daemon, &output(&server, "check"), "disconnect");
    until!(opens(&server));

    let taken = server.resolve("web");
    lan.laptop.add_address("eth0", &format!("{taken}/32")).unwrap();
    let report = server.explain(&format!("http://{taken}"));
    assert_eq!(report["cause"], "duplicate_address", "{report:#}");
    advice::follow(daemon, report["fix"].as_str().unwrap());
    until!(opens(&server));

    let update = "network update lan -o accept_ra=false";
    advice::run(daemon, &output(&server, update), "--undo");
    server.node.ok(update);
}

#[test]
fn advice_frees_the_nic_for_a_bridge() {
    let lan = DualStackLan::new();
    let server = Server::start(&lan, "macvlan");
    server.node.ok("network rm lan");
    server.node.ok("network create -d macvlan -o parent=auto -o dhcp=true -o mdns=true -o host_access=true lan");
    server.run("web", "-p 8096:80");
    server.node.ok("expose web");
    server.node.docker("stop -t 0 web");

    shell(&lan.host, "ip link add br0 type bridge; ip -4 address flush eth0");
    let joins_bridge = || lan.host.run("ip", "link set eth0 master br0".split(' ')).is_ok();
    assert!(!joins_bridge());
    advice::run(&server.node.daemon, &output(&server, "check"), "--undo --all");
    until!(joins_bridge());
}
