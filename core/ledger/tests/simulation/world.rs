//! The store, the network and the disks, which perform the ledgers' effects one step at a time.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::LazyLock;
use std::time::Duration;

use model::{MacAddr, NetworkId};
use trunkline_ledger::{Effect, Input, Ledger, OwnClaim, Place, Proof, Recall, Record};

use crate::allocator::Allocator;
use crate::containers::{CONTAINERS, Container, LEASED_JOB, LEASED_SERVICE, Phase};
use crate::invariants;

pub(crate) const HOSTS: usize = 3;
/// How many addresses the DHCP server has. They follow the pool.
pub(crate) const LEASES: usize = 6;
const MAX_ADDRESSES: usize = 8 + LEASES;
const FIRST_OCTET: u8 = 10;

pub(crate) static PLACES: LazyLock<Vec<Place>> = LazyLock::new(|| {
    let network = NetworkId::from_entropy([1; 32]);
    let place =
        |n: u8| Place { key: n.to_string(), network: network.clone(), address: [10, 0, 0, FIRST_OCTET + n].into() };
    (0..64).map(place).collect()
});

pub(crate) fn number(address: IpAddr) -> usize {
    let IpAddr::V4(address) = address else { unreachable!() };
    usize::from(address.octets()[3] - FIRST_OCTET)
}

/// A claim with its host, or `None` for a free address.
pub(crate) type Stored = Option<(usize, OwnClaim)>;

#[derive(Clone, Copy)]
pub(crate) struct Observation {
    address: usize,
    stored: Stored,
    as_of: u64,
}

pub(crate) enum Operation {
    Check,
    Put,
    Delete,
}

/// A transaction on its way to the store. It may arrive after its sender has given up or crashed.
pub(crate) struct Request {
    pub(crate) host: usize,
    pub(crate) address: usize,
    pub(crate) expected: Option<u64>,
    pub(crate) operation: Operation,
    /// The container that waits for the reply.
    pub(crate) waiter: Option<(usize, Proof)>,
}

pub(crate) struct Reply {
    pub(crate) host: usize,
    pub(crate) waiter: Option<(usize, Proof)>,
    is_committed: bool,
    observation: Observation,
}

/// A local transaction, which may also write or delete the endpoint record of a container.
pub(crate) struct DiskWrite {
    pub(crate) effects: Vec<Effect>,
    pub(crate) endpoint: Option<(usize, Option<usize>)>,
}

pub(crate) struct Host {
    pub(crate) ledger: Ledger,
    pub(crate) allocator: Allocator,
    pub(crate) containers: [Container; CONTAINERS],
    pub(crate) records: BTreeMap<usize, Box<Record>>,
    pub(crate) endpoints: [Option<usize>; CONTAINERS],
    pub(crate) disk: VecDeque<DiskWrite>,
    pub(crate) events: VecDeque<Observation>,
    /// Whether another host is believed to have each address.
    pub(crate) is_foreign: [bool; MAX_ADDRESSES],
    /// Whether each address was ever recalled. The request may reach the ledger at any later time.
    pub(crate) was_recalled: [bool; MAX_ADDRESSES],
    pub(crate) is_offline: bool,
    pub(crate) uptime: Duration,
    pub(crate) wall_clock: u64,
}

impl Host {
    fn new(pool: usize) -> Self {
        Self {
            ledger: Ledger::default(),
            allocator: Allocator::new(pool),
            containers: Default::default(),
            records: BTreeMap::new(),
            endpoints: [None; CONTAINERS],
            disk: VecDeque::new(),
            events: VecDeque::new(),
            is_foreign: [false; MAX_ADDRESSES],
            was_recalled: [false; MAX_ADDRESSES],
            is_offline: false,
            uptime: Duration::ZERO,
            wall_clock: 0,
        }
    }

    /// Returns whether the host believes that another one has the claim.
    pub(crate) fn is_elsewhere(&self, address: usize) -> bool {
        self.is_foreign[address] && !self.ledger.get(&PLACES[address].key).is_some_and(|slot| slot.is_held)
    }
}

pub(crate) struct World {
    pub(crate) hosts: [Host; HOSTS],
    /// The number of dynamic addresses.
    pub(crate) pool: usize,
    /// The client to which the DHCP server has leased each of its addresses.
    pub(crate) leases: [Option<MacAddr>; LEASES],
    pub(crate) claims: Vec<Stored>,
    pub(crate) revision: u64,
    pub(crate) backup: (Vec<Stored>, u64),
    pub(crate) requests: Vec<Request>,
    pub(crate) replies: Vec<Reply>,
}

impl World {
    pub(crate) fn new(pool: usize) -> Self {
        Self {
            hosts: std::array::from_fn(|_| Host::new(pool)),
            pool,
            leases: [None; LEASES],
            claims: vec![None; pool + LEASES],
            revision: 0,
            backup: (vec![None; pool + LEASES], 0),
            requests: Vec::new(),
            replies: Vec::new(),
        }
    }

