//! End-to-end tests with Podman and netavark.

use serde_json::{Value, json};
use testkit::{DhcpServer, DnsServer, EtcdServer, Host, Podman, Port, ServerLocation, Switch, TestDaemon, until};

use crate::fixtures::dual_stack::DualStackLan;
use crate::fixtures::two_networks::{self, Server};
use crate::fixtures::{advice, podman_socket};

struct PodmanFixture<'h> {
    daemon: TestDaemon<'h>,
    podman: Podman<'h>,
}

impl<'h> PodmanFixture<'h> {
    fn start(host: &'h Host, arguments: &[&str]) -> Self {
        let daemon = TestDaemon::start_with(host, arguments).unwrap();
        let podman = Podman::start(&daemon, &crate::fixtures::bin_dir().join("trunkline-netavark")).unwrap();
        Self { daemon, podman }
    }

    fn ok(&self, line: &str) -> String {
        self.podman.ok(line).unwrap_or_else(|error| panic!("{error}\n{}", self.daemon.log()))
    }

    /// Asserts that a `podman` command fails with an error that contains `part`.
    fn assert_fails(&self, line: &str, part: &str) {
        let output = self.podman.podman(line.split_whitespace()).unwrap();
        assert!(!output.success(), "{part:?} in:\n{output}");
        assert!(output.stderr.contains(part), "{part:?} in:\n{output}");
    }

    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.ok(line)).unwrap()
    }

    /// Starts an idle container.
    fn run(&self, name: &str, options: &str) {
        self.ok(&format!("run -d --name {name} {options} busybox sleep 100000"));
    }

    fn ping(&self, from: &str, to: &str) {
        self.ok(&format!("exec {from} ping -c 1 {to}"));
    }

    fn network_of(&self, container: &str, network: &str) -> Value {
        self.json(&format!("inspect {container}"))[0]["NetworkSettings"]["Networks"][network].clone()
    }

    /// Lets the daemon on `host` find the containers' files. This Podman has its own root file system.
    fn share_storage(&self, host: &Host) {
        let storage = self.podman.root().join("var/lib/containers/storage");
        let config = format!("[storage]\ngraphroot = {storage:?}");
        host.run("sh", ["-c", "echo \"$0\" >/etc/containers/storage.conf", &config]).unwrap();
    }

    fn links(&self, container: &str) -> Vec<String> {
        let listed = self.ok(&format!("exec {container} ip -o link"));
        testkit::own_links(listed.lines().map(|l| l.split([' ', '@', ':']).nth(2).unwrap_or_default().to_owned()))
    }

    fn trunkline(&self, line: &str) -> String {
        self.daemon.ok(line.split_whitespace()).unwrap()
    }

    /// Returns the first address of each endpoint, sorted.
    fn addresses(&self) -> Vec<String> {
        let endpoints: Vec<Value> = serde_json::from_str(&self.trunkline("endpoint ls --format json")).unwrap();
        let mut all: Vec<String> = endpoints.iter().map(|e| e["addresses"][0].as_str().unwrap().to_owned()).collect();
        all.sort();
        all
    }

    fn check(&self) {
        assert_eq!(self.trunkline("check --format json"), "[]", "{}", self.daemon.log());
    }
}

/// Returns a switch, a host and a router at 192.168.1.1.
fn lan() -> (Switch, Host, Host) {
    let switch = Switch::plain().unwrap();
    let host = Host::new("host").unwrap();
    let router = Host::joined("router", &switch, "192.168.1.1/24").unwrap();
    host.plug(&switch, "eth0", &Port::Plain).unwrap();
    (switch, host, router)
}

