//! Tests that a network definition that the older version accepted still works after an upgrade.
//!
//! Podman and CNI runtimes send their definition again for every container, and Trunkline compares it with what it has
//! stored. A change to how an option is parsed, recorded or updated can therefore lock containers out of a network.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde_json::{Value, json};
use testkit::{DhcpServer, Host, TestDaemon};

use super::versions;
use crate::fixtures::runtimes::Runtime::{self, Cni, Docker, Podman, Run};
use crate::fixtures::runtimes::{PLUGINS, RUNTIMES, Runtimes};

/// A network that each of `runtimes` defines for itself.
struct Definition {
    driver: &'static str,
    /// Options with values other than their defaults. `#` is the number of the network, whose subnet is 10.#.0.0/24.
    /// The interface `lan#` leads to a router, and the host has the address 172.30.#.2 on it.
    options: &'static str,
    runtimes: &'static [Runtime],
}

const fn everywhere(driver: &'static str, options: &'static str) -> Definition {
    Definition { driver, options, runtimes: &RUNTIMES }
}

const ON_ANY_KERNEL: &[Definition] = &[
    everywhere(
        "macvlan",
        "parent=lan# mac=random host_access=true mtu=1400 ingress_rate=20mbit egress_rate=10mbit bcqueuelen=2000 \
         advertise_addr_nmsgs=1 advertise_addr_ms=500 accept_ra=true onlink=true probe=false dns=true mdns=true \
         failover=true floating_ips=10.#.0.99 multicast_route=false",
    ),
    everywhere("macvlan", "parent=lan# macvlan_mode=private"),
    everywhere("macvlan", "parent=lan# guard=true"),
    everywhere("macvlan", "parent=lan# via=10.#.0.200"),
    everywhere(
        "macvlan",
        "parent=lan# dhcp=true dhcp_timeout=30 dhcp_servers=10.#.0.1 dhcp_routes=false vendor_class=containers",
    ),
    everywhere("overlay", "peers=lazy vxlan_port=4790 vxlanid_list=50# routers=10.#.0.200"),
    everywhere("overlay", "encrypted=true multicast=true"),
    everywhere("overlay", "remote=172.30.#.1 vxlanid_list=50#"),
    everywhere("overlay", "parent=lan# group=239.1.1.# vxlanid_list=50#"),
    Definition { driver: "macvlan", options: "parent=lan# dad=true", runtimes: &[Podman, Cni, Run] },
    Definition { driver: "macvlan", options: "parent=lan# mode=vepa metric=50", runtimes: &[Podman] },
    Definition { driver: "macvlan", options: "parent=lan# no_default_route=true", runtimes: &[Podman] },
    Definition { driver: "macvlan", options: "parent=lan# name=other#", runtimes: &[Docker] },
    Definition { driver: "macvlan", options: "parent=lan# onlink=true gateway=10.0.0.1", runtimes: &[Docker, Podman] },
    Definition { driver: "macvlan", options: "network=net#", runtimes: &[Docker, Podman] },
];

/// The definitions that need ipvlan, 802.1Q or Linux 6.4.
const IN_VIRTUAL_MACHINE: &[Definition] = &[
    everywhere("ipvlan", "parent=lan# ipvlan_mode=l3 ipvlan_flag=private export_routes=true"),
    everywhere("macvlan", "parent=trunk# link=lan# vlan=20 vlan_protocol=802.1ad bclim=-1"),
];

/// A definition under one runtime, and the LAN below it.
struct Network {
    name: String,
    number: usize,
    runtime: Runtime,
    driver: &'static str,
    options: BTreeMap<String, String>,
    _dhcp: Option<DhcpServer>,
    _router: Host,
}

