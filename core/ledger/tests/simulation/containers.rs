//! The calls that container runtimes make, in the order in which the engine passes them to the ledger.

use std::sync::LazyLock;

use model::{EndpointId, HostId, MacAddr, Runtime, Timestamp};
use trunkline_ledger::{Holder, Input, Keep, Offer, PreviousAssignment, Proof, Reach, Stop};

use crate::allocator::{NETWORK_NAMES, View};
use crate::leases;
use crate::promises::Promise;
use crate::world::{self, DiskWrite, HOSTS, Operation, PLACES, Request, World};

/// A Compose service.
pub(crate) const SERVICE: usize = 0;
/// A Docker container on the network that is recreated. It is not always identified before it stops.
pub(crate) const PROJECT: usize = 1;
/// A Docker container with a static address.
pub(crate) const STATIC: usize = 2;
/// `docker run --rm`, with a new name each time.
pub(crate) const JOB: usize = 3;
/// The containers before this one are Docker's.
pub(crate) const PODMAN: usize = 4;
/// A Compose service with a DHCP lease. Docker holds no offer for a lease, so it starts like a Podman container.
pub(crate) const LEASED_SERVICE: usize = 5;
/// A namespace without a name.
pub(crate) const ANONYMOUS: usize = 6;
/// A Podman job with a DHCP lease, and a new name each time.
pub(crate) const LEASED_JOB: usize = 7;
pub(crate) const CONTAINERS: usize = 8;

pub(crate) static ENDPOINTS: LazyLock<Vec<EndpointId>> =
    LazyLock::new(|| (0..64).map(|n| EndpointId::from_entropy([n; 32])).collect());
static HOST_IDS: LazyLock<Vec<HostId>> = LazyLock::new(|| (0..4).map(|n| HostId::from_entropy([n; 32])).collect());

pub(crate) fn holder(host: usize, name: &str, runtime: Runtime) -> Holder {
    let container = model::Container { name: model::Container::field(name), ..model::Container::default() };
    let host = Some(HOST_IDS[host].clone());
    Holder { runtime: Some(runtime), container, host, ifname: String::new(), fingerprint: 0, is_exposed: false }
}

pub(crate) fn stop(holder: Holder, address: usize, keep: Keep, now: Timestamp) -> Box<Stop> {
    let instance = holder.container.name.as_ref().map(ToString::to_string);
    let addresses = vec![PLACES[address].address];
    let assignment = PreviousAssignment {
        addresses,
        moved_from: None,
        mac: None,
        fixed: false,
        is_service: false,
        released: now,
        created: now,
        holder,
    };
    Box::new(Stop { assignment, instance, keep, network_name: NETWORK_NAMES[0].into(), leases: None })
}

