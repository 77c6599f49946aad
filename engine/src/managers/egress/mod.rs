//! Connects overlay endpoints to external networks through a NAT bridge, and publishes their ports.

mod bridge;
mod firewall;
mod held_ports;
mod hooks;
mod link;
mod pool;
pub(crate) mod published_ports;
pub(crate) mod rules;
mod state;
pub(crate) mod subnets;
mod update;

use crate::managers::egress::held_ports::HeldPorts;
use crate::managers::egress::pool::EgressPool;
use crate::managers::egress::state::FirewallState;
use kernel::LinkRef;
use model::EndpointId;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// Owns the egress bridge, its subnets (stored under `egress/`), its firewall rules and the published ports.
#[derive(Default)]
pub(crate) struct EgressManager {
    pool: Mutex<EgressPool>,
    /// The installed firewall rules. Held during their update, and taken before `pool` and the registry lock.
    firewall: Mutex<FirewallState>,
    /// The egress interface of each endpoint, as last observed.
    links: Mutex<BTreeMap<EndpointId, LinkRef>>,
    held_ports: HeldPorts,
}

impl EgressManager {
    /// Makes an endpoint's published ports available to other processes.
    pub(crate) fn release_ports(&self, endpoint: &EndpointId) {
        self.held_ports.release(endpoint);
    }

    /// Returns the endpoints that have a published port which another process is using.
    pub(crate) fn endpoints_awaiting_ports(&self) -> Vec<EndpointId> {
        self.held_ports.waiting()
    }
}
