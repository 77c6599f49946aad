//! Tests floating IPs on overlays, with keepalived in its default configuration.

use std::net::{IpAddr, UdpSocket};
use std::time::{Duration, Instant};

use testkit::{Host, Process, until};

use crate::fixtures::cluster::{Cluster, Underlay};
use crate::fixtures::encrypted::FLAGS;
use crate::fixtures::testbed::connects;

pub(crate) const FLOATING: [&str; 2] = ["10.9.0.100", "fd09::100"];
const OPTION: &str = "-o floating_ips=10.9.0.100,fd09::100";
const CREATE: &str = "network create -d overlay --internal --subnet 10.9.0.0/24 --subnet 10.8.0.0/24 \
                      --subnet fd09::/64 --subnet fd08::/64";

/// How long to wait for the answer to one connection attempt.
const ATTEMPT: Duration = Duration::from_millis(50);

/// Connects a new namespace to `net` on `host`, with the addresses 10.`subnet`.0.1`host` and fd0`subnet`::1`host`.
fn container(cluster: &Cluster<'_>, host: usize, subnet: u8) -> Host {
    let container = Host::new(&format!("c{host}-{subnet}")).unwrap();
    cluster.wait_for_network(host, "net");
    let addresses = format!("--ip 10.{subnet}.0.1{host} --ip6 fd0{subnet}::1{host}");
    cluster.ok(host, &format!("network connect {addresses} net {}", container.path().display()));
    // Keep neighbor entries from expiring, so that only an announcement can correct them.
    for family in ["ipv4", "ipv6"] {
        container.sysctl(&format!("net/{family}/neigh/eth0/base_reachable_time_ms"), "3600000").unwrap();
        container.sysctl(&format!("net/{family}/neigh/eth0/delay_first_probe_time"), "3600").unwrap();
    }
    container
}

fn ip(container: &Host, arguments: &str) -> String {
    container.run("ip", arguments.split_whitespace()).unwrap().stdout
}

fn reaches(container: &Host, address: &str) -> bool {
    container.enter(|| connects(address.parse().unwrap(), ATTEMPT)).unwrap()
}

pub(crate) fn holds(container: &Host, address: &str) -> bool {
    container.enter(|| UdpSocket::bind((address.parse::<IpAddr>().unwrap(), 0)).is_ok()).unwrap()
}

/// A running keepalived. Dropping it stops the main process, upon which its VRRP process resigns.
pub(crate) struct Keepalived {
    _process: Process,
    _directory: tempfile::TempDir,
}

impl Keepalived {
    pub(crate) fn start(container: &Host, priority: u8) -> Self {
        let instance = |(id, address): (u8, &str)| {
            format!(
                "vrrp_instance i{id} {{\ninterface eth0\nvirtual_router_id {id}\npriority {priority}\n\
                 virtual_ipaddress {{\n{address}\n}}\n}}\n"
            )
        };
        let directory = tempfile::tempdir().unwrap();
        let path = |name| directory.path().join(name).display().to_string();
        std::fs::write(path("conf"), (1..).zip(FLOATING).map(instance).collect::<String>()).unwrap();
        let arguments = format!("-n --vrrp -f {} -p {} -r {}", path("conf"), path("main.pid"), path("vrrp.pid"));
        let process = Process::spawn(container, container.command("keepalived", arguments.split(' '))).unwrap();
        Self { _process: process, _directory: directory }
    }
}

/// Waits until `master` takes the addresses from `backup`, and asserts that the clients follow within a second.
fn assert_failover(master: &Host, backup: &Host, clients: &[&Host]) {
    let mac = master.mac("eth0").unwrap().to_string();
    for address in FLOATING {
        until!(holds(master, address) && !holds(backup, address));
        let announced = Instant::now();
        for client in clients {
            loop {
                let is_late = announced.elapsed() > Duration::from_secs(1);
                if reaches(client, address) {
                    break;
                }
                assert!(!is_late, "{} does not follow {address}: {}", client.name(), ip(client, "neighbor"));
            }
        }
        for client in clients {
            assert!(ip(client, &format!("neighbor show {address}")).contains(&mac));
        }
    }
}

/// moby/moby#39284. The clients are a third host and two of its containers, one of which is in another subnet.
fn clients_follow_keepalived(flags: &str) {
    let underlay = Underlay::new(3);
    let etcd = underlay.etcd(1);
    let mut cluster = Cluster::start_with(&underlay, &etcd, |_| FLAGS.into());
    cluster.ok(0, &format!("{CREATE} {OPTION} -o host_access=true {flags} net"));
    let [first, second] = [0, 1].map(|host| container(&cluster, host, 9));
    let [near, far] = [9, 8].map(|subnet| container(&cluster, 2, subnet));
    let clients = [&near, &far, &underlay.hosts[2]];
    cluster.converge("net", 4);
    until!(clients.iter().all(|client| reaches(client, "10.9.0.10") && reaches(client, "10.9.0.11")));
    until!(reaches(&first, "10.9.0.11"));

    let preferred = Keepalived::start(&first, 200);
    let _standby = Keepalived::start(&second, 100);
    until!(FLOATING.iter().all(|address| holds(&first, address) && !holds(&second, address)));
    until!(FLOATING.iter().all(|address| clients.iter().all(|client| reaches(client, address))));

    cluster.daemons.iter_mut().for_each(|daemon| _ = daemon.kill9().unwrap());
    drop(etcd);
    drop(preferred);
    assert_failover(&second, &first, &clients);
    let _preferred = Keepalived::start(&first, 200);
    assert_failover(&first, &second, &clients);

    // A client that has missed the announcements can ask.
    ip(&near, "neighbor flush dev eth0");
    until!(FLOATING.iter().all(|address| reaches(&near, address)));
}

