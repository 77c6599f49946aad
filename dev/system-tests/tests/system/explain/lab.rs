//! Two container hosts on a LAN. The switch is a bridge on a test host, so that faults can be injected there too.
//!
//! ```text
//! h1 .11 ─┐                 192.168.1.0/24, fd00:1::/64
//! h2 .12 ─┼─ switch ─ router .1 (DHCP, DNS) ─ internet 203.0.113.10, 2001:db8::10
//! pc .20 ─┘ (etcd)
//! ```
//!
//! A container's name is that of its network followed by the number of its host, as in `ov2`. Every container serves
//! TCP port 80 and echoes UDP port 7. On the overlay `ov`, host N publishes port 80 as port 808N.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::IpAddr;

use serde_json::Value;
use testkit::{DnsServer, EtcdCluster, EtcdOptions, Host, Output, Process, ServerLocation, TestDaemon, until};

use super::service::Service;
use crate::fixtures::testbed::{self, Container, ContainerRuntime, Driver, Rejected, Runtime};

/// The name, driver, IPv4 flags and IPv6 flags of each network.
const NETWORKS: [[&str; 4]; 7] = [
    [
        "lan",
        "macvlan",
        "-o parent=eth0 --subnet 192.168.1.0/24 --gateway 192.168.1.1 --ip-range 192.168.1.128/27",
        "--subnet fd00:1::/64 --gateway fd00:1::1 --ip-range fd00:1::100/120",
    ],
    ["ov", "overlay", "--subnet 10.9.0.0/24", "--subnet fd00:9::/64"],
    ["secure", "overlay", "--subnet 10.8.0.0/24 -o encrypted", ""],
    ["reached", "overlay", "--subnet 10.7.0.0/24 -o host_access=true", ""],
    ["float", "overlay", "--subnet 10.5.0.0/24 -o floating_ips=10.5.0.100", ""],
    ["cast", "overlay", "--subnet 10.6.0.0/24 -o multicast", ""],
    ["leased", "macvlan", "-o parent=eth0 -o dhcp", ""],
];

/// The machines on the LAN, each with the last part of its addresses.
const MACHINES: [(&str, u8); 4] = [("h1", 11), ("h2", 12), ("pc", 20), ("router", 1)];

/// The router's DHCP and DNS server. Clients renew their leases every five seconds.
const DNSMASQ: &str = "-k --conf-file=/dev/null --user=root --pid-file=/run/dnsmasq.pid --no-resolv --no-hosts \
                       --local=/example.com/ --host-record=www.example.com,203.0.113.10 --no-ping --leasefile-ro \
                       --dns-rr=.,2,016100 --ptr-record=1.0.0.127.in-addr.arpa,localhost \
                       --dhcp-authoritative --dhcp-range=192.168.1.200,192.168.1.210,2m --dhcp-option=option:T1,5";

/// Shell functions for faults. `drop FAMILY HOOK MATCH...` adds a table with one rule, and `undrop FAMILY` removes it.
/// `forward_policy_drop` waits for both of Trunkline's accept rules, which it inserts one by one, so that a later rule
/// ends up above them.
/// `guard CONTAINER FIELDS` applies a network policy.
const PRELUDE: &str = r#"
drop() { f=$1 h=$2; shift 2; nft "add table $f f; add chain $f f c { type filter hook $h priority -10; }
    add rule $f f c $* drop"; }
undrop() { nft delete table $1 f; }
guard() { echo "{apiVersion: trunkline/v1, kind: NetworkPolicy, metadata: {name: guard},
    spec: {containerSelector: {matchNames: [$1]}, $2}}" | trunkline policy apply -f -; }
forward_policy_drop() { $1 -P FORWARD DROP
    timeout 180 sh -c "until $1 -S FORWARD | grep -c trunkline | grep -qx 2; do sleep 0.1; done"; }
"#;

/// A running lab.
pub(super) struct Lab<'h> {
    machines: &'h BTreeMap<&'static str, Host>,
    /// The daemons of h1 and h2.
    pub(super) daemons: &'h [TestDaemon<'h>; 2],
    pub(super) containers: BTreeMap<&'static str, Container>,
    /// The server on TCP port 80 of each container.
    pub(super) web_servers: RefCell<BTreeMap<&'static str, Service>>,
    /// The addresses that each container was given, which a fault may remove.
    addresses: Vec<(&'static str, IpAddr)>,
    /// Assignments of shell variables: `$ov2` is that container's IPv4 address, and `$ov2_mac` its MAC address.
    variables: String,
}