    /// Passes `input` to a ledger and sends its requests. Returns the effects that concern the disk.
    pub(crate) fn handle(&mut self, host: usize, input: Input) -> Vec<Effect> {
        let mut local = Vec::new();
        let state = &mut self.hosts[host];
        for effect in invariants::handle_checked(&mut state.ledger, state.uptime, input) {
            let (key, revision, operation) = match effect {
                Effect::Delete(key, revision) => (key, revision, Operation::Delete),
                Effect::Refuse(key, revision) => (key, revision, Operation::Put),
                Effect::Vacate(_) | Effect::Requeue { .. } => {
                    self.hosts[host].allocator.apply(&effect);
                    continue;
                }
                Effect::ReleaseLeases(place, leases) => {
                    self.release_lease(host, leases.v4.client.id, number(place.address));
                    continue;
                }
                Effect::Save(_) | Effect::Forget(..) => {
                    local.push(effect);
                    continue;
                }
            };
            let address = key.parse().unwrap();
            self.requests.push(Request { host, address, expected: Some(revision), operation, waiter: None });
        }
        local
    }

    pub(crate) fn flush(&mut self, host: usize) {
        if self.hosts[host].is_offline {
            return;
        }
        for container in [LEASED_SERVICE, LEASED_JOB] {
            self.claim_lease(host, container);
        }
        let due: Vec<String> = self.hosts[host].ledger.due().map(|slot| slot.place.key.clone()).collect();
        for key in due {
            let effects = self.handle(host, Input::Flush(key));
            self.hosts[host].disk.push_back(DiskWrite { effects, endpoint: None });
        }
    }

    pub(crate) fn write_disk(&mut self, host: usize) {
        let Some(write) = self.hosts[host].disk.pop_front() else { return };
        for effect in write.effects {
            if let Effect::Save(record) = effect {
                self.hosts[host].records.insert(number(record.place.address), record);
            } else if let Effect::Forget(ticket, memory) = effect {
                let address = ticket.key.parse().unwrap();
                self.hosts[host].records.remove(&address);
                self.hosts[host].records.extend(memory.map(|record| (address, record)));
                self.handle(host, Input::Forgotten(ticket));
            }
        }
        if let Some((container, address)) = write.endpoint {
            self.hosts[host].endpoints[container] = address;
            self.hosts[host].containers[container].phase = if address.is_some() { Phase::Saved } else { Phase::Erased };
        }
    }

    pub(crate) fn flush_disk(&mut self, host: usize) {
        while !self.hosts[host].disk.is_empty() {
            self.write_disk(host);
        }
    }

    pub(crate) fn write_claim(&mut self, address: usize, owner: Option<usize>, recall: Option<Recall>) {
        self.revision += 1;
        for host in (0..HOSTS).filter(|host| owner.is_some_and(|owner| owner != *host)) {
            self.break_promises(host, address);
        }
        self.claims[address] = owner.map(|host| (host, OwnClaim { revision: self.revision, recall }));
        let event = self.observation(address);
        for host in self.hosts.iter_mut().filter(|host| !host.is_offline) {
            host.events.push_back(event);
        }
    }

    pub(crate) fn commit(&mut self, pick: usize) {
        let Some(index) = pick.checked_rem(self.requests.len()) else { return };
        let Request { host, address, expected, operation, waiter } = self.requests.remove(index);
        let is_committed = self.claims[address].map(|(_, claim)| claim.revision) == expected;
        match operation {
            Operation::Put if is_committed => self.write_claim(address, Some(host), None),
            Operation::Delete if is_committed => self.write_claim(address, None, None),
            _ => {}
        }
        self.replies.push(Reply { host, waiter, is_committed, observation: self.observation(address) });
    }

    pub(crate) fn reply(&mut self, pick: usize) {
        let Some(index) = pick.checked_rem(self.replies.len()) else { return };
        let Reply { host, waiter, is_committed, observation } = self.replies.remove(index);
        if is_committed && let Some((_, Proof::Write(ticket, _))) = &waiter {
            self.handle(host, Input::Granted(ticket.clone(), observation.as_of));
        } else {
            self.observe(host, observation);
        }
        if let Some((container, _)) = waiter {
            self.resume(host, container, is_committed);
        }
    }

    /// Reads a claim. The result is stale by the time it arrives.
    pub(crate) fn read(&mut self, host: usize, address: usize) {
        self.replies.push(Reply { host, waiter: None, is_committed: false, observation: self.observation(address) });
    }

    pub(crate) fn watch(&mut self, host: usize) {
        if let Some(event) = self.hosts[host].events.pop_front() {
            self.observe(host, event);
        }
    }

    pub(crate) fn list(&mut self, host: usize) {
        for address in 0..self.claims.len() {
            self.observe(host, self.observation(address));
        }
    }

    fn observation(&self, address: usize) -> Observation {
        Observation { address, stored: self.claims[address], as_of: self.revision }
    }

    fn observe(&mut self, host: usize, Observation { address, stored, as_of }: Observation) {
        let claim = stored.filter(|(owner, _)| *owner == host).map(|(_, claim)| claim);
        self.hosts[host].is_foreign[address] = stored.is_some() && claim.is_none();
        self.handle(host, Input::Observed { place: PLACES[address].clone(), claim, as_of });
    }
}
