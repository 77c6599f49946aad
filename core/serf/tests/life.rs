//! Member lifecycle tests: packet loss, partitions, crashes, restarts, leaves and name conflicts.

#![allow(clippy::unwrap_used, clippy::panic, reason = "tests panic on unexpected results")]

mod simulator;

use serf::{Event, Keyring, Status};
use simulator::{LOSSY, LinkFaults, RELIABLE, Simulation, address, config, ms, name, s, seeds};

/// No member is declared failed at 5% packet loss with delays, duplication and reordering.
#[test]
fn packet_loss_causes_no_false_failures() {
    for (seed, members, minutes) in [(1, 3, 10), (2, 30, 10), (3, 100, 5)] {
        let mut simulation = Simulation::cluster(seed, LOSSY, members, |_| ());
        simulation.run(s(60 * minutes));
        assert_eq!(simulation.false_failures(), 0, "{members} members");
        assert!(simulation.converged());
    }
}

/// Indirect pings keep two members alive when they cannot reach each other directly.
#[test]
fn blocked_path_causes_no_false_failures() {
    for seed in seeds(4) {
        let mut simulation = Simulation::cluster(seed, RELIABLE, 8, |_| ());
        simulation.blocked_pairs.insert((2, 5));
        simulation.run(s(300));
        assert_eq!(simulation.false_failures(), 0);
        assert!(simulation.converged());
    }
}

#[test]
fn crashed_member_is_detected_and_can_rejoin() {
    for seed in seeds(6) {
        let mut simulation = Simulation::cluster(seed, LOSSY, 20, |_| ());
        simulation.crash(7);
        // Detection requires a failed probe plus the suspicion timeout, which is at least 5 s for 20 members.
        let elapsed = simulation.until("all hosts detect the crash", s(60), Simulation::converged);
        assert!(elapsed > s(3), "{elapsed:?}");
        simulation.start(7, None);
        simulation.join(7, 3);
        simulation.until("the host rejoins", s(30), Simulation::converged);
        assert_eq!(simulation.false_failures(), 0);
    }
}

/// A member restarts with new tags before its failure is detected.
#[test]
fn quick_restart_propagates_new_tags() {
    for seed in seeds(6) {
        let mut simulation = Simulation::cluster(seed, RELIABLE, 6, |_| ());
        simulation.run(s(40));
        let snapshot = simulation.serf(2).snapshot();
        simulation.crash(2);
        simulation.run(ms(300));
        simulation.hosts[2].config.tags.insert("life".into(), "second".into());
        simulation.start(2, Some(&snapshot));
        simulation.until("the new tags propagate", s(10), Simulation::converged);
        assert_eq!(simulation.false_failures(), 0);
    }
}

/// Events, tag changes and a crash during a partition all propagate after it heals.
#[test]
fn cluster_converges_after_partition() {
    for (seed, seconds, faults) in
        [(1, 10, RELIABLE), (2, 10, LOSSY), (3, 75, RELIABLE), (4, 75, LOSSY), (5, 300, LOSSY), (6, 3, RELIABLE)]
    {
        let mut simulation = Simulation::cluster(seed, faults, 12, |_| ());
        simulation.partition(5);
        simulation.run(s(seconds / 3));
        let mut names = Vec::new();
        for n in 0..10 {
            for host in [1, 9] {
                let name = format!("jl {host} {n}");
                simulation.with(host, |serf, now| serf.user_event(now, &name, b"join", true)).unwrap();
                names.push(name);
            }
            simulation.run(ms(50));
        }
        for host in [3, 8] {
            let mut tags = serf::Tags::new();
            tags.insert("side".into(), host.to_string());
            simulation.hosts[host].config.tags.clone_from(&tags);
            simulation.with(host, |serf, now| serf.set_tags(now, tags)).unwrap();
        }
        simulation.crash(10);
        simulation.run(s(seconds - seconds / 3));
        simulation.heal();
        let elapsed = simulation.until("membership converges after healing", s(240), Simulation::converged);
        let delivered = simulation.until("all events are delivered", s(240), |it| it.delivered_once(&names));
        eprintln!("seed {seed}: {seconds} s partition, converged in {elapsed:?}, events arrived {delivered:?} later");
    }
}

#[test]
fn graceful_leave_is_not_reported_as_failure() {
    for seed in seeds(6) {
        let mut simulation = Simulation::cluster(seed, LOSSY, 10, |_| ());
        simulation.leave(4);
        simulation.until("the leave propagates", s(30), Simulation::converged);
        assert!(simulation.hosts.iter().all(|host| host.false_failures.is_empty()));
        simulation.run(s(60));
        simulation.start(4, None);
        simulation.join(4, 0);
        simulation.until("the host rejoins", s(30), Simulation::converged);
    }
}