#[test]
fn docker_api_is_refused_because_it_drops_options_but_remote_podman_is_not() {
    let (_switch, host, _router) = lan();
    let fixture = PodmanFixture::start(&host, &[]);
    host.add_address("eth0", "192.168.1.250/24").unwrap();
    host.add_route("0.0.0.0/0", "192.168.1.1").unwrap();
    let _api = podman_socket::start(&fixture.podman, &fixture.daemon);

    for driver in ["macvlan", "overlay"] {
        let docker = "docker -H unix:///run/podman/podman.sock network create --subnet 10.1.0.0/24 -o mtu=1400";
        let created = fixture.daemon.shell(&format!("{docker} -d trunkline-{driver} -o guard=true guest")).unwrap();
        assert!(!created.success(), "{created}");
        assert!(created.stderr.contains("`podman network create`"), "{created}");
    }
    assert!(!fixture.trunkline("network ls").contains("guest"));

    let mut number = 0;
    for client in ["", "--remote --url unix:///api.sock"] {
        for flags in ["", "-o parent=eth0", "--disable-dns", "--disable-dns -o parent=eth0"] {
            number += 1;
            let create = format!("network create -d trunkline-macvlan --subnet 10.{number}.0.0/24 {flags} n{number}");
            fixture.ok(&format!("{client} {create}"));
        }
    }
}

/// Netavark sets a container's networks up in no fixed order.
#[test]
fn default_routes_are_stable_across_restarts() {
    let (_switch, host, _router) = lan();
    let fixture = PodmanFixture::start(&host, &[]);
    let create = "network create -d trunkline-macvlan -o parent=eth0";
    fixture.ok(&format!("{create} --subnet 10.1.0.0/24 --gateway 10.1.0.1 front"));
    fixture.ok(&format!("{create} --subnet 10.2.0.0/24 --gateway 10.2.0.1 back"));
    fixture.ok(&format!("{create} --subnet 10.3.0.0/24 --gateway 10.3.0.1 -o no_default_route=1 aside"));
    fixture.ok(&format!("{create} --subnet 10.4.0.0/24 --gateway 10.4.0.1 -o metric=50 last"));
    fixture.run("a", "--network front --network back --network aside --network last");
    let defaults = || {
        let mut shown: Vec<String> = fixture.ok("exec a ip route show default").lines().map(str::to_owned).collect();
        shown.sort();
        shown
    };
    let first = defaults();
    assert_eq!(first.len(), 3, "{first:?}");
    assert!(first.iter().any(|r| r.contains("via 10.4.0.1") && r.contains("metric 50")), "{first:?}");
    assert!(fixture.ok("exec a ip route get 203.0.113.1").contains("via 10.4.0.1"), "{first:?}");
    for _ in 0..8 {
        fixture.ok("restart -t 0 a");
        assert_eq!(defaults(), first);
    }
    fixture.ok(&format!("{create} --ipam-driver none unmanaged"));
    assert_eq!(fixture.json("network inspect unmanaged")[0]["ipam_options"], json!({"driver": "none"}));
    assert_eq!(fixture.ok("run --rm --network unmanaged busybox ip -4 -o address show eth0"), "");
}

#[test]
fn container_on_a_lan_and_a_bridge_answers_on_every_address_and_published_port() {
    let lan = DualStackLan::new();
    let fixture = PodmanFixture::start(&lan.host, &[]);
    fixture.ok("network create -d trunkline-macvlan -o parent=eth0 -o host_access=true -o accept_ra=true lan");
    fixture.ok("network create --disable-dns --ipv6 backend");
    fixture.run("neighbor", "--network backend");
    let pid = |name: &str| fixture.ok(&format!("inspect -f {{{{.State.Pid}}}} {name}"));

    let mut servers = Vec::new();
    for (name, port, networks) in [("early", 8001, "backend --network lan"), ("late", 8002, "backend")] {
        let run = format!("run -d --cap-add NET_BIND_SERVICE --name {name} -p {port}:80 --network {networks}");
        let output = fixture.podman.podman(run.split(' ').map(str::to_owned).chain(Server::command(name))).unwrap();
        assert!(output.success(), "{output}");
        servers.push(Server { name: name.to_owned(), pid: pid(name), port: Some(port) });
    }
    fixture.ok("network connect lan late");
    two_networks::assert_reachable(&lan, &servers, &pid("neighbor"));
}

