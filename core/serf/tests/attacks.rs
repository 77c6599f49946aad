//! Verifies that hosts with a shared secret withstand forged messages and recover once an attack stops.

#![allow(clippy::unwrap_used, clippy::panic, reason = "tests panic on unexpected results")]

mod simulator;

use std::net::SocketAddr;

use serf::{Config, Event, Secret, Serf, Status};
use simulator::{RELIABLE, Simulation, address, config, forge, ms, name, s};

const ATTACKER: &str = "10.9.9.9:4444";

fn with_secret(config: &mut Config) {
    config.secret = Some(Secret::new([7; 32]));
}

fn attacker() -> SocketAddr {
    ATTACKER.parse().unwrap()
}

fn send(simulation: &mut Simulation, host: usize, datagram: &[u8]) {
    simulation.with(host, |serf, now| serf.handle_datagram(now, attacker(), datagram));
}

/// Sends `bytes` to a host over a new stream from the attacker's address.
fn send_stream(simulation: &mut Simulation, host: usize, bytes: &[u8]) {
    simulation.with(host, |serf, now| {
        if let Some(id) = serf.handle_stream_accepted(now, attacker()) {
            serf.handle_stream_data(now, id, bytes);
        }
    });
}

fn sees_live_host(serf: &Serf, other: usize) -> bool {
    let status = serf.member(&name(other)).map(|member| member.status);
    serf.is_host(&name(other)) && matches!(status, Some(Status::Alive | Status::Leaving))
}

/// Advances time, rejoining missing hosts every second as the daemon does for hosts listed in the store.
fn run(simulation: &mut Simulation, seconds: u64, hosts: usize) {
    for _ in 0..seconds {
        for host in 0..hosts {
            for other in 0..hosts {
                if !sees_live_host(simulation.serf(host), other) {
                    simulation.join(host, other);
                }
            }
        }
        simulation.run(s(1));
    }
}

/// Asserts that an event from each host reaches every host.
fn assert_broadcasts_delivered(simulation: &mut Simulation, hosts: usize, round: &str) {
    let names: Vec<String> = (0..hosts).map(|host| format!("{round} {host}")).collect();
    for (host, name) in names.iter().enumerate() {
        simulation.with(host, |serf, now| serf.user_event(now, name, b"", false)).unwrap();
        simulation.run(s(2));
        for (other, it) in simulation.hosts.iter().enumerate().take(hosts) {
            let got_event = it.user_events.iter().any(|event| event.name == *name);
            assert!(got_event, "{round}: host {other} did not receive the event of host {host}");
        }
    }
}

#[test]
fn broadcasts_recover_after_forged_lamport_times() {
    const HOSTS: usize = 3;
    let mut simulation = Simulation::cluster(1, RELIABLE, HOSTS, with_secret);
    assert_broadcasts_delivered(&mut simulation, HOSTS, "before");
    // Three attacks: timestamps near overflow, repeated maximum jumps against a single host, and stale timestamps.
    for (round, times) in [
        ("overflow", [u64::MAX, u64::MAX - 1, i64::MAX as u64 - 1, i64::MAX as u64 - 2].to_vec()),
        ("steps", (1..200).map(|n| n << 32).collect()),
        ("stale", vec![0, 1, 2]),
    ] {
        for time in times {
            for hosts in [0..1, 0..HOSTS] {
                if round == "steps" && hosts.len() > 1 {
                    continue;
                }
                for host in hosts {
                    for message in [
                        forge::user_event("forged", time),
                        forge::intent(1, &name(1), time),
                        forge::intent(0, &name(1), time),
                    ] {
                        send(&mut simulation, host, &message);
                    }
                    send_stream(&mut simulation, host, &forge::push_pull(time));
                }
            }
        }
        run(&mut simulation, 90, HOSTS);
        assert_broadcasts_delivered(&mut simulation, HOSTS, round);
        assert_eq!(simulation.false_failures(), 0, "{round}");
    }
}

