//! Runs random, concurrent requests of all runtimes on three hosts, with store outages, Docker crashes and power cuts.
//!
//! No address may be in use twice, a returning container must get its addresses at the first attempt, and every refusal
//! must have a true reason. Afterward, every host's peer tables must match the store, and nothing may have leaked.

mod history;
mod user;

use std::thread;
use std::time::Duration;

use fastrand::Rng;
use history::History;
use testkit::until;
use user::User;

use crate::containers::{self, Client, TestContainer, TestNetwork};
use crate::fixture::cluster::{Cluster, Condition, TestHost};

/// A network with more containers than addresses.
const SMALL: TestNetwork = TestNetwork { name: "n", driver: "overlay", subnets: &["10.9.0.0/28"], options: &[] };
const SMALL_POOL_SIZE: usize = 13;
/// A network that never runs out of addresses.
const LARGE: TestNetwork = TestNetwork { name: "m", subnets: &["10.10.0.0/24", "fd00:10::/64"], ..SMALL };

const USERS_PER_HOST: u8 = 2;
const ROUNDS: usize = 10;
const STEPS_PER_ROUND: usize = 4;

fn repair_connection(host: &TestHost) {
    host.connection.cancel_response_loss();
    host.connection.set(Condition::Healthy);
    // A host that has booted without the store has no event about that.
    until!(host.engine().store_state().name() == "reachable");
}

/// Lets all users work at once, while the store fails or has just returned.
fn run_round(host: &TestHost, users: &mut [User<'_>], random: &mut Rng) {
    let expects_outage = random.bool();
    if !expects_outage {
        repair_connection(host);
    }

    thread::scope(|scope| {
        for user in users {
            user.expects_outage = expects_outage;
            scope.spawn(move || {
                for _ in 0..STEPS_PER_ROUND {
                    user.step();
                }
            });
        }
        match (expects_outage, random.u8(..4)) {
            (true, 0) => host.connection.set(Condition::Disconnected),
            (true, 1) => {
                host.connection.set(Condition::Disconnected);
                host.end_lease();
            }
            (true, 2) => host.connection.lose_next_response(random.bool()),
            (_, 3) => host.connection.set(Condition::Slow(Duration::from_millis(3))),
            _ => {}
        }
    });
}

/// Kills Docker or cuts the power. The host then boots without the store.
fn crash(host: &TestHost, users: &mut [User<'_>], is_power_cut: bool) {
    let mut interrupted = Vec::new();
    for user in users {
        interrupted.extend(user.crash(is_power_cut));
    }
    if is_power_cut {
        host.power_off();
        host.connection.set(Condition::Disconnected);
        host.start();
    }

    containers::activate_docker(host);
    for (mut container, last) in interrupted {
        container.clean_up_after(host, last);
    }
}

fn run_host(host: &TestHost, number: u8, mut random: Rng) -> Vec<User<'_>> {
    let mut users = Vec::new();
    for index in 0..USERS_PER_HOST {
        users.push(User::new(host, number * USERS_PER_HOST + index, random.fork()));
    }

    for _ in 0..ROUNDS {
        run_round(host, &mut users, &mut random);
        match random.u8(..8) {
            0 => host.restart(),
            1 => crash(host, &mut users, false),
            2 => crash(host, &mut users, true),
            _ => {}
        }
    }
    repair_connection(host);
    users
}

/// Asserts that exactly the acknowledged containers are attached and in the store, regardless of the faults.
fn assert_converges(cluster: &Cluster, running: &[(&TestHost, TestContainer)]) {
    for host in &cluster.hosts {
        until!(host.intents() == 0);
        until!(host.engine().gc(false).is_ok());
    }
    for (host, container) in running {
        let is_listed = host.local_endpoints().iter().any(|endpoint| endpoint.addresses == container.addresses);
        assert!(is_listed, "{} has lost {}", host.name, container.name);
        if !container.is_docker() {
            assert!(!host.links_in(&container.name).is_empty(), "{} has no interface", container.name);
        }
    }

    until!(cluster.records().len() == running.len());
    for network in [SMALL, LARGE] {
        cluster.converge(network.name);
    }
    cluster.assert_claims();
    for host in &cluster.hosts {
        testkit::until_eq(&host.name, &[""; 0], || host.findings());
    }
}

/// Asserts that one host can get the whole small pool, and that removing the networks leaves nothing.
fn assert_nothing_leaked(cluster: &Cluster) {
    let first = &cluster.hosts[0];
    let mut fillers = Vec::new();
    for number in 0..SMALL_POOL_SIZE {
        let mut filler = TestContainer::new(&format!("filler{number}"), Client::Cni, SMALL);
        until(&format!("{} gets an address", filler.name), || filler.start(first).is_ok());
        fillers.push(filler);
    }
    for filler in &mut fillers {
        filler.stop(first);
    }

    for host in &cluster.hosts {
        until!(host.engine().endpoints().is_empty());
        for network in [SMALL, LARGE] {
            host.engine().runtimes().unbind_network(&network.docker_id()).unwrap();
        }
    }
    first.engine().prune_networks().unwrap();
    until!(cluster.hosts.iter().all(|host| host.engine().networks().is_empty()));
    cluster.assert_no_leaks();
}

fn run(seed: u64) {
    // The test harness shows this output on failure.
    println!("seed {seed}");
    let mut random = Rng::with_seed(seed);
    let cluster = Cluster::new(3);
    SMALL.create(&cluster.hosts);
    LARGE.create(&cluster.hosts);

    let mut history = History(Vec::new());
    let mut running = Vec::new();
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for (host, number) in cluster.hosts.iter().zip(0..) {
            let random = random.fork();
            threads.push(scope.spawn(move || run_host(host, number, random)));
        }
        for thread in threads {
            for user in thread.join().unwrap() {
                running.extend(user.running().into_iter().map(|run| (user.host, user.runs[run].container.clone())));
                history.0.extend(user.runs);
            }
        }
    });

    let violations = history.violations();
    assert!(violations.is_empty(), "seed {seed}:\n{}\n\n{}", violations.join("\n"), history.timeline());
    assert_converges(&cluster, &running);
    for (host, container) in &mut running {
        container.stop(host);
    }
    assert_nothing_leaked(&cluster);
}

#[test]
fn hosts_converge_after_random_operations_and_outages() {
    // Run more seeds after changing outage handling: set TRUNKLINE_SEEDS to a count (300) or a range (301-600).
    let seeds = std::env::var("TRUNKLINE_SEEDS").unwrap_or_else(|_| "8".into());
    let (first, last) = seeds.split_once('-').unwrap_or(("1", &seeds));
    for seed in first.parse().unwrap()..=last.parse().unwrap() {
        run(seed);
    }
}
