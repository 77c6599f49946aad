//! The record of which services the user has chosen to expose.

use std::collections::{BTreeMap, BTreeSet};

use model::web::{UrlSettings, WebPort};
use model::{Endpoint, PublishedPorts};
use serde::{Deserialize, Serialize};

use crate::{Container, Decision, GivenUrl, Identity, Lan, NameHistory, Service, Target};

/// The network that `trunkline setup` creates.
pub const DEFAULT_NETWORK: &str = model::setup::DEFAULT_NETWORK;

/// The number of names above which those of removed containers are forgotten.
const MAX_NAMES: usize = 512;

/// The user's choices on one host. A key is `PROJECT/SERVICE`, `PROJECT/` or the name of a container without a project.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Choices {
    /// The name of the network.
    pub network: String,
    /// Whether all services with a web port are exposed, including later ones.
    pub all: bool,
    /// The keys that were chosen, each with its flags.
    pub chosen: BTreeMap<String, UrlSettings>,
    /// The exceptions to `all` and to the chosen projects. A container without a project is also listed by its ID.
    pub excluded: BTreeSet<String>,
    /// The ports that `--port` had named for the `excluded` services. In a shared namespace, such a port could
    /// otherwise be attributed to another container, whose URL would then open the excluded service.
    pub excluded_ports: BTreeMap<String, u16>,
    /// The web port of each service that did not listen on its likeliest port when it was exposed, but on this one.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub listening_ports: BTreeMap<String, u16>,
    /// The ports of the host that the user has named, by name.
    pub ports: BTreeMap<String, WebPort>,
    /// The names among `ports` that forward nothing, each with the container that the user has left out and that was
    /// last seen on that port. The name would otherwise expose that container.
    pub refused_ports: BTreeMap<String, String>,
    /// The latest container of each service that has had an address. Its lease is kept under that name.
    pub containers: BTreeMap<String, String>,
    /// Whether the DHCP server seemed to have no address left. Until the user exposes something again, only services
    /// that have had an address may request one.
    pub is_pool_full: bool,
    /// The name that each service got when it was first exposed. Bookmarks depend on it.
    pub names: BTreeMap<String, String>,
    /// The names that each service has won or lost in multicast DNS.
    pub history: BTreeMap<String, NameHistory>,
    /// The ports of the services that share another container's network. They stay theirs during an update.
    pub sidecars: BTreeMap<String, SidecarPorts>,
    /// The latest container of each service that is exposed, has been, or was left out.
    pub identities: BTreeMap<String, Identity>,
    /// The URL that each service was given, even if it has lost it since.
    pub urls: BTreeMap<String, GivenUrl>,
}

/// The ports that another container publishes for a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SidecarPorts {
    /// The name of that container.
    pub owner: String,
    /// The service's share of its ports.
    pub ports: Vec<PublishedPorts>,
    /// Whether the service's label opts out.
    pub has_opted_out: bool,
}

/// The way in which the choices cover a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Selection {
    None,
    Excluded,
    /// Through `--all`, its project or the owner of its namespace.
    Included,
    Named,
}

impl Default for Choices {
    fn default() -> Self {
        let network = DEFAULT_NETWORK.to_owned();
        Self {
            network,
            all: false,
            chosen: BTreeMap::new(),
            excluded: BTreeSet::new(),
            excluded_ports: BTreeMap::new(),
            listening_ports: BTreeMap::new(),
            ports: BTreeMap::new(),
            refused_ports: BTreeMap::new(),
            containers: BTreeMap::new(),
            is_pool_full: false,
            names: BTreeMap::new(),
            history: BTreeMap::new(),
            sidecars: BTreeMap::new(),
            identities: BTreeMap::new(),
            urls: BTreeMap::new(),
        }
    }
}

impl Choices {
    /// Returns whether nothing is to be exposed.
    pub fn is_empty(&self) -> bool {
        !self.all && self.chosen.is_empty() && self.ports.is_empty()
    }

    /// Returns whether the service `key` may ask for an address.
    pub fn may_take_address(&self, key: &str) -> bool {
        !self.is_pool_full || self.containers.contains_key(key)
    }

    /// Returns whether the user has withdrawn the service `key`, judging by the key alone, because it has no container.
    pub(crate) fn is_undone(&self, key: &str) -> bool {
        if let Some(name) = key.strip_prefix(':') {
            return !self.ports.contains_key(name);
        }
        self.is_empty() || self.excludes(key)
    }

    /// Returns whether `--undo` has named the service `key` or its project.
    pub(crate) fn excludes(&self, key: &str) -> bool {
        let project = key.split_inclusive('/').next().unwrap_or(key);
        let is_excluded = self.excluded.contains(key) || self.excluded.contains(project);
        is_excluded && !self.chosen.contains_key(key)
    }

