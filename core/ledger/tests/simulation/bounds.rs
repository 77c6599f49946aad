//! Tests how many addresses a host keeps, and for whom.

use std::time::Duration;

use model::{MacAddr, Runtime, Timestamp};
use trunkline_ledger::{Effect, Input, Keep, Ledger, MARGIN, MAX_REMEMBERED, Place};

use crate::containers::{self, ENDPOINTS};
use crate::leases;
use crate::world::{self, PLACES};

/// Runs containers at the same time for `seconds`. Each has the address with its own number.
fn run(ledger: &mut Ledger, containers: std::ops::Range<usize>, keep: Keep, seconds: u64) {
    for n in containers.clone() {
        ledger.handle(Duration::ZERO, Input::Attach(PLACES[n].clone(), ENDPOINTS[n].clone()));
        let ticket = ledger.get(&PLACES[n].key).unwrap().ticket();
        ledger.handle(Duration::ZERO, Input::Granted(ticket, 1));
    }
    let now = Duration::from_secs(seconds);
    for n in containers {
        let stop =
            Some(containers::stop(containers::holder(0, &format!("c{n}"), Runtime::Podman), n, keep, Timestamp(0)));
        ledger.handle(now, Input::Stopping { key: PLACES[n].key.clone(), stop, is_online: true });
        ledger.handle(now, Input::Detached(PLACES[n].key.clone()));
    }
}

fn kept(ledger: &Ledger) -> Vec<usize> {
    (0..PLACES.len()).filter(|n| ledger.get(&PLACES[*n].key).is_some_and(|slot| slot.keep() != Keep::No)).collect()
}

#[test]
fn jobs_displace_only_each_other_and_expire() {
    let mut ledger = Ledger::default();
    run(&mut ledger, 0..1, Keep::UntilRemoved, 0);
    run(&mut ledger, 1..2, Keep::Bounded, 4000);
    run(&mut ledger, 2..3, Keep::Bounded, 0);
    run(&mut ledger, 2..3, Keep::Bounded, 0);
    run(&mut ledger, 3..4, Keep::Bounded, 5);
    for job in 4..64 {
        run(&mut ledger, job..job + 1, Keep::Bounded, 1);
    }
    assert_eq!(kept(&ledger), [0, 1, 2, 3, 60, 61, 62, 63]);

    ledger.handle(Duration::from_secs(9000), Input::Tick { retention: Duration::from_hours(1) });
    assert_eq!(kept(&ledger), [0, 1, 2]);
}

#[test]
fn builds_of_several_minutes_are_jobs() {
    let mut ledger = Ledger::default();
    run(&mut ledger, 0..1, Keep::Bounded, 4000);
    for job in 1..20 {
        run(&mut ledger, job..job + 1, Keep::Bounded, 600);
    }
    run(&mut ledger, 20..64, Keep::Bounded, 600);

    ledger.handle(Duration::from_secs(9000), Input::Tick { retention: Duration::from_hours(1) });
    assert_eq!(kept(&ledger), [0]);
}

#[test]
fn long_jobs_are_bounded_too() {
    let mut ledger = Ledger::default();
    for job in 0..64 {
        run(&mut ledger, job..job + 1, Keep::Bounded, 4000);
    }
    assert_eq!(kept(&ledger), Vec::from_iter(62 - MARGIN..64));
}

#[test]
fn all_containers_that_ran_together_keep_their_addresses() {
    let mut ledger = Ledger::default();
    run(&mut ledger, 0..40, Keep::Bounded, 0);
    run(&mut ledger, 40..41, Keep::Bounded, 0);
    assert_eq!(kept(&ledger).len(), 41);
}

#[test]
fn nightly_jobs_of_several_hours_do_not_displace_a_service() {
    let mut ledger = Ledger::default();
    run(&mut ledger, 0..1, Keep::Bounded, 100_000);
    run(&mut ledger, 1..2, Keep::Bounded, 0);
    run(&mut ledger, 1..2, Keep::Bounded, 0);
    for job in 2..64 {
        run(&mut ledger, job..job + 1, Keep::Bounded, 7200);
    }
    assert_eq!(kept(&ledger)[..3], [0, 1, 62 - MARGIN]);
}

#[test]
fn running_jobs_do_not_displace_stopped_services() {
    let mut ledger = Ledger::default();
    run(&mut ledger, 0..20, Keep::Bounded, 100_000);
    for job in 20..39 {
        ledger.handle(Duration::ZERO, Input::Attach(PLACES[job].clone(), ENDPOINTS[job].clone()));
    }
    run(&mut ledger, 0..1, Keep::Bounded, 1);
    assert_eq!(kept(&ledger), Vec::from_iter(0..20));
}

