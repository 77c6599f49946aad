//! Real Podman with real netavark on our networks: the words that people type, what the kernel shows, and who has
//! which address afterwards.

use lab::{DhcpServer, EtcdServer, Host, NameServer, Podman, Port, Site, Switch, TestDaemon, until};
use serde_json::{Value, json};

struct Engine<'h> {
    daemon: TestDaemon<'h>,
    podman: Podman<'h>,
}

impl<'h> Engine<'h> {
    fn start(host: &'h Host, arguments: &[&str]) -> Self {
        let daemon = TestDaemon::start_with(host, arguments).unwrap();
        let podman = Podman::start(&daemon, &crate::fixtures::bin_dir().join("trunkline-netavark")).unwrap();
        Self { daemon, podman }
    }

    fn ok(&self, line: &str) -> String {
        self.podman.ok(line).unwrap_or_else(|error| panic!("{error}\n{}", self.daemon.log()))
    }

    /// What must fail, with this in its message.
    fn refuse(&self, line: &str, part: &str) {
        let output = self.podman.podman(line.split_whitespace()).unwrap();
        assert!(!output.success() && output.stderr.contains(part), "{part:?} in:\n{output}");
    }

    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.ok(line)).unwrap()
    }

    /// A container that waits.
    fn run(&self, name: &str, options: &str) {
        self.ok(&format!("run -d --name {name} {options} busybox sleep 100000"));
    }

    fn ping(&self, from: &str, to: &str) {
        self.ok(&format!("exec {from} ping -c 1 {to}"));
    }

    fn network_of(&self, container: &str, network: &str) -> Value {
        self.json(&format!("inspect {container}"))[0]["NetworkSettings"]["Networks"][network].clone()
    }

    fn links(&self, container: &str) -> Vec<String> {
        let listed = self.ok(&format!("exec {container} ip -o link"));
        listed.lines().map(|l| l.split([' ', '@', ':']).nth(2).unwrap_or_default().to_owned()).collect()
    }

    fn trunkline(&self, line: &str) -> String {
        self.daemon.ok(line.split_whitespace()).unwrap()
    }

    /// The addresses that endpoints have, in order.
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

/// A host, and a router that has the gateway's address.
fn lan() -> (Switch, Host, Host) {
    let switch = Switch::plain().unwrap();
    let (host, router) = (Host::new("host").unwrap(), Host::joined("router", &switch, "192.168.1.1/24").unwrap());
    host.plug(&switch, "eth0", &Port::Plain).unwrap();
    (switch, host, router)
}

/// Netavark sets a container's networks up in no fixed order.
#[test]
fn the_default_route_is_the_same_at_every_start() {
    let (_switch, host, _router) = lan();
    let engine = Engine::start(&host, &[]);
    let create = "network create -d trunkline-macvlan -o parent=eth0";
    engine.ok(&format!("{create} --subnet 10.1.0.0/24 --gateway 10.1.0.1 front"));
    engine.ok(&format!("{create} --subnet 10.2.0.0/24 --gateway 10.2.0.1 back"));
    engine.ok(&format!("{create} --subnet 10.3.0.0/24 --gateway 10.3.0.1 -o no_default_route=1 aside"));
    engine.ok(&format!("{create} --subnet 10.4.0.0/24 --gateway 10.4.0.1 -o metric=50 last"));
    engine.run("a", "--network front --network back --network aside --network last");
    let defaults = || {
        let mut shown: Vec<String> = engine.ok("exec a ip route show default").lines().map(str::to_owned).collect();
        shown.sort();
        shown
    };
    let first = defaults();
    assert_eq!(first.len(), 3, "{first:?}");
    assert!(first.iter().any(|r| r.contains("via 10.4.0.1") && r.contains("metric 50")), "{first:?}");
    for _ in 0..8 {
        engine.ok("restart -t 0 a");
        assert_eq!(defaults(), first);
    }
    engine.ok(&format!("{create} --ipam-driver none unmanaged"));
    assert_eq!(engine.json("network inspect unmanaged")[0]["ipam_options"], json!({"driver": "none"}));
    assert_eq!(engine.ok("run --rm --network unmanaged busybox ip -4 -o address show eth0"), "");
}

const MCV: &str =
    "network create -d trunkline-macvlan --subnet 192.168.1.0/24 --gateway 192.168.1.1 -o parent=eth0 mcv";

