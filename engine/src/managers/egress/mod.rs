//! Connects overlay endpoints to external networks through a NAT bridge, and publishes their ports.

mod bridge;
mod bridge_pool;
mod endpoint_link;
mod endpoint_rules;
mod hooks;
mod host_changes;
mod installed_rules;
pub(crate) mod published_ports;
pub(crate) mod rules;
pub(crate) mod subnets;

use std::collections::BTreeMap;

use kernel::{LinkRef, PortReservation};
use model::EndpointId;
use parking_lot::Mutex;

use crate::managers::egress::bridge_pool::EgressPool;
use crate::managers::egress::installed_rules::FirewallState;

/// Owns the egress bridge, its subnets (stored under `egress/`), its firewall rules and the published ports.
#[derive(Default)]
pub(crate) struct EgressManager {
    pool: Mutex<EgressPool>,
    /// The installed firewall rules. Held during their update, and taken before `pool` and the registry lock.
    firewall: Mutex<FirewallState>,
    /// The egress interface of each endpoint, as last observed.
    links: Mutex<BTreeMap<EndpointId, LinkRef>>,
    /// The sockets that keep other processes from binding each endpoint's published ports. `None` means that another
    /// process is using one of them.
    held_ports: Mutex<BTreeMap<EndpointId, Option<Vec<PortReservation>>>>,
}

impl EgressManager {
    /// Makes an endpoint's published ports available to other processes.
    pub(crate) fn release_ports(&self, endpoint: &EndpointId) {
        self.held_ports.lock().remove(endpoint);
    }

    /// Returns the endpoints that have a published port which another process is using.
    pub(crate) fn endpoints_awaiting_ports(&self) -> Vec<EndpointId> {
        self.held_ports.lock().iter().filter(|(_, sockets)| sockets.is_none()).map(|(id, _)| id.clone()).collect()
    }
}
