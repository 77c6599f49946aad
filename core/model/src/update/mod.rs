//! Changes to the settings of an existing network.
//!
//! An update builds a new record from the old one and validates it with the code that validates new networks.

mod history;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

pub use history::{Definition, History};
use serde::{Deserialize, Serialize};

use crate::option::{DriverOption, Protection, Update};
use crate::{Error, Network, NetworkId, NetworkSpec, Runtime, Settings, Subnet, option, setup, subnet};

/// Changes to a network. The fields correspond to the flags of `trunkline network update`. Other settings are kept.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct NetworkUpdate {
    /// Gateway IP addresses. Each replaces the gateway of its subnet.
    pub gateways: Vec<String>,
    /// Ranges for dynamic allocation, which replace the ranges of their subnets. To remove a limit, pass the subnet.
    pub ip_ranges: Vec<String>,
    /// IP addresses to reserve, keyed by a descriptive name.
    pub aux_addresses: BTreeMap<String, String>,
    /// Reserved IP addresses to release, by name or address.
    pub remove_aux_addresses: Vec<String>,
    /// Labels to set.
    pub labels: BTreeMap<String, String>,
    /// Keys of the labels to remove.
    pub remove_labels: Vec<String>,
    /// Driver options to set. For example, `{"mtu": "1400"}`.
    pub options: BTreeMap<String, String>,
    /// Keys of the driver options to reset to their defaults.
    pub remove_options: Vec<String>,
}

/// A request to move a macvlan or ipvlan network to another interface of this host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct NetworkMove {
    /// The new parent interface, such as `eth1`, or `eth1.20` for a VLAN.
    pub parent: String,
}

/// The result of updating a network, or of a dry run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NetworkUpdated {
    /// Network ID.
    pub id: NetworkId,
    /// The settings that differ. Empty if the network already had the requested settings.
    pub changes: Vec<SettingChange>,
    /// Warnings to show to the user.
    pub warnings: Vec<String>,
}

/// The old and new values of one setting.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SettingChange {
    /// Human-readable name of the setting, such as `option mtu` or `gateway of 10.0.0.0/24`.
    pub setting: String,
    /// Previous value, or null if it was not set.
    pub old: Option<String>,
    /// New value, or null if it is no longer set.
    pub new: Option<String>,
}

impl fmt::Display for SettingChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let old = self.old.as_deref().unwrap_or("(unset)");
        let new = self.new.as_deref().unwrap_or("(unset)");
        write!(f, "{}: {old} -> {new}", self.setting)
    }
}

impl NetworkUpdate {
    /// Returns a copy of `network` with these changes, and warnings for the user.
    ///
    /// # Errors
    /// Fails if a value is invalid, a setting cannot be changed, or the result could not be created as a new network.
    pub fn apply(&self, network: &Network) -> Result<(Network, Vec<String>), Error> {
        let mut warnings = Vec::new();
        let mut updated = network.clone();
        self.change_options(&mut updated)?;
        // Validation would blame the settings that conflict with a fixed option, and removing those would not help.
        self.reject_fixed_difference(network, &updated)?;
        self.change_labels(&mut updated, &mut warnings)?;
        self.change_subnets(&mut updated, &mut warnings)?;

        let resolved = spec_of(&updated).resolve()?;
        updated.settings = resolved.settings;
        self.reject_fixed_difference(network, &updated)?;

        let known = spec_of(network).resolve().map(|resolved| resolved.warnings).unwrap_or_default();
        warnings.extend(resolved.warnings.into_iter().filter(|warning| !known.contains(warning)));
        Ok((updated, warnings))
    }

    fn reject_fixed_difference(&self, network: &Network, updated: &Network) -> Result<(), Error> {
        let Some(setting) = fixed_difference(network, updated) else { return Ok(()) };

        let is_on_lan = !network.settings.driver.is_overlay() && !network.has_own_dummy();
        let hint = match self.options.get(option::PARENT.key) {
            Some(parent) if is_on_lan && !parent.is_empty() && !network.settings.internal => {
                format!("to move it on this host, run `{}`", setup::move_command(network.name.as_str(), parent))
            }
            _ => "create a new network".to_owned(),
        };
        Err(Error::Options(format!("cannot change the {setting} of an existing network; hint: {hint}")))
    }

