//! Attaches and detaches the endpoints of `trunkline expose`, and stores which services should have one.
//!
//! The [`expose`] crate decides what these endpoints are, and the daemon follows the runtimes' containers.

use std::collections::BTreeMap;

use expose::{Choices, Lan, Service};
use ledger::{Holder, Input};
use model::request::Target;
use model::view::EndpointView;
use model::{Container, Endpoint, EndpointId, EndpointOptions, ErrorCode, Labels, Name, Network, NetworkId, mdns};
use store::Txn;

use crate::addresses::{claims, docker_assignments};
use crate::context::Context;
use crate::endpoints::attach::{Workload, pipeline};
use crate::endpoints::{detach, target};
use crate::managers::set::Managers;
use crate::registry::Registry;
use crate::registry::index::Key;
use crate::request::EndpointRequest;
use crate::schema::access;
use crate::views::objects;
use crate::{Error, schema};

/// The key of the [`Choices`] in the embedded store. They concern only this host.
const CHOICES: &str = "expose/";

/// A handle for this host's exposed services.
#[derive(Clone, Copy)]
pub struct Exposed<'a> {
    cx: &'a Context,
    managers: &'a Managers,
}

impl<'a> Exposed<'a> {
    pub(crate) fn new(cx: &'a Context, managers: &'a Managers) -> Self {
        Self { cx, managers }
    }

    /// Reads the user's choices.
    ///
    /// # Errors
    /// Fails if the record cannot be read or is invalid.
    pub fn choices(self) -> Result<Choices, Error> {
        match self.cx.local.get(CHOICES).map_err(Error::store("read", CHOICES))? {
            Some(entry) => schema::read(CHOICES, &entry.value),
            None => Ok(Choices::default()),
        }
    }

    /// Replaces the user's choices.
    ///
    /// # Errors
    /// Fails if the embedded store cannot be written.
    pub fn save(self, choices: &Choices) -> Result<(), Error> {
        let txn = Txn::new().put(CHOICES, schema::json(choices));
        access::commit_to(&*self.cx.local, "save", "the list of exposed services", txn)
    }

    /// Returns the network `reference`.
    ///
    /// # Errors
    /// Fails if it does not exist, or if services cannot be exposed on it.
    pub fn network(self, reference: &str) -> Result<Network, Error> {
        let network = self.cx.registry.lock().network(reference)?.clone();
        let name = &network.name;
        let message = if !plan::ports::is_supported(&network) || network.settings.driver.is_routed() {
            format!("network {name} is not an open LAN network; hint: choose one that `trunkline setup` created")
        } else if !network.settings.mdns {
            format!("network {name} has no .local names; hint: run `trunkline network update -o mdns=true {name}`")
        } else {
            return Ok(network);
        };
        Err(Error::Invalid(ErrorCode::Unsupported, message))
    }

    /// Describes this host and the containers that their runtimes have attached to `network`.
    pub fn lan(self, network: &str) -> Lan {
        let mut lan = Lan::default();
        for name in [kernel::hostname(), self.cx.this_host.name.clone()] {
            lan.names.extend(name.split('.').next().map(str::to_ascii_lowercase));
        }

        let registry = self.cx.registry.lock();
        let Some(network) = registry.networks.named(network) else { return lan };
        for endpoint in registry.endpoints.on(&network.id).into_iter().filter(|it| it.exposed.is_none()) {
            lan.containers.extend(endpoint.container.id.as_ref().map(Name::to_string));
            lan.names.extend(mdns::names(endpoint).into_iter().map(|name| name.label));
        }
        lan
    }

    /// Returns whether services are exposed on the network `id`, and Docker is not known to have used it itself.
    pub fn is_only_user(self, id: &NetworkId) -> bool {
        let Ok(choices) = self.choices() else { return false };
        let registry = self.cx.registry.lock();
        let Some(network) = registry.networks.get(id) else { return false };
        !choices.is_empty()
            && choices.network == network.name.as_str()
            && docker_assignments::docker_assignments(&registry, network).all(|(_, old)| old.container.name.is_none())
    }

