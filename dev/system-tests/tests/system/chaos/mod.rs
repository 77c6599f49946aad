//! Attaches and detaches containers at random on a managed cluster and on Consul, under overlapping faults.
//!
//! `TRUNKLINE_CHAOS_SEED` selects the faults and operations, and `TRUNKLINE_CHAOS_SECONDS` sets how long they last.

mod container;
mod faults;
mod observer;

use std::thread::{scope, sleep};
use std::time::{Duration, Instant};
use std::{env, iter};

use api::ClientError;
use container::Container;
use fastrand::Rng;
use faults::Fault;
use model::request::EndpointSpec;
use observer::Observer;
use testkit::{ConsulServer, StoreServer, TestDaemon, until};

use crate::fixtures::cluster::{Cluster, Underlay};
use crate::fixtures::managed;

const HOSTS: usize = 5;

/// The name, the first three octets of the /28 subnet, and the `network create` flags of each network.
const NETWORKS: [(&str, &str, &str); 2] =
    [("net", "10.9.0", "-d overlay --internal"), ("lan", "10.8.0", "-d macvlan -o parent=eth0 --gateway 10.8.0.1")];

/// The addresses of a /28, without its network, gateway and broadcast addresses.
const POOL_SIZE: usize = 13;

/// Containers per host and network. Together, they outnumber the addresses.
const CONTAINERS: usize = 3;

/// Fault durations in milliseconds. The longest ones outlast a host's 15-second lease and its eviction after 30.
const FAULT_MILLIS: [u64; 8] = [500, 1_000, 2_000, 3_000, 6_000, 8_000, 18_000, 40_000];

const LIFETIME_MILLIS: [u64; 10] = [0, 0, 0, 100, 100, 300, 500, 1_000, 2_000, 20_000];

/// One thread's random numbers, and the time at which it stops.
struct Schedule {
    rng: Rng,
    end: Instant,
}

impl Schedule {
    fn is_running(&self) -> bool {
        Instant::now() < self.end
    }

    fn index(&mut self, length: usize) -> usize {
        self.rng.usize(..length)
    }

    /// Picks one of the durations, and shortens it if it would outlast the run.
    fn duration(&mut self, millis: &[u64]) -> Duration {
        Duration::from_millis(millis[self.index(millis.len())]).min(self.end.saturating_duration_since(Instant::now()))
    }
}

fn setting(name: &str, default: u64) -> u64 {
    env::var(name).map_or(default, |value| value.parse().unwrap_or_else(|_| panic!("{name} must be a number")))
}

/// Attaches and detaches a container until the run ends. Returns the number of acknowledged attaches.
fn churn(container: &mut Container, mut schedule: Schedule) -> usize {
    let prefix = NETWORKS.iter().find(|network| network.0 == container.network).unwrap().1;
    let mut attaches = 0;
    while schedule.is_running() {
        sleep(schedule.duration(&[100, 500, 1_000, 2_000]));
        let mut endpoint = EndpointSpec::default();
        match schedule.index(4) {
            0 => endpoint.ip = Some(format!("{prefix}.{}", 2 + schedule.index(POOL_SIZE))),
            1 => endpoint.name = format!("name{}", schedule.index(POOL_SIZE)),
            _ => {}
        }
        match container.attach(endpoint) {
            Ok(()) => {
                attaches += 1;
                sleep(schedule.duration(&LIFETIME_MILLIS));
                container.assert_intact();
                if !schedule.is_running() {
                    break;
                }
            }
            Err(error @ ClientError::Rejected { .. }) => {
                assert_eq!(container.links(), [""; 0], "a rejected attach left an interface: {error}");
                continue;
            }
            // The outcome is unknown, so the container must be detached.
            Err(_) => {}
        }
        container.detach();
    }
    attaches
}