    fn change_options(&self, network: &mut Network) -> Result<(), Error> {
        // Reject a mistyped key, which would otherwise remove nothing.
        let removed = self.remove_options.iter().map(|key| (key.clone(), String::new())).collect();
        option::normalize(network.settings.driver.kind(), &removed)?;

        let changed: BTreeSet<&str> =
            self.options.keys().chain(&self.remove_options).map(|key| option::canonical_key(key)).collect();
        let mut requested = spec_of(network).options;
        for options in [&mut network.options, &mut requested] {
            options.retain(|key, _| !changed.contains(option::canonical_key(key)));
            options.extend(self.options.clone());
        }
        // An option that was harmless to ignore may depend on one that changes now.
        Protection::of(network).require(&requested)?;

        // Running containers depend on the DNS server, so it stays when the option that implied it changes.
        let is_implied = network.settings.mdns && !network.options.contains_key(option::DNS.key);
        let keeps_mdns = network.options.get(option::MDNS.key).is_some_and(|value| value == "true");
        if is_implied && !keeps_mdns && changed.contains(option::MDNS.key) && !changed.contains(option::DNS.key) {
            network.options.insert(option::DNS.key.into(), "true".into());
        }
        Ok(())
    }

    fn change_labels(&self, network: &mut Network, warnings: &mut Vec<String>) -> Result<(), Error> {
        if let Some(key) = self.labels.keys().chain(&self.remove_labels).find(|key| Runtime::owns_label(key)) {
            return Err(Error::Options(format!("cannot change label {key:?}, which is reserved for Trunkline")));
        }

        for key in &self.remove_labels {
            if network.labels.remove(key).is_none() {
                warnings.push(format!("the network has no label {key:?}"));
            }
        }
        network.labels.extend(self.labels.clone());
        Ok(())
    }

    fn change_subnets(&self, network: &mut Network, warnings: &mut Vec<String>) -> Result<(), Error> {
        for given in &self.remove_aux_addresses {
            let was_reserved = remove_aux_address(&mut network.subnets, given);
            if !was_reserved {
                warnings.push(format!("the network has no reserved address {given:?}"));
            }
        }

        let prefixes: Vec<String> = network.subnets.iter().map(|subnet| subnet.prefix.to_string()).collect();
        let onlink = option::effective(&network.options).contains_key(option::ONLINK.key);
        let given = subnet::consolidate(&prefixes, &self.gateways, &self.ip_ranges, &self.aux_addresses, onlink)?;
        if network.settings.dhcp && given.iter().any(|subnet| !subnet.is_ipv6() && subnet.gateway.is_some()) {
            return Err(Error::Options("cannot change the IPv4 gateway because the DHCP server assigns it".into()));
        }

        for (subnet, given) in network.subnets.iter_mut().zip(given) {
            merge_subnet(subnet, given);
        }
        Ok(())
    }
}

/// Removes the reserved addresses whose name or address is `given`. Returns whether there were any.
fn remove_aux_address(subnets: &mut [Subnet], given: &str) -> bool {
    let address = given.parse().ok();
    let mut was_reserved = false;
    for subnet in subnets {
        let count = subnet.aux.len();
        subnet.aux.retain(|name, aux| name != given && Some(*aux) != address);
        was_reserved |= subnet.aux.len() < count;
    }
    was_reserved
}

/// Overwrites the values of `subnet` that are set in `given`.
fn merge_subnet(subnet: &mut Subnet, given: Subnet) {
    if !given.ranges.is_empty() && range_text(&given) != range_text(subnet) {
        subnet.ranges = given.ranges.into_iter().filter(|range| !range.covers(&subnet.prefix)).collect();
    }
    subnet.gateway = given.gateway.or(subnet.gateway);
    subnet.no_gateway &= subnet.gateway.is_none();
    subnet.aux.extend(given.aux);
    // The gateway needs no second reservation.
    subnet.aux.retain(|_, address| Some(*address) != subnet.gateway);
}