const MCV: &str =
    "network create -d trunkline-macvlan --subnet 192.168.1.0/24 --gateway 192.168.1.1 -o parent=eth0 mcv";

#[test]
fn macvlan_containers_reach_lan_and_release_addresses() {
    let (_switch, host, router) = lan();
    let fixture = PodmanFixture::start(&host, &[]);
    fixture.ok(MCV);
    let network = fixture.json("network inspect mcv")[0].clone();
    assert_eq!(network["ipam_options"], json!({"driver": "trunkline"}));
    assert_eq!(network["subnets"], json!([{"subnet": "192.168.1.0/24", "gateway": "192.168.1.1"}]));

    fixture.run("a", "--network mcv");
    fixture.run("b", "--network mcv:ip=192.168.1.77,mac=02:11:22:33:44:55,interface_name=lan0");
    let observed = fixture.network_of("a", "mcv");
    assert_eq!((&observed["IPAddress"], &observed["Gateway"]), (&json!("192.168.1.2"), &json!("192.168.1.1")));
    let observed = fixture.network_of("b", "mcv");
    assert_eq!(
        (&observed["IPAddress"], &observed["MacAddress"]),
        (&json!("192.168.1.77"), &json!("02:11:22:33:44:55"))
    );
    // A reload passes the static address twice.
    fixture.ok("network reload a b");
    assert!(fixture.ok("exec b ip link show lan0").contains("02:11:22:33:44:55"));
    fixture.ping("a", "192.168.1.77");
    fixture.ping("b", "192.168.1.2");
    fixture.ping("a", "192.168.1.1");
    router.run("ping", ["-c", "1", "192.168.1.77"]).unwrap();
    assert_eq!(fixture.addresses(), ["192.168.1.2/24", "192.168.1.77/24"]);
    // An address that is in use is rejected.
    fixture.assert_fails("run --rm --network mcv --ip 192.168.1.77 busybox sleep 1", "192.168.1.77");

    // The address is released whether the container is removed, exits or is stopped.
    fixture.ok("rm -f -t 0 b");
    assert_eq!(fixture.addresses(), ["192.168.1.2/24"]);
    fixture.ok("run --rm --network mcv --ip 192.168.1.77 busybox ping -c 1 192.168.1.2");
    fixture.ok("stop -t 0 a");
    assert!(fixture.addresses().is_empty());
    fixture.ok("start a");
    assert_eq!(fixture.addresses().len(), 1);
    fixture.ping("a", "192.168.1.1");
    fixture.ok("restart -t 0 a");
    fixture.ping("a", "192.168.1.1");
    assert_eq!(fixture.addresses().len(), 1);
    fixture.check();

    // Pruning keeps a stopped container's network, and the container gets its previous address.
    let previous = fixture.addresses();
    fixture.ok("stop -t 0 a");
    let pruned = fixture.daemon.cli(["network", "prune"]).unwrap();
    assert!(pruned.success(), "{pruned}");
    fixture.ok("start a");
    assert_eq!(fixture.addresses(), previous);

    // Podman does not notify plugins when it removes a network, so the network must be pruned.
    fixture.ok("rm -f -t 0 a");
    fixture.ok(&advice::arguments(&pruned.stderr, "podman network rm mcv"));
    assert_eq!(fixture.trunkline("network prune").lines().last(), Some("mcv"));
    // A Trunkline network cannot be removed while a Podman network is bound to it.
    fixture.trunkline("network create -o parent=eth0 --subnet 10.2.0.0/24 lan");
    fixture.ok("network create -d trunkline-macvlan -o network=lan joined");
    let rejected = fixture.daemon.cli(["network", "rm", "lan"]).unwrap();
    assert!(!rejected.success(), "{rejected}");
    fixture.ok(&advice::arguments(&rejected.stderr, "podman network rm joined"));
    fixture.trunkline("network rm lan");
}