#[test]
fn containers_on_a_lan() {
    let (_switch, host, router) = lan();
    let engine = Engine::start(&host, &[]);
    engine.ok(MCV);
    let network = engine.json("network inspect mcv")[0].clone();
    assert_eq!(network["ipam_options"], json!({"driver": "trunkline"}));
    assert_eq!(network["subnets"], json!([{"subnet": "192.168.1.0/24", "gateway": "192.168.1.1"}]));

    engine.run("a", "--network mcv");
    engine.run("b", "--network mcv:ip=192.168.1.77,mac=02:11:22:33:44:55,interface_name=lan0");
    let seen = engine.network_of("a", "mcv");
    assert_eq!((&seen["IPAddress"], &seen["Gateway"]), (&json!("192.168.1.2"), &json!("192.168.1.1")));
    let seen = engine.network_of("b", "mcv");
    assert_eq!((&seen["IPAddress"], &seen["MacAddress"]), (&json!("192.168.1.77"), &json!("02:11:22:33:44:55")));
    assert!(engine.ok("exec b ip link show lan0").contains("02:11:22:33:44:55"));
    engine.ping("a", "192.168.1.77");
    engine.ping("b", "192.168.1.2");
    engine.ping("a", "192.168.1.1");
    router.run("ping", ["-c", "1", "192.168.1.77"]).unwrap();
    assert_eq!(engine.addresses(), ["192.168.1.2/24", "192.168.1.77/24"]);
    // Somebody else's address.
    engine.refuse("run --rm --network mcv --ip 192.168.1.77 busybox sleep 1", "192.168.1.77");

    // An address is free again with its container, however that ends.
    engine.ok("rm -f -t 0 b");
    assert_eq!(engine.addresses(), ["192.168.1.2/24"]);
    engine.ok("run --rm --network mcv --ip 192.168.1.77 busybox ping -c 1 192.168.1.2");
    engine.ok("stop -t 0 a");
    assert!(engine.addresses().is_empty());
    engine.ok("start a");
    assert_eq!(engine.addresses().len(), 1);
    engine.ping("a", "192.168.1.1");
    engine.ok("restart -t 0 a");
    engine.ping("a", "192.168.1.1");
    assert_eq!(engine.addresses().len(), 1);
    engine.check();

    // A stopped container wants its network back, and its address.
    let had = engine.addresses();
    engine.ok("stop -t 0 a");
    let kept = engine.daemon.cli(["network", "prune"]).unwrap();
    assert!(kept.success() && kept.stderr.contains("`podman network rm mcv`"), "{kept}");
    engine.ok("start a");
    assert_eq!(engine.addresses(), had);

    // Podman does not tell of a network's end.
    engine.ok("rm -f -t 0 a");
    engine.ok("network rm mcv");
    assert_eq!(engine.trunkline("network prune").lines().last(), Some("mcv"));
    // And not of that of one which joined ours.
    engine.trunkline("network create -o parent=eth0 --subnet 10.2.0.0/24 lan");
    engine.ok("network create -d trunkline-macvlan -o network=lan joined");
    let refused = engine.daemon.cli(["network", "rm", "lan"]).unwrap();
    assert!(!refused.success() && refused.stderr.contains("`podman network rm joined`"), "{refused}");
    engine.ok("network rm joined");
    engine.trunkline("network rm lan");
}

#[test]
fn addresses_from_a_dhcp_server() {
    let (_switch, host, router) = lan();
    let server = DhcpServer::dnsmasq(&router, "192.168.1.100,192.168.1.110,2m", &[]).unwrap();
    let engine = Engine::start(&host, &[]);
    engine.ok("network create -d trunkline-macvlan --ipam-driver dhcp -o parent=eth0 leased");
    assert_eq!(engine.json("network inspect leased")[0]["ipam_options"], json!({"driver": "dhcp"}));
    engine.run("a", "--network leased");
    engine.ping("a", "192.168.1.1");
    let known = engine.network_of("a", "leased");
    assert!(server.leases().contains(known["IPAddress"].as_str().unwrap()), "{known}");
    // The same container is the same to the server.
    engine.ok("restart -t 0 a");
    let again = engine.network_of("a", "leased");
    assert_eq!((&again["IPAddress"], &again["MacAddress"]), (&known["IPAddress"], &known["MacAddress"]));
    engine.ok("rm -f -t 0 a");
    until("the address is given back", || server.leases().is_empty());
}

