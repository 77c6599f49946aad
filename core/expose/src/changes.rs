//! Compares the planned services with the existing endpoints.
//!
//! An endpoint belongs to a service, so it stays while its container is stopped or replaced. Its lease is released only
//! if the user stops exposing the service. After any other detach, the ledger keeps the lease like that of a stopped
//! container.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use model::{Endpoint, EndpointId, Forward, Name, Runtime};

use crate::{Choices, Decision, Lan, Service, Skip, Target, named_ports};

/// How long an address waits for a service that is being updated, as with `down`, `pull` and `up`.
const UPDATE_TIME: Duration = Duration::from_mins(15);
/// How long an address waits for a removed container that has no Compose project, and that the user did not choose by
/// name. Such a container is often a finished job.
const REPLACEMENT_TIME: Duration = Duration::from_secs(30);
/// How long the sockets of a container can still appear in [`Lan::listeners`] after it has stopped.
const CLOSING_TIME: Duration = Duration::from_secs(5);

/// The choices, containers and exposed endpoints of one host at one moment, which [`changes()`] compares.
#[derive(Debug, Clone)]
pub struct HostSnapshot {
    /// The user's choices.
    pub choices: Choices,
    /// The network.
    pub lan: Lan,
    /// The result of [`plan`](crate::plan()).
    pub services: Vec<Service>,
    /// The exposed endpoints.
    pub endpoints: Vec<Endpoint>,
    /// The runtimes that have listed their containers. The others may still be running theirs.
    pub known: BTreeSet<Runtime>,
    /// The IDs of the containers whose state is unknown.
    pub unread: BTreeSet<String>,
    /// How long each of the [idle](Self::is_idle) endpoints has been so.
    pub idle: BTreeMap<EndpointId, Duration>,
}

/// The change that the endpoint of one service needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// It is missing.
    Attach(Target),
    /// It has another container, or other names or ports.
    Update(EndpointId, Target),
    /// It must be removed for now, but its lease is kept.
    Detach(EndpointId),
    /// The user no longer wants it, so its lease is released too.
    Release(EndpointId, Target),
}

/// Returns the changes that the endpoints need, by service.
pub fn changes(snapshot: &HostSnapshot) -> BTreeMap<String, Change> {
    let HostSnapshot { choices, lan, services, endpoints, .. } = snapshot;
    let mut wanted: Vec<Target> = named_ports(services, choices, lan).into_iter().map(|port| port.target).collect();
    let running = services.iter().filter(|it| it.decision == Decision::Expose && it.pid.is_some());
    for service in running.filter(|service| !snapshot.unread.contains(&service.container.id)) {
        if snapshot.representative(&service.container.key()) == Some(service) {
            wanted.push(Target::of_service(service));
        }
    }

    let mut changes = BTreeMap::new();
    let mut existing = Vec::new();
    for endpoint in endpoints {
        let Some(current) = Target::of_endpoint(endpoint) else { continue };
        if let Some(change) = snapshot.change_of(endpoint, &current, &wanted) {
            changes.insert(current.exposed.service.clone(), change);
        }
        existing.push(current);
    }

    for target in wanted {
        let key = target.exposed.service.clone();
        // Leases follow container names. If this container, or an earlier one with its name, still has an endpoint
        // under another key, attaching now would take a second lease. Wait until that endpoint is updated or detached.
        let exists = existing.iter().any(|it| {
            it.exposed.service == key || is_same_container(it, &target) || has_same_container_name(it, &target)
        });
        if !exists && choices.may_take_address(&key) {
            changes.insert(key, Change::Attach(target));
        }
    }
    changes
}

fn is_same_container(a: &Target, b: &Target) -> bool {
    a.container.id.is_some() && a.container.id == b.container.id
}

fn has_same_container_name(a: &Target, b: &Target) -> bool {
    a.exposed.runtime == b.exposed.runtime && a.name() == b.name()
}

impl HostSnapshot {
    /// Returns the endpoint of the service `key`.
    pub fn endpoint(&self, key: &str) -> Option<&Endpoint> {
        self.endpoints.iter().find(|endpoint| endpoint.exposed.as_ref().is_some_and(|it| it.service == key))
    }

    /// Returns the container that stands for the service `key`, which has several during an update or with replicas.
    pub fn representative(&self, key: &str) -> Option<&Service> {
        let current = self.endpoint(key).and_then(|endpoint| endpoint.container.id.as_ref()).map(Name::as_str);
        self.services.iter().filter(|service| service.container.key() == key).min_by_key(|service| {
            let container = &service.container;
            (
                service.pid.is_none(),
                service.decision != Decision::Expose,
                self.choices.is_of_other_runtime(key, container.runtime),
                current != Some(&container.id),
                &container.name,
            )
        })
    }

