//! Merges a joining host's DHCP networks into the cluster's equal networks of the same name.
//!
//! Such networks have no pool that could conflict, so they differ only in their IDs, their parents and the subnets that
//! they have learned. The host takes the cluster's ID ([`switch`]), and keeps its parent. See
//! `design/managed-cluster.md`.

pub(crate) mod switch;

use model::option::{self, Update};
use model::{ErrorCode, Network, Parent, Subnet};
use store::Entry;

use crate::managers::dhcp::subnet::MAX_LEARNED_SUBNETS;
use crate::registry::addresses::address_space;
use crate::{Error, schema};

const REMOVAL_HINT: &str = "remove it on this host or in the cluster, then try again";

/// A network of this host that becomes one of the cluster's.
pub(super) struct Merge {
    pub(super) own: Network,
    /// The cluster's network, with the subnets that it must learn from this host.
    pub(super) merged: Network,
}

/// Plans the merge of `own` into the one of the cluster's `networks` that has its name. `records` are this host's.
///
/// Returns `None` unless both get all of their addresses from the LAN. Fails if they differ in another way, because
/// containers would gain or lose a feature without notice.
pub(super) fn plan(own: &Network, records: &[Entry], networks: &[&Network]) -> Result<Option<Merge>, Error> {
    let Some(&other) = networks.iter().find(|other| other.name == own.name) else { return Ok(None) };
    if !can_merge(own) || !can_merge(other) {
        return Ok(None);
    }
    check_settings(own, other)?;

    let mut merged = other.clone();
    for subnet in &own.subnets {
        // The next lease adds a learned subnet again.
        if !subnet.learned || has_claims(own, subnet, records) {
            add_subnet(&mut merged, subnet, networks)?;
        }
    }
    Ok(Some(Merge { own: own.clone(), merged }))
}

/// Returns whether `network` is a usable DHCP network that neither assigns nor reserves addresses itself.
pub(super) fn can_merge(network: &Network) -> bool {
    network.settings.dhcp
        && network.subnets.iter().all(|subnet| !network.allocates_from(subnet) && subnet.aux.is_empty())
        && network.requested_parent() != Parent::None
        && network.unsupported().is_empty()
        && !network.in_delete
}

/// Fails unless the networks have the same settings, and names the options that differ.
fn check_settings(own: &Network, other: &Network) -> Result<(), Error> {
    if own.settings == other.settings {
        return Ok(());
    }

    let own_driver = own.settings.driver.kind();
    let other_driver = other.settings.driver.kind();
    if own_driver != other_driver {
        let reason = format!("it uses {own_driver} on this host, and {other_driver} in the cluster");
        return Err(refusal(own, &reason, REMOVAL_HINT));
    }

    let own_options = option::effective(&own.options);
    let other_options = option::effective(&other.options);
    let mut differences = Vec::new();
    let mut is_fixed = false;
    for option in option::TABLE.iter().filter(|option| option.key != option::PARENT.key) {
        let ours = own_options.get(option.key).map_or("unset", String::as_str);
        let theirs = other_options.get(option.key).map_or("unset", String::as_str);
        if ours != theirs {
            differences.push(format!("option {} is {ours} on this host and {theirs} in the cluster", option.key));
            is_fixed |= option.update == Update::Fixed;
        }
    }
    if differences.is_empty() {
        return Err(refusal(own, "the settings differ", REMOVAL_HINT));
    }

    let hint = if is_fixed { REMOVAL_HINT } else { "make them equal with `trunkline network update`, then try again" };
    Err(refusal(own, &differences.join(", "), hint))
}

/// Returns whether a running or stopped container has an address in `subnet`.
fn has_claims(network: &Network, subnet: &Subnet, records: &[Entry]) -> bool {
    let mut claims = records.iter().filter_map(|entry| schema::claimed(&entry.key, std::iter::once(network)));
    claims.any(|(_, address)| subnet.prefix.contains(&address))
}

/// Gives `merged` a subnet in which this host's claims keep their keys. That of another LAN is learned as from a lease.
fn add_subnet(merged: &mut Network, subnet: &Subnet, networks: &[&Network]) -> Result<(), Error> {
    let prefix = subnet.prefix;
    if merged.subnets.iter().any(|other| other.prefix == prefix && address_space::has_same_claims(subnet, other)) {
        return Ok(());
    }

    for network in networks {
        let conflict = if network.id == merged.id {
            // The subnets of one network must not overlap at all.
            network.subnets.iter().map(|other| other.prefix).find(|other| address_space::overlap(other, &prefix))
        } else {
            address_space::incompatible_overlap(merged, subnet, network)
        };
        if let Some(other) = conflict {
            let reason = format!("its subnet {prefix} overlaps {other} of the cluster's {}", network.name);
            return Err(refusal(merged, &reason, REMOVAL_HINT));
        }
    }

    let can_learn = merged.subnets.iter().all(|other| other.learned) && merged.subnets.len() < MAX_LEARNED_SUBNETS;
    if !subnet.learned || !can_learn {
        return Err(refusal(merged, &format!("only this host's has the subnet {prefix}"), REMOVAL_HINT));
    }

    // The last subnet is the original one.
    merged.subnets.insert(0, subnet.clone());
    Ok(())
}

fn refusal(network: &Network, reason: &str, hint: &str) -> Error {
    let message = format!("failed to merge network {} with the cluster's: {reason}; hint: {hint}", network.name);
    Error::Conflict(ErrorCode::StoreConflict, message)
}