    /// Lists the exposed endpoints, except those being attached or detached.
    pub fn endpoints(self) -> Vec<Endpoint> {
        let registry = self.cx.registry.lock();
        let exposed = registry.endpoints.values().filter(|endpoint| endpoint.exposed.is_some());
        exposed.filter(|endpoint| !registry.endpoints.is_changing(&endpoint.id)).cloned().collect()
    }

    /// Returns the endpoints of earlier containers with the name of `service`, even if they are being detached.
    pub fn predecessors(self, service: &Service) -> Vec<EndpointId> {
        let Some(name) = Container::field(&service.container.name) else { return Vec::new() };
        let registry = self.cx.registry.lock();
        let namesakes = registry.endpoints.with(Key::Identity(name));
        namesakes.filter(|it| it.exposed == Some(service.container.runtime)).map(|it| it.id.clone()).collect()
    }

    /// Returns the view of an endpoint, unless it has been detached.
    pub fn view(self, id: &EndpointId) -> Option<EndpointView> {
        objects::endpoint_view(self.cx, self.managers, id).ok()
    }

    /// Attaches `service` to `network`, in the namespace of the process `pid`.
    ///
    /// # Errors
    /// Fails if the process has exited, or for the same reasons as any other attach.
    pub fn attach(self, network: &str, service: &Service, pid: u32) -> Result<(), Error> {
        let network = self.network(network)?;
        let container = &service.container;
        // Policies treat a container with too many labels as one whose labels are unknown.
        let labels = Labels::default().with_container_labels(&container.labels);
        let request = EndpointRequest {
            exposed: Some(container.runtime),
            publish: service.published.clone(),
            aliases: service.names.iter().filter_map(|name| Container::field(name)).collect(),
            container: Container {
                id: Container::field(&container.id),
                name: Container::field(&container.name),
                net_admin: service.net_admin,
                ..Container::default()
            },
            options: EndpointOptions {
                labels: labels.unwrap_or_else(|_| Labels::default().with_unknown()),
                web_port: service.web.map(|web| web.port),
                web_scheme: service.web.map(|web| web.scheme),
                ..EndpointOptions::default()
            },
            ..EndpointRequest::default()
        };

        let namespace = target::locate(self.cx, &Target::Pid(pid))?;
        let workload = Workload { request, namespace, handoff: None };
        pipeline::attach(self.cx, self.managers, network.id.as_str(), &workload).map(drop)
    }

    /// Detaches an endpoint. Its address stays reserved for its container.
    ///
    /// # Errors
    /// Fails if its interface or its record cannot be removed.
    pub fn detach(self, id: &EndpointId) -> Result<(), Error> {
        detach::lock_and_detach(self.cx, self.managers, id)
    }

    /// Returns the names of the containers that were exposed and whose addresses are kept, by container ID.
    pub fn stopped(self) -> BTreeMap<String, String> {
        let registry = self.cx.registry.lock();
        let mut stopped = BTreeMap::new();
        for (_, Holder { container, .. }) in former_holders(&registry) {
            if let (Some(id), Some(name)) = (&container.id, &container.name) {
                stopped.insert(id.to_string(), name.to_string());
            }
        }
        stopped
    }

    /// Gives up the address and the lease of the detached `container`, which is no longer to be exposed.
    pub fn release(self, container: &str) {
        let mut registry = self.cx.registry.lock();
        for (key, holder) in former_holders(&registry) {
            if holder.container.id.as_ref().is_some_and(|id| id.as_str() == container) {
                registry.update_ledger(Input::Erase(key, Box::new(holder)));
            }
        }
        drop(registry);

        claims::flush_or_defer(self.cx);
        self.managers.dhcp.release_ended(self.cx);
    }
}

/// Returns the idle addresses of containers that no runtime attached, as claim keys.
fn former_holders(registry: &Registry) -> Vec<(String, Holder)> {
    let mut found = Vec::new();
    for slot in registry.ledger().slots().filter(|slot| slot.is_idle()) {
        for tenancy in slot.tenancies().iter().filter(|tenancy| tenancy.assignment.holder.runtime.is_none()) {
            found.push((slot.place.key.clone(), tenancy.assignment.holder.clone()));
        }
    }
    found
}