    /// Returns whether the runtime has said that no container of the endpoint's service is running.
    pub fn is_idle(&self, endpoint: &Endpoint) -> bool {
        let Some(target) = &endpoint.exposed else { return false };
        target.runtime.is_some_and(|runtime| self.known.contains(&runtime))
            && endpoint.container.id.as_ref().is_none_or(|id| !self.unread.contains(id.as_str()))
            && self.representative(&target.service).is_none_or(|service| service.pid.is_none())
    }

    /// Returns whether the user has withdrawn the service `key`.
    pub fn is_undone(&self, key: &str) -> bool {
        match self.representative(key) {
            Some(service) => service.is_left_out || service.decision == Decision::Offer || self.choices.is_empty(),
            None => self.choices.is_undone(key),
        }
    }

    fn change_of(&self, endpoint: &Endpoint, current: &Target, wanted: &[Target]) -> Option<Change> {
        let id = endpoint.id.clone();
        let key = &current.exposed.service;
        if self.choices.has_moved(current) {
            return Some(Change::Detach(id));
        }
        if self.is_undone(key) {
            return Some(Change::Release(id, current.clone()));
        }
        if self.lan.network.as_ref().is_some_and(|network| *network != endpoint.network) {
            return Some(Change::Detach(id));
        }

        let is_renamed = |it: &&Target| is_same_container(it, current) && self.endpoint(&it.exposed.service).is_none();
        let running = wanted.iter().find(|it| it.exposed.service == *key).or_else(|| wanted.iter().find(is_renamed));
        match running.cloned().or_else(|| self.while_waiting(endpoint, current, wanted)) {
            Some(target) if target == *current => None,
            Some(target) => Some(Change::Update(id, target)),
            None => Some(Change::Detach(id)),
        }
    }

    /// Plans an endpoint whose service is not known to be running. Returns `None` if it has nothing to wait for.
    fn while_waiting(&self, endpoint: &Endpoint, current: &Target, wanted: &[Target]) -> Option<Target> {
        let key = &current.exposed.service;
        let idle = self.idle.get(&endpoint.id).copied().unwrap_or_default();
        let is_long_lived = key.contains('/') || self.choices.chosen.contains_key(key);

        let mut target = match self.representative(key) {
            Some(service) if self.unread.contains(&service.container.id) => current.clone(),
            Some(Service { pid: Some(_), .. } | Service { decision: Decision::Skip(Skip::OnLan(_)), .. }) => {
                return None;
            }
            Some(_) if !is_long_lived && idle >= UPDATE_TIME => return None,
            // Compose gives a replacement container a temporary name until it starts. The lease must not follow that
            // name, so keep the current container in the record.
            Some(service) if service.decision == Decision::Expose => {
                Target { container: current.container.clone(), ..Target::of_service(service) }
            }
            None if idle >= if is_long_lived { UPDATE_TIME } else { REPLACEMENT_TIME } => return None,
            _ if self.is_idle(endpoint) && self.has_successor(current, wanted) => return None,
            _ => current.clone(),
        };
        target.exposed.forwards.retain(|forward| !self.is_host_port_reused(forward, key, idle));
        Some(target)
    }

    /// Returns whether a running container or a named port needs one of the names of the idle endpoint `current`, or
    /// its lease.
    fn has_successor(&self, current: &Target, wanted: &[Target]) -> bool {
        let is_wanted = |name: &Name| {
            self.lan.names.contains(name.as_str()) || wanted.iter().any(|other| other.aliases.contains(name))
        };
        current.aliases.iter().chain(&current.container.name).any(is_wanted)
            || wanted.iter().any(|other| has_same_container_name(other, current) || is_same_container(other, current))
    }

    /// Returns whether another container or program now uses the host port of `forward`.
    ///
    /// The service `key` has been stopped for the time `idle`, which has freed its port. If the forward stayed, its URL
    /// would open whatever has bound that port since.
    fn is_host_port_reused(&self, forward: &Forward, key: &str, idle: Duration) -> bool {
        let ports = forward.on_host();
        let owner = self.choices.sidecars.get(key).map(|share| &share.owner);
        for other in self.services.iter().filter(|it| it.pid.is_some() && it.container.key() != key) {
            // If the service is behind a VPN container, that `owner` keeps publishing the service's port while it is
            // stopped. That is no reuse, so only the owner's own share of the ports counts.
            let is_owner = Some(&other.container.name) == owner;
            let mut used = Vec::new();
            if !is_owner {
                used.extend_from_slice(&other.container.published);
            }
            if is_owner || other.behind.is_some() {
                used.extend_from_slice(&other.published);
            }
            if used.iter().any(|theirs| self.lan.reaches(theirs) && theirs.overlaps(&ports)) {
                return true;
            }
        }

        let is_owner_running = self.services.iter().any(|it| Some(&it.container.name) == owner && it.pid.is_some());
        let mut listeners = self.lan.listeners.iter().filter(|listener| listener.is_among(&ports));
        !is_owner_running && idle >= CLOSING_TIME && listeners.any(|listener| !listener.is_new)
    }
}
