//! Puts the package through what happens to real machines in a year, and checks what a user sees after each step.
//!
//! The hosts run systemd, Docker and Podman, and really reboot (see [`testkit::Machine`]). [`plan`] lists the steps and
//! [`verify`] the checks. The scripted tests cover `docs/operations/outages.md`. [`home`] does the same for the
//! recipes of a home server.

mod containers;
mod home;
mod node;
mod plan;
mod site;
mod verify;

use std::panic::{RefUnwindSafe, catch_unwind};
use std::time::Instant;
use std::{env, thread};

use plan::{Fault, Plan, Power, Step};
use site::{Lans, Site};

/// Runs a plan. Panics with the steps so far and the state of each host if a check fails.
fn run(plan: &Plan) {
    let lans = Lans::new(plan.hosts);
    let started = Instant::now();
    let mut site = Site::new(&lans, plan);
    for done in 0..=plan.steps.len() {
        let steps = &plan.steps[..done];
        let outcome = match steps.last() {
            None => site.set_up(),
            Some(step) => site.apply(step),
        };
        if let Err(failure) = outcome.and_then(|()| site.converge()) {
            let steps: String = steps.iter().map(|step| format!("  {step:?}\n")).collect();
            panic!("{}\n{plan} failed after these steps:\n{steps}{failure}", site.diagnostics());
        }
        let step = steps.last().map_or_else(|| "setup".to_owned(), |step| format!("{step:?}"));
        println!("{plan}: {step} passed at {:.0?}", started.elapsed());
    }
}

#[test]
fn first_host_boots_alone_and_the_cluster_survives_a_power_cut() {
    let steps = vec![
        Step::Stop(vec![0, 1, 2], Power::Shutdown),
        Step::Break(Fault::Router),
        Step::Boot(vec![0]),
        Step::Repair(Fault::Router),
        Step::Boot(vec![1, 2]),
        Step::Reboot(vec![0, 1, 2], Power::Cut),
    ];
    run(&Plan { seed: 0, hosts: 3, is_cluster: true, is_encrypted: false, steps });
}

/// The README's setup, in which the first host runs the only voter.
#[test]
fn only_voter_keeps_its_identity_across_a_reboot() {
    let steps = vec![
        Step::Reboot(vec![0], Power::Shutdown),
        Step::Upgrade(0),
        Step::RecreateParent(1, "eth0"),
        Step::ReloadFirewall(1),
    ];
    run(&Plan { seed: 0, hosts: 2, is_cluster: true, is_encrypted: true, steps });
}

#[test]
fn random_events_leave_containers_reachable() {
    let steps = number("TRUNKLINE_LIFECYCLE_STEPS", 4);
    println!("TRUNKLINE_LIFECYCLE_STEPS={steps}");
    run_seeds("TRUNKLINE_LIFECYCLE_SEEDS", "3", |seed| run(&Plan::random(seed, steps)));
}

fn number(variable: &str, default: usize) -> usize {
    env::var(variable).map_or(default, |text| text.parse().unwrap())
}

/// Runs the seeds in the environment variable `variable`, such as `1-20` or `3,17`, several at a time.
fn run_seeds(variable: &str, default: &str, run: impl Fn(u64) + Sync + RefUnwindSafe) {
    // A seed mostly waits for timers.
    let jobs = number("TRUNKLINE_LIFECYCLE_JOBS", 4);
    let list = env::var(variable).unwrap_or_else(|_| default.to_owned());
    let ranges = list.split(',').map(|range| range.split_once('-').unwrap_or((range, range)));
    let seeds =
        parking_lot::Mutex::new(ranges.flat_map(|(first, last)| first.parse().unwrap()..=last.parse().unwrap()));
    let work = || {
        let fails = |seed: &u64| catch_unwind(|| run(*seed)).is_err();
        std::iter::from_fn(|| seeds.lock().next()).filter(fails).collect::<Vec<_>>()
    };
    let failed: Vec<u64> = thread::scope(|scope| {
        let workers: Vec<_> = (0..jobs).map(|_| scope.spawn(work)).collect();
        workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect()
    });
    assert!(failed.is_empty(), "failed: {variable} in {failed:?}");
}