#[test]
fn dhcp_network_leases_and_keeps_address() {
    let (_switch, host, router) = lan();
    let server = DhcpServer::dnsmasq(&router, "192.168.1.100,192.168.1.110,1h", &[]).unwrap();
    let fixture = PodmanFixture::start(&host, &[]);
    // Neither an earlier definition nor the server's offer may tie the network to a subnet.
    fixture.ok(&format!("{} --ipam-driver dhcp", MCV.replace("mcv", "leased")));
    fixture.ok("network rm leased");
    fixture.ok("network create -d trunkline-macvlan -o parent=eth0 leased");
    let stored = fixture.json("network inspect leased")[0].clone();
    assert_eq!((&stored["ipam_options"], &stored["subnets"]), (&json!({"driver": "dhcp"}), &Value::Null));
    fixture.run("a", "--network leased");
    fixture.ping("a", "192.168.1.1");
    let known = fixture.network_of("a", "leased");
    assert!(server.leases().contains(known["IPAddress"].as_str().unwrap()), "{known}");
    until!(server.leases().contains(" a "));
    // A restarted container keeps its DHCP identity.
    fixture.ok("restart -t 0 a");
    let again = fixture.network_of("a", "leased");
    assert_eq!((&again["IPAddress"], &again["MacAddress"]), (&known["IPAddress"], &known["MacAddress"]));
    // So does a recreated one. The server has handled any earlier message once it has leased to `b`.
    fixture.ok("rm -f -t 0 a");
    fixture.run("b", "--network leased");
    until!(server.leases().contains(" b "));
    assert!(server.leases().contains(" a "), "{}", server.leases());
    fixture.run("a", "--network leased");
    assert_eq!(fixture.network_of("a", "leased")["IPAddress"], known["IPAddress"]);

    // The network follows a new router in another subnet.
    drop(server);
    router.run("ip", ["address", "flush", "eth0"]).unwrap();
    router.add_address("eth0", "192.168.178.1/24").unwrap();
    let _server = DhcpServer::dnsmasq(&router, "192.168.178.100,192.168.178.110,1h", &[]).unwrap();
    fixture.run("c", "--network leased");
    assert_eq!(fixture.network_of("c", "leased")["Gateway"], "192.168.178.1");
    fixture.ok("rm -f -t 0 a b c");
}

/// Containers must use Trunkline's DNS server without a `--dns` flag.
#[test]
fn container_names_and_aliases_resolve() {
    let (_switch, host, _router) = lan();
    let fixture = PodmanFixture::start(&host, &[]);
    let _server = DnsServer::start(&fixture.daemon, &[]).unwrap();
    fixture.ok(&format!("{MCV} -o dns=true"));
    fixture.ok("network create -d trunkline-macvlan -o parent=eth0 -o dns=true --subnet fd00:1::/64 six");
    fixture.run("web", "--network mcv --network-alias www");
    fixture.run("db", "--network six");
    // Use `podman run`. Podman runs in a chroot here, so `podman exec` does not see the container's files.
    let finds = |network: &str, name: &str| {
        let args = ["run", "--rm", "--network", network, "busybox", "ping", "-c", "1", "-W", "1", name];
        fixture.podman.podman(args).unwrap().success()
    };
    for (network, name) in [("mcv", "web"), ("mcv", "www.mcv"), ("mcv", "web.mcv.internal"), ("six", "db")] {
        until(&format!("{name} is found"), || finds(network, name));
    }
    fixture.ok("restart -t 0 web");
    until("the name resolves again", || finds("mcv", "www"));
    fixture.check();
    fixture.ok("rm -f -t 0 web db");
}