impl Lab<'_> {
    /// Builds the lab with the named containers, and calls `test`. `kind` is the runtime on h1.
    pub(super) fn run(kind: Runtime, names: &[&'static str], test: impl FnOnce(&Lab<'_>)) {
        let machines = &machines();
        let router = &machines["router"];
        let _dnsmasq = Process::spawn(router, router.command("dnsmasq", DNSMASQ.split_whitespace())).unwrap();
        let _internet = machines["internet"].enter(|| Service::tcp("[::]:80")).unwrap();
        let site = ServerLocation::on(&machines["pc"], [192, 168, 1, 20].into());
        let etcd = EtcdCluster::start_with(&[site], &EtcdOptions::default()).unwrap();
        let daemons = &[("h1", kind), ("h2", Runtime::Run)].map(|(name, kind)| {
            let cluster = ["--store", &etcd.url(), "--advertise", "eth0", "--host-name", name].map(str::to_owned);
            let flags = testbed::daemon_flags(kind).into_iter().map(str::to_owned).chain(cluster);
            TestDaemon::start_with(&machines[name], &flags.collect::<Vec<_>>()).unwrap()
        });
        let dns = DnsServer::start(&daemons[0], &[]).unwrap();
        let runtimes = [(0, kind), (1, Runtime::Run)].map(|(host, kind)| testbed::start_runtime(kind, &daemons[host]));
        create_networks(kind, names, daemons, &*runtimes[0]);

        let variables = format!("trunkline_dns={}\n", dns.pid().unwrap());
        let mut lab = Lab {
            machines,
            daemons,
            containers: BTreeMap::new(),
            web_servers: RefCell::default(),
            addresses: Vec::new(),
            variables,
        };
        let mut echo_servers = Vec::new();
        for name in names {
            let (network, host) = name.split_at(name.len() - 1);
            let runtime = &runtimes[usize::from(host == "2")];
            let flags = if network == "ov" { format!("--publish=808{host}:80") } else { String::new() };
            let start = || runtime.start(name, network, &runtime.container_settings(&flags));
            // On a busy machine, etcd can be slow enough to count as unreachable.
            let is_final =
                |result: &Result<(), Rejected>| !matches!(result, Err(e) if e.0.contains("store_unreachable"));
            testkit::wait_for("the store responds", || Some(start()).filter(is_final)).unwrap();
            let container = runtime.container(name);
            let (web, echo) = container.netns.enter(|| (Service::tcp("[::]:80"), Service::echo())).unwrap();
            lab.web_servers.get_mut().insert(name, web);
            echo_servers.push(echo);
            let interface = container.interface();
            lab.variables += &format!("{name}={} {name}_mac={}\n", interface.addresses[0].addr(), interface.mac);
            lab.addresses.extend(interface.addresses.iter().map(|prefix| (*name, prefix.addr())));
            lab.containers.insert(name, container);
        }
        test(&lab);
    }

    /// Runs a closure in the network namespace of a machine or a container.
    pub(super) fn enter<T: Send>(&self, name: &str, inside: impl FnOnce() -> T + Send) -> T {
        match self.containers.get(name) {
            Some(container) => container.netns.enter(inside).unwrap(),
            None => self.machines[name].enter(inside).unwrap(),
        }
    }

    /// Returns the IP address of a machine or a container.
    pub(super) fn address(&self, name: &str, ipv6: bool) -> Option<IpAddr> {
        if let Some((_, address)) = self.addresses.iter().find(|(owner, ip)| *owner == name && ip.is_ipv6() == ipv6) {
            return Some(*address);
        }
        let (_, last) = MACHINES.iter().find(|(machine, _)| *machine == name)?;
        let address = if ipv6 { format!("fd00:1::{last}") } else { format!("192.168.1.{last}") };
        address.parse().ok()
    }

    /// Runs a shell script on a machine, in a container, or in an overlay's namespace on a host (`h1/ov`).
    pub(super) fn sh(&self, place: &str, script: &str) -> String {
        let script = format!("set -e\n{PRELUDE}{}{script}", self.variables);
        let nsenter = |host: &str, netns: &str| {
            self.machines[host].output("nsenter", [&format!("--net={netns}"), "sh", "-c", &script])
        };
        let output = match (place, place.split_once('/'), self.containers.get(place)) {
            ("h1" | "h2", ..) => self.daemon(place).shell(&script),
            (_, Some((host, network)), _) => {
                nsenter(host, &self.daemon(host).ok(["network", "inspect", "-f", "{{.netns}}", network]).unwrap())
            }
            (.., Some(container)) => nsenter("pc", &container.netns.path().to_string_lossy()),
            _ => self.machines[place].output("sh", ["-c", &script]),
        };
        let output = output.unwrap();
        assert!(output.success(), "on {place}: {output}");
        output.stdout
    }

    /// Describes what Trunkline has set up in the containers and overlays, one fact per line.
    pub(super) fn managed_state(&self) -> Vec<String> {
        // The kernel updates an interface's operational state lazily. A floating IP is the application's own.
        let links = "ip -br link | awk '{ $2 = \"\"; print }'";
        let addresses = "ip -o address show scope global | awk '$4 !~ /\\/32/ { print $4 }'";
        let of_container = &*format!("{links}; ip route; {addresses}");
        let of_overlay = &*format!("{links}; bridge link | sed 's/mtu [0-9]*//'");
        let mut places = Vec::new();
        for name in self.containers.keys() {
            let (network, host) = name.split_at(name.len() - 1);
            let is_overlay = NETWORKS.iter().any(|known| known[..2] == [network, "overlay"]);
            places.push(((*name).to_owned(), of_container));
            places.extend(is_overlay.then(|| (format!("h{host}/{network}"), of_overlay)));
        }
        let facts = |(place, script): &(String, &str)| {
            self.sh(place, script).lines().map(|line| format!("{place}: {line}")).collect::<Vec<_>>()
        };
        places.iter().flat_map(facts).collect()
    }

    /// Starts another DNS server on the router, on port 5300. It has the root zone, but refuses public names.
    pub(super) fn start_local_resolver(&self) -> Process {
        let router = &self.machines["router"];
        let flags = "-k --conf-file=/dev/null --user=root --pid-file=/run/local-resolver.pid --no-resolv --no-hosts \
                     --port=5300 --dns-rr=.,2,016100";
        Process::spawn(router, router.command("dnsmasq", flags.split_whitespace())).unwrap()
    }

    pub(super) fn daemon(&self, host: &str) -> &TestDaemon<'_> {
        &self.daemons[usize::from(host == "h2")]
    }

    /// Runs `trunkline explain` on `host`, and checks that the exit code matches the verdict.
    pub(super) fn explain(&self, host: &str, arguments: &str) -> Value {
        let output = self.explain_output(host, &format!("--format json {arguments}"));
        let report: Value = serde_json::from_str(&output.stdout).unwrap_or_else(|_| panic!("{output}"));
        let codes = [("reachable", 0), ("unreliable", 1), ("unreachable", 1), ("inconclusive", 3)];
        let code = codes.into_iter().find_map(|(verdict, code)| (report["verdict"] == verdict).then_some(code));
        assert_eq!(output.code(), code, "{output}");
        report
    }

    /// Most faults break one address family, so this tests only IPv4 unless `arguments` ask for IPv6.
    pub(super) fn explain_output(&self, host: &str, arguments: &str) -> Output {
        let is_ipv6 = arguments.contains("::") || arguments.split_whitespace().any(|word| word == "-6");
        let flags = ["explain", "-v", if is_ipv6 { "" } else { "-4" }].into_iter().filter(|flag| !flag.is_empty());
        self.daemon(host).cli(flags.chain(arguments.split_whitespace())).unwrap()
    }
}

