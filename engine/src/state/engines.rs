//! What container engines have here: networks that stand for theirs, pools, and links that they take over.

use crate::state::pools::PendingPools;
use model::{EndpointId, Handoff, NetworkId, Runtime};
use std::collections::BTreeMap;

/// What Docker, Podman and runtimes of CNI have here.
#[derive(Debug, Clone, Default)]
pub(crate) struct EngineObjects {
    /// How far they are with the endpoints whose links they take over.
    pub(crate) handoff: BTreeMap<EndpointId, Handoff>,
    /// Pools that they asked for and that no network has.
    pub(crate) pools: PendingPools,
    /// The networks that stand for some of theirs, and were not made for them.
    pub(crate) networks: BTreeMap<(Runtime, String), NetworkId>,
}
