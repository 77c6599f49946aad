//! Verifies that simulated clusters of 3 to 1,000 members converge.

#![allow(clippy::unwrap_used, clippy::panic, reason = "tests panic on unexpected results")]

mod simulator;

use simulator::{LOSSY, RELIABLE, Simulation, ms, s, seeds};

#[test]
fn cluster_of_3_converges_on_lossy_network() {
    for seed in seeds(30) {
        Simulation::cluster(seed, LOSSY, 3, |_| ());
    }
}

#[test]
fn cluster_of_30_converges_on_lossy_network() {
    for seed in seeds(8) {
        Simulation::cluster(seed, LOSSY, 30, |_| ());
    }
}

#[test]
fn cluster_of_300_delivers_event_on_lossy_network() {
    let mut simulation = Simulation::cluster(1, LOSSY, 300, |_| ());
    // An event normally reaches every member within a second, mostly spent retransmitting lost datagrams.
    simulation.with(7, |serf, now| serf.user_event(now, "ping", b"x", true)).unwrap();
    let elapsed = simulation.until("all hosts receive the events", s(5), |it| it.delivered_once(&["ping".to_owned()]));
    assert!(elapsed <= s(2), "{elapsed:?}");
    assert_eq!(simulation.false_failures(), 0);
}

#[test]
fn cluster_of_1000_delivers_event_and_detects_crash() {
    // Reduce retransmissions by 25%, because message volume dominates the test's run time.
    let mut simulation = Simulation::cluster(1, RELIABLE, 1000, |config| config.timing.retransmit_factor = 3);
    simulation.with(7, |serf, now| serf.user_event(now, "ping", b"x", true)).unwrap();
    let elapsed = simulation.until("all hosts receive the events", s(5), |it| it.delivered_once(&["ping".to_owned()]));
    assert!(elapsed <= ms(500), "{elapsed:?}");
    simulation.crash(3);
    simulation.until("all hosts detect the crash", s(120), Simulation::converged);
    assert_eq!(simulation.false_failures(), 0);
}

#[test]
fn cluster_converges_with_encryption_label_and_compression() {
    Simulation::cluster(1, LOSSY, 12, |config| {
        config.keyring = Some(serf::Keyring::new(&[7; 32]).unwrap());
        config.label = "blue".into();
        config.compress = true;
    });
}

#[test]
fn idle_traffic_does_not_grow_with_past_events() {
    let mut simulation = Simulation::cluster(1, RELIABLE, 5, |_| ());
    let idle_bytes = |simulation: &mut Simulation| {
        let sent = |it: &Simulation| (0..5).map(|host| it.serf(host).stats().stream_bytes_out).sum::<u64>();
        simulation.run(s(180));
        let before = sent(simulation);
        simulation.run(s(300));
        sent(simulation) - before
    };
    let empty = idle_bytes(&mut simulation);
    let names: Vec<String> = (0..200).map(|n| format!("event {n}")).collect();
    for name in &names {
        simulation.with(0, |serf, now| serf.user_event(now, name, &[b'x'; 200], false)).unwrap();
    }
    let loaded = idle_bytes(&mut simulation);
    assert!(loaded < 2 * empty, "{empty} bytes before the events, {loaded} after");
    // A member that joins later still receives them.
    let late = simulation.add(simulator::config(5), None);
    simulation.join(late, 0);
    simulation.until("all hosts receive the events", s(5), |it| it.delivered_once(&names));
}
