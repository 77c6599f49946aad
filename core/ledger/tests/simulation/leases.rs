//! A DHCP server that assigns its lowest free address, its clients, and a phone that competes with them.

use model::{Lease, LeaseClient, MacAddr, Timestamp};
use trunkline_ledger::{Input, Leases, Rank};

use crate::containers::{CONTAINERS, Container, LEASED_JOB, LEASED_SERVICE, Phase};
use crate::world::{self, PLACES, World};

const PHONE: MacAddr = MacAddr([2, 0, 0, 0, 0, 0xff]);

pub(crate) fn is_leased(container: usize) -> bool {
    container == LEASED_SERVICE || container == LEASED_JOB
}

/// Returns an infinite lease of `client` on the address with this number.
pub(crate) fn leases(client: MacAddr, address: usize) -> Leases {
    let v4 = Lease {
        client: LeaseClient::new(client, client),
        address: format!("{}/24", PLACES[address].address).parse().unwrap(),
        server: [10, 0, 0, 1].into(),
        since: Timestamp(0),
        seconds: Lease::FOREVER,
        renew_after: 0,
        gateway: None,
        routes: Vec::new(),
        mtu: None,
        dns: Vec::new(),
        search: Vec::new(),
    };
    Leases { v4, v6: None }
}

impl World {
    /// Returns a container's client identifier. Each run of the job has another one.
    pub(crate) fn client(&self, host: usize, container: usize) -> MacAddr {
        let run = if container == LEASED_JOB { self.hosts[host].containers[container].starts } else { 0 };
        MacAddr([2, 0, 0, host as u8, container as u8, run as u8])
    }

    /// Obtains a lease as the engine does, and asserts that the service gets the address that it was promised.
    pub(crate) fn lease(&mut self, host: usize, container: usize) -> Option<usize> {
        let client = self.client(host, container);
        let ledger = &self.hosts[host].ledger;
        if ledger.leased_to(client).next().is_none()
            && let Some(surplus) = ledger.surplus_lease(|_| true, Timestamp(0))
        {
            self.handle(host, Input::ReleaseLeases(surplus.place.key.clone()));
        }

        let address = self.grant(client);
        // A host recalls a leased address only if the server has given it that address.
        let state = &self.hosts[host];
        if let Some(promised) = state.containers[container].promised_lease.filter(|own| !state.was_recalled[*own]) {
            assert_eq!(address, Some(promised), "the service of host {host} lost its lease");
        }
        let address = address?;

        let mut lost = Vec::new();
        for slot in self.hosts[host].ledger.leased() {
            let is_own = slot.kept_leases().is_some_and(|(kept, _)| kept.v4.client.id == client);
            if is_own != (world::number(slot.place.address) == address) {
                lost.push(slot.place.key.clone());
            }
        }
        for key in lost {
            self.handle(host, Input::LeasesLost(key));
        }
        Some(address)
    }

    fn grant(&mut self, client: MacAddr) -> Option<usize> {
        let own = self.leases.iter().position(|holder| *holder == Some(client));
        let index = own.or_else(|| self.leases.iter().position(Option::is_none))?;
        self.leases[index] = Some(client);
        Some(self.pool + index)
    }

    pub(crate) fn toggle_phone(&mut self) {
        match self.leases.iter_mut().find(|holder| **holder == Some(PHONE)) {
            Some(holder) => *holder = None,
            None => drop(self.grant(PHONE)),
        }
    }

    /// Passes a release to the server, unless its client has started again.
    pub(crate) fn release_lease(&mut self, host: usize, client: MacAddr, address: usize) {
        let is_in_use = |container: usize| {
            let phase = self.hosts[host].containers[container].phase;
            self.client(host, container) == client && ![Phase::Stopped, Phase::Erased].contains(&phase)
        };
        if !(0..CONTAINERS).any(is_in_use) {
            self.leases[address - self.pool].take_if(|holder| *holder == client);
        }
    }

    /// Releases the lease of a container that has just been detached, unless the ledger has kept it.
    pub(crate) fn end_lease(&mut self, host: usize, container: usize) {
        let client = self.client(host, container);
        let address = self.hosts[host].containers[container].address;
        if self.hosts[host].ledger.leased_to(client).all(|slot| slot.place.key != PLACES[address].key) {
            self.release_lease(host, client, address);
        } else if container == LEASED_SERVICE {
            self.hosts[host].containers[container].promised_lease = Some(address);
        }
    }

    /// Lets the leases of a host's stopped containers expire.
    pub(crate) fn expire_leases(&mut self, host: usize) {
        let mut running = Vec::new();
        for container in [LEASED_SERVICE, LEASED_JOB] {
            if self.hosts[host].containers[container].phase == Phase::Stopped {
                self.hosts[host].containers[container].promised_lease = None;
            } else {
                running.push(self.client(host, container));
            }
        }
        for holder in &mut self.leases {
            holder.take_if(|client| *client != PHONE && client.0[3] == host as u8 && !running.contains(client));
        }
    }

    /// Asserts that each running container has its lease, and that no ledger keeps one for a container that is gone.
    pub(crate) fn assert_leases(&self) {
        for (host, state) in self.hosts.iter().enumerate() {
            for container in [LEASED_SERVICE, LEASED_JOB] {
                let Container { phase, address, .. } = state.containers[container];
                if phase == Phase::Running {
                    assert_eq!(self.leases[address - self.pool], Some(self.client(host, container)));
                }
            }
            for slot in state.ledger.leased().filter(|slot| slot.is_idle()) {
                assert!(slot.kept_leases().is_some_and(|(_, tenancy)| tenancy.rank() != Rank::Gone));
            }
        }
    }
}
