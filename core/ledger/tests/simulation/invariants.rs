//! What must hold in every history.

use std::time::Duration;

use trunkline_ledger::{Effect, Input, Ledger, State};

use crate::containers::{CONTAINERS, PODMAN, Phase};
use crate::world::{HOSTS, PLACES, World};

/// Passes `input` to `ledger`, and asserts that the address that it names makes a valid transition.
pub(crate) fn handle_checked(ledger: &mut Ledger, now: Duration, input: Input) -> Vec<Effect> {
    let key = match &input {
        Input::Offer(place, _) | Input::Attach(place, _) | Input::Observed { place, .. } | Input::Hint(place, _) => {
            &place.key
        }
        Input::Granted(ticket, _) | Input::Forgotten(ticket) => &ticket.key,
        Input::Withdraw(key) | Input::Stopping { key, .. } | Input::Detached(key) | Input::Flush(key) => key,
        _ => return ledger.handle(now, input),
    }
    .clone();
    let is_grant = matches!(input, Input::Granted(..));

    let before = state(ledger, &key);
    let effects = ledger.handle(now, input);
    let after = state(ledger, &key);
    let is_valid = match (before, after) {
        (State::Remembered, State::Offered | State::Attached | State::Kept) => false,
        (State::Offered | State::Attached | State::Kept, State::Remembered) => false,
        (State::Acquiring, State::Kept) | (State::Kept, State::Acquiring) => false,
        (State::Acquiring, State::Offered | State::Attached) => is_grant,
        _ => true,
    };
    assert!(is_valid, "address {key} went from {before:?} to {after:?}");
    effects
}

fn state(ledger: &Ledger, key: &str) -> State {
    ledger.history(key).map_or(State::Remembered, |slot| slot.state())
}

impl World {
    /// Asserts that no address is used twice, and that no host could start to use another's without the store.
    pub(crate) fn assert_unique(&self) {
        let mut is_used = vec![false; self.claims.len()];
        for (host, state) in self.hosts.iter().enumerate() {
            for container in state.containers.iter().filter(|container| container.phase == Phase::Running) {
                assert!(!is_used[container.address], "address {} is used twice", container.address);
                is_used[container.address] = true;
            }

            let held = state.ledger.slots().filter(|slot| slot.is_held).map(|slot| slot.place.key.parse().unwrap());
            let proofs = state.records.iter().filter(|(_, record)| record.is_held).map(|(address, _)| address);
            // The DHCP server, not the claim, makes a leased address unique.
            let all = proofs.chain(state.endpoints.iter().flatten()).copied().chain(held);
            for address in all.filter(|address| *address < self.pool) {
                let owner = self.claims[address].map(|(owner, _)| owner);
                assert_eq!(owner, Some(host), "a host can use address {address} without its claim");
            }
        }
    }

    /// Asserts that the allocator withholds exactly the addresses that have an endpoint or an offer.
    pub(crate) fn assert_allocator_agrees(&self, host: usize) {
        let state = &self.hosts[host];
        for (address, place) in PLACES[..self.claims.len()].iter().enumerate() {
            let is_busy = state.ledger.get(&place.key).is_some_and(|slot| !slot.is_idle());
            assert_eq!(state.allocator.is_claimed(address), is_busy, "the allocator is wrong about address {address}");
        }
    }

    /// Delivers all messages and lets the hosts do the work that is due.
    fn quiesce(&mut self) {
        for _ in 0..8 {
            while !self.requests.is_empty() || !self.replies.is_empty() {
                self.commit(0);
                self.reply(0);
            }
            for host in 0..HOSTS {
                while !self.hosts[host].events.is_empty() {
                    self.watch(host);
                }
                self.flush(host);
                self.flush_disk(host);
            }
            self.assert_unique();
            if self.requests.is_empty() {
                break;
            }
        }
        assert!(self.requests.is_empty(), "the hosts never come to rest");
    }

    /// Removes all containers, and asserts that only their memory remains.
    pub(crate) fn assert_no_leaks(&mut self) {
        for host in 0..HOSTS {
            if self.hosts[host].is_offline {
                self.set_offline(host, false);
            }
        }
        self.quiesce();

        for host in 0..HOSTS {
            for container in 0..CONTAINERS {
                while self.hosts[host].containers[container].phase != Phase::Stopped {
                    self.advance_promptly(host, container);
                }
            }
            for container in 0..CONTAINERS {
                self.remove_container(host, container);
            }
        }
        self.quiesce();

        assert_eq!(self.claims.iter().flatten().next(), None, "a claim has leaked");
        for host in &self.hosts {
            assert!(host.records.values().all(|record| !record.is_held), "a proof has leaked");
            assert_eq!(host.ledger.due().count(), 0, "a write is still due");
            assert_eq!(host.ledger.slots().count(), 0, "a slot has leaked");
        }
    }

    /// Asserts that each host in turn can start a container at the first attempt, after recalling all addresses.
    pub(crate) fn assert_progress(&mut self) {
        for host in 0..HOSTS {
            for address in 0..self.pool {
                self.recall(address, false);
            }
            self.quiesce();
            self.list(host);

            self.toggle(host, PODMAN);
            assert_eq!(self.hosts[host].containers[PODMAN].phase, Phase::Running);
            self.toggle(host, PODMAN);
        }
    }
}