/// Returns the index of a container's network.
pub(crate) fn network_of(container: usize) -> usize {
    usize::from(container == PROJECT || container == ANONYMOUS)
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Phase {
    #[default]
    Stopped,
    Requesting,
    Offered,
    Claiming,
    Saving,
    Saved,
    Running,
    Erasing,
    /// The deletion of the endpoint's record has failed, and must be repeated before the container starts again.
    Stuck,
    Erased,
    /// Docker has deleted the endpoint, and has yet to release the address.
    Deleted,
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Container {
    pub(crate) phase: Phase,
    pub(crate) address: usize,
    pub(crate) promise: Option<Promise>,
    /// The address that the DHCP server must still have for the container.
    pub(crate) promised_lease: Option<usize>,
    pub(crate) starts: u64,
}

impl World {
    pub(crate) fn holder(&self, host: usize, container: usize) -> Holder {
        let name = match container {
            JOB => format!("job{}", self.hosts[host].containers[JOB].starts),
            LEASED_JOB => format!("h{host}job{}", self.hosts[host].containers[LEASED_JOB].starts),
            ANONYMOUS => String::new(),
            _ => format!("h{host}c{container}"),
        };
        holder(host, &name, if container < PODMAN { Runtime::Docker } else { Runtime::Podman })
    }

    pub(crate) fn advance(&mut self, host: usize, container: usize) {
        let Container { phase, address, .. } = self.hosts[host].containers[container];
        let key = PLACES[address].key.clone();
        match phase {
            Phase::Stopped => self.start(host, container),
            Phase::Offered => self.attach(host, container),
            Phase::Saved => self.enter(host, container, Phase::Running),
            Phase::Running => self.tear_down(host, container, true),
            Phase::Stuck => self.tear_down(host, container, false),
            Phase::Erased => {
                self.handle(host, Input::Detached(key));
                if leases::is_leased(container) {
                    self.end_lease(host, container);
                }
                self.enter(host, container, if container < PODMAN { Phase::Deleted } else { Phase::Stopped });
            }
            Phase::Deleted => {
                self.handle(host, Input::Withdraw(key));
                self.enter(host, container, Phase::Stopped);
            }
            Phase::Requesting | Phase::Claiming | Phase::Saving | Phase::Erasing => {}
        }
    }

    /// Advances a container and completes its own I/O, which overtakes all other messages.
    pub(crate) fn advance_promptly(&mut self, host: usize, container: usize) {
        let earlier = self.requests.len();
        self.advance(host, container);
        if self.requests.len() > earlier {
            self.commit(earlier);
            self.reply(self.replies.len() - 1);
        }
        self.flush_disk(host);
        if matches!(self.hosts[host].containers[container].phase, Phase::Saved | Phase::Erased) {
            self.advance(host, container);
        }
    }

    pub(crate) fn toggle(&mut self, host: usize, container: usize) {
        self.advance_promptly(host, container);
        if matches!(self.hosts[host].containers[container].phase, Phase::Offered | Phase::Deleted) {
            self.advance_promptly(host, container);
        }
    }

    pub(crate) fn enter(&mut self, host: usize, container: usize, phase: Phase) {
        self.hosts[host].containers[container].phase = phase;
        if container == JOB && phase == Phase::Stopped {
            self.remove_jobs(host);
        }
    }

    /// Chooses a dynamic address as the engine does, with its best previous assignment that is usable.
    fn choose(&self, host: usize, container: usize, reach: Reach) -> Option<usize> {
        let state = &self.hosts[host];
        let view = View(state, network_of(container));
        let holder = self.holder(host, container);

        let networks = state.ledger.predecessors(NETWORK_NAMES[view.1]);
        let previous = networks
            .flat_map(|network| state.ledger.tenancies(network))
            .filter(|(slot, old)| {
                old.assignment.holder.is_same(&holder) && !state.is_elsewhere(world::number(slot.place.address))
            })
            .filter(|(slot, _)| state.ledger.may_return(&slot.place.key, &holder, reach))
            .max_by_key(|(_, old)| old.recency());
        state.ledger.choose(&view, previous.map(|(_, old)| &old.assignment), reach).map(world::number)
    }

    fn dynamic_address(&self, host: usize, container: usize) -> Option<usize> {
        let is_offline = self.hosts[host].is_offline;
        let polite = self.choose(host, container, Reach { is_offline, spares_removed: true, may_displace: false });
        let last_resort = Reach { is_offline, spares_removed: false, may_displace: true };
        let chosen = polite.or_else(|| self.choose(host, container, last_resort));
        self.assert_fair_choice(host, container, chosen, polite.is_none());
        chosen
    }

    fn start(&mut self, host: usize, container: usize) {
        self.hosts[host].containers[container].starts += 1;
        let chosen = match container {
            STATIC => Some((host + 1) % self.pool).filter(|address| !self.hosts[host].allocator.is_claimed(*address)),
            LEASED_SERVICE | LEASED_JOB => self.lease(host, container),
            _ => self.dynamic_address(host, container),
        };
        let Some(address) = chosen else { return };
        self.hosts[host].containers[container].address = address;
        if container >= PODMAN {
            return self.attach(host, container);
        }

        let allocator = &mut self.hosts[host].allocator;
        let place = allocator.place(network_of(container), address);
        allocator.claim(&place);
        self.handle(host, Input::Offer(place, if container == STATIC { Offer::Static } else { Offer::Dynamic }));
        self.prove(host, container, Phase::Requesting);
    }

    /// Docker insists on its address, even if the offer was lost.
    fn attach(&mut self, host: usize, container: usize) {
        let address = self.hosts[host].containers[container].address;
        let place = self.hosts[host].allocator.place(network_of(container), address);
        let slot = self.hosts[host].ledger.get(&place.key);
        if slot.is_some_and(|slot| slot.user.is_some()) {
            return self.enter(host, container, Phase::Deleted);
        }
        if !slot.is_some_and(|slot| slot.offer.is_some() && slot.place == place) {
            self.handle(host, Input::Withdraw(place.key.clone()));
            self.hosts[host].allocator.claim(&place);
        }

        self.note_use(host, container);
        self.handle(host, Input::Attach(place.clone(), ENDPOINTS[container].clone()));
        if self.hosts[host].is_offline {
            self.handle(host, Input::Lend(place.key));
        }
        self.prove(host, container, Phase::Claiming);
    }

    fn prove(&mut self, host: usize, container: usize, phase: Phase) {
        self.enter(host, container, phase);
        let address = self.hosts[host].containers[container].address;
        let slot = self.hosts[host].ledger.get(&PLACES[address].key).unwrap();
        if self.hosts[host].is_offline {
            return self.resume(host, container, slot.is_held || leases::is_leased(container));
        }

        let proof = slot.proof();
        let (operation, expected) = match proof {
            Proof::Unchanged(revision) => (Operation::Check, Some(revision)),
            Proof::Write(_, revision) => (Operation::Put, revision),
        };
        self.requests.push(Request { host, address, expected, operation, waiter: Some((container, proof)) });
    }

    /// Writes the claim of an address that was leased during an outage. A stopped container's claim gives way.
    pub(crate) fn claim_lease(&mut self, host: usize, container: usize) {
        let Container { phase, address, .. } = self.hosts[host].containers[container];
        let Some(slot) = self.hosts[host].ledger.get(&PLACES[address].key) else { return };
        if phase == Phase::Running && !slot.is_held {
            let ticket = slot.ticket();
            self.write_claim(address, Some(host), None);
            self.handle(host, Input::Granted(ticket, self.revision));
        }
    }

    /// Continues a start that has waited for the store.
    pub(crate) fn resume(&mut self, host: usize, container: usize, is_proven: bool) {
        let Container { phase, address, .. } = self.hosts[host].containers[container];
        match phase {
            Phase::Requesting => self.enter(host, container, if is_proven { Phase::Offered } else { Phase::Deleted }),
            Phase::Claiming if is_proven => {
                let write = DiskWrite { effects: Vec::new(), endpoint: Some((container, Some(address))) };
                self.hosts[host].disk.push_back(write);
                self.enter(host, container, Phase::Saving);
            }
            Phase::Claiming => self.tear_down(host, container, false),
            _ => {}
        }
    }

    fn describe_stop(&self, host: usize, container: usize) -> Box<Stop> {
        let state = &self.hosts[host];
        let Container { address, starts, .. } = state.containers[container];
        let keep = match container {
            SERVICE..=JOB | LEASED_SERVICE => Keep::UntilRemoved,
            ANONYMOUS => Keep::No,
            _ => Keep::Bounded,
        };
        let mut stop = stop(self.holder(host, container), address, keep, Timestamp(state.wall_clock));
        stop.instance = Some(container.to_string());
        stop.network_name = NETWORK_NAMES[network_of(container)].into();
        stop.leases = leases::is_leased(container).then(|| leases::leases(self.client(host, container), address));
        stop.assignment.fixed = container == STATIC;
        stop.assignment.is_service = container == SERVICE || container == LEASED_SERVICE;
        stop.assignment.mac = Some(MacAddr::from_ip(PLACES[container].address));

        // A guess has given the container its own addresses, and it exits before Docker reveals its name.
        let own = state.ledger.get(&PLACES[address].key).unwrap().tenancy_of(&stop.assignment.holder);
        if container == PROJECT && starts % 2 == 0 && own.is_some_and(|own| own.keep() != Keep::No) {
            stop.assignment.holder.container.name = None;
            stop.instance = None;
            stop.keep = Keep::Bounded;
        }
        stop
    }

    pub(crate) fn tear_down(&mut self, host: usize, container: usize, has_run: bool) {
        let address = self.hosts[host].containers[container].address;
        let key = PLACES[address].key.clone();
        let stop = has_run.then(|| self.describe_stop(host, container));
        let is_online = !self.hosts[host].is_offline;
        if let Some(stop) = &stop
            && is_online
            && stop.assignment.holder.is_recognizable()
        {
            let hint = Input::Hint(PLACES[address].clone(), Box::new(stop.assignment.clone()));
            self.handle((host + 1 + container % 2) % HOSTS, hint);
        }

        let effects = self.handle(host, Input::Stopping { key, stop, is_online });
        self.hosts[host].disk.push_back(DiskWrite { effects, endpoint: Some((container, None)) });
        self.enter(host, container, Phase::Erasing);
        if has_run {
            self.make_promise(host, container);
        }
    }

    pub(crate) fn remove_container(&mut self, host: usize, container: usize) {
        if self.hosts[host].containers[container].phase == Phase::Stopped && container != JOB {
            // Podman reports no removals. Its reservations end as those of `--rm` do, for lack of better knowledge.
            let is_automatic = container >= PODMAN && container != LEASED_SERVICE;
            self.handle(host, Input::Removed { instance: container.to_string(), keep: Keep::No, is_automatic });
            self.weaken_promise(host, container);
        }
    }

    pub(crate) fn remove_jobs(&mut self, host: usize) {
        self.handle(host, Input::Removed { instance: JOB.to_string(), keep: Keep::No, is_automatic: true });
    }

    pub(crate) fn recreate_network(&mut self, host: usize) {
        let state = &self.hosts[host];
        let network = state.allocator.networks[1].clone();
        let is_unused = [PROJECT, ANONYMOUS].iter().all(|other| state.containers[*other].phase == Phase::Stopped);
        if is_unused && state.ledger.unattached(&network).all(|slot| slot.offer.is_none()) {
            self.handle(host, Input::EndReservations(network));
            self.hosts[host].allocator.recreate_network();
            self.weaken_promise(host, PROJECT);
        }
    }
}
