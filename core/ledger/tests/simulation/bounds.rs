//! Tests how many addresses a host keeps, and for whom.

use std::time::Duration;

use model::{Runtime, Timestamp};
use trunkline_ledger::{Input, Keep, Ledger, MARGIN, MAX_REMEMBERED, Place};

use crate::containers::{self, ENDPOINTS};
use crate::world::PLACES;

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

    ledger.handle(Duration::from_secs(9000), Input::Tick { retention: Duration::from_secs(3600) });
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

    ledger.handle(Duration::from_secs(9000), Input::Tick { retention: Duration::from_secs(3600) });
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
