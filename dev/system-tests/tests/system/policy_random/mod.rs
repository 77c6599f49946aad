//! Compares the reference evaluator with real packets, for random policies and containers.
//!
//! Two hosts share an overlay and a macvlan network, both dual-stack. `pc` is a machine on the same LAN, which overlay
//! containers reach through their egress. `TRUNKLINE_POLICY_SEED` and `TRUNKLINE_POLICY_ROUNDS` select the run.

mod probe;

use std::collections::BTreeMap;
use std::net::IpAddr;

use fastrand::Rng;
use policy::random::{Generator, LABEL_KEYS, LABEL_VALUES};
use policy::{Direction, Identity, Packet, Policy, Subnets, Workload, evaluate};
use probe::{Client, Probe, Server, Service};
use testkit::{EtcdCluster, EtcdOptions, Host, ServerLocation, Switch, TestDaemon, until};

use crate::fixtures::testbed::{self, Container, ContainerRuntime, Runtime};

/// The name, subnets and other flags of each network.
const NETWORKS: [(&str, [&str; 2], &str); 2] = [
    ("ov", ["10.9.0.0/24", "fd00:9::/64"], "-d overlay"),
    ("lan", ["192.168.1.0/24", "fd00:1::/64"], "-o parent=eth0 --ip-range 192.168.1.128/25 --ip-range fd00:1::100/120"),
];
const CONTAINERS_PER_NETWORK: usize = 3;
const POLICIES: usize = 3;

/// A container, or the machine on the LAN.
struct Member {
    name: String,
    /// `None` for the machine.
    identity: Option<Identity>,
    /// The IPv4 address and the IPv6 address.
    addresses: Vec<IpAddr>,
    container: Option<Container>,
    server: Server,
}

struct Site<'h> {
    pc: &'h Host,
    runtimes: [Box<dyn ContainerRuntime + 'h>; 2],
    rng: Rng,
    /// The machine, followed by the containers.
    members: Vec<Member>,
    started: usize,
}

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().unwrap())
}

fn machine(name: &str, last: u8, switch: &Switch) -> Host {
    let host = Host::joined(name, switch, &format!("192.168.1.{last}/24")).unwrap();
    host.add_address("eth0", &format!("fd00:1::{last}/64")).unwrap();
    host
}

#[test]
fn real_packets_agree_with_the_reference_evaluator() {
    let switch = Switch::plain().unwrap();
    let [h1, h2, pc] = &[("h1", 11), ("h2", 12), ("pc", 20)].map(|(name, last)| machine(name, last, &switch));
    let location = ServerLocation::on(pc, [192, 168, 1, 20].into());
    let etcd = EtcdCluster::start_with(&[location], &EtcdOptions::default()).unwrap();
    let daemons = &[(h1, "h1"), (h2, "h2")].map(|(host, name)| {
        TestDaemon::start_with(host, &["--store", &etcd.url(), "--advertise", "eth0", "--host-name", name]).unwrap()
    });
    for (name, [ipv4, ipv6], flags) in NETWORKS {
        daemons[0].ok(format!("network create --subnet {ipv4} --subnet {ipv6} {flags} {name}").split(' ')).unwrap();
        until!(daemons[1].ok(["network", "inspect", name]).is_ok());
    }
    let runtimes = daemons.each_ref().map(|daemon| testbed::start_runtime(Runtime::Run, daemon));
    let addresses = ["192.168.1.20", "fd00:1::20"].map(|address| address.parse().unwrap()).into();
    let server = pc.enter(Server::start).unwrap();
    let members = vec![Member { name: "pc".into(), identity: None, addresses, container: None, server }];
    let seed = setting("TRUNKLINE_POLICY_SEED", 1);
    let mut site = Site { pc, runtimes, rng: Rng::with_seed(seed), members, started: 0 };
    for index in 0..2 * CONTAINERS_PER_NETWORK {
        site.start(NETWORKS[index % 2].0);
    }
    site.await_members(daemons);
    // Without policies, every probe must pass.
    let mut counts = site.compare(&[], "no policies");
    let file = tempfile::NamedTempFile::new().unwrap();
    for round in 0..setting("TRUNKLINE_POLICY_ROUNDS", 8) as usize {
        let text = site.random_file();
        let policies = policy::parse(&text).unwrap();
        let context = format!("seed {seed}, round {round}:\n{text}");
        std::fs::write(&file, &text).unwrap();
        // A busy host can miss the deadline for its confirmation.
        until!(daemons[round % 2].ok(["policy", "apply", "-f", file.path().to_str().unwrap()]).is_ok());
        // Every second round also checks the incremental updates, with a container that starts under the new rules.
        if round % 2 == 1 {
            site.replace_container();
            site.await_members(daemons);
        }
        let [allowed, dropped] = site.compare(&policies, &context);
        counts = [counts[0] + allowed, counts[1] + dropped];
    }
    println!("{} probes passed and {} were dropped", counts[0], counts[1]);
    assert!(counts[1] > 0, "the policies dropped nothing");
    for runtime in &site.runtimes {
        runtime.clear();
    }
}

