//! Tests single rules whose violation breaks none of the simulation's invariants, but costs a container its address.

use std::time::Duration;

use model::{Container, ExposedTarget, MacAddr, Runtime, Timestamp};
use trunkline_ledger::{Effect, Holder, Input, Keep, Ledger, Offer, Place, Rank, Reach, Slot, State, Stop};

use crate::containers::{self, ENDPOINTS, holder};
use crate::leases::leases;
use crate::world::PLACES;

const CLIENT: MacAddr = MacAddr([2, 0, 0, 0, 0, 1]);

fn key(address: usize) -> String {
    PLACES[address].key.clone()
}

fn podman(name: &str) -> Holder {
    holder(0, name, Runtime::Podman)
}

/// Describes the end of a short run of the container `name`.
fn stop(name: &str, address: usize, keep: Keep) -> Stop {
    *containers::stop(podman(name), address, keep, Timestamp(0))
}

/// A ledger on which no time passes.
#[derive(Default)]
struct Host(Ledger);

impl Host {
    fn handle(&mut self, input: Input) -> Vec<Effect> {
        self.0.handle(Duration::ZERO, input)
    }

    fn slot(&self, address: usize) -> &Slot {
        self.0.history(&key(address)).unwrap()
    }

    fn start(&mut self, place: &Place) {
        self.handle(Input::Attach(place.clone(), ENDPOINTS[0].clone()));
        self.handle(Input::Granted(self.0.get(&place.key).unwrap().ticket(), 1));
    }

    fn end(&mut self, address: usize, stop: Stop, is_online: bool) -> Vec<Effect> {
        let mut effects = self.handle(Input::Stopping { key: key(address), stop: Some(stop.into()), is_online });
        effects.extend(self.handle(Input::Detached(key(address))));
        effects
    }

    fn run(&mut self, address: usize, stop: Stop) -> Vec<Effect> {
        self.start(&PLACES[address]);
        self.end(address, stop, true)
    }

    /// Reports that `holder` has used the first address for `seconds`.
    fn hint(&mut self, holder: Holder, seconds: u64) -> Vec<Effect> {
        let mut assignment = containers::stop(holder, 0, Keep::No, Timestamp(0)).assignment;
        assignment.released = Timestamp(seconds * 1000);
        self.handle(Input::Hint(PLACES[0].clone(), assignment.into()))
    }
}

#[test]
fn namesake_on_another_host_is_the_same_container_only_if_it_can_move() {
    let moved = holder(1, "web", Runtime::Podman);
    let target = ExposedTarget { service: "web".into(), runtime: Some(Runtime::Podman), forwards: Vec::new() };
    let exposed = Holder { runtime: None, ..podman("web") }.exposing(Some(&target));
    assert!(podman("web").is_same_container(&moved) && podman("web").is_same_container(&exposed));
    assert!(!exposed.is_same_container(&moved) && !moved.is_same_container(&exposed));
    assert!(!holder(0, "web", Runtime::Docker).is_same_container(&holder(1, "web", Runtime::Docker)));

    assert_eq!(podman("web").identity(), moved.identity());
    assert_ne!(podman("web").identity(), podman("db").identity());
    assert_ne!(podman("web").identity(), holder(0, "web", Runtime::Docker).identity());
    assert_eq!(podman("").identity(), None);
}

#[test]
fn renamed_container_is_known_by_its_id() {
    let with_id = |mut holder: Holder, id| {
        holder.container.id = Container::field(id);
        holder
    };
    let old = with_id(podman("old"), "1");
    assert!(old.is_same_container(&with_id(podman("new"), "1")));
    assert!(!old.is_same_container(&with_id(podman("new"), "2")));
    assert!(!old.is_same_container(&with_id(holder(0, "new", Runtime::Docker), "1")));
}

#[test]
fn address_passes_through_its_states() {
    let mut host = Host::default();
    host.handle(Input::Offer(PLACES[0].clone(), Offer::Dynamic));
    assert_eq!(host.slot(0).state(), State::Acquiring);
    assert_eq!(host.0.due().count(), 0);
    host.handle(Input::Granted(host.slot(0).ticket(), 1));
    assert_eq!(host.slot(0).state(), State::Offered);
    host.start(&PLACES[0]);
    assert_eq!(host.slot(0).state(), State::Attached);
    host.end(0, stop("web", 0, Keep::UntilRemoved), true);
    assert_eq!(host.slot(0).state(), State::Kept);

    host.handle(Input::EndReservations(PLACES[0].network.clone()));
    assert_eq!((host.slot(0).state(), host.slot(0).rank()), (State::Releasing, Rank::Removed));
}

#[test]
fn kept_address_survives_a_restart_without_the_store() {
    let effects = Host::default().run(0, stop("web", 0, Keep::UntilRemoved));
    let Effect::Save(record) = effects[0].clone() else { panic!("{effects:?}") };
    let mut host = Host::default();
    host.handle(Input::LoadRecord(record));
    assert_eq!(host.slot(0).state(), State::Kept);
    assert!(host.0.may_return(&key(0), &podman("web"), Reach { is_offline: true, ..Reach::default() }));
}

