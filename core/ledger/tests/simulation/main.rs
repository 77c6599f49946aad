//! Runs the ledgers of three hosts through generated histories of starts, stops, delays and failures.
//!
//! `PROPTEST_CASES` sets the number of histories. A failure is shrunk and printed with its seed, which proptest saves
//! in `regressions.txt` and replays first from then on.

#![allow(clippy::unwrap_used, reason = "a failed assumption fails the test")]

mod allocator;
mod bounds;
mod containers;
mod faults;
mod invariants;
mod leases;
mod loans;
mod promises;
mod rules;
mod world;

use proptest::prelude::*;
use proptest::test_runner::{FileFailurePersistence, RngAlgorithm};

use crate::containers::CONTAINERS;
use crate::world::{HOSTS, World};

const DEFAULT_HISTORIES: u32 = 5000;
const REGRESSIONS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/simulation/regressions.txt");

#[derive(Debug, Clone, Copy)]
enum Action {
    /// A container's runtime takes its next step.
    Advance,
    /// The same, and the disk and the store respond at once.
    AdvancePromptly,
    /// A container starts or stops completely.
    Toggle,
    WriteDisk,
    FailWrite,
    Commit,
    Reply,
    Watch,
    Flush,
    Read,
    RemoveContainer,
    RecreateNetwork,
    ExpireLeases,
    /// A phone gets a lease, or its lease ends.
    TogglePhone,
    TimeOut,
    Recall,
    KillDocker,
    KillDaemon,
    CutPower,
    TogglePartition,
    StepClocks,
    Backup,
    Restore,
    RemoveHost,
}

const WEIGHTS: [(Action, usize); 24] = [
    (Action::Advance, 13),
    (Action::AdvancePromptly, 12),
    (Action::Toggle, 17),
    (Action::WriteDisk, 8),
    (Action::FailWrite, 2),
    (Action::Commit, 7),
    (Action::Reply, 5),
    (Action::Watch, 7),
    (Action::Flush, 6),
    (Action::Read, 2),
    (Action::RemoveContainer, 3),
    (Action::RecreateNetwork, 1),
    (Action::ExpireLeases, 1),
    (Action::TogglePhone, 1),
    (Action::TimeOut, 2),
    (Action::Recall, 2),
    (Action::KillDocker, 2),
    (Action::KillDaemon, 2),
    (Action::CutPower, 1),
    (Action::TogglePartition, 2),
    (Action::StepClocks, 1),
    (Action::Backup, 1),
    (Action::Restore, 1),
    (Action::RemoveHost, 1),
];

/// An action, its host, and a number that selects its container, message or address.
type Step = (Action, usize, usize);

fn decode(number: usize) -> Step {
    let mut actions = WEIGHTS.iter().flat_map(|(action, weight)| std::iter::repeat_n(*action, *weight));
    // Most races need several steps of one host, so the first one is the busiest.
    let host = (number / 100 % (2 * HOSTS)).saturating_sub(HOSTS);
    (actions.nth(number % 100).unwrap(), host, number / (200 * HOSTS))
}

fn run(world: &mut World, (action, host, pick): Step) {
    match action {
        Action::Advance => world.advance(host, pick % CONTAINERS),
        Action::AdvancePromptly => world.advance_promptly(host, pick % CONTAINERS),
        Action::Toggle => world.toggle(host, pick % CONTAINERS),
        Action::FailWrite => world.fail_write(host),
        Action::WriteDisk => world.write_disk(host),
        Action::Commit => world.commit(pick),
        Action::Reply => world.reply(pick),
        Action::Watch => world.watch(host),
        Action::Flush => world.flush(host),
        Action::Read => world.read(host, pick % world.claims.len()),
        Action::RemoveContainer => world.remove_container(host, pick % CONTAINERS),
        Action::RecreateNetwork => world.recreate_network(host),
        Action::ExpireLeases => world.expire_leases(host),
        Action::TogglePhone => world.toggle_phone(),
        Action::TimeOut => world.time_out(host),
        Action::Recall => world.recall(pick % world.claims.len(), host == 0),
        Action::KillDocker => world.kill_docker(host),
        Action::KillDaemon => world.crash(host, false),
        Action::CutPower => world.crash(host, true),
        Action::TogglePartition => world.set_offline(host, !world.hosts[host].is_offline),
        Action::StepClocks => world.step_clocks(host, pick),
        Action::Backup => world.backup = (world.claims.clone(), world.revision),
        Action::Restore => world.restore(),
        Action::RemoveHost => world.remove_host(host),
    }
}

fn config() -> ProptestConfig {
    let mut config = ProptestConfig::default();
    if std::env::var_os("PROPTEST_CASES").is_none() {
        config.cases = DEFAULT_HISTORIES;
    }
    config.max_shrink_iters = 20_000;
    config.rng_algorithm = RngAlgorithm::XorShift;
    config.failure_persistence = Some(Box::new(FileFailurePersistence::Direct(REGRESSIONS)));
    config
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn addresses_are_unique_stable_and_never_leaked(
        pool in 1..8_usize,
        history in prop::collection::vec((0..33_600_usize).prop_map(decode), 0..200),
    ) {
        let mut world = World::new(pool);
        for step in history {
            run(&mut world, step);
            world.assert_unique();
            world.assert_leases();
            world.assert_allocator_agrees(step.1);
        }
        world.assert_no_leaks();
        world.assert_progress();
    }
}