#[test]
fn memory_is_bounded_and_forgets_old_jobs_first() {
    let mut ledger = Ledger::default();
    for n in 0..MAX_REMEMBERED + 2 {
        let key = n.to_string();
        let mut stop =
            containers::stop(containers::holder(0, &format!("c{n}"), Runtime::Podman), 0, Keep::No, Timestamp(0));
        stop.assignment.is_service = n == 0;
        ledger.handle(
            Duration::ZERO,
            Input::Attach(Place { key: key.clone(), ..PLACES[0].clone() }, ENDPOINTS[0].clone()),
        );
        stop.assignment.holder.container.group = model::Container::field("replicas");
        ledger.handle(Duration::ZERO, Input::Stopping { key: key.clone(), stop: Some(stop), is_online: true });
        ledger.handle(Duration::ZERO, Input::Detached(key));
    }

    ledger.handle(Duration::ZERO, Input::Tick { retention: Duration::MAX });
    let due: Vec<String> = ledger.due().map(|slot| slot.place.key.clone()).collect();
    assert_eq!(due, ["1", "2"]);
    for key in due {
        ledger.handle(Duration::ZERO, Input::Flush(key));
    }
    assert_eq!(ledger.remembered().count(), MAX_REMEMBERED);
}

/// How a Docker container with a lease ends.
#[derive(Clone, Copy, PartialEq)]
enum End {
    Stopped,
    Removed,
    /// `docker run --rm`.
    AutoRemoved,
    /// `docker compose down`.
    Down,
}

/// Runs new containers with leases at the same time for `seconds`, and returns the addresses that were released.
fn run_leased(ledger: &mut Ledger, containers: std::ops::Range<usize>, end: End, seconds: u64) -> Vec<usize> {
    let mut effects = Vec::new();
    for n in containers.clone() {
        if let Some(surplus) = ledger.surplus_lease(|_| true, Timestamp(0)) {
            effects.extend(ledger.handle(Duration::ZERO, Input::ReleaseLeases(surplus.place.key.clone())));
        }
        ledger.handle(Duration::ZERO, Input::Attach(PLACES[n].clone(), ENDPOINTS[n].clone()));
        let ticket = ledger.get(&PLACES[n].key).unwrap().ticket();
        ledger.handle(Duration::ZERO, Input::Granted(ticket, 1));
    }

    let now = Duration::from_secs(seconds);
    for n in containers {
        let instance = format!("c{n}");
        let holder = containers::holder(0, &instance, Runtime::Docker);
        let mut stop = containers::stop(holder, n, Keep::UntilRemoved, Timestamp(0));
        stop.leases = Some(leases::leases(MacAddr::from_ip(PLACES[n].address), n));
        stop.assignment.is_service = end == End::Down;
        ledger.handle(now, Input::Stopping { key: PLACES[n].key.clone(), stop: Some(stop), is_online: true });
        effects.extend(ledger.handle(now, Input::Detached(PLACES[n].key.clone())));
        if end != End::Stopped {
            let is_automatic = end == End::AutoRemoved;
            effects.extend(ledger.handle(now, Input::Removed { instance, keep: Keep::No, is_automatic }));
        }
    }

    let mut released = Vec::new();
    for effect in effects {
        if let Effect::ReleaseLeases(place, _) = effect {
            released.push(world::number(place.address));
        }
    }
    released
}

#[test]
fn jobs_hold_few_leases_however_they_end_and_never_displace_a_service() {
    for (end, held) in [(End::AutoRemoved, 0), (End::Removed, MARGIN), (End::Stopped, MARGIN)] {
        let mut ledger = Ledger::default();
        let mut released = run_leased(&mut ledger, 0..20, End::Down, 1);
        for job in 20..64 {
            released.extend(run_leased(&mut ledger, job..job + 1, end, 1));
        }
        assert_eq!(released, Vec::from_iter(20..64 - held));
    }
}

#[test]
fn project_keeps_its_leases_while_another_one_starts() {
    let mut ledger = Ledger::default();
    run_leased(&mut ledger, 0..20, End::Down, 1);
    assert_eq!(run_leased(&mut ledger, 20..64, End::Down, 1), [0; 0]);
}

#[test]
fn throwaway_projects_displace_only_each_other() {
    let mut ledger = Ledger::default();
    run_leased(&mut ledger, 0..1, End::Down, 100_000);
    // This service fails right after an update.
    for _ in 0..2 {
        run_leased(&mut ledger, 1..2, End::Down, 1);
    }
    let mut released = Vec::new();
    for first in (2..64).step_by(2) {
        released.extend(run_leased(&mut ledger, first..first + 2, End::Down, 60));
    }
    assert!(released.iter().all(|address| *address >= 2), "{released:?}");
    assert!(ledger.leased().count() <= 2 * 2 + MARGIN);
}

#[test]
fn full_pool_takes_the_leases_of_jobs_and_of_projects_that_ran_once() {
    let mut ledger = Ledger::default();
    let candidates = |ledger: &Ledger| {
        let slots = [ledger.expendable_lease(|_| true, Timestamp(0)), ledger.abandoned_lease(|_| true, Timestamp(0))];
        slots.map(|slot| slot.map(|slot| world::number(slot.place.address)))
    };
    for _ in 0..2 {
        run_leased(&mut ledger, 0..1, End::Down, 1);
    }
    run_leased(&mut ledger, 1..2, End::Down, 100_000);
    assert_eq!(candidates(&ledger), [None, None]);

    run_leased(&mut ledger, 2..3, End::Down, 1);
    run_leased(&mut ledger, 3..4, End::Stopped, 1);
    assert_eq!(candidates(&ledger), [Some(3), Some(2)]);
}