/// Injects one fault at a time into `daemons` until the run ends.
fn disturb(daemons: &mut [TestDaemon<'_>], mut schedule: Schedule) {
    loop {
        sleep(schedule.duration(&[1_000, 2_000, 4_000]));
        if !schedule.is_running() {
            return;
        }
        let fault = Fault::ALL[schedule.index(Fault::ALL.len())];
        let duration = schedule.duration(&FAULT_MILLIS);
        let daemon = &mut daemons[schedule.index(daemons.len())];
        println!("{}: {fault:?} for {duration:.1?}", daemon.host().name());
        fault.inject(daemon, duration);
    }
}

/// Kills or freezes one of Consul's `servers` at a time until the run ends. The pauses leave time for an election.
fn disturb_servers(servers: &mut [ConsulServer<'_>], mut schedule: Schedule) {
    loop {
        sleep(schedule.duration(&[5_000, 10_000, 25_000]));
        if !schedule.is_running() {
            return;
        }
        let duration = schedule.duration(&FAULT_MILLIS);
        let server = &mut servers[schedule.index(servers.len())];
        if schedule.rng.bool() {
            println!("{}: killed for {duration:.1?}", server.address());
            server.kill9().unwrap();
            sleep(duration);
            server.launch().unwrap();
        } else {
            println!("{}: frozen for {duration:.1?}", server.address());
            server.pause().unwrap();
            sleep(duration);
            server.resume().unwrap();
        }
    }
}

/// Runs the containers and the faults concurrently. Returns the number of acknowledged attaches.
fn run(cluster: &mut Cluster<'_>, servers: &mut [ConsulServer<'_>], containers: &mut [Container]) -> usize {
    let seed = setting("TRUNKLINE_CHAOS_SEED", 1);
    let end = Instant::now() + Duration::from_secs(setting("TRUNKLINE_CHAOS_SECONDS", 30));
    println!("seed {seed}");
    let schedule = |thread: u64| Schedule { rng: Rng::with_seed(seed << 8 | thread), end };
    scope(|scope| {
        if !servers.is_empty() {
            scope.spawn(|| disturb_servers(servers, schedule(0)));
        }
        // In a managed cluster, both groups contain voters, so overlapping faults can cost the store its quorum.
        let (first, second) = cluster.daemons.split_at_mut(2);
        scope.spawn(|| disturb(first, schedule(1)));
        scope.spawn(|| disturb(second, schedule(2)));
        let workers: Vec<_> = iter::zip(containers, (3..).map(schedule))
            .map(|(container, schedule)| scope.spawn(|| churn(container, schedule)))
            .collect();
        workers.into_iter().map(|worker| worker.join().unwrap()).sum()
    })
}

/// Waits until a host has no findings other than a full pool, which the containers that are still attached can cause.
fn await_healthy(cluster: &Cluster<'_>, host: usize) {
    let mut last = None;
    testkit::until(&format!("h{host} has no findings"), || {
        let findings = cluster.json(host, "status")["degraded"].clone();
        if last.replace(findings.clone()).as_ref() != Some(&findings) {
            println!("h{host}: {findings}");
        }
        findings.as_array().unwrap().iter().all(|finding| finding["code"] == "pool_exhausted")
    });
}

fn assert_connected(containers: &[Container]) {
    let attached: Vec<_> = containers.iter().filter(|container| container.address.is_some()).collect();
    for (index, sender) in attached.iter().enumerate() {
        sender.assert_intact();
        for receiver in attached[..index].iter().filter(|other| other.network == sender.network) {
            let pair = format!("{:?} and {:?} reach each other", sender.address, receiver.address);
            testkit::until(&pair, || sender.reaches(receiver) && receiver.reaches(sender));
        }
    }
}

/// Asserts that every host can allocate every address, so that no claim has leaked in the store or in a cache.
fn assert_pools_are_free(cluster: &Cluster<'_>) {
    for daemon in &cluster.daemons {
        for (network, _, _) in NETWORKS {
            let mut containers: Vec<_> = (0..POOL_SIZE).map(|_| Container::new(daemon.socket(), network)).collect();
            for container in &mut containers {
                until!(container.attach(EndpointSpec::default()).is_ok());
            }
            containers.iter_mut().for_each(Container::detach);
        }
    }
}

#[test]
fn cluster_never_duplicates_loses_or_leaks_an_address() {
    let underlay = Underlay::new(HOSTS);
    let mut cluster = managed::form(&underlay);
    assert_eq!(cluster.daemons.iter().filter_map(managed::etcd_pid).count(), 3);
    assert_survives_faults(&mut cluster, &mut []);
}

#[test]
fn consul_cluster_never_duplicates_loses_or_leaks_an_address() {
    let underlay = Underlay::new(HOSTS);
    let mut consul = underlay.consul(3);
    let mut cluster = Cluster::start_on(&underlay, &consul.url(), &testkit::program().unwrap());
    assert_survives_faults(&mut cluster, &mut consul.members);
}

fn assert_survives_faults(cluster: &mut Cluster<'_>, servers: &mut [ConsulServer<'_>]) {
    let mut containers = Vec::new();
    for (network, prefix, flags) in NETWORKS {
        cluster.ok(0, &format!("network create {flags} --subnet {prefix}.0/28 {network}"));
        for (host, daemon) in cluster.daemons.iter().enumerate() {
            cluster.wait_for_network(host, network);
            containers.extend((0..CONTAINERS).map(|_| Container::new(daemon.socket(), network)));
        }
    }
    let observer = Observer::start(&containers);

    let attaches = run(cluster, servers, &mut containers);
    println!("{attaches} acknowledged attaches");
    assert!(attaches > 0, "the faults prevented every attach, so the run proved nothing");

    for host in 0..HOSTS {
        await_healthy(cluster, host);
    }
    for container in containers.iter_mut().filter(|container| container.address.is_none()) {
        // Some attaches must fail, because the pools are too small.
        let _ = container.attach(EndpointSpec::default());
    }
    assert_connected(&containers);
    until!(observer.added_addresses() > attaches);
    assert_eq!(observer.duplicates(), [""; 0]);

    containers.iter_mut().for_each(Container::detach);
    until!(containers.iter().all(|container| container.links().is_empty()));
    assert_pools_are_free(cluster);
}