/// Podman's containers know each other, also by their aliases, and the name server without being told.
#[test]
fn containers_by_their_names() {
    let (_switch, host, _router) = lan();
    let engine = Engine::start(&host, &[]);
    let _server = NameServer::start(&engine.daemon, &[]).unwrap();
    engine.ok(&format!("{MCV} -o dns=true"));
    engine.ok("network create -d trunkline-macvlan -o parent=eth0 -o dns=true --subnet fd00:1::/64 six");
    engine.run("web", "--network mcv --network-alias www");
    engine.run("db", "--network six");
    // What `podman exec` starts does not have the container's files here, because Podman itself is in a chroot.
    let finds = |network: &str, name: &str| {
        let words = ["run", "--rm", "--network", network, "busybox", "ping", "-c", "1", "-W", "1", name];
        engine.podman.podman(words).unwrap().success()
    };
    for (network, name) in [("mcv", "web"), ("mcv", "www.mcv"), ("mcv", "web.mcv.internal"), ("six", "db")] {
        until(&format!("{name} is found"), || finds(network, name));
    }
    engine.ok("restart -t 0 web");
    until("it is known again", || finds("mcv", "www"));
    engine.check();
    engine.ok("rm -f -t 0 web db");
}

#[test]
fn connected_and_disconnected_while_it_runs() {
    let (_switch, host, _router) = lan();
    let engine = Engine::start(&host, &[]);
    engine.ok(MCV);
    engine.ok("network create -d trunkline-macvlan --subnet 10.1.0.0/24 -o parent=eth0 -o mode=bridge second");
    engine.run("a", "--network mcv");
    engine.run("b", "--network second:ip=10.1.0.9");
    engine.ok("network connect --ip 10.1.0.50 second a");
    assert_eq!(engine.links("a"), ["lo", "eth0", "eth1"]);
    engine.ping("a", "10.1.0.9");
    engine.ping("a", "192.168.1.1");
    assert_eq!(engine.network_of("a", "second")["IPAddress"], "10.1.0.50");
    engine.ok("network disconnect mcv a");
    assert_eq!(engine.links("a"), ["lo", "eth1"]);
    engine.ping("a", "10.1.0.9");
    assert_eq!(engine.addresses(), ["10.1.0.50/24", "10.1.0.9/24"]);
    engine.ok("network connect mcv a");
    engine.ping("a", "192.168.1.1");
    engine.check();
}

/// What Podman makes of a network that we describe to it goes back to us as it came: with the container's start the
/// network is defined anew.
#[test]
fn networks_of_all_kinds_come_back() {
    let (_switch, host, _router) = lan();
    host.add_address("eth0", "192.168.77.1/24").unwrap();
    // Podman takes no gateway outside of its subnet.
    host.run("ip", ["-6", "route", "add", "default", "via", "fe80::1", "dev", "eth0"]).unwrap();
    let engine = Engine::start(&host, &["--advertise", "eth0"]);
    let kinds = [
        ("bare", "-d trunkline-macvlan -o parent=eth0"),
        ("inner", "-d trunkline-macvlan --internal --subnet 10.3.0.0/24 -o parent=eth0"),
        ("ranged", "-d trunkline-macvlan --subnet 10.4.0.0/24 --ip-range 10.4.0.128/25 -o parent=eth0"),
        ("spanned", "-d trunkline-macvlan --subnet 10.5.0.0/24 --ip-range 10.5.0.10-10.5.0.20 -o parent=eth0"),
        (
            "dual",
            "-d trunkline-macvlan --ipv6 --subnet 10.6.0.0/24 --subnet fd00:6::/64 --gateway 10.6.0.9 -o parent=eth0",
        ),
        ("chosen", "-d trunkline-macvlan --ipv6 -o parent=eth0 --label a=b"),
        ("linked", "-d trunkline-macvlan --interface-name eth0 --subnet 10.8.0.0/24"),
        ("routed", "-d trunkline-macvlan --subnet 10.9.0.0/24 --route 10.99.0.0/16,10.9.0.5 -o parent=eth0"),
        ("ov", "-d trunkline-overlay"),
    ];
    for (name, options) in kinds {
        engine.ok(&format!("network create {options} {name}"));
        let made = engine.json(&format!("network inspect {name}"));
        let first = engine.ok(&format!("run --rm --network {name} busybox ip -o address show eth0"));
        engine.trunkline(&format!("network rm --force {name}"));
        let second = engine.ok(&format!("run --rm --network {name} busybox ip -o address show eth0"));
        let addresses = |shown: &str| shown.matches(" scope global").count();
        assert_eq!(
            (addresses(&first) == 0, addresses(&first)),
            (name == "bare", addresses(&second)),
            "{first}\n{second}"
        );
        assert_eq!(engine.json(&format!("network inspect {name}")), made);
        engine.check();
    }
}

