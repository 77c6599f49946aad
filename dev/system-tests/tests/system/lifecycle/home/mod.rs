//! Runs the recipes for a home server together under Compose, on a dual-stack LAN, and does to them what a user does.
//!
//! [`plan`] lists the steps, [`server`] performs them, and [`verify`] checks what the user sees after each one.

mod exposed;
mod namesakes;
mod plan;
mod server;
mod verify;

use std::time::Instant;

use server::Server;
use testkit::Machine;

use crate::fixtures::dual_stack::DualStackLan;

/// Runs a seed. Panics with the steps so far and the state of the server if a check fails.
fn run(seed: u64) {
    let started = Instant::now();
    let lan = DualStackLan::new();
    let laptop = Machine::boot(&lan.laptop).unwrap();
    laptop.start_resolved().unwrap();
    let plan = plan::Plan::random(seed);
    let mut server = Server::new(&lan, &plan);

    let mut done = String::new();
    for step in &plan.steps {
        done += &format!("  {step:?}\n");
        if let Err(failure) = server.apply(step).and_then(|()| verify::wait(&mut server)) {
            panic!("{}\nseed {seed} failed after these steps:\n{done}{failure}", server.diagnostics());
        }
        println!("seed {seed}: {step:?} passed at {:.0?}", started.elapsed());
    }
}

#[test]
fn random_events_leave_the_recipes_working() {
    super::run_seeds("TRUNKLINE_HOME_SEEDS", "1-2", run);
}
