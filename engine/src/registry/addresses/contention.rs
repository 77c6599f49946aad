//! Spreads out dynamic addresses while many hosts allocate from one network at the same time.
//!
//! Every host would otherwise choose the lowest free address, and only one would win each round of retries. After it
//! loses such a race, a host briefly chooses at random among the next free addresses. Later allocations fill the gaps.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use ipam::{AddressSpace, Claim};
use model::{Name, Network, NetworkId};

use crate::system;

/// Smallest cluster that spreads its addresses. Fewer hosts need few retries, and keep the predictable order.
const MIN_HOSTS: usize = 8;
/// Number of candidate addresses per host. If all hosts choose at once, about one in five collides.
const CANDIDATES_PER_HOST: usize = 4;
/// How long a network counts as contended after a lost race.
const CONTENTION_PERIOD: Duration = Duration::from_secs(5);

/// The times at which this host last lost an address to another host, by network.
#[derive(Debug, Clone, Default)]
pub(crate) struct Contention(BTreeMap<NetworkId, Instant>);

impl Contention {
    /// Records that another host claimed a dynamic address on `network` first.
    pub(crate) fn record_lost_race(&mut self, network: &NetworkId) {
        self.0.retain(|_, at| at.elapsed() < CONTENTION_PERIOD);
        self.0.insert(network.clone(), Instant::now());
    }

    /// Chooses a random one of the next free addresses that are `suitable`, in a cluster of `hosts`. Returns `None` if
    /// the network is not contended or has no such address.
    pub(crate) fn choose(
        &self,
        allocator: &AddressSpace<Name>,
        network: &Network,
        hosts: usize,
        suitable: impl Fn(&Claim) -> bool,
    ) -> Option<IpAddr> {
        if hosts < MIN_HOSTS || self.0.get(&network.id)?.elapsed() >= CONTENTION_PERIOD {
            return None;
        }

        let mut free = allocator.upcoming(&network.name, 2 * CANDIDATES_PER_HOST * hosts).ok()?;
        let subnet = free.iter().find(|claim| suitable(claim))?.subnet;
        free.retain(|claim| claim.subnet == subnet && suitable(claim));

        // Use only the first half, because a nearly full pool ends with the addresses whose reuse should be delayed.
        let random = usize::from_ne_bytes(system::entropy().ok()?);
        free.get(random % free.len().div_ceil(2)).map(|claim| claim.address)
    }
}