#[test]
fn clients_follow_keepalived_without_daemons_and_store() {
    clients_follow_keepalived("");
}

#[test]
fn clients_follow_keepalived_on_encrypted_overlay() {
    clients_follow_keepalived("-o encrypted");
}

/// Builds a broadcast ARP message from 10.9.0.`sender` about 10.9.0.`target`, with any EtherType.
fn arp(container: &Host, ether_type: &[u8], operation: u8, sender: u8, target: u8) -> Vec<u8> {
    let mac = container.mac("eth0").unwrap().0;
    let header = [0, 1, 8, 0, 6, 4, 0, operation];
    [&[0xff; 6][..], &mac, ether_type, &header, &mac, &[10, 9, 0, sender], &[0; 6], &[10, 9, 0, target]].concat()
}

#[test]
fn only_floating_ips_can_be_claimed() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let cluster = Cluster::start(&underlay, &etcd);
    cluster.ok(0, &format!("{CREATE} {OPTION} net"));
    let [attacker, victim] = [0, 1].map(|host| container(&cluster, host, 9));
    cluster.converge("net", 2);

    // Frames on one path arrive in order, so the last one, which is allowed, ends the wait.
    let capture = victim.capture("eth0").unwrap();
    let netns = testkit::Sandbox::open(&attacker.path()).unwrap();
    let plain = &[8, 6][..];
    let tunneled = &[0x88, 0xb5][..];
    let tagged = &[0x81, 0, 0, 0, 8, 6][..];
    for ether_type in [plain, tunneled, tagged] {
        for (operation, target) in [(1, 77), (2, 77), (1, 100), (2, 100)] {
            netns.send("eth0", &arp(&attacker, ether_type, operation, 77, target)).unwrap();
        }
    }
    // The proxy answers this request, so it must not reach the other host either.
    netns.send("eth0", &arp(&attacker, plain, 1, 100, 11)).unwrap();
    netns.send("eth0", &arp(&attacker, plain, 1, 100, 100)).unwrap();
    let received = || {
        let is_arp = |frame: &&packet::Frame| matches!(frame.payload, packet::Payload::Arp(_));
        capture.frames().iter().filter(is_arp).map(ToString::to_string).collect::<Vec<_>>()
    };
    until!(!received().is_empty());
    assert!(received().iter().all(|frame| !frame.contains("10.9.0.77") && !frame.contains("10.9.0.11")));

    for (undeclared, floating, target) in
        [("10.9.0.77", FLOATING[0], "10.9.0.11"), ("fd09::77", FLOATING[1], "fd09::11")]
    {
        let socket = victim.enter(|| UdpSocket::bind((target, 5000)).unwrap()).unwrap();
        socket.set_nonblocking(true).unwrap();
        until!(reaches(&attacker, target));
        for source in [undeclared, floating] {
            ip(&attacker, &format!("address add {source} dev eth0 nodad"));
            attacker.enter(|| UdpSocket::bind((source, 0))?.send_to(b"hello", (target, 5000))).unwrap().unwrap();
        }
        let (_, source) = testkit::wait_for("a datagram arrives", || socket.recv_from(&mut [0; 8]).ok());
        assert_eq!(source.ip().to_string(), floating);
    }
}

#[test]
fn floating_ips_are_updated_reported_and_repaired_while_containers_run() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let cluster = Cluster::start(&underlay, &etcd);
    cluster.ok(0, &format!("{CREATE} net"));
    let holder = container(&cluster, 0, 9);
    let client = container(&cluster, 1, 8);
    let rival = container(&cluster, 0, 8);
    cluster.assert_fails(1, "network update -o floating_ips=10.9.0.10 net", &["in use"]);
    cluster.ok(1, &format!("network update {OPTION} net"));
    cluster.assert_fails(1, "run --net net --ip 10.9.0.100 true", &["floating IP"]);
    let listed = || cluster.json(1, "address ls 10.9.0.100");
    assert!(listed()[0]["kind"] == "floating", "{}", listed());
    assert!(listed()[0]["host"].is_null(), "{}", listed());

    for address in FLOATING {
        _ = ip(&holder, &format!("address add {address} dev eth0 nodad"))
    }
    until!(FLOATING.iter().all(|address| reaches(&client, address)));
    until!(listed()[0]["host"] == "h0" && listed()[1].is_null());
    let socket = cluster.daemons[0].run_dir().join(api::PUBLIC_SOCKET);
    let scrape = ["-s", "--unix-socket", socket.to_str().unwrap(), "http://localhost/metrics"];
    let metrics = underlay.hosts[0].run("curl", scrape).unwrap().stdout;
    let is_held = |line: &str| line.starts_with("trunkline_floating_ip_holders{") && line.ends_with(" 1");
    assert_eq!(metrics.lines().filter(|line| is_held(line)).count(), 2, "{metrics}");

    ip(&rival, "address add 10.9.0.100 dev eth0");
    assert!(cluster.cli(0, "check --format json").stdout.contains("floating_ip_conflict"));
    ip(&rival, "address del 10.9.0.100/32 dev eth0");

    cluster.ok(1, "network update --opt-rm floating_ips net");
    for host in [0, 1] {
        until!(!cluster.inside(host, "net", "nft list ruleset").stdout.contains("floating"));
    }
    assert!(!ip(&client, "route").contains("10.9.0.100"));
    cluster.ok(1, "run --net net --ip 10.9.0.100 true");
}