impl Network {
    fn new(host: &Host, definition: &Definition, runtime: Runtime, number: usize) -> Self {
        let options = parse(&definition.options.replace('#', &number.to_string()));
        let router = Host::new("router").unwrap();
        let parent = format!("lan{number}");
        host.wire(&parent, &router, "eth0").unwrap();
        host.add_address(&parent, &format!("172.30.{number}.2/24")).unwrap();
        router.add_address("eth0", &format!("10.{number}.0.1/24")).unwrap();

        let mut dhcp = None;
        if options.contains_key("dhcp") {
            let range = format!("10.{number}.0.10,10.{number}.0.20,1h");
            dhcp = Some(DhcpServer::dnsmasq(&router, &range, &[]).unwrap());
        }

        let name = format!("net{number}");
        Self { name, number, runtime, driver: definition.driver, options, _dhcp: dhcp, _router: router }
    }

    fn define(&self, runtimes: &Runtimes<'_>) {
        let Self { name, driver, .. } = self;
        let subnet = format!("10.{}.0.0/24", self.number);
        if self.options.contains_key("network") {
            let create = format!("network create -o parent=lan{} --subnet {subnet} {name}", self.number);
            runtimes.trunkline(create.split(' ')).unwrap();
            return runtimes.bind(name, driver, &subnet);
        }

        let is_internal = self.options.contains_key("via");
        let mut flags = format!("--subnet {subnet} {}", if is_internal { "--internal" } else { "" });
        for (key, value) in &self.options {
            flags += &format!(" -o {key}={value}");
        }

        let create = |driver: &str| format!("network create -d {driver} {flags} {name}");
        let created = match self.runtime {
            Docker => {
                runtimes.docker(create(&format!("trunkline-{driver} --ipam-driver trunkline")).split_whitespace())
            }
            Podman => runtimes.podman.ok(&create(&format!("trunkline-{driver}"))),
            Cni => {
                let ipam = json!({ "type": "host-local", "subnet": subnet });
                let keys = json!({ "driver": driver, "internal": is_internal, "options": self.options, "ipam": ipam });
                return runtimes.define_for_cni(name, keys);
            }
            _ => runtimes.trunkline(create(driver).split_whitespace()),
        };
        created.unwrap();
    }

    /// Starts a container, and returns what went wrong unless it has an address of this network.
    fn join(&self, runtimes: &Runtimes<'_>, prefix: &str) -> Option<String> {
        let container = format!("{prefix}{}", self.number);
        let subject = format!("{:?} with {:?}", self.runtime, self.options);
        if let Err(error) = runtimes.start_container(self.runtime, &self.name, &container) {
            return Some(format!("{subject}: {error}"));
        }

        let addresses = runtimes.inside(self.runtime, &container, &["ip", "-4", "-o", "address"]);
        let has_address = addresses.stdout.contains(&format!("inet 10.{}.0.", self.number));
        (!has_address).then(|| format!("{subject}: {addresses}"))
    }

    /// Returns the addresses and routes of the container that the older version has started, and whether the first
    /// address of its subnet answers it. That is the router on a LAN, and the gateway on an overlay.
    fn connection(&self, runtimes: &Runtimes<'_>) -> (String, bool) {
        let Self { number, runtime, .. } = self;
        let script = format!("ip -4 -o address | cut -d/ -f1; ip -4 route; ping -c 1 -w 2 10.{number}.0.1 >/dev/null");
        let output = runtimes.inside(*runtime, &format!("old{number}"), &["sh", "-c", &script]);
        (output.stdout.clone(), output.success())
    }
}

