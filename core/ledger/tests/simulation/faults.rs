//! Failures, and the interventions of operators and other hosts.

use std::time::Duration;

use trunkline_ledger::{Input, Ledger, Recall};

use crate::containers::{self, CONTAINERS, ENDPOINTS, PODMAN, Phase};
use crate::world::{HOSTS, PLACES, World};

const RETENTION: Duration = Duration::from_hours(1);

impl World {
    /// Loses the replies to all of a host's requests, which may still be committed.
    pub(crate) fn time_out(&mut self, host: usize) {
        self.replies.retain(|reply| reply.host != host);
        for request in self.requests.iter_mut().filter(|request| request.host == host) {
            request.waiter = None;
        }
        for container in 0..CONTAINERS {
            self.resume(host, container, false);
        }
    }

    pub(crate) fn set_offline(&mut self, host: usize, is_offline: bool) {
        self.hosts[host].is_offline = is_offline;
        self.hosts[host].events.clear();
        if !is_offline {
            self.list(host);
        }
    }

    pub(crate) fn recall(&mut self, address: usize, is_polite: bool) {
        let Some((host, _)) = self.claims[address] else { return };
        self.write_claim(address, Some(host), Some(if is_polite { Recall::IfExpendable } else { Recall::IfUnused }));

        let state = &mut self.hosts[host];
        state.was_recalled[address] = true;
        if !is_polite {
            self.break_promises(host, address);
        }
    }

    /// Fails the oldest write to a host's disk.
    pub(crate) fn fail_write(&mut self, host: usize) {
        match self.hosts[host].disk.pop_front().and_then(|write| write.endpoint) {
            Some((container, Some(_))) => self.tear_down(host, container, false),
            Some((container, None)) => self.enter(host, container, Phase::Stuck),
            None => {}
        }
    }

    /// Restarts Docker, which forgets the calls that it was going to make. Running containers are restored.
    pub(crate) fn kill_docker(&mut self, host: usize) {
        for place in &PLACES[..self.claims.len()] {
            self.handle(host, Input::Withdraw(place.key.clone()));
        }
        for container in 0..PODMAN {
            match self.hosts[host].containers[container].phase {
                Phase::Offered | Phase::Deleted => self.enter(host, container, Phase::Stopped),
                Phase::Saved => self.tear_down(host, container, true),
                _ => {}
            }
        }
    }

    pub(crate) fn crash(&mut self, host: usize, is_power_cut: bool) {
        self.time_out(host);
        let state = &mut self.hosts[host];
        state.disk.clear();
        state.ledger = Ledger::default();
        state.allocator.restart();
        state.uptime = Duration::ZERO;

        for record in state.records.clone().into_values() {
            self.handle(host, Input::LoadRecord(record));
        }
        // The daemon finds out which containers were removed.
        self.remove_jobs(host);
        for container in 0..CONTAINERS {
            let phase = self.hosts[host].containers[container].phase;
            if let Some(address) = self.hosts[host].endpoints[container] {
                let place = self.hosts[host].allocator.place(containers::network_of(container), address);
                self.hosts[host].allocator.claim(&place);
                self.handle(host, Input::LoadEndpoint(place, ENDPOINTS[container].clone()));
                if is_power_cut || phase != Phase::Running {
                    self.tear_down(host, container, true);
                }
            } else if is_power_cut || phase != Phase::Offered {
                self.enter(host, container, Phase::Stopped);
            }
        }
        self.set_offline(host, self.hosts[host].is_offline);
    }

    /// Lets time pass, and sets the wall clock to an unrelated value.
    pub(crate) fn step_clocks(&mut self, host: usize, pick: usize) {
        let state = &mut self.hosts[host];
        state.wall_clock = 1 << pick;
        state.uptime += Duration::from_secs(100 * pick as u64);
        self.handle(host, Input::Tick { retention: RETENTION });
    }

    /// Restores the backup. The new epoch rejects earlier requests, and opens when all claims are rewritten.
    pub(crate) fn restore(&mut self) {
        for host in 0..HOSTS {
            // A host confirms the epoch only when its disk works.
            self.time_out(host);
            for container in 0..CONTAINERS {
                if self.hosts[host].containers[container].phase == Phase::Stuck {
                    self.advance(host, container);
                }
            }
            self.flush_disk(host);
        }
        self.requests.clear();
        (self.claims, self.revision) = self.backup.clone();

        for host in 0..HOSTS {
            self.handle(host, Input::StoreReplaced);
            for address in 0..self.claims.len() {
                self.rewrite_claim(host, address);
            }
        }
        for host in 0..HOSTS {
            self.rejoin(host);
        }
    }

    fn rewrite_claim(&mut self, host: usize, address: usize) {
        let Some(slot) = self.hosts[host].ledger.get(&PLACES[address].key) else { return };
        let ticket = slot.ticket();
        if slot.is_held && (slot.user.is_some() || self.claims[address].is_none()) {
            self.write_claim(address, Some(host), None);
            self.handle(host, Input::Granted(ticket, self.revision));
        } else if self.claims[address].is_none_or(|(owner, claim)| owner != host || claim.recall.is_some()) {
            self.break_promises(host, address);
        }
    }

    /// Removes a host that is switched off. It reaches the store before it starts containers again.
    pub(crate) fn remove_host(&mut self, host: usize) {
        self.crash(host, true);
        for address in 0..self.claims.len() {
            self.break_promises(host, address);
            if self.claims[address].is_some_and(|(owner, _)| owner == host) {
                self.write_claim(address, None, None);
            }
        }
        for container in 0..CONTAINERS {
            if self.hosts[host].containers[container].phase == Phase::Erasing {
                self.flush_disk(host);
            }
            if self.hosts[host].containers[container].phase == Phase::Erased {
                self.advance(host, container);
            }
        }
        self.rejoin(host);
    }

    fn rejoin(&mut self, host: usize) {
        self.set_offline(host, false);
        self.flush(host);
        self.flush_disk(host);
    }
}