#[test]
fn resolv_conf_has_lease_settings_and_keeps_a_server_after_disconnect() {
    let (_switch, host, router) = lan();
    let options = ["--dhcp-option=option:dns-server,192.168.1.53", "--domain=iot.test"];
    let _dhcp = DhcpServer::dnsmasq(&router, "192.168.1.100,192.168.1.110,2m", &options).unwrap();
    let fixture = PodmanFixture::start(&host, &[]);
    let _server = DnsServer::start(&fixture.daemon, &[]).unwrap();
    let create = "network create -d trunkline-macvlan -o parent=eth0";
    fixture.ok(&format!("{create} --ipam-driver dhcp leased"));
    let leased = fixture.ok("run --rm --network leased busybox cat /etc/resolv.conf");
    assert!(leased.contains("nameserver 192.168.1.53"), "{leased}");
    assert!(leased.contains("search iot.test"), "{leased}");

    // Podman would take a name such as `a` for the start of another network's ID.
    fixture.ok(&format!("{create} -o dns=true --subnet 10.1.0.0/24 one"));
    fixture.ok(&format!("{create} -o dns=true --subnet 10.2.0.0/24 two"));
    fixture.run("web", "--network one --network two");
    let pid = fixture.ok("inspect --format {{.State.Pid}} web");
    for (left, kept) in [("one", "10.2.0."), ("two", "10.1.0.")] {
        fixture.ok(&format!("network disconnect {left} web"));
        let config = std::fs::read_to_string(format!("/proc/{pid}/root/etc/resolv.conf")).unwrap();
        assert!(config.contains("search dns.trunkline"), "{config}");
        let server = config.lines().find_map(|line| line.strip_prefix("nameserver ")).unwrap();
        let dig = ["--net", "--target", &pid, "dig", "+short", &format!("@{server}"), "web"];
        assert!(host.run("nsenter", dig).unwrap().stdout.starts_with(kept), "{config}");
        fixture.ok(&format!("network connect {left} web"));
    }
    fixture.ok("rm -f -t 0 web");
}

#[test]
fn running_container_connects_and_disconnects() {
    let (_switch, host, _router) = lan();
    let fixture = PodmanFixture::start(&host, &[]);
    fixture.ok(MCV);
    fixture.ok("network create -d trunkline-macvlan --subnet 10.1.0.0/24 -o parent=eth0 -o mode=bridge second");
    fixture.run("a", "--network mcv");
    fixture.run("b", "--network second:ip=10.1.0.9");
    fixture.ok("network connect --ip 10.1.0.50 second a");
    assert_eq!(fixture.links("a"), ["lo", "eth0", "eth1"]);
    fixture.ping("a", "10.1.0.9");
    fixture.ping("a", "192.168.1.1");
    assert_eq!(fixture.network_of("a", "second")["IPAddress"], "10.1.0.50");
    fixture.ok("network disconnect mcv a");
    assert_eq!(fixture.links("a"), ["lo", "eth1"]);
    fixture.ping("a", "10.1.0.9");
    assert_eq!(fixture.addresses(), ["10.1.0.50/24", "10.1.0.9/24"]);
    fixture.ok("network connect mcv a");
    fixture.ping("a", "192.168.1.1");
    fixture.check();
}

/// Podman stores the definition that the plugin returns and passes it back whenever a container starts.
#[test]
fn networks_are_recreated_from_podman_definition() {
    let (_switch, host, _router) = lan();
    host.add_address("eth0", "192.168.77.1/24").unwrap();
    // Podman rejects a gateway outside the subnet, such as this link-local router.
    host.run("ip", ["-6", "route", "add", "default", "via", "fe80::1", "dev", "eth0"]).unwrap();
    let fixture = PodmanFixture::start(&host, &["--advertise", "eth0"]);
    let kinds = [
        ("bare", "-d trunkline-macvlan --ipam-driver none -o parent=eth0"),
        ("inner", "-d trunkline-macvlan --internal --subnet 10.3.0.0/24 -o parent=eth0"),
        ("ranged", "-d trunkline-macvlan --subnet 10.4.0.0/24 --ip-range 10.4.0.128/25 -o parent=eth0"),
        ("spanned", "-d trunkline-macvlan --subnet 10.5.0.0/24 --ip-range 10.5.0.10-10.5.0.20 -o parent=eth0"),
        (
            "dual",
            "-d trunkline-macvlan --ipv6 --subnet 10.6.0.0/24 --subnet fd00:6::/64 --gateway 10.6.0.9 -o parent=eth0",
        ),
        ("chosen", "-d trunkline-macvlan --ipam-driver host-local --ipv6 -o parent=eth0 --label a=b"),
        ("linked", "-d trunkline-macvlan --interface-name eth0 --subnet 10.8.0.0/24"),
        ("routed", "-d trunkline-macvlan --subnet 10.9.0.0/24 --route 10.99.0.0/16,10.9.0.5 -o parent=eth0"),
        ("ov", "-d trunkline-overlay"),
    ];
    for (name, options) in kinds {
        fixture.ok(&format!("network create {options} {name}"));
        let created = fixture.json(&format!("network inspect {name}"));
        let first = fixture.ok(&format!("run --rm --network {name} busybox ip -o address show eth0"));
        fixture.trunkline(&format!("network rm --force {name}"));
        let second = fixture.ok(&format!("run --rm --network {name} busybox ip -o address show eth0"));
        let addresses = |shown: &str| shown.matches(" scope global").count();
        assert_eq!(
            (addresses(&first) == 0, addresses(&first)),
            (name == "bare", addresses(&second)),
            "{first}\n{second}"
        );
        assert_eq!(fixture.json(&format!("network inspect {name}")), created);
        fixture.check();
    }
}

