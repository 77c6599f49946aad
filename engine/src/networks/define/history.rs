//! Tells a changed definition from a stale one.
//!
//! Every attach carries the host's copy of the definition, and copies are not edited on all hosts at once. The
//! network's record therefore holds the definition that was applied last, and digests of those before it. A definition
//! is a change if it is new, or if the host that applied the last one has gone back to it. Only its differences from
//! the last one are applied, so it does not undo `trunkline network update`.

use model::update::{Definition, History};
use model::{HostId, Network};

use crate::{Error, schema};

/// The number of digests that a network retains. Each definition has two.
const MAX_SUPERSEDED: usize = 64;

/// How a definition relates to those that a network has seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Age {
    Current,
    Stale,
    Changed,
}

/// Returns the 64-bit FNV-1a hash of `bytes` in hexadecimal. It must be the same in every version.
pub(super) fn digest(bytes: &[u8]) -> String {
    const OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x0100_0000_01b3;

    let hash = bytes.iter().fold(OFFSET_BASIS, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(PRIME));
    format!("{hash:016x}")
}

pub(super) fn is_superseded(history: &History, definition: &Definition) -> bool {
    history.superseded.contains(&digest(&schema::json(definition)))
}

/// Returns whether `host` applied the last definition. `host` is `None` on a standalone host.
pub(super) fn is_author(history: &History, host: Option<&HostId>) -> bool {
    host.is_none() || history.defined_by.as_ref() == host
}

pub(super) fn age(network: &Network, definition: &Definition, host: Option<&HostId>) -> Age {
    let history = &network.history;
    if definition.changes_since(&history.definition.clone().unwrap_or_default()) == Default::default() {
        Age::Current
    } else if is_superseded(history, definition) && !is_author(history, host) {
        Age::Stale
    } else {
        Age::Changed
    }
}

/// Returns `network` with the changes in `definition`, which `host` has presented.
pub(super) fn apply_definition(
    network: &Network,
    definition: &Definition,
    host: Option<&HostId>,
) -> Result<(Network, Vec<String>), Error> {
    // Another host may have applied this definition or a later one in the meantime.
    if age(network, definition, host) != Age::Changed {
        return Ok((network.clone(), Vec::new()));
    }

    let last = network.history.definition.clone().unwrap_or_default();
    let (mut updated, warnings) = definition.changes_since(&last).apply(network)?;
    let history = &mut updated.history;

    // The recorded gateways include those that the definition omitted, so remember it without gateways too.
    for variant in [&last, &Definition { gateways: Default::default(), ..last.clone() }] {
        let digest = digest(&schema::json(variant));
        history.superseded.retain(|known| *known != digest);
        history.superseded.push(digest);
    }
    history.superseded.drain(..history.superseded.len().saturating_sub(MAX_SUPERSEDED));

    let gateways = last.gateways.into_iter().chain(definition.gateways.clone()).collect();
    history.definition = Some(Definition { gateways, ..definition.clone() });
    history.defined_by = host.cloned();
    Ok((updated, warnings))
}
