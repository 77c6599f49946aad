//! Which part of a shared store this host follows: the records of networks and hosts, and of the networks that it has
//! endpoints on who is on them. So what a host costs does not grow with the cluster. The rest is read when somebody
//! asks for it ([`crate::records::cluster::watch`]).

use crate::schema;
use crate::schema::sticky;
use model::{HostId, Network, NetworkId};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Included, Unbounded};
use std::time::{Duration, Instant};
use store::Entry;

/// How long a network is followed that nothing here needs any more: a container that is made anew finds it known.
const IDLE: Duration = Duration::from_secs(60);

/// What is followed.
#[derive(Debug, Clone, Default)]
pub(crate) struct Followed {
    /// All that is followed begins with one of these prefixes, none of which begins with another one.
    prefixes: BTreeSet<String>,
    /// The networks whose endpoints and claims are, and when somebody asked for them last.
    networks: BTreeMap<NetworkId, Instant>,
}

impl Followed {
    /// Everything, as of a store that can't be watched in parts.
    pub(crate) fn everything() -> Self {
        Self { prefixes: BTreeSet::from([String::new()]), networks: BTreeMap::new() }
    }

    /// Adds a prefix; false: what it stands for is followed already.
    pub(crate) fn add(&mut self, prefix: &str) -> bool {
        !self.covers(prefix) && self.prefixes.insert(prefix.to_owned())
    }

    /// Whether changes of this key are heard of.
    pub(crate) fn covers(&self, key: &str) -> bool {
        // Whatever sorts between a prefix and a key that begins with it begins with it, too.
        self.prefixes
            .range::<str, _>((Unbounded, Included(key)))
            .next_back()
            .is_some_and(|prefix| key.starts_with(prefix.as_str()))
    }

    pub(crate) fn covers_network(&self, network: &NetworkId) -> bool {
        self.covers(&endpoints_prefix(network))
    }

    /// Notes that a network is needed now.
    pub(crate) fn ask_for(&mut self, network: &NetworkId) {
        self.networks.insert(network.clone(), Instant::now());
    }

    /// Whether it has the endpoints of a network that is none of these.
    pub(crate) fn has_more_than(&self, needed: &BTreeSet<NetworkId>) -> bool {
        !self.covers("") && self.networks.keys().any(|network| !needed.contains(network))
    }

    /// The networks that somebody asked for a short time ago.
    pub(crate) fn recent(&self) -> impl Iterator<Item = &NetworkId> {
        self.networks.iter().filter(|(_, asked)| asked.elapsed() < IDLE).map(|(network, _)| network)
    }
}

/// All that this host follows, as it is in the store.
pub(crate) struct Listed {
    pub(crate) entries: Vec<Entry>,
    /// The earliest revision at which a part of it was read.
    pub(crate) revision: u64,
    /// Which part of the store it is.
    pub(crate) parts: Followed,
}

fn endpoints_prefix(network: &NetworkId) -> String {
    format!("{}{network}/", schema::ENDPOINTS)
}

/// What every host follows.
pub(crate) fn of_all(me: &HostId, subscriptions: &[Subscription]) -> Vec<String> {
    [
        schema::HOSTS.to_owned(),
        schema::KNOWN_HOSTS.to_owned(),
        schema::removed_key(me),
        schema::GOSSIP_KEY.to_owned(),
        schema::ADDRESS_SPACE.to_owned(),
        schema::NETWORKS.to_owned(),
    ]
    .into_iter()
    .chain(subscriptions.iter().filter_map(|prefix| prefix(me, None)))
    .collect()
}

/// What a host follows besides that has endpoints on a network.
pub(crate) fn of_network(network: &Network, me: &HostId, subscriptions: &[Subscription]) -> Vec<String> {
    let subscribed = subscriptions.iter().filter_map(|prefix| prefix(me, Some(network)));
    let former = (!network.settings.dhcp).then(|| sticky::prefix(&network.id));
    let claims = schema::claim_prefixes(network).into_iter();
    // Whoever finds the endpoints followed takes the rest for followed, too.
    claims.chain(subscribed).chain(former).chain([endpoints_prefix(&network.id)]).collect()
}

/// Returns the store prefix that a manager wants watched on the given host, if any.
///
/// It is called without a network for a cluster-wide prefix, and once for each network that the host uses.
pub(crate) type Subscription = fn(&HostId, Option<&Network>) -> Option<String>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_below_a_prefix_are_covered() {
        let mut followed = Followed::default();
        assert!(followed.add("host/") && followed.add("claim/10.0.0.0_8/") && followed.add("claim/10.0.0.0_8@1/"));
        for key in ["host/a/", "host/", "claim/10.0.0.0_8/10.0.0.1/", "claim/10.0.0.0_8@1/10.0.0.1/"] {
            assert!(followed.covers(key) && !followed.add(key), "{key}");
        }
        for key in ["hosts/a", "hos", "claim/10.0.0.0_16/10.0.0.1/", "claim/", "", "vni/1/"] {
            assert!(!followed.covers(key), "{key}");
        }
        assert!(Followed::everything().covers("vni/1/") && !Followed::everything().add("vni/"));
    }
}