/// Netavark chooses the interface names and sets up a container's networks in no fixed order.
#[test]
fn container_joins_overlay_and_macvlan_in_any_order() {
    let (_switch, host, _router) = lan();
    let fixture = PodmanFixture::start(&host, &[]);
    fixture.ok(MCV);
    fixture.ok("network create -d trunkline-overlay --subnet 10.7.0.0/24 ov");
    for networks in ["--network mcv --network ov", "--network ov --network mcv"].repeat(3) {
        let links = fixture.ok(&format!("run --rm {networks} busybox ip -o link"));
        assert!(["eth0", "eth1", "gw0"].iter().all(|link| links.contains(&format!(" {link}@"))), "{links}");
    }
    fixture.check();
}

#[test]
fn state_recovers_after_daemon_and_container_kills() {
    let (_switch, host, router) = lan();
    let mut fixture = PodmanFixture::start(&host, &[]);
    fixture.ok(MCV);
    fixture.run("a", "--network mcv:ip=192.168.1.20");
    fixture.run("b", "--network mcv:ip=192.168.1.21");
    fixture.daemon.restart().unwrap();
    fixture.ping("a", "192.168.1.21");
    fixture.daemon.kill9().unwrap();
    fixture.ping("a", "192.168.1.21");
    // Starting a container fails with a clear error while the daemon is down.
    fixture.assert_fails("run --rm --network mcv busybox sleep 1", "[daemon_unreachable]");
    // If a container is removed during the outage, the daemon releases its address after restarting.
    let _ = fixture.podman.podman(["rm", "-f", "-t", "0", "b"]).unwrap();
    fixture.daemon.launch().unwrap();
    until("the removed container's address is released", || fixture.addresses() == ["192.168.1.20/24"]);
    fixture.ping("a", "192.168.1.1");

    // Podman's monitor detects a killed container and tears down its network.
    let pid = fixture.ok("inspect -f {{.State.Pid}} a");
    host.run("kill", ["-KILL", &pid]).unwrap();
    until("the killed container's address is released", || fixture.addresses().is_empty());
    fixture.ok("start a");
    router.run("ping", ["-c", "1", "192.168.1.20"]).unwrap();

    // A network that was removed without Podman's knowledge is recreated when a container starts.
    fixture.ok("stop -t 0 a");
    fixture.trunkline("network rm --force mcv");
    fixture.ok("start a");
    router.run("ping", ["-c", "1", "192.168.1.20"]).unwrap();
    fixture.check();
}

