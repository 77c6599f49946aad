//! The objects that container runtimes hold on this host.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use model::view::Finding;
use model::{EndpointId, Handoff, Name, Network, NetworkId, NetworkSpec, Runtime};
use serde::{Deserialize, Serialize};

use crate::registry::addresses::pools::{PendingPool, PendingPools, PoolId};
use crate::registry::host_gateway::HostGateway;

/// A persisted mapping from a runtime's network ID to a Trunkline network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Binding {
    pub(crate) runtime: Runtime,
    pub(crate) id: String,
    pub(crate) network: NetworkId,
    /// The runtime's name of the network, once it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) name: Option<Name>,
    /// The pools that the runtime was given before the network was known. They stand for the network's own pools.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) placeholders: Vec<PoolId>,
    #[serde(default, skip_serializing_if = "BindingState::is_confirmed")]
    pub(crate) state: BindingState,
    /// The network that could not be created, because the store was unreachable. It replaces a tentative binding if
    /// the names turn out to differ.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) postponed: Option<Box<NetworkSpec>>,
}

impl Binding {
    /// Creates a confirmed binding without a name.
    pub(crate) fn new(runtime: Runtime, id: &str, network: &NetworkId) -> Self {
        Self {
            runtime,
            id: id.to_owned(),
            network: network.clone(),
            name: None,
            placeholders: Vec::new(),
            state: BindingState::Confirmed,
            postponed: None,
        }
    }
}

/// Whether containers may use a [`Binding`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum BindingState {
    /// The definitions match, but the names are not known to match.
    Tentative,
    #[default]
    Confirmed,
    /// The runtime has removed its network, but the store does not reflect that yet.
    Removed,
}

impl BindingState {
    fn is_confirmed(&self) -> bool {
        *self == Self::Confirmed
    }
}

/// The label that holds a network's name in Docker.
pub(crate) const DOCKER_NAME_LABEL: &str = "docker.name";

/// Returns the name that a network created for the runtime's network `id` has until its real name is known.
pub(crate) fn generated_name(id: &str) -> String {
    format!("docker-{}", id.get(..12).unwrap_or(id))
}

/// Endpoint handoffs, pending address pools and network bindings.
#[derive(Debug, Clone, Default)]
pub(crate) struct RuntimeObjects {
    pub(crate) host_gateway: HostGateway,
    /// The progress of each endpoint whose interface a runtime moves and configures.
    pub(crate) handoffs: BTreeMap<EndpointId, Handoff>,
    /// When each handoff entered its stage, or was loaded.
    stage_started: BTreeMap<EndpointId, Instant>,
    /// The handoffs whose containers publish ports, and whose other networks are all internal.
    lan_only: BTreeSet<EndpointId>,
    /// The claim keys of the addresses that Docker is about to release, and when it deleted their endpoints.
    pub(crate) awaited_releases: BTreeMap<String, Instant>,
    /// The pools that do not belong to a network yet, by pool ID.
    pub(crate) pools: PendingPools,
    /// The pools that have left `pools` for a network that is still being created, which can take seconds.
    pub(crate) binding_pools: Vec<PoolId>,
    /// The network that each runtime network ID maps to.
    pub(crate) bindings: BTreeMap<String, Binding>,
    /// The IDs of the networks that had no name yet when a new process of the runtime loaded their driver.
    pub(crate) inherited_without_name: BTreeSet<String>,
    /// The problems that a frontend has found through the runtime's API.
    pub(crate) findings: Vec<Finding>,
}

impl RuntimeObjects {
    pub(crate) fn put_handoff(&mut self, handoff: Handoff) {
        if self.handoffs.get(&handoff.endpoint).is_none_or(|known| known.stage != handoff.stage) {
            self.stage_started.insert(handoff.endpoint.clone(), Instant::now());
        }
        self.handoffs.insert(handoff.endpoint.clone(), handoff);
    }

    pub(crate) fn remove_handoff(&mut self, id: &EndpointId) {
        self.handoffs.remove(id);
        self.stage_started.remove(id);
        self.lan_only.remove(id);
    }

    /// Records whether Docker cannot publish the ports of a handoff's container on the host.
    pub(crate) fn set_lan_only(&mut self, id: &EndpointId, is_lan_only: bool) {
        if is_lan_only && self.handoffs.contains_key(id) {
            self.lan_only.insert(id.clone());
        } else {
            self.lan_only.remove(id);
        }
    }

    /// Returns whether Docker is known to be unable to publish the ports of a handoff's container on the host.
    pub(crate) fn is_lan_only(&self, id: &EndpointId) -> bool {
        self.lan_only.contains(id)
    }

    /// Returns for how long this process has seen a handoff in its current stage.
    pub(crate) fn stage_age(&self, id: &EndpointId) -> Duration {
        self.stage_started.get(id).map_or(Duration::ZERO, Instant::elapsed)
    }

    pub(crate) fn put_pool(&mut self, pool: PendingPool) {
        self.pools.insert(pool.id.to_string(), pool);
    }

    pub(crate) fn bind(&mut self, binding: Binding) {
        self.bindings.insert(binding.id.clone(), binding);
    }

    /// Returns whether Docker knows `network` as `name`, or whether `name` was generated for it.
    pub(crate) fn is_docker_name(&self, network: &Network, name: &str) -> bool {
        self.docker_names(network).any(|own| own == name)
            || network.labels.get(&Runtime::Docker.network_label()).is_some_and(|id| generated_name(id) == name)
    }

    /// Returns the names that Docker has for `network`.
    pub(crate) fn docker_names<'a>(&'a self, network: &'a Network) -> impl Iterator<Item = &'a str> {
        let bindings = self.bindings.values().filter(|binding| binding.network == network.id);
        let bound = bindings.filter_map(|binding| Some(binding.name.as_ref()?.as_str()));
        bound.chain(network.labels.get(DOCKER_NAME_LABEL).map(String::as_str))
    }
}