/// Netavark names the links, and makes those of several networks in no fixed order.
#[test]
fn an_overlay_beside_another_network() {
    let (_switch, host, _router) = lan();
    let engine = Engine::start(&host, &[]);
    engine.ok(MCV);
    engine.ok("network create -d trunkline-overlay --subnet 10.7.0.0/24 ov");
    for networks in ["--network mcv --network ov", "--network ov --network mcv"].repeat(3) {
        let links = engine.ok(&format!("run --rm {networks} busybox ip -o link"));
        assert!(["eth0", "eth1", "gw0"].iter().all(|link| links.contains(&format!(" {link}@"))), "{links}");
    }
    engine.check();
}

/// The daemon comes and goes, and so do containers, without each other's knowledge.
#[test]
fn the_daemon_and_the_containers_end() {
    let (_switch, host, router) = lan();
    let mut engine = Engine::start(&host, &[]);
    engine.ok(MCV);
    engine.run("a", "--network mcv:ip=192.168.1.20");
    engine.run("b", "--network mcv:ip=192.168.1.21");
    engine.daemon.restart().unwrap();
    engine.ping("a", "192.168.1.21");
    engine.daemon.kill9().unwrap();
    engine.ping("a", "192.168.1.21");
    // Without the daemon nothing starts, and Podman says why.
    engine.refuse("run --rm --network mcv busybox sleep 1", "[daemon_unreachable]");
    // What ends meanwhile is gone for Podman; its address is free when the daemon is back.
    let _ = engine.podman.podman(["rm", "-f", "-t", "0", "b"]).unwrap();
    engine.daemon.launch().unwrap();
    until("the address of a container that ended", || engine.addresses() == ["192.168.1.20/24"]);
    engine.ping("a", "192.168.1.1");

    // A process that is killed: Podman's own monitor sees it, and takes the network down.
    let pid = engine.ok("inspect -f {{.State.Pid}} a");
    host.run("kill", ["-KILL", &pid]).unwrap();
    until("the address of a process that was killed", || engine.addresses().is_empty());
    engine.ok("start a");
    router.run("ping", ["-c", "1", "192.168.1.20"]).unwrap();

    // The network is removed behind Podman's back: it comes back with the next start.
    engine.ok("stop -t 0 a");
    engine.trunkline("network rm --force mcv");
    engine.ok("start a");
    router.run("ping", ["-c", "1", "192.168.1.20"]).unwrap();
    engine.check();
}

/// Two hosts that share a store: one overlay, bound by name on the second.
#[test]
fn an_overlay_of_two_hosts() {
    let switch = Switch::plain().unwrap();
    let (one, two) = (Host::new("one").unwrap(), Host::new("two").unwrap());
    for (host, address) in [(&one, "192.168.56.1/24"), (&two, "192.168.56.2/24")] {
        host.plug(&switch, "eth0", &Port::Plain).unwrap();
        host.add_address("eth0", address).unwrap();
    }
    let _etcd = EtcdServer::start_with(Site::on(&one, "192.168.56.1".parse().unwrap()), Default::default()).unwrap();
    let flags = |name| ["--store", "etcd://192.168.56.1:2379", "--advertise", "eth0", "--host-name", name];
    let (first, second) = (Engine::start(&one, &flags("one")), Engine::start(&two, &flags("two")));
    first.ok("network create -d trunkline-overlay --internal --subnet 10.7.0.0/24 ov");
    second.ok("network create -d trunkline-overlay -o network=ov shared");
    first.run("a", "--network ov");
    second.run("b", "--network shared");
    let address = |engine: &Engine<'_>, container: &str, network: &str| {
        engine.network_of(container, network)["IPAddress"].as_str().unwrap().to_owned()
    };
    let (a, b) = (address(&first, "a", "ov"), address(&second, "b", "shared"));
    assert_eq!((a.as_str(), b.as_str()), ("10.7.0.2", "10.7.0.3"));
    first.ping("a", &b);
    second.ping("b", &a);
    second.refuse(&format!("run --rm --network shared --ip {a} busybox sleep 1"), &a);
    // The same command as on the first host binds it, too.
    second.ok("network create -d trunkline-overlay --internal --subnet 10.7.0.0/24 ov");
    second.ok(&format!("run --rm --network ov busybox ping -c 1 {a}"));
    first.check();
    second.check();
}