#[test]
fn overlay_connects_containers_on_two_hosts() {
    let switch = Switch::plain().unwrap();
    let one = Host::new("one").unwrap();
    let two = Host::new("two").unwrap();
    for (host, address) in [(&one, "192.168.56.1/24"), (&two, "192.168.56.2/24")] {
        host.plug(&switch, "eth0", &Port::Plain).unwrap();
        host.add_address("eth0", address).unwrap();
    }
    let _etcd =
        EtcdServer::start_with(ServerLocation::on(&one, "192.168.56.1".parse().unwrap()), Default::default()).unwrap();
    let flags = |name| ["--store", "etcd://192.168.56.1:2379", "--advertise", "eth0", "--host-name", name];
    let first = PodmanFixture::start(&one, &flags("one"));
    let second = PodmanFixture::start(&two, &flags("two"));
    first.ok("network create -d trunkline-overlay --internal --subnet 10.7.0.0/24 ov");
    second.ok("network create -d trunkline-overlay -o network=ov shared");
    first.run("a", "--network ov");
    second.run("b", "--network shared");
    let address = |fixture: &PodmanFixture<'_>, container: &str, network: &str| {
        fixture.network_of(container, network)["IPAddress"].as_str().unwrap().to_owned()
    };
    let a = address(&first, "a", "ov");
    let b = address(&second, "b", "shared");
    assert_eq!((a.as_str(), b.as_str()), ("10.7.0.2", "10.7.0.3"));
    first.ping("a", &b);
    second.ping("b", &a);
    second.assert_fails(&format!("run --rm --network shared --ip {a} busybox sleep 1"), &a);
    // Repeating the first host's `network create` command also binds to the existing overlay.
    second.ok("network create -d trunkline-overlay --internal --subnet 10.7.0.0/24 ov");
    second.ok(&format!("run --rm --network ov busybox ping -c 1 {a}"));
    first.check();
    second.check();
}

#[test]
fn check_names_containers_that_did_not_start_again() {
    let (_switch, host, _router) = lan();
    let fixture = PodmanFixture::start(&host, &[]);
    fixture.share_storage(&host);
    fixture.ok("network create -d trunkline-macvlan -o parent=eth0 --subnet 192.168.1.0/24 lan");
    fixture.ok("network create -d trunkline-macvlan --subnet 10.1.0.0/24 -o parent=eth0 other");
    fixture.run("running", "--network other");
    for name in ["db", "web"] {
        fixture.run(name, "--network lan --restart always");
        fixture.ok(&format!("stop -t 0 {name}"));
    }
    fixture.assert_fails("network connect --ip 192.168.1.1 lan running", "192.168.1.1");
    fixture.ok("stop -t 0 running");
    host.run("ip", ["link", "set", "eth0", "down", "name", "late0"]).unwrap();
    for command in ["start db", "start web", "run --network lan busybox sh", "run --rm --network lan busybox sh"] {
        fixture.assert_fails(command, "eth0");
    }
    host.run("ip", ["link", "set", "late0", "name", "eth0", "up"]).unwrap();

    let findings = || fixture.daemon.cli(["check", "--format", "{{.Name}} {{.Hint}}"]).unwrap().stdout;
    until!(findings().lines().count() == 2);
    assert!(findings().starts_with("db "), "{}", findings());
    fixture.ok(&advice::arguments(&findings(), "podman start web"));
    fixture.ok("rm db");
    fixture.check();
}

#[test]
fn ipv6_stays_disabled_on_an_interface_that_is_replaced_or_reset() {
    let (_switch, host, _router) = lan();
    let fixture = PodmanFixture::start(&host, &[]);
    fixture.share_storage(&host);
    fixture.ok("network create -d trunkline-macvlan -o parent=eth0 -o accept_ra=true --subnet 192.168.1.0/24 lan");
    fixture.run("vpn", "--network lan --sysctl net.ipv6.conf.eth0.disable_ipv6=1");
    let setting = || fixture.ok("exec vpn cat /proc/sys/net/ipv6/conf/eth0/disable_ipv6");

    fixture.ok("network reload vpn");
    assert_eq!(setting().trim(), "1");

    fixture.trunkline("network update -o mtu=1200 lan");
    fixture.trunkline("network update -o mtu=1500 lan");
    assert_eq!(setting().trim(), "1");
}