#[test]
fn removed_job_may_return_unless_it_removed_itself() {
    for (is_automatic, expected) in [(false, Rank::Removed), (true, Rank::Finished)] {
        let mut host = Host::default();
        host.run(0, stop("job", 0, Keep::Bounded));
        host.handle(Input::Removed { instance: "job".into(), keep: Keep::Bounded, is_automatic });
        assert_eq!(host.slot(0).rank(), expected);
    }
}

#[test]
fn job_loses_its_address_to_a_full_pool_but_only_lends_it_during_an_outage() {
    for (starts_online, stops_online, is_lent) in [(true, true, false), (false, true, true), (true, false, true)] {
        let mut host = Host::default();
        host.run(0, stop("first", 0, Keep::Bounded));
        host.start(&PLACES[0]);
        if !starts_online {
            host.handle(Input::Lend(key(0)));
        }
        host.end(0, stop("second", 0, Keep::Bounded), stops_online);
        assert_eq!(host.slot(0).is_owned_by(&podman("first")), is_lent, "{starts_online} {stops_online}");
    }
}

#[test]
fn allocator_spares_the_address_of_another_hosts_service() {
    for (runtime, seconds, is_expected) in
        [(Runtime::Podman, 3599, false), (Runtime::Podman, 3600, true), (Runtime::Docker, 0, true)]
    {
        let mut host = Host::default();
        let effects = host.hint(holder(1, "web", runtime), seconds);
        assert_eq!(effects, [Effect::Requeue { place: PLACES[0].clone(), is_expected }]);
        assert_eq!(host.0.is_free(&key(0)), !is_expected);

        // A hint has no local record that would need an update.
        host.handle(Input::EraseHint(key(0), holder(1, "web", runtime).into()));
        assert!(host.0.history(&key(0)).is_none());
    }
}

#[test]
fn hint_replaces_only_what_the_host_does_not_know_better() {
    for (keep, from_host, is_replaced) in [(Keep::UntilRemoved, 1, false), (Keep::No, 0, false), (Keep::No, 1, true)] {
        let mut host = Host::default();
        host.run(0, stop("web", 0, keep));
        host.hint(holder(from_host, "web", Runtime::Podman), 5);
        assert_eq!(host.slot(0).owner().unwrap().is_hint(), is_replaced, "{keep:?} {from_host}");
    }
}

#[test]
fn client_has_only_its_latest_lease() {
    let mut host = Host::default();
    for (address, name) in ["old", "new"].into_iter().enumerate() {
        host.run(address, Stop { leases: Some(leases(CLIENT, address)), ..stop(name, address, Keep::UntilRemoved) });
    }
    assert_eq!(Vec::from_iter(host.0.leased_to(CLIENT).map(|slot| &slot.place)), [&PLACES[1]]);
    assert_eq!(host.0.leased_to(MacAddr([2, 0, 0, 0, 0, 0])).count(), 0);
}

#[test]
fn only_an_idle_lease_that_has_not_expired_can_make_room() {
    let mut leases = leases(CLIENT, 0);
    leases.v4.seconds = 60;
    let mut host = Host::default();
    host.run(0, Stop { leases: Some(leases), ..stop("job", 0, Keep::Bounded) });

    assert!(host.0.expendable_lease(|_| true, Timestamp(59_999)).is_some());
    assert!(host.0.expendable_lease(|_| true, Timestamp(60_000)).is_none());
    assert!(host.0.expendable_lease(|_| false, Timestamp(0)).is_none());
    host.start(&PLACES[0]);
    assert!(host.0.expendable_lease(|_| true, Timestamp(0)).is_none());
}

#[test]
fn rootless_container_keeps_no_lease() {
    let mut stop = Stop { leases: Some(leases(CLIENT, 0)), ..stop("web", 0, Keep::UntilRemoved) };
    stop.assignment.holder.container.rootless = true;
    assert!(Host::default().run(0, stop).iter().any(|effect| matches!(effect, Effect::ReleaseLeases(..))));
}

#[test]
fn record_with_the_lease_of_another_address_is_inconsistent() {
    for leased in [0, 1] {
        let stop = Stop { leases: Some(leases(CLIENT, leased)), ..stop("web", 0, Keep::UntilRemoved) };
        let effects = Host::default().run(0, stop);
        assert!(matches!(&effects[0], Effect::Save(record) if record.is_consistent() == (leased == 0)));
    }
}

#[test]
fn ipv6_jobs_do_not_displace_an_ipv4_address() {
    let mut host = Host::default();
    host.run(0, stop("first", 0, Keep::Bounded));
    for number in 1..20 {
        host.start(&Place { address: [0xfd00, 0, 0, 0, 0, 0, 0, number as u16].into(), ..PLACES[number].clone() });
        host.end(number, stop(&format!("job{number}"), number, Keep::Bounded), true);
    }
    assert_eq!((host.slot(0).keep(), host.slot(1).keep()), (Keep::Bounded, Keep::No));
}

#[test]
fn static_address_belongs_to_the_container_that_asked_for_it() {
    let mut fixed = stop("dns", 0, Keep::No);
    fixed.assignment.fixed = true;
    let mut host = Host::default();
    host.run(0, fixed);
    host.hint(holder(1, "web", Runtime::Docker), 0);
    assert!(host.slot(0).is_static() && !host.slot(0).is_owned_by(&holder(1, "web", Runtime::Docker)));
}
