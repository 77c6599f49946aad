//! Decides which of this host's containers may ask the LAN for each name.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use model::dns::DnsEndpoint;
use model::{EndpointId, MacAddr};

use super::Sender;

/// The most addresses of one name, so that a response fits the minimum IPv6 MTU.
const MAX_ADDRESSES: usize = 32;

/// How long a contested name waits for its holder, which may be restarting.
const RESTART_GRACE: Duration = Duration::from_secs(10);

/// The same after the DNS server has started, because containers start in any order at boot.
const BOOT_GRACE: Duration = Duration::from_secs(60);

/// How long to remember the holder of a name that no container wants. It outlasts the host's shutdown.
const MEMORY: Duration = Duration::from_secs(600);

/// The containers that share a name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Claim {
    /// The addresses to publish, including those of replicas on other hosts.
    pub(super) addresses: BTreeSet<IpAddr>,
    /// All addresses of the containers, whose own messages never conflict with the name.
    pub(super) members: BTreeSet<IpAddr>,
    pub(super) macs: Vec<MacAddr>,
    /// The endpoints on this host.
    pub(super) endpoints: BTreeSet<EndpointId>,
    pub(super) sender: Sender,
}

/// The owner that has, or last had, a name on this host.
#[derive(Debug, Default)]
struct Holder {
    owner: String,
    /// Identifies the holder if its owner changes, because Podman's labels arrive after the attach.
    endpoints: BTreeSet<EndpointId>,
    /// Whether another owner has wanted the name in the meantime.
    is_contested: bool,
    /// Until when the name is reserved, if the holder is absent.
    reserved_until: Option<Duration>,
}

/// The holder of each label.
#[derive(Debug, Default)]
pub(super) struct Holders(BTreeMap<String, Holder>);

/// The endpoints that want one label, by owner.
type Candidates<'a> = BTreeMap<&'a str, Vec<&'a DnsEndpoint>>;

impl Holders {
    /// Restores the result of [`Self::contested`].
    pub(super) fn restore(owners: BTreeMap<String, String>, now: Duration) -> Self {
        let reserved_until = Some(now + BOOT_GRACE);
        let holder = |owner| Holder { owner, is_contested: true, reserved_until, ..Holder::default() };
        Self(owners.into_iter().map(|(label, owner)| (label, holder(owner))).collect())
    }

    /// Returns the owners of the labels that several owners have wanted.
    pub(super) fn contested(&self) -> BTreeMap<String, String> {
        let contested = self.0.iter().filter(|(_, holder)| holder.is_contested);
        contested.map(|(label, holder)| (label.clone(), holder.owner.clone())).collect()
    }

    /// Returns when the next reservation ends.
    pub(super) fn next_expiry(&self, now: Duration) -> Option<Duration> {
        self.0.values().filter_map(|holder| holder.reserved_until).filter(|until| *until > now).min()
    }

    /// Gives each label to one owner among `endpoints`, which are those of the network on all hosts.
    pub(super) fn assign(&mut self, endpoints: &[DnsEndpoint], now: Duration) -> BTreeMap<String, Claim> {
        let mut wanted: BTreeMap<&str, Candidates<'_>> = BTreeMap::new();
        for endpoint in endpoints.iter().filter(|endpoint| !endpoint.addresses.is_empty()) {
            for name in endpoint.mdns.iter().flat_map(|mdns| &mdns.names) {
                wanted.entry(&name.label).or_default().entry(&name.owner).or_default().push(endpoint);
            }
        }

        let mut claims = BTreeMap::new();
        for (label, mut candidates) in wanted {
            // The owners on other hosts compete through probes.
            candidates.retain(|_, group| group.iter().any(|endpoint| endpoint.local.is_some()));
            // Root's containers take a name from those of other users.
            if candidates.values().flatten().any(|endpoint| !endpoint.rootless) {
                candidates.retain(|_, group| group.iter().any(|endpoint| !endpoint.rootless));
            }
            if let Some(claim) = self.choose(label, &candidates, now) {
                claims.insert(label.to_owned(), claim);
            }
        }

        for (label, holder) in &mut self.0 {
            if !claims.contains_key(label) {
                holder.reserved_until.get_or_insert(now + RESTART_GRACE);
            }
        }
        self.0
            .retain(|_, holder| holder.reserved_until.is_none_or(|until| holder.is_contested && now < until + MEMORY));
        claims
    }

    fn choose(&mut self, label: &str, candidates: &Candidates<'_>, now: Duration) -> Option<Claim> {
        let mut winner = candidates.iter().min_by_key(|(_, group)| seniority(group))?;
        let mut is_contested = candidates.len() > 1;

        if let Some(holder) = self.0.get(label) {
            let by_endpoint = || {
                let mut groups = candidates.iter();
                groups.find(|(_, group)| group.iter().any(|endpoint| holder.endpoints.contains(&endpoint.id)))
            };
            if let Some(same) = candidates.get_key_value(holder.owner.as_str()).or_else(by_endpoint) {
                winner = same;
                is_contested |= holder.is_contested;
            } else if holder.is_contested && holder.reserved_until.is_none_or(|until| now < until) {
                return None;
            }
        }

        let (owner, group) = winner;
        let claim = claim_of(group)?;
        let endpoints = claim.endpoints.clone();
        let holder = Holder { owner: (*owner).to_owned(), endpoints, is_contested, reserved_until: None };
        self.0.insert(label.to_owned(), holder);
        Some(claim)
    }
}

/// Orders the owners that want a free name by age.
fn seniority(group: &[&DnsEndpoint]) -> Option<u64> {
    group.iter().filter_map(|endpoint| Some(endpoint.mdns.as_ref()?.created.0)).min()
}

fn claim_of(group: &[&DnsEndpoint]) -> Option<Claim> {
    let local = || group.iter().filter(|endpoint| endpoint.local.is_some());
    let sender = Sender::answering_for(local().min_by_key(|endpoint| (endpoint.availability, &endpoint.id))?);

    // As with other names, health only selects among replicas.
    let best = group.iter().map(|endpoint| endpoint.availability).min()?;
    let available = group.iter().filter(|endpoint| endpoint.availability == best);
    let addresses: BTreeSet<IpAddr> = available.flat_map(|endpoint| endpoint.addresses.iter().copied()).collect();

    let mut members = BTreeSet::new();
    for endpoint in group {
        members.extend(&endpoint.addresses);
        members.extend(endpoint.local.iter().flat_map(|local| &local.sources));
    }

    Some(Claim {
        addresses: addresses.into_iter().take(MAX_ADDRESSES).collect(),
        members,
        macs: group.iter().filter_map(|endpoint| endpoint.mdns.as_ref()?.mac).collect(),
        endpoints: local().map(|endpoint| endpoint.id.clone()).collect(),
        sender,
    })
}
