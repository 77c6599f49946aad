//! Tracks the firewall rules that the egress manager installed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use model::{Endpoint, NamespaceId};
use plan::egress::{EgressRules, HostForwarding};
use plan::overlay::{gateway_neighbors, gateway_routes};
use plan::{Neighbor, Route};

use crate::registry::mirror::EndpointMirror;

/// The source addresses that the egress interfaces of each container may use.
pub(super) type SourcesByContainer = BTreeMap<NamespaceId, BTreeSet<Neighbor>>;

/// The last known state of the egress firewall rules.
#[derive(Debug, Default)]
pub(super) struct FirewallState {
    /// The most recently installed rules, or `None` if the bridge is not set up.
    pub(super) rules: Option<EgressRules>,
    /// The state of the host when `rules` was installed.
    pub(super) host: HostForwarding,
    /// The endpoints that `rules` was computed for.
    pub(super) users: EndpointMirror<User>,
    /// The number of orphaned interfaces that `rules` was computed for. They only ever disappear.
    pub(super) orphans: usize,
    /// The sources in `rules`, by container.
    pub(super) sources: SourcesByContainer,
    /// The egress addresses that may have flows of their own.
    pub(super) active: BTreeSet<IpAddr>,
    /// Whether the latest update failed, so that the kernel's state is unknown.
    pub(super) is_incomplete: bool,
}

/// An endpoint's part of the bridge's configuration.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct User {
    pub(super) namespace: NamespaceId,
    pub(super) neighbors: Vec<Neighbor>,
    pub(super) routes: Vec<Route>,
    pub(super) publishes: bool,
}

impl User {
    pub(super) fn of(endpoint: &Endpoint) -> Option<Self> {
        if endpoint.egress.is_empty() {
            return None;
        }

        Some(Self {
            namespace: endpoint.attachment.namespace.clone(),
            neighbors: gateway_neighbors(endpoint).collect(),
            routes: gateway_routes(endpoint).collect(),
            publishes: !endpoint.published.is_empty(),
        })
    }
}
