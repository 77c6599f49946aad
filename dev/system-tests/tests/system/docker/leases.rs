//! Tests who decides a Docker container's address on a DHCP network: the user, or else the router.

use testkit::{DhcpServer, DnsServer, Host, until, wait_for};

use crate::dns::fixture::{Behavior, Upstream};
use crate::fixtures::docker::{DockerHost, lan};
use crate::fixtures::{advice, exchange};

/// Docker before 29 accepts `--ip` only with a subnet.
const CREATE: &str = "network create -d trunkline-macvlan --ipam-driver trunkline --subnet 192.168.1.0/24 \
                      -o parent=eth0 -o dhcp=true lan";

/// Starts a server that leases `pool`, has its leases renewed every ten seconds, and names the router for DNS.
fn start_router(router: &Host, pool: &str, extra: &[&str]) -> DhcpServer {
    let flags = "--no-ping --dhcp-sequential-ip --dhcp-authoritative --dhcp-option=option:T1,10 \
                 --dhcp-option=option:dns-server,192.168.1.254";
    let flags: Vec<&str> = flags.split(' ').chain(extra.iter().copied()).collect();
    DhcpServer::dnsmasq(router, &format!("{pool},1h"), &flags).unwrap()
}

fn has_address(node: &DockerHost<'_>, container: &str, address: &str) -> bool {
    node.inside(container, "ip -4 address show eth0").contains(&format!("inet {address}/24"))
}

fn resolves(node: &DockerHost<'_>, container: &str, name: &str, address: &str) -> bool {
    let answer = node.try_docker(&format!("exec {container} nslookup -type=a {name}.")).stdout;
    answer.lines().any(|line| line.ends_with(&format!(" {address}")))
}

#[test]
fn static_address_needs_no_server_and_is_never_leased() {
    let (host, router) = lan();
    let _upstream = Upstream::start(&router, "192.168.1.254", 1, Behavior::Normal);
    let server = start_router(&router, "192.168.1.100,192.168.1.110", &[]);
    let mut node = DockerHost::start(&host);
    let _dns = DnsServer::start(&node.daemon, &[]).unwrap();
    node.docker(CREATE);
    node.start_container("--net lan --ip 192.168.1.53 --restart always --stop-timeout 0", "outside");
    node.start_container("--net lan --ip 192.168.1.100", "inside");
    until!(resolves(&node, "outside", "www.example.test", "203.0.113.1"));
    node.assert_fails("run --rm --net lan --ip 192.168.1.254 busybox true", &["[address_in_use]"]);
    assert_eq!(server.leases(), "");

    // The server offers the first address of its pool, whose container is stopped.
    node.docker("kill inside");
    node.start_container("--net lan", "web");
    node.docker("start inside");
    assert!(has_address(&node, "inside", "192.168.1.100"));
    node.check();
    node.docker("rm -f inside web");

    // The same holds between `docker compose down` and `up`.
    drop(server);
    let server = start_router(&router, "192.168.1.100,192.168.1.110", &[]);
    node.start_container("--net lan --rm", "job");
    node.start_container("--net lan --ip 192.168.1.100", "inside");
    node.docker("rm -f inside job");

    drop(server);
    node.daemon.restart().unwrap();
    node.dockerd.restart().unwrap();
    assert!(has_address(&node, "outside", "192.168.1.53"));
    assert!(node.inside("outside", "ip route").contains("default via 192.168.1.254"));
    node.ping("outside", "192.168.1.254");
}

#[test]
fn container_and_its_names_move_to_a_new_reservation() {
    let (host, router) = lan();
    let _upstream = Upstream::start(&router, "192.168.1.254", 1, Behavior::Normal);
    let pool = "192.168.1.100,192.168.1.110";
    let server = start_router(&router, pool, &[]);
    let node = DockerHost::start(&host);
    let _dns = DnsServer::start(&node.daemon, &[]).unwrap();
    node.docker(CREATE);
    node.start_container("--net lan --network-alias www --stop-timeout 0 -p 80:8096", "web");
    node.start_container("--net lan --ip 192.168.1.51", "client");
    node.start_container("--net lan --ip 192.168.1.52 --dns 192.168.1.254", "own-dns");
    until!(resolves(&node, "client", "web", "192.168.1.100"));

    drop(server);
    let reservation = format!("--dhcp-host={},192.168.1.60", node.inside("web", "cat /sys/class/net/eth0/address"));
    let _server = start_router(&router, pool, &[&reservation]);
    until!(has_address(&node, "web", "192.168.1.60"));
    let [client, web] = ["client", "web"].map(|name| super::ports::container(&node, name));
    until!(exchange::tcp(&client, ([192, 168, 1, 60], 80).into(), &web, 8096).is_some());
    let events = node.ok("events --since 1h --until now --filter action=refused");
    assert!(events.contains("static lease available"), "{events}");
    for (client, name) in [("client", "web"), ("client", "www"), ("client", "web.lan"), ("own-dns", "web")] {
        until!(resolves(&node, client, name, "192.168.1.60"));
    }

    // Docker now has the old address for two containers.
    node.start_container("--net name=lan,ip=192.168.1.100", "successor");
    until!(resolves(&node, "client", "successor", "192.168.1.100"));
    assert!(resolves(&node, "client", "web", "192.168.1.60"));

    let check = || node.daemon.cli(["check"]).unwrap().stdout;
    let report = wait_for("a warning", || Some(check()).filter(|text| text.contains("docker_address_stale")));
    node.docker(&advice::arguments(&report, "docker restart"));
    assert_eq!(node.docker("inspect -f {{.NetworkSettings.Networks.lan.IPAddress}} web"), "192.168.1.60");
    assert!(!check().contains("docker_address_stale"));
}

/// Compose starts one container at a time, and gives up on the project if one fails.
#[test]
fn new_container_starts_before_a_dhcp_server_of_its_own_project() {
    let (host, router) = lan();
    let node = DockerHost::start(&host);
    node.docker(CREATE);
    let member = |project: &str| format!("--net lan --stop-timeout 0 --label com.docker.compose.project={project}");
    node.start_container(&format!("{} --ip 192.168.1.53", member("home")), "pihole");
    node.docker("stop pihole");

    // The router runs the DHCP server at the address of the container.
    router.run("ip", ["address", "flush", "dev", "eth0"]).unwrap();
    router.add_address("eth0", "192.168.1.53/24").unwrap();
    let server = start_router(&router, "192.168.1.100,192.168.1.110", &["--dhcp-option=option:router,192.168.1.254"]);
    node.start_container(&member("home"), "old");
    drop(server);

    node.assert_fails(&format!("run --rm {} busybox true", member("other")), &["[dhcp_no_lease]", "container pihole"]);
    node.start_container(&member("home"), "new");
    assert!(has_address(&node, "new", "192.168.1.101"));
}
