//! Corrects the ranges that a network was created with.
//!
//! Unlike a user's update, this also changes the pools that stand for the network, and it is not refused if an
//! endpoint's address is outside the new ranges. Such an endpoint keeps its address for as long as it runs.

use std::collections::BTreeMap;

use ipam::AddressSpace;
use ipnet::IpNet;
use model::update::changes;
use model::{AddressRange, Network};

use crate::Error;
use crate::context::Context;
use crate::context::locks::Lock;
use crate::managers::set::Managers;
use crate::networks::update::rollout;
use crate::registry::addresses::pools;

/// Makes `network` what it would be if the subnets in `ranges` had been created with those ranges.
pub(crate) fn correct(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    ranges: &BTreeMap<IpNet, Vec<AddressRange>>,
) -> Result<(), Error> {
    let _guard = cx.locks.take([Lock::Network(network.id.clone())]);
    let (old, entry) = super::read_current(cx, network)?;

    let mut new = old.clone();
    new.history.generation = old.history.generation.saturating_add(1);
    new.history.corrections = Some(old.history.corrections.unwrap_or(0).saturating_add(1));
    for subnet in &mut new.subnets {
        let Some(ranges) = ranges.get(&subnet.prefix) else { continue };
        match new.history.original_ranges.get_mut(&subnet.prefix) {
            // The user has chosen other ranges since, and those stay.
            Some(original) => original.clone_from(ranges),
            None => subnet.ranges.clone_from(ranges),
        }
    }
    AddressSpace::new().add_network(new.name.clone(), &pools::pools(&new)).map_err(Error::ipam(&new.name))?;

    let committed = super::commit(cx, managers, &old, &new, &entry);
    // This also clears the pending update of a failed commit. The rollout itself repeats a step that fails.
    let _ = rollout::apply_locked_update(cx, managers, &network.id);
    committed?;
    super::announce(cx, &old, &changes(&old, &new));
    Ok(())
}
