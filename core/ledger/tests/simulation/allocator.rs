//! A host's real allocator, with two networks on one LAN, as the ledger's ranking sees it.

use std::net::IpAddr;

use ipam::{AddressSpace, PoolSpec};
use model::{AddressRange, NetworkId};
use trunkline_ledger::{Effect, Place, Pool};

use crate::world::{self, Host, PLACES};

pub(crate) const NETWORK_NAMES: [&str; 2] = ["external", "project"];

pub(crate) struct Allocator {
    space: AddressSpace<NetworkId>,
    range: AddressRange,
    /// The current ID of each network in [`NETWORK_NAMES`].
    pub(crate) networks: [NetworkId; 2],
    generation: u8,
}

impl Allocator {
    /// Creates both networks, whose dynamic range has the first `pool` addresses.
    pub(crate) fn new(pool: usize) -> Self {
        let range = format!("{}-{}", PLACES[0].address, PLACES[pool - 1].address).parse().unwrap();
        let networks = [PLACES[0].network.clone(), NetworkId::from_entropy([2; 32])];
        let mut allocator = Self { space: AddressSpace::new(), range, networks, generation: 2 };
        allocator.restart();
        allocator
    }

    fn spec(&self) -> PoolSpec {
        PoolSpec { ranges: vec![self.range], ..PoolSpec::new("10.0.0.0/24".parse().unwrap()) }
    }

    /// Forgets everything but the networks.
    pub(crate) fn restart(&mut self) {
        self.space = AddressSpace::new();
        for network in self.networks.clone() {
            self.space.add_network(network, &[self.spec()]).unwrap();
        }
    }

    /// Replaces the project's network with a new one, as `docker compose down` and `up` do.
    pub(crate) fn recreate_network(&mut self) {
        self.space.remove_network(&self.networks[1]).unwrap();
        self.generation += 1;
        self.networks[1] = NetworkId::from_entropy([self.generation; 32]);
        self.space.add_network(self.networks[1].clone(), &[self.spec()]).unwrap();
    }

    pub(crate) fn place(&self, network: usize, address: usize) -> Place {
        Place { network: self.networks[network].clone(), ..PLACES[address].clone() }
    }

    pub(crate) fn claim(&mut self, place: &Place) {
        self.space.claim(&place.network, place.address).unwrap();
    }

    pub(crate) fn is_claimed(&self, address: usize) -> bool {
        self.space.holder(PLACES[address].address).is_some()
    }

    pub(crate) fn apply(&mut self, effect: &Effect) {
        match effect {
            Effect::Vacate(place) => self.space.release(&place.network, place.address).unwrap(),
            Effect::Requeue { place, is_expected: true } => self.space.deprioritize(&place.network, place.address),
            Effect::Requeue { place, is_expected: false } => self.space.mark_released(&place.network, place.address),
            _ => unreachable!(),
        }
    }
}

/// A host's view of the pool of one of its networks.
pub(crate) struct View<'a>(pub(crate) &'a Host, pub(crate) usize);

impl Pool for View<'_> {
    fn key(&self, address: IpAddr) -> String {
        PLACES[world::number(address)].key.clone()
    }

    fn is_available(&self, address: IpAddr) -> bool {
        let Allocator { space, networks, .. } = &self.0.allocator;
        space.is_allocatable(&networks[self.1], address) && !self.0.is_elsewhere(world::number(address))
    }

    fn available(&self) -> impl Iterator<Item = IpAddr> {
        let Allocator { space, networks, range, .. } = &self.0.allocator;
        space.free_within(&networks[self.1], std::slice::from_ref(range)).filter(|address| self.is_available(*address))
    }
}