#[test]
fn broadcasts_recover_after_event_flood() {
    let mut simulation = Simulation::cluster(1, RELIABLE, 2, with_secret);
    for n in 0..30_000_u64 {
        let long = format!("{n:0900}");
        send(&mut simulation, 0, &forge::user_event(&long, 1 + n / 40));
        if n % 1000 == 0 {
            simulation.run(ms(100));
        }
    }
    run(&mut simulation, 60, 2);
    assert_broadcasts_delivered(&mut simulation, 2, "after the flood");
}

#[test]
fn hosts_stay_alive_despite_forged_dead_messages() {
    const HOSTS: usize = 4;
    let incarnations = [0, 1, 2, 3, 1 << 20, (1 << 31) - 1, 1 << 31, (1 << 31) + 5, u32::MAX - 1, u32::MAX];
    let mut simulation = Simulation::cluster(1, RELIABLE, HOSTS, with_secret);
    for kind in [forge::SUSPECT, forge::DEAD] {
        for incarnation in incarnations {
            for victim in 0..HOSTS {
                // A dead message whose sender is the victim itself is a forged leave.
                for from in [name(victim), name((victim + 1) % HOSTS), "nobody".to_owned()] {
                    for host in 0..HOSTS {
                        let message = forge::suspect_or_dead(kind, &name(victim), &from, incarnation);
                        send(&mut simulation, host, &message);
                        assert!(
                            sees_live_host(simulation.serf(host), victim),
                            "immediately after the message: {kind} {incarnation} {from}"
                        );
                    }
                }
            }
            run(&mut simulation, 60, HOSTS);
            let all = (0..HOSTS).all(|host| (0..HOSTS).all(|other| sees_live_host(simulation.serf(host), other)));
            assert!(all, "a minute later: {kind} {incarnation}");
        }
    }
    // A real crash is still detected after the forged messages.
    simulation.crash(2);
    simulation
        .until("the crash is detected", s(60), |it| !sees_live_host(it.serf(0), 2) && !sees_live_host(it.serf(3), 2));
    simulation.start(2, None);
    run(&mut simulation, 10, HOSTS);
    assert!((0..HOSTS).all(|host| sees_live_host(simulation.serf(host), 2)));
}

/// Forged alive messages cannot change a host's tags or address, or trigger a name conflict.
#[test]
fn host_identity_cannot_be_forged() {
    const HOSTS: usize = 3;
    let mut simulation = Simulation::cluster(1, RELIABLE, HOSTS, with_secret);
    let copied = serf::encode_tags(&simulation.serf(0).member(&name(1)).unwrap().tags).unwrap();
    let before = simulation.serf(0).members();
    for incarnation in [5, 1 << 30, u32::MAX] {
        for meta in [&b""[..], b"role", &copied] {
            for at in [[10, 9, 9, 9], [10, 0, 0, 2]] {
                for host in 0..HOSTS {
                    send(&mut simulation, host, &forge::alive(&name(1), at, meta, incarnation));
                    assert_eq!(simulation.serf(host).members(), before, "{incarnation} {meta:?} {at:?}");
                }
            }
        }
    }
    run(&mut simulation, 60, HOSTS);
    assert!(simulation.converged());
    assert!(simulation.false_failures() == 0);
    let is_name_conflict = |event: &Event| matches!(event, Event::NameTaken { .. });
    assert!(simulation.hosts.iter().all(|host| !host.other_events.iter().any(is_name_conflict)));
    // A listener can take a dead host's name, but the host reclaims it after restarting.
    simulation.crash(1);
    simulation.run(s(60));
    let mut impostor = config(HOSTS);
    impostor.name = name(1);
    let impostor = simulation.add(impostor, None);
    simulation.join(impostor, 0);
    simulation.run(s(5));
    assert!(!simulation.serf(0).is_host(&name(1)));
    simulation.start(1, None);
    run(&mut simulation, 5, HOSTS);
    assert!([0, 2].iter().all(|host| simulation.serf(*host).member(&name(1)).unwrap().address == address(1)));
}