fn parse(options: &str) -> BTreeMap<String, String> {
    let pairs = options.split_whitespace().map(|option| option.split_once('=').unwrap());
    pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

/// Gives Podman the plugin that was built together with `program`.
fn install_podman_plugin(runtimes: &Runtimes<'_>, program: &Path) {
    for driver in ["macvlan", "ipvlan", "overlay"] {
        let installed = runtimes.podman.root().join(format!("opt/netavark/trunkline-{driver}"));
        runtimes.host.run("cp", [program.with_file_name("trunkline-netavark"), installed]).unwrap();
    }
}

/// Returns the options of each network by its ID.
fn stored_options(runtimes: &Runtimes<'_>) -> BTreeMap<String, Value> {
    let listed = runtimes.json("network ls");
    let entry = |network: &Value| (network["id"].to_string(), network["options"].as_object().unwrap().clone().into());
    listed.as_array().unwrap().iter().map(entry).collect()
}

fn assert_containers_join(runtimes: &Runtimes<'_>, networks: &[Network], prefix: &str) {
    let mut problems = Vec::new();
    for network in networks {
        problems.extend(network.join(runtimes, prefix));
    }
    assert!(problems.is_empty(), "the {prefix} containers did not join:\n{}", problems.join("\n"));
}

fn assert_definitions_survive(definitions: &[Definition]) {
    let [older, newer] = versions();
    let host = Host::new("host").unwrap();
    let mut networks = Vec::new();
    for definition in definitions {
        for runtime in definition.runtimes {
            networks.push(Network::new(&host, definition, *runtime, networks.len() + 1));
        }
    }
    host.add_route("0.0.0.0/0", "172.30.1.1").unwrap();

    let runtimes = Runtimes::start_with(TestDaemon::start_program_with(&host, &older, &PLUGINS).unwrap(), &[]);
    install_podman_plugin(&runtimes, &older);
    for network in &networks {
        network.define(&runtimes);
    }
    assert_containers_join(&runtimes, &networks, "old");
    let before = stored_options(&runtimes);
    assert_eq!(before.len(), networks.len());
    let connections: Vec<_> = networks.iter().map(|network| network.connection(&runtimes)).collect();

    install_podman_plugin(&runtimes, &newer);
    runtimes.daemon.write().restart_as(&newer).unwrap();
    // This start reads whatever the first one has rewritten.
    runtimes.daemon.write().restart().unwrap();
    for (network, connection) in networks.iter().zip(connections) {
        let subject = format!("{:?} with {:?}", network.runtime, network.options);
        // The routers have neither VLANs nor a route to a network in L3 mode.
        let has_peer = network.driver != "ipvlan" && !network.options.contains_key("vlan");
        assert!(connection.1 || !has_peer, "{subject} was never connected: {}", connection.0);
        assert_eq!(network.connection(&runtimes), connection, "{subject}");
    }

    for network in networks.iter().filter(|network| network.runtime == Docker) {
        // Docker would otherwise wait ten seconds for `sleep` to exit.
        runtimes.docker(["kill", &format!("old{}", network.number)]).unwrap();
    }
    runtimes.dockerd.write().restart().unwrap();

    assert_containers_join(&runtimes, &networks, "new");
    assert_eq!(stored_options(&runtimes), before);
}

#[test]
fn containers_join_with_unchanged_definitions() {
    assert_definitions_survive(ON_ANY_KERNEL);
}

#[test]
fn vm_containers_join_ipvlan_and_vlan_networks_with_unchanged_definitions() {
    assert_definitions_survive(IN_VIRTUAL_MACHINE);
}

#[test]
fn every_option_of_the_older_version_is_covered() {
    let [older, _] = versions();
    let help = testkit::command(older).args(["network", "create", "--help-all"]).output().unwrap();
    let help = String::from_utf8(help.stdout).unwrap();
    let declaration = regex::Regex::new(r"(?m)^  ([a-z_]+)=").unwrap();
    let mut uncovered: BTreeSet<&str> =
        declaration.captures_iter(&help).map(|found| found.get(1).unwrap().as_str()).collect();
    assert!(uncovered.contains("parent"), "the options were not found in:\n{help}");

    for definition in ON_ANY_KERNEL.iter().chain(IN_VIRTUAL_MACHINE) {
        for key in parse(definition.options).keys() {
            uncovered.remove(key.as_str());
        }
    }
    assert!(uncovered.is_empty(), "no definition sets {uncovered:?}");
}