fn machines() -> BTreeMap<&'static str, Host> {
    let names = ["switch", "internet", "h1", "h2", "pc", "router"];
    let machines = BTreeMap::from(names.map(|name| (name, Host::new(name).unwrap())));
    let sh = |name: &str, script: &str| drop(machines[name].run("sh", ["-ec", script]).unwrap());
    machines["switch"].sysctl("net/ipv6/conf/default/disable_ipv6", "1").unwrap();
    sh("switch", "ip link add br0 up type bridge mcast_snooping 0");
    let configure = |name: &str, link: &str, addresses: [String; 2], gateways: &[&str]| {
        for address in &addresses {
            machines[name].add_address(link, address).unwrap();
        }
        for (default, gateway) in ["0.0.0.0/0", "::/0"].into_iter().zip(gateways) {
            machines[name].add_route(default, gateway).unwrap();
        }
    };
    for (name, last) in MACHINES {
        machines["switch"].wire(&format!("p-{name}"), &machines[name], "eth0").unwrap();
        sh("switch", &format!("ip link set p-{name} master br0"));
        sh(name, &format!("ip link set eth0 address 02:00:00:00:00:{last:02}"));
        let gateways: &[&str] = if name == "router" { &[] } else { &["192.168.1.1", "fd00:1::1"] };
        configure(name, "eth0", [format!("192.168.1.{last}/24"), format!("fd00:1::{last}/64")], gateways);
    }
    machines["router"].wire("wan", &machines["internet"], "eth0").unwrap();
    machines["router"].forward().unwrap();
    configure("router", "wan", ["203.0.113.1/24".into(), "2001:db8::1/64".into()], &[]);
    configure(
        "internet",
        "eth0",
        ["203.0.113.10/24".into(), "2001:db8::10/64".into()],
        &["203.0.113.1", "2001:db8::1"],
    );
    machines
}

/// Creates the networks that the containers in `names` need, and makes them available to the runtime on h1.
fn create_networks(kind: Runtime, names: &[&str], daemons: &[TestDaemon<'_>], runtime: &dyn ContainerRuntime) {
    for [network, driver, ipv4, ipv6] in NETWORKS {
        if !names.iter().any(|name| name.starts_with(network)) {
            continue;
        }
        let ipv6 = if kind == Runtime::Run { ipv6 } else { "" };
        daemons[0].ok(format!("network create -d {driver} {ipv4} {ipv6} {network}").split_whitespace()).unwrap();
        until!(daemons[1].ok(["network", "inspect", network]).is_ok());
        if kind != Runtime::Run {
            let settings = runtime.network_settings(network, &format!("--opt=network={network}"));
            // A CNI configuration for an existing network must not set a driver, and the fixture omits the default.
            let driver = if kind == Runtime::Cni { "macvlan" } else { driver };
            runtime.create_network(network, Driver::Trunkline(driver), &settings).unwrap();
        }
    }
}
