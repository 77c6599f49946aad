//! The slots and their indexes, which keep the cost of an attach independent of the running containers.

use std::collections::{BTreeMap, BTreeSet};

use model::{EndpointId, MacAddr, NetworkId};

use crate::{Place, Slot};

/// A host's use of one network.
#[derive(Debug, Clone, Default)]
pub(crate) struct Usage {
    /// The addresses that have no endpoint.
    pub(crate) unattached: BTreeSet<String>,
    /// The addresses that a container of the network has used, whatever their state.
    pub(crate) used: BTreeSet<String>,
    /// The number of addresses that have an endpoint, by [`family`].
    pub(crate) running: [usize; 2],
    /// The highest values of `running`.
    pub(crate) peak: [usize; 2],
}

pub(crate) fn family(place: &Place) -> usize {
    usize::from(place.address.is_ipv6())
}

/// A slot is changed by taking it out and putting it back.
#[derive(Debug, Clone, Default)]
pub(crate) struct Table {
    /// The addresses that this host has, is acquiring or is giving back.
    pub(crate) slots: BTreeMap<String, Box<Slot>>,
    /// The addresses that it only remembers.
    pub(crate) remembered: BTreeMap<String, Box<Slot>>,
    /// The networks that have had each name.
    pub(crate) names: BTreeMap<String, BTreeSet<NetworkId>>,
    pub(crate) networks: BTreeMap<NetworkId, Usage>,
    pub(crate) by_user: BTreeSet<(EndpointId, String)>,
    /// The most entries that `by_user` has had.
    pub(crate) peak: usize,
    /// The addresses that have leases, by their client identifiers.
    pub(crate) by_client: BTreeSet<(MacAddr, String)>,
    pub(crate) due: BTreeSet<String>,
}

impl Table {
    pub(crate) fn take(&mut self, key: &str) -> Option<Box<Slot>> {
        let (key, slot) = self.slots.remove_entry(key).or_else(|| self.remembered.remove_entry(key))?;
        self.due.remove(&key);
        if let Some(kept) = &slot.leases {
            self.by_client.remove(&(kept.leases.v4.client.id, key.clone()));
        }
        for tenancy in &slot.tenancies {
            if let Some(usage) = self.networks.get_mut(&tenancy.network) {
                usage.used.remove(&key);
            }
        }

        let usage = self.usage(&slot.place);
        if let Some(user) = &slot.user {
            usage.running[family(&slot.place)] -= 1;
            self.by_user.remove(&(user.clone(), key));
        } else {
            usage.unattached.remove(&key);
        }
        Some(slot)
    }

    pub(crate) fn put(&mut self, slot: Box<Slot>) {
        let key = slot.place.key.clone();
        if slot.is_due() {
            self.due.insert(key.clone());
        }
        if let Some(kept) = &slot.leases {
            self.by_client.insert((kept.leases.v4.client.id, key.clone()));
        }
        for tenancy in &slot.tenancies {
            self.networks.entry(tenancy.network.clone()).or_default().used.insert(key.clone());
            if !tenancy.is_hint {
                self.names.entry(tenancy.network_name.clone()).or_default().insert(tenancy.network.clone());
            }
        }
        if slot.is_remembered() {
            self.remembered.insert(key, slot);
            return;
        }

        let usage = self.usage(&slot.place);
        if let Some(user) = &slot.user {
            let family = family(&slot.place);
            usage.running[family] += 1;
            usage.peak[family] = usage.peak[family].max(usage.running[family]);
            self.by_user.insert((user.clone(), key.clone()));
            self.peak = self.peak.max(self.by_user.len());
        } else {
            usage.unattached.insert(key.clone());
        }
        self.slots.insert(key, slot);
    }

    pub(crate) fn usage(&mut self, place: &Place) -> &mut Usage {
        self.networks.entry(place.network.clone()).or_default()
    }

    pub(crate) fn forget_unused_networks(&mut self) {
        for usage in self.networks.values_mut() {
            if usage.running == [0, 0] && usage.unattached.is_empty() {
                usage.peak = [0, 0];
            }
        }
        self.networks.retain(|_, usage| usage.peak != [0, 0] || !usage.unattached.is_empty() || !usage.used.is_empty());

        for networks in self.names.values_mut() {
            networks.retain(|network| self.networks.contains_key(network));
        }
        self.names.retain(|_, networks| !networks.is_empty());
    }
}