#[test]
fn fake_members_do_not_displace_hosts() {
    const HOSTS: usize = 4;
    let mut simulation = Simulation::cluster(1, RELIABLE, HOSTS, with_secret);
    for n in 0..20_000_u32 {
        let [_, a, b, c] = n.to_be_bytes();
        send(&mut simulation, 0, &forge::alive(&format!("invented {n}"), [11, a, b, c], &[b'x'; 400], 1));
        // Make half of the fake members leave immediately.
        if n % 2 == 0 {
            let name = format!("invented {n}");
            send(&mut simulation, 0, &forge::suspect_or_dead(forge::DEAD, &name, &name, 1));
        }
        if n % 2000 == 0 {
            simulation.run(ms(100));
        }
    }
    assert!(simulation.serf(0).members().len() <= 64 + 256 + HOSTS);
    let snapshot = simulation.serf(0).snapshot();
    let first: Vec<String> = snapshot.members().take(HOSTS - 1).map(|(name, _)| name.to_owned()).collect();
    assert_eq!(first, [name(1), name(2), name(3)]);
    assert_broadcasts_delivered(&mut simulation, HOSTS, "with fake members");
    // A real listener can join after the fake members have been declared dead.
    let listener = simulation.add(config(HOSTS), None);
    run(&mut simulation, 180, HOSTS);
    simulation.join(listener, 2);
    simulation.run(s(5));
    for host in 0..HOSTS {
        let member = simulation.serf(host).member(&name(listener)).unwrap();
        assert!(member.status == Status::Alive);
        assert!(!simulation.serf(host).is_host(&member.name));
    }
    assert_eq!(simulation.false_failures(), 0);
}

/// Moves a host between two clusters that each have a `host0`, then adds a listener that joins both.
#[test]
fn clusters_with_different_secrets_do_not_merge() {
    let other = Some(Secret::new([8; 32]));
    let mut simulation = Simulation::cluster(1, RELIABLE, 3, with_secret);
    simulation.run(s(5));
    let mut twin = config(3);
    (twin.name, twin.secret) = (name(0), other.clone());
    let twin = simulation.add(twin, None);
    let snapshot = simulation.serf(1).snapshot();
    simulation.crash(1);
    simulation.run(ms(500));
    simulation.hosts[1].config.secret = other;
    simulation.start(1, Some(&snapshot));
    simulation.join(1, twin);
    simulation.run(s(30));
    let members = |it: &Simulation, host: usize| {
        let alive = it.serf(host).members().into_iter().filter(|member| member.status == Status::Alive);
        alive.map(|member| member.address).collect::<Vec<_>>()
    };
    assert_eq!(members(&simulation, twin), [address(3), address(1)]);
    assert_eq!(members(&simulation, 1), [address(3), address(1)]);
    assert_eq!(members(&simulation, 0), [address(0), address(2)]);
    // A join across clusters is rejected.
    simulation.join(2, 1);
    simulation.run(s(5));
    assert!(matches!(simulation.hosts[2].other_events.last(), Some(Event::Joined { result: Err(_), .. })));
    let listener = simulation.add(config(4), None);
    simulation.join(listener, 0);
    simulation.join(listener, twin);
    simulation.run(s(60));
    assert_eq!(members(&simulation, 0), [address(0), address(2), address(4)]);
    assert_eq!(members(&simulation, twin), [address(3), address(1), address(4)]);
    // Rotate the secret of the first cluster, one host at a time.
    for host in [0, 2] {
        simulation.with(host, |serf, now| serf.set_secret(now, Some(Secret::new([9; 32])))).unwrap();
        simulation.run(s(1));
    }
    simulation.join(0, 2);
    simulation.run(s(5));
    assert!(simulation.serf(0).is_host(&name(2)));
    assert!(simulation.serf(2).is_host(&name(0)));
}
