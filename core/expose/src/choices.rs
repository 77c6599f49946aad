//! The record of which services the user has chosen to expose, and how requests change it.

use std::collections::{BTreeMap, BTreeSet};

use model::mdns::SUFFIX;
use model::web::{self, UrlSettings};
use serde::{Deserialize, Serialize};

use crate::view::ExposeRequest;
use crate::{Container, Decision, Lan, Service, Skip, plan};

/// The network that `trunkline setup` creates.
pub const DEFAULT_NETWORK: &str = "lan";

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
    /// The name that each service got when it was first exposed. Bookmarks depend on it.
    pub names: BTreeMap<String, String>,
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

/// The reason that a request was rejected.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A target matches nothing.
    #[error("container, service or project {0} not found; hint: list them with `trunkline expose --all --dry-run`")]
    NotFound(String),
    /// A target or a flag cannot be used.
    #[error("{0}")]
    Invalid(String),
}

impl Default for Choices {
    fn default() -> Self {
        let network = DEFAULT_NETWORK.to_owned();
        Self { network, all: false, chosen: BTreeMap::new(), excluded: BTreeSet::new(), names: BTreeMap::new() }
    }
}

impl Choices {
    /// Returns whether nothing is to be exposed.
    pub fn is_empty(&self) -> bool {
        !self.all && self.chosen.is_empty()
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

    /// Returns the corrections for `container`. Flags override labels.
    pub(crate) fn settings_of(&self, container: &Container) -> Result<UrlSettings, model::Error> {
        let flags = self.chosen.get(&container.key()).cloned().unwrap_or_default();
        match UrlSettings::of_labels(&container.labels) {
            Ok(labels) => Ok(flags.or(labels)),
            // Correcting a label would take a restart.
            Err(_) if flags != UrlSettings::default() => Ok(flags),
            Err(error) => Err(error),
        }
    }

    /// Returns whether `name` belongs to a Compose service other than that of `container`, even if its project is down.
    pub(crate) fn reserves(&self, name: &str, container: &Container) -> bool {
        let chosen = self.chosen.iter().filter_map(|(key, flags)| Some((key, flags.name.as_ref()?)));
        self.names.iter().chain(chosen).any(|(key, held)| held == name && key.contains('/') && *key != container.key())
    }

    /// Records the guessed names of the `services` that are exposed and running.
    pub fn remember_names(&mut self, services: &[Service]) {
        for service in services.iter().filter(|service| service.decision == Decision::Expose && service.pid.is_some()) {
            let Some(name) = service.names.first() else { continue };
            let key = service.container.key();
            self.names.retain(|other, held| *other != key && held != name);
            if self.settings_of(&service.container).unwrap_or_default().name.as_ref() != Some(name) {
                self.names.insert(key, name.clone());
            }
        }
        if self.names.len() > MAX_NAMES {
            let present: BTreeSet<String> = services.iter().map(|service| service.container.key()).collect();
            self.names.retain(|key, _| present.contains(key));
        }
    }

    /// Returns the choices after `request`, and the IDs of the containers that it concerns.
    ///
    /// # Errors
    /// Fails if a target is unknown or ambiguous, or cannot be exposed as requested.
    pub fn apply(
        &self,
        request: &ExposeRequest,
        containers: &[Container],
        lan: &Lan,
    ) -> Result<(Self, BTreeSet<String>), Error> {
        let flags = validate(request)?;
        let mut next = if request.all && request.undo { Self::default() } else { self.clone() };
        next.all |= request.all && !request.undo;
        if let Some(network) = &request.network {
            next.network.clone_from(network);
        }

        let before = plan(containers, self, lan);
        let mut concerned = BTreeSet::new();
        if request.all {
            concerned.extend(containers.iter().map(|container| container.id.clone()));
        }
        for target in &request.targets {
            let key = self.resolve(target, &before, request.undo)?;
            concerned.extend(members(&key, &before).iter().map(|service| service.container.id.clone()));
            if request.undo {
                next.remove(&key);
                // Renaming such a container changes its key.
                next.excluded.extend(containers.iter().filter(|it| it.name == key).map(|it| it.id.clone()));
            } else {
                next.add(&key, &flags, containers, lan)?;
            }
        }
        Ok((next, concerned))
    }

    /// Returns the key for what the user typed. The narrowest meaning wins, so that nothing is exposed by accident.
    fn resolve(&self, target: &str, services: &[Service], may_be_gone: bool) -> Result<String, Error> {
        let name = target.strip_suffix(SUFFIX).unwrap_or(target);
        let project = format!("{}/", target.trim_end_matches('/'));

        let mut exact = BTreeSet::new();
        let mut by_service = BTreeSet::new();
        let mut by_project = BTreeSet::new();
        let mut by_url = BTreeSet::new();
        for Service { container, names, .. } in services {
            if container.is_called(target) || container.key() == target {
                exact.insert(container.key());
            }
            if container.service().is_some_and(|(_, service)| service == target) {
                by_service.insert(container.key());
            }
            by_project.extend(container.project_key().filter(|key| *key == project));
            if names.iter().any(|own| own == name) {
                by_url.insert(container.key());
            }
        }
        let is_meant = |key: &&String| **key == project || *key == target || key.ends_with(&format!("/{target}"));
        let known: Vec<&String> = self.chosen.keys().chain(self.names.keys()).filter(|_| may_be_gone).collect();
        let mut recorded: BTreeSet<String> = known.iter().copied().filter(is_meant).cloned().collect();
        if recorded.is_empty() && known.iter().any(|key| key.starts_with(&project)) {
            recorded.insert(project.clone());
        }

        let keys = [exact, by_service, by_project, by_url, recorded].into_iter().find(|keys| !keys.is_empty());
        match &Vec::from_iter(keys.unwrap_or_default())[..] {
            [] => Err(Error::NotFound(target.to_owned())),
            [key] => Ok(key.clone()),
            keys => Err(Error::Invalid(format!("{target} is ambiguous; hint: use {}", keys.join(" or ")))),
        }
    }

    fn remove(&mut self, key: &str) {
        let is_covered = |other: &String| other == key || (is_project(key) && other.starts_with(key));
        self.chosen.retain(|other, _| !is_covered(other));
        self.names.retain(|other, _| !is_covered(other));
        self.excluded.retain(|other| !is_covered(other));
        self.excluded.insert(key.to_owned());
    }

    fn add(&mut self, key: &str, flags: &UrlSettings, containers: &[Container], lan: &Lan) -> Result<(), Error> {
        let before = plan(containers, self, lan);
        let has_flags = *flags != UrlSettings::default();
        let key = if has_flags && is_project(key) { only_service(key, &before)? } else { key.to_owned() };
        if let Some(name) = &flags.name {
            let mut others = before.iter().filter(|it| it.decision == Decision::Expose && it.container.key() != key);
            if lan.names.contains(name) || others.any(|it| it.names.contains(name) || it.container.name == *name) {
                return Err(Error::Invalid(format!("{name}{SUFFIX} is already in use; hint: choose another name")));
            }
        }

        self.excluded.retain(|other| *other != key && !(is_project(&key) && other.starts_with(&key)));
        let earlier = self.chosen.remove(&key).unwrap_or_default();
        self.chosen.insert(key.clone(), flags.clone().or(earlier));

        let after = plan(containers, self, lan);
        let mut members = members(&key, &after);
        // Flags apply to one container, so its sidecars do not count.
        members.retain(|service| !has_flags || service.container.key() == key);
        if members.iter().any(|service| service.decision == Decision::Expose) {
            return Ok(());
        }
        let relevant = members.iter().min_by_key(|service| service.decision == Decision::Skip(Skip::NoPorts));
        match relevant {
            Some(Service { container, decision: Decision::Skip(reason), .. }) => {
                let hint = if matches!(reason, Skip::UnknownSidecar(_)) { "; hint: name it with --port" } else { "" };
                Err(Error::Invalid(format!("cannot expose {}: {reason}{hint}", container.name)))
            }
            _ => Err(Error::NotFound(key)),
        }
    }
}

fn is_project(key: &str) -> bool {
    key.ends_with('/')
}

/// Returns the services that `key` covers, including their sidecars.
fn members<'a>(key: &str, services: &'a [Service]) -> Vec<&'a Service> {
    let owners = services.iter().filter(|service| service.container.key() == key);
    let owners: Vec<&String> = owners.map(|service| &service.container.name).collect();
    let is_member = |Service { container, behind, .. }: &&Service| {
        container.key() == key
            || container.project_key().as_deref() == Some(key)
            || behind.as_ref().is_some_and(|owner| owners.contains(&owner))
    };
    services.iter().filter(is_member).collect()
}

/// Returns the key of the one service of `project` to which flags can apply.
fn only_service(project: &str, services: &[Service]) -> Result<String, Error> {
    let mut candidates = members(project, services);
    if candidates.iter().any(|service| service.web.is_some()) {
        candidates.retain(|service| service.web.is_some());
    }
    let keys: BTreeSet<String> = candidates.iter().map(|service| service.container.key()).collect();
    match &Vec::from_iter(keys)[..] {
        [key] => Ok(key.clone()),
        keys => Err(Error::Invalid(format!("the flags apply to one service; hint: use {}", keys.join(" or ")))),
    }
}

/// Returns the flags of a valid request.
fn validate(request: &ExposeRequest) -> Result<UrlSettings, Error> {
    let mut flags = request.url.clone();
    if flags != UrlSettings::default() && (request.undo || request.targets.len() != 1) {
        return Err(Error::Invalid("--name, --port and --scheme apply to exposing exactly one service".into()));
    }
    if request.all != request.targets.is_empty() {
        return Err(Error::Invalid("name either containers, services or projects, or pass --all".into()));
    }
    if let Some(name) = &mut flags.name {
        *name = web::parse_name("--name", name).map_err(|error| Error::Invalid(error.to_string()))?;
    }
    Ok(flags)
}