    /// Returns whether a label or `--undo` refuses `container`, whose namespace belongs to `owner`.
    pub(crate) fn leaves_out(&self, container: &Container, owner: &Container) -> bool {
        container.has_opted_out() || owner.has_opted_out() || self.selection(container, owner) == Selection::Excluded
    }

    /// Returns the port that the user has named for `container`, even if it was excluded since.
    pub(crate) fn port_of(&self, container: &Container) -> Option<u16> {
        let before_undo = self.excluded_ports.get(&container.key()).copied();
        before_undo.or(self.settings_of(container).unwrap_or_default().port)
    }

    /// Applies the most specific choice about `container`, whose namespace belongs to `owner`.
    pub(crate) fn selection(&self, container: &Container, owner: &Container) -> Selection {
        if self.chosen.contains_key(&container.key()) {
            return Selection::Named;
        }
        for key in [container.id.clone(), container.key(), owner.key()].into_iter().chain(container.project_key()) {
            if self.excluded.contains(&key) {
                return Selection::Excluded;
            }
            if self.chosen.contains_key(&key) {
                return Selection::Included;
            }
        }
        if self.all { Selection::Included } else { Selection::None }
    }

    /// Returns the name, port and scheme that the user has set for `container`. Flags override labels.
    ///
    /// # Errors
    /// Fails if a label is invalid, and no flag replaces it.
    pub fn settings_of(&self, container: &Container) -> Result<UrlSettings, model::Error> {
        let flags = self.chosen.get(&container.key()).cloned().unwrap_or_default();
        match UrlSettings::of_labels(&container.labels) {
            Ok(labels) => Ok(flags.or(labels)),
            // A label can be corrected only by recreating the container, so let flags override an invalid one.
            Err(_) if flags != UrlSettings::default() => Ok(flags),
            Err(error) => Err(error),
        }
    }

    /// Returns whether `name` belongs to a Compose service other than that of `container`, even if its project is down.
    pub(crate) fn reserves(&self, name: &str, container: &Container) -> bool {
        let chosen = self.chosen.iter().filter_map(|(key, flags)| Some((key, flags.name.as_ref()?)));
        self.names.iter().chain(chosen).any(|(key, held)| held == name && key.contains('/') && *key != container.key())
    }

    /// Records the containers of the exposed `endpoints`.
    pub fn remember_containers<'a>(&mut self, endpoints: impl IntoIterator<Item = &'a Endpoint>) {
        if self.containers.len() > MAX_NAMES {
            self.containers.retain(|key, _| self.names.contains_key(key) || self.chosen.contains_key(key));
        }
        for endpoint in endpoints {
            if let Some(target) = Target::of_endpoint(endpoint).filter(|target| !self.has_moved(target)) {
                self.containers.insert(target.exposed.service, endpoint.display_name());
            }
        }
    }

    /// Records what later plans must know about the current `services`.
    pub fn remember(&mut self, services: &[Service], lan: &Lan) {
        self.remember_identities(services);
        self.remember_urls(services, lan);
        self.remember_names(services);
        self.remember_rivals(services, lan);
        self.remember_sidecars(services);
        self.remember_refusals(services, lan);
        self.forget_removed(services);
    }

    /// Records the ports of the `services` that share another container's network.
    fn remember_sidecars(&mut self, services: &[Service]) {
        if self.sidecars.len() > MAX_NAMES {
            self.sidecars.clear();
        }
        for service in services.iter().filter(|service| service.pid.is_some() && !service.container.is_job()) {
            let key = service.container.key();
            let ports = service.published.clone();
            let has_opted_out = service.container.has_opted_out();
            match service.behind.clone() {
                Some(owner) => self.sidecars.insert(key, SidecarPorts { owner, ports, has_opted_out }),
                None => self.sidecars.remove(&key),
            };
        }
    }

    /// Records the guessed names of the `services` that are exposed and running.
    fn remember_names(&mut self, services: &[Service]) {
        for service in services.iter().filter(|service| service.decision == Decision::Expose && service.pid.is_some()) {
            let Some(name) = service.names.first() else { continue };
            let key = service.container.key();
            self.names.retain(|other, held| *other != key && held != name);
            if self.settings_of(&service.container).unwrap_or_default().name.as_ref() != Some(name) {
                self.names.insert(key, name.clone());
            }
        }
    }

    /// Keeps the record from growing with each container that has ever run.
    fn forget_removed(&mut self, services: &[Service]) {
        if self.names.len().max(self.history.len()).max(self.identities.len()) > MAX_NAMES {
            let present: BTreeSet<String> = services.iter().map(|service| service.container.key()).collect();
            let is_needed = |key: &String| present.contains(key) || key.starts_with(':');
            self.names.retain(|key, _| is_needed(key));
            self.history.retain(|key, _| is_needed(key));
            self.identities.retain(|key, _| is_needed(key));
            self.urls.retain(|key, _| is_needed(key));
            self.listening_ports.retain(|key, _| is_needed(key));
        }
    }
}