fn range_text(subnet: &Subnet) -> String {
    match subnet.ranges.as_slice() {
        [] => subnet.prefix.to_string(),
        ranges => ranges.iter().map(ToString::to_string).collect::<Vec<_>>().join(","),
    }
}

/// Returns the definition that would create `network`, without its labels and reserved addresses.
pub fn spec_of(network: &Network) -> NetworkSpec {
    // Earlier versions stored protections that the driver ignores, and such a network must stay usable.
    let mut options = network.options.clone();
    options.retain(|key, value| !Protection::of(network).lacks(key, value));

    let subnets = &network.subnets;
    NetworkSpec {
        name: network.name.to_string(),
        driver: network.settings.driver.kind().to_string(),
        subnets: subnets.iter().map(|subnet| subnet.prefix.to_string()).collect(),
        // A DHCP server may name a gateway that a user could not.
        gateways: subnets
            .iter()
            .filter(|subnet| !subnet.learned)
            .filter_map(|subnet| subnet.gateway)
            .map(|gateway| gateway.to_string())
            .collect(),
        ip_ranges: subnets.iter().flat_map(|subnet| &subnet.ranges).map(ToString::to_string).collect(),
        internal: network.settings.internal,
        options,
        ..NetworkSpec::default()
    }
}

/// Returns the options whose effective values differ.
fn changed_options(old: &Network, new: &Network) -> impl Iterator<Item = &'static DriverOption> {
    let old = option::effective(&old.options);
    let new = option::effective(&new.options);
    option::TABLE.iter().filter(move |option| old.get(option.key) != new.get(option.key))
}

/// Names a setting that differs between two versions of a network although no update may change it.
pub fn fixed_difference(old: &Network, new: &Network) -> Option<String> {
    if let Some(option) = changed_options(old, new).find(|option| option.update == Update::Fixed) {
        return Some(format!("{} option", option.key));
    }
    if !fixed_settings_match(&old.settings, &new.settings) {
        return Some("driver mode".into());
    }
    None
}

fn fixed_settings_match(old: &Settings, new: &Settings) -> bool {
    old.driver == new.driver
        && old.dhcp == new.dhcp
        && old.internal == new.internal
        && old.encrypted == new.encrypted
        && old.via == new.via
}

/// Returns a changed option that running endpoints cannot follow.
pub fn offline_option(old: &Network, new: &Network) -> Option<&'static str> {
    let mut changed = changed_options(old, new).filter(|option| !option.is_ignored_by(&new.settings));
    changed.find(|option| option.update != Update::Live).map(|option| option.key)
}

/// Lists the settings that differ between two versions of a network, sorted by name.
pub fn changes(old: &Network, new: &Network) -> Vec<SettingChange> {
    let old = setting_values(old);
    let new = setting_values(new);
    let names: BTreeSet<&String> = old.keys().chain(new.keys()).collect();

    names
        .into_iter()
        .map(|name| SettingChange { setting: name.clone(), old: old.get(name).cloned(), new: new.get(name).cloned() })
        .filter(|change| change.old != change.new)
        .collect()
}

fn setting_values(network: &Network) -> BTreeMap<String, String> {
    let mut values = BTreeMap::new();
    for subnet in &network.subnets {
        let prefix = subnet.prefix;
        values.insert(format!("ip-range of {prefix}"), range_text(subnet));
        if let Some(gateway) = subnet.gateway {
            values.insert(format!("gateway of {prefix}"), gateway.to_string());
        }
        for (name, address) in &subnet.aux {
            values.insert(format!("aux-address {name} in {prefix}"), address.to_string());
        }
    }

    for (key, value) in option::effective(&network.options) {
        values.insert(format!("option {key}"), value);
    }
    // The default depends on the driver and on the version that created the network.
    values.insert("option dns".into(), network.settings.dns.to_string());

    for (key, value) in &network.labels {
        values.insert(format!("label {key}"), value.clone());
    }
    values
}