impl Site<'_> {
    fn below(&mut self, limit: usize) -> usize {
        self.rng.usize(..limit)
    }

    /// Starts a container with random labels. The containers of a network alternate between the hosts.
    fn start(&mut self, network: &str) {
        let name = format!("c{}", self.started);
        let host = self.started / 2 % 2;
        self.started += 1;
        let label = |key: &&str| Some(((*key).to_owned(), (*LABEL_VALUES.get(self.below(3))?).to_owned()));
        let labels: BTreeMap<String, String> = LABEL_KEYS.iter().filter_map(label).collect();
        let flags: Vec<String> = labels.iter().map(|(key, value)| format!("--label={key}={value}")).collect();
        self.runtimes[host].start(&name, network, &flags).unwrap();
        let container = self.runtimes[host].container(&name);
        let addresses = container.interface().addresses.iter().map(|prefix| prefix.addr()).collect();
        let server = container.netns.enter(Server::start).unwrap();
        let workload = Workload { name: name.clone(), namespace: Workload::DEFAULT_NAMESPACE.into(), labels };
        let identity = Some(Identity { network: network.into(), container: Some(workload) });
        self.members.push(Member { name, identity, addresses, container: Some(container), server });
    }

    fn replace_container(&mut self) {
        let index = 1 + self.below(self.members.len() - 1);
        let Member { name, identity, .. } = self.members.remove(index);
        let number: usize = name[1..].parse().unwrap();
        self.runtimes[number / 2 % 2].remove(&name).unwrap();
        self.start(&identity.unwrap().network);
    }

    /// Waits until both hosts know all containers. A TCP probe is not repeated if its neighbor stays unresolved.
    fn await_members(&self, daemons: &[TestDaemon<'_>]) {
        for daemon in daemons {
            testkit::until("the host knows all containers", || {
                let listed = daemon.ok(["endpoint", "ls", "--format", "json"]).unwrap();
                self.members[1..].iter().all(|member| listed.contains(&format!("\"{}/", member.addresses[0])))
            });
        }
    }

    fn random_file(&mut self) -> String {
        let next = format!("c{}", self.started);
        let names: Vec<&str> = self.members[1..].iter().map(|member| &member.name[..]).chain([&next[..]]).collect();
        let addresses: Vec<IpAddr> = self.members.iter().flat_map(|member| member.addresses.clone()).collect();
        let below = &mut |limit: usize| self.rng.usize(..limit);
        Generator { below, networks: &NETWORKS.map(|it| it.0), names: &names, addresses: &addresses }.file(POLICIES)
    }

    /// Sends a probe for every pair, family and service. Returns how many passed, and how many were dropped.
    fn compare(&self, policies: &[Policy], context: &str) -> [usize; 2] {
        let subnets = NETWORKS.map(|(name, all, _)| (name.to_owned(), all.map(|it| it.parse().unwrap()).into()));
        let subnets = Subnets::from(subnets);
        let mut probes = Vec::new();
        for from in &self.members {
            let mut planned = Vec::new();
            for to in self.members.iter().filter(|to| from.has_path_to(to)) {
                for (family, service) in (0..2).flat_map(|family| Service::ALL.map(|service| (family, service))) {
                    let is_allowed = from.may_connect(to, family, service, policies, &subnets);
                    planned.push((format!("{} -> {}", from.name, to.name), to.addresses[family], service, is_allowed));
                }
            }
            let open = |(path, address, service, is_allowed)| Probe {
                name: format!("{path} ({address}, {service:?})"),
                client: Client::open(address, service),
                is_allowed,
            };
            let open_all = || planned.into_iter().map(open).collect::<Vec<_>>();
            probes.extend(match &from.container {
                Some(container) => container.netns.enter(open_all).unwrap(),
                None => self.pc.enter(open_all).unwrap(),
            });
        }
        let servers: Vec<&Server> = self.members.iter().map(|member| &member.server).collect();
        let wrong = probe::run(&probes, &servers);
        let members: Vec<_> = self.members.iter().map(|it| format!("{:?} {:?}", it.addresses, it.identity)).collect();
        assert!(wrong.is_empty(), "{}\n\n{}\n\n{context}", wrong.join("\n"), members.join("\n"));
        [true, false].map(|verdict| probes.iter().filter(|probe| probe.is_allowed == verdict).count())
    }
}

impl Member {
    fn has_path_to(&self, to: &Self) -> bool {
        let network = |member: &Self| member.identity.as_ref().map_or("lan".to_owned(), |it| it.network.clone());
        self.name != to.name && (network(self) == network(to) || to.identity.is_none())
    }

    fn may_connect(&self, to: &Self, family: usize, service: Service, policies: &[Policy], subnets: &Subnets) -> bool {
        [(self, Direction::Egress, to), (to, Direction::Ingress, self)].into_iter().all(|(own, direction, other)| {
            let address = other.addresses[family];
            let peer = other.identity.as_ref();
            let (protocol, port) = service.numbers(address);
            own.identity.as_ref().is_none_or(|subject| {
                evaluate(policies, subnets, &Packet { subject, direction, address, peer, protocol, port }).is_allowed()
            })
        })
    }
}