/// All members crash together and rejoin using only their snapshots. Old events are not redelivered.
#[test]
fn cluster_rejoins_from_snapshots_after_power_loss() {
    for seed in seeds(4) {
        let mut simulation = Simulation::cluster(seed, RELIABLE, 7, |_| ());
        let old: Vec<String> = (0..5).map(|n| format!("old{n}")).collect();
        for name in &old {
            simulation.with(1, |serf, now| serf.user_event(now, name, b"", false)).unwrap();
        }
        simulation.until("all hosts receive the events", s(20), |it| it.delivered_once(&old));
        let snapshots: Vec<_> = (0..7).map(|host| simulation.serf(host).snapshot()).collect();
        for host in 0..7 {
            simulation.crash(host);
        }
        simulation.run(s(30));
        for (host, snapshot) in snapshots.iter().enumerate() {
            let bytes = snapshot.encode();
            simulation.start(host, Some(&serf::Snapshot::decode(&bytes).unwrap()));
            simulation.run(ms(700));
        }
        simulation.until("all hosts rejoin", s(120), Simulation::converged);
        simulation.with(6, |serf, now| serf.user_event(now, "new", b"", false)).unwrap();
        simulation.until("the new event is delivered", s(20), |it| it.delivered_once(&["new".to_owned()]));
        assert!(simulation.delivered_once(&old));
    }
}

#[test]
fn force_leave_removes_only_failed_members() {
    let mut simulation = Simulation::cluster(1, RELIABLE, 5, |_| ());
    simulation.crash(4);
    simulation.until("all hosts detect the crash", s(60), Simulation::converged);
    simulation.with(0, |serf, now| serf.force_leave(now, &name(4), false)).unwrap();
    simulation.hosts[4].expected = simulator::ExpectedState::Left;
    simulation.until("the force-leave propagates", s(10), Simulation::converged);
    assert!(simulation.with(0, |serf, now| serf.force_leave(now, "nobody", false)).is_err());
    simulation.with(0, |serf, now| serf.force_leave(now, &name(4), true)).unwrap();
    simulation.until("the member is pruned", s(10), |it| (0..4).all(|host| it.serf(host).member(&name(4)).is_none()));
    // A live member refutes the force-leave.
    simulation.with(0, |serf, now| serf.force_leave(now, &name(2), false)).unwrap();
    simulation.run(s(5));
    assert!((0..4).all(|host| sees_alive(&simulation, host, 2)));
}

fn sees_alive(simulation: &Simulation, at: usize, host: usize) -> bool {
    simulation.serf(at).member(&name(host)).is_some_and(|member| member.status == Status::Alive)
}

#[test]
fn failed_and_left_members_are_reaped() {
    let mut simulation = Simulation::cluster(1, RELIABLE, 5, |config| {
        config.timing.reconnect_timeout = s(120);
        config.timing.tombstone_timeout = s(60);
    });
    simulation.crash(3);
    simulation.leave(4);
    simulation.until("membership converges", s(60), Simulation::converged);
    simulation.run(s(200));
    assert!((0..3).all(|host| simulation.serf(host).members().len() == 3));
}

/// A member that joins with a duplicate name gets a conflict event. It keeps running, and the owner keeps the name.
#[test]
fn duplicate_name_does_not_displace_owner() {
    let mut simulation = Simulation::cluster(1, RELIABLE, 6, |_| ());
    let mut impostor = config(6);
    impostor.name = name(2);
    let impostor = simulation.add(impostor, None);
    simulation.join(impostor, 4);
    let conflicts = |it: &Simulation, host: usize| {
        it.hosts[host].other_events.iter().filter(|event| matches!(event, Event::NameTaken { .. })).count()
    };
    simulation.until("the impostor detects the conflict", s(60), |it| conflicts(it, impostor) > 0);
    simulation.run(s(30));
    assert!(conflicts(&simulation, impostor) <= 2);
    let owner = |host: usize| simulation.serf(host).member(&name(2)).unwrap().address;
    assert!((0..6).all(|host| owner(host) == address(2) && sees_alive(&simulation, host, 2)));
}

#[test]
fn join_fails_with_wrong_label_or_key() {
    let faults = LinkFaults { loss: 0, ..RELIABLE };
    for (label, key) in [("red", None), ("", Some([5; 16])), ("", None)] {
        let mut simulation = Simulation::cluster(1, faults.clone(), 3, |config| {
            config.label = "blue".into();
            config.keyring = Some(Keyring::new(&[4; 16]).unwrap());
        });
        let mut joiner = config(3);
        joiner.label = label.into();
        joiner.keyring = key.map(|key| Keyring::new(&key).unwrap());
        let joiner = simulation.add(joiner, None);
        simulation.join(joiner, 0);
        simulation.run(s(20));
        assert!((0..3).all(|host| simulation.serf(host).members().len() == 3));
        assert!(matches!(simulation.hosts[joiner].other_events[..], [Event::Joined { result: Err(_), .. }]));
    }
}
