//! Verifies that hosts stay together while they adopt a new secret at different times.

#![allow(clippy::unwrap_used, clippy::panic, reason = "tests panic on unexpected results")]

mod simulator;

use serf::{Secret, Status};
use simulator::{LOSSY, RELIABLE, Simulation, name, s, seeds};

fn secret(byte: u8) -> Option<Secret> {
    Some(Secret::new([byte; 32]))
}

fn set_secret(simulation: &mut Simulation, host: usize, byte: u8) {
    simulation.with(host, |serf, now| serf.set_secret(now, secret(byte))).unwrap();
}

fn sees(simulation: &Simulation, observer: usize, host: usize) -> bool {
    let serf = simulation.serf(observer);
    serf.is_host(&name(host)) && serf.member(&name(host)).is_some_and(|member| member.status == Status::Alive)
}

/// Runs for `seconds` and asserts every second that the first `hosts` hosts all see each other.
fn run_together(simulation: &mut Simulation, hosts: usize, seconds: u64) {
    for _ in 0..seconds {
        simulation.run(s(1));
        for (observer, host) in (0..hosts).flat_map(|a| (0..hosts).map(move |b| (a, b))) {
            assert!(sees(simulation, observer, host), "host{observer} lost host{host}");
        }
    }
}

#[test]
fn slow_host_stays_through_two_rotations() {
    for seed in seeds(3) {
        let mut simulation = Simulation::cluster(seed, LOSSY, 6, |config| config.secret = secret(1));
        for byte in [2, 3] {
            for host in 0..5 {
                set_secret(&mut simulation, host, byte);
                run_together(&mut simulation, 6, 2);
            }
            run_together(&mut simulation, 6, 150);
        }
        assert_ne!(simulation.serf(0).secret(), secret(3).as_ref(), "the previous keys are still needed");
        set_secret(&mut simulation, 5, 3);
        run_together(&mut simulation, 6, 150);
        assert!((0..6).all(|host| simulation.serf(host).secret() == secret(3).as_ref()));
    }
}

#[test]
fn expelled_host_can_return_only_with_new_secret() {
    let mut simulation = Simulation::cluster(1, RELIABLE, 4, |config| config.secret = secret(1));
    for host in 0..3 {
        set_secret(&mut simulation, host, 2);
        simulation.with(host, |serf, now| serf.expel_outdated(now, |member| member != name(3)));
    }
    // The removed host also signs a new member with the old secret.
    let mut impostor = simulator::config(4);
    impostor.secret = secret(1);
    simulation.add(impostor, None);
    for _ in 0..15 {
        for (from, to) in [(3, 0), (4, 1), (4, 3)] {
            simulation.join(from, to);
        }
        run_together(&mut simulation, 3, 10);
        assert!((0..3).all(|host| simulation.serf(host).members().len() == 3));
    }
    set_secret(&mut simulation, 3, 2);
    simulation.join(3, 0);
    simulation.until("the host is back", s(60), |it| (0..3).all(|host| sees(it, host, 3) && sees(it, 3, host)));
}
