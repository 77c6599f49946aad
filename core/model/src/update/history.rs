//! The update history in a network's record.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::option::Update;
use crate::update::NetworkUpdate;
use crate::{AddressRange, HostId, Runtime, Subnet, Timestamp, option};

/// The update history of a network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct History {
    /// Number of updates. A host replaces its copy of the network only with a later generation.
    pub generation: u64,
    /// How many of those only restored the ranges that the network was defined with.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub corrections: Option<u64>,
    /// When an update last enabled DNS. Older endpoints were not configured to use the DNS server.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dns_enabled: Option<Timestamp>,
    /// The ranges that the subnets were created with, if they have changed. Docker identifies its pools by them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub original_ranges: BTreeMap<IpNet, Vec<AddressRange>>,
    /// The CNI or Podman definition that was applied last.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub definition: Option<Definition>,
    /// The host that applied `definition`. Set only with a shared store.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub defined_by: Option<HostId>,
    /// Digests of the definitions that were applied earlier, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub superseded: Vec<String>,
}

impl History {
    /// Returns whether the settings may differ from the network's first definition.
    pub fn is_updated(&self) -> bool {
        self.generation > self.corrections.unwrap_or(0)
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The updatable settings in a CNI or Podman network definition.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Definition {
    /// Gateways, by subnet.
    pub gateways: BTreeMap<IpNet, IpAddr>,
    /// Ranges for dynamic allocation, by subnet. Subnets without a range are omitted.
    pub ranges: BTreeMap<IpNet, Vec<AddressRange>>,
    /// Reserved addresses, by name.
    pub aux: BTreeMap<String, IpAddr>,
    /// User-defined labels.
    pub labels: BTreeMap<String, String>,
    /// The options that differ from their defaults, by canonical key.
    pub options: BTreeMap<String, String>,
}

impl Definition {
    /// Collects the updatable settings from validated subnets, labels and options.
    pub fn new(subnets: &[Subnet], labels: &BTreeMap<String, String>, options: &BTreeMap<String, String>) -> Self {
        let mut options = option::effective(options);
        let is_dhcp = options.contains_key(option::DHCP.key);
        options.retain(|key, _| option::find(key).is_some_and(|option| option.update != Update::Fixed));

        let mut definition = Self {
            labels: labels.clone().into_iter().filter(|(key, _)| !Runtime::owns_label(key)).collect(),
            options: options.iter().map(|(key, value)| ((*key).to_owned(), value.clone())).collect(),
            ..Self::default()
        };

        for subnet in subnets {
            // The gateway of a DHCP network comes from the lease, although Podman copies it into its definition.
            if is_dhcp && !subnet.is_ipv6() {
                continue;
            }
            if let Some(gateway) = subnet.gateway {
                definition.gateways.insert(subnet.prefix, gateway);
            }
            if !subnet.ranges.is_empty() {
                definition.ranges.insert(subnet.prefix, subnet.ranges.clone());
            }
            definition.aux.extend(subnet.aux.clone());
        }
        definition
    }

    /// Adds the fixed options of `applied`, a definition from a network's [`History`].
    ///
    /// An older version may have recorded an option that it considered updatable, such as `ipvlan_mode`. Without that
    /// option, an unchanged definition would look as if it removed it, and would no longer match its recorded digest.
    pub fn inherit_fixed_options(&mut self, applied: &Self) {
        for (key, value) in &applied.options {
            if option::find(key).is_some_and(|option| option.update == Update::Fixed) {
                self.options.insert(key.clone(), value.clone());
            }
        }
    }

    /// Returns the edits that turn `base` into this definition, so that updates from other sources are preserved.
    ///
    /// An omitted gateway is not an edit, because it means that any gateway is acceptable.
    pub fn changes_since(&self, base: &Self) -> NetworkUpdate {
        let ranges = added(&self.ranges, &base.ranges).flat_map(|(_, ranges)| ranges).map(ToString::to_string);
        NetworkUpdate {
            gateways: added(&self.gateways, &base.gateways).map(|(_, gateway)| gateway.to_string()).collect(),
            ip_ranges: ranges.chain(removed(&self.ranges, &base.ranges)).collect(),
            aux_addresses: added_as_text(&self.aux, &base.aux),
            remove_aux_addresses: removed(&self.aux, &base.aux),
            labels: added_as_text(&self.labels, &base.labels),
            remove_labels: removed(&self.labels, &base.labels),
            options: added_as_text(&self.options, &base.options),
            remove_options: removed(&self.options, &base.options),
        }
    }
}

/// Returns the entries of `new` that are missing or different in `old`.
fn added<'a, K: Ord, V: PartialEq>(
    new: &'a BTreeMap<K, V>,
    old: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = (&'a K, &'a V)> {
    new.iter().filter(|(key, value)| old.get(key) != Some(value))
}

/// Returns the [`added`] entries with their values formatted.
fn added_as_text<V: PartialEq + ToString>(
    new: &BTreeMap<String, V>,
    old: &BTreeMap<String, V>,
) -> BTreeMap<String, String> {
    added(new, old).map(|(key, value)| (key.clone(), value.to_string())).collect()
}

/// Returns the keys of `old` that are missing in `new`.
fn removed<K: Ord + ToString, V>(new: &BTreeMap<K, V>, old: &BTreeMap<K, V>) -> Vec<String> {
    old.keys().filter(|key| !new.contains_key(key)).map(ToString::to_string).collect()
}
