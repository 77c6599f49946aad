//! Applies the arguments of `trunkline expose` to the user's choices.

use std::collections::BTreeSet;

use model::mdns::SUFFIX;
use model::web::{NAME_LABEL, PORT_LABEL, UrlSettings};

use crate::sidecars::Group;
use crate::view::ExposeRequest;
use crate::{Choices, Container, Decision, Lan, Service, Skip, arguments, host_ports, plan, ports};

/// The reason that a request was rejected.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A target matches nothing.
    #[error("container, service or project {0} not found; hint: list them with `trunkline expose --all --dry-run`")]
    NotFound(String),
    /// A target matches nothing, but resembles a name or another kind of argument.
    #[error("container, service or project {target} not found; hint: {hint}")]
    Mistyped {
        /// The argument as the user typed it.
        target: String,
        /// A suggestion for what the user probably meant.
        hint: String,
    },
    /// A target or a flag cannot be used.
    #[error("{0}")]
    Invalid(String),
}

impl Choices {
    /// Returns the choices after `request`, and the keys of the services that it concerns.
    ///
    /// # Errors
    /// Fails if a target is unknown or ambiguous, or cannot be exposed as requested.
    pub fn apply(
        &self,
        request: &ExposeRequest,
        containers: &[Container],
        lan: &Lan,
    ) -> Result<(Self, BTreeSet<String>), Error> {
        let flags = arguments::validate(request)?;
        let mut next = if request.all && request.undo { Self::default() } else { self.clone() };
        next.all |= request.all && !request.undo;
        next.is_pool_full &= request.undo;
        if let Some(network) = &request.network {
            next.network.clone_from(network);
        }

        let before = plan(containers, self, lan);
        let mut concerned = BTreeSet::new();
        if request.all {
            concerned.extend(containers.iter().map(Container::key));
            next.note_listening_ports(containers, lan);
        } else if request.targets.is_empty() {
            concerned.insert(next.add_port(&flags, &before, lan)?);
        }
        for target in &request.targets {
            let key = self.resolve(&arguments::without_url(target), &before, request)?;
            concerned.extend(members(&key, &before).iter().map(|service| service.container.key()));
            if let Some((name, web)) = key.strip_prefix(':').and_then(|name| next.ports.remove_entry(name)) {
                if request.undo {
                    next.history.remove(&key);
                } else {
                    let scheme = flags.port.is_none().then_some(web.scheme);
                    let earlier = UrlSettings { name: Some(name), port: Some(web.port), scheme };
                    concerned.insert(next.add_port(&flags.clone().or(earlier), &before, lan)?);
                }
            } else if request.undo {
                next.remove(&key);
                // The key of a container without a project is its name, so `--all` would expose it again after
                // `docker rename`. Exclude its ID too.
                next.excluded.extend(containers.iter().filter(|it| it.name == key).map(|it| it.id.clone()));
            } else {
                next.add(&key, &flags, containers, lan)?;
            }
        }

        let after = plan(containers, &next, lan);
        next.remember_identities(&after);
        next.remember_refusals(&after, lan);
        Ok((next, concerned))
    }

    /// Returns the key for what the user typed. The narrowest meaning wins, so that nothing is exposed by accident.
    pub(crate) fn resolve(&self, target: &str, services: &[Service], request: &ExposeRequest) -> Result<String, Error> {
        let may_be_gone = request.undo;
        let name = target.strip_suffix(SUFFIX).unwrap_or(target);
        if let Some(port) = self.ports.keys().find(|port| *port == name || self.holds(&host_ports::key(port), name)) {
            return Ok(host_ports::key(port));
        }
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
            if names.iter().any(|own| own == name) || (names.is_empty() && self.holds(&container.key(), name)) {
                by_url.insert(container.key());
            }
        }
        let is_meant = |key: &&String| **key == project || *key == target || key.ends_with(&format!("/{target}"));
        let mut known: Vec<&String> = Vec::new();
        if may_be_gone {
            known.extend(self.chosen.keys().chain(self.names.keys()).chain(self.containers.keys()));
            known.extend(self.urls.keys().chain(self.identities.keys()));
        }
        let mut recorded: BTreeSet<String> = known.iter().copied().filter(is_meant).cloned().collect();
        if recorded.is_empty() && may_be_gone {
            let named = self.chosen.iter().filter_map(|(key, flags)| Some((key, flags.name.as_ref()?)));
            let given =
                self.urls.iter().map(|(key, given)| (key, &given.name)).filter(|(key, _)| self.holds(key, name));
            let all = self.names.iter().chain(&self.containers).chain(named).chain(given);
            recorded.extend(all.filter(|(_, known)| *known == name).map(|(key, _)| key.clone()));
        }
        if recorded.iter().all(|key| !is_meant(&key)) && known.iter().any(|key| key.starts_with(&project)) {
            recorded = [project.clone()].into();
        }

        let keys = [exact, by_service, by_project, by_url, recorded].into_iter().find(|keys| !keys.is_empty());
        match &Vec::from_iter(keys.unwrap_or_default())[..] {
            [] => Err(arguments::not_found(name, request, services)),
            [key] => Ok(key.clone()),
            keys => Err(Error::Invalid(format!("{target} is ambiguous; hint: use {}", keys.join(" or ")))),
        }
    }

    fn remove(&mut self, key: &str) {
        let is_covered = |other: &String| covers(key, other);
        for (other, flags) in self.chosen.iter().filter(|(other, _)| is_covered(other)) {
            self.excluded_ports.extend(flags.port.map(|port| (other.clone(), port)));
        }
        self.chosen.retain(|other, _| !is_covered(other));
        self.names.retain(|other, _| !is_covered(other));
        self.history.retain(|other, _| !is_covered(other));
        self.urls.retain(|other, _| !is_covered(other));
        self.listening_ports.retain(|other, _| !is_covered(other));
        self.excluded.retain(|other| !is_covered(other));
        self.excluded.insert(key.to_owned());
    }

    /// Names a port of the host, and returns its key.
    fn add_port(&mut self, flags: &UrlSettings, services: &[Service], lan: &Lan) -> Result<String, Error> {
        let Some((name, web)) = flags.name.as_ref().zip(flags.web_port()) else {
            let hint = "name a service too, or pass both --name and --port to expose a port of the host";
            return Err(Error::Invalid(format!("the flags do not say what to expose; hint: {hint}")));
        };
        let key = host_ports::key(name);
        self.check_name(name, &key, services, lan)?;
        if let Some(service) = host_ports::refusal(web, services, lan) {
            let problem = format!("port {} may belong to {}, which was left out", web.port, service.container.name);
            return Err(Error::Invalid(format!("{problem}; hint: expose that container instead")));
        }

        self.reassign_name(&key, name);
        self.refused_ports.remove(name);
        self.ports.insert(name.clone(), web);
        Ok(key)
    }

    /// Fails if anything but the service `key` has `name`.
    fn check_name(&self, name: &String, key: &str, services: &[Service], lan: &Lan) -> Result<(), Error> {
        let mut others = services.iter().filter(|it| it.decision == Decision::Expose && it.container.key() != key);
        if lan.names.contains(name)
            || (self.ports.contains_key(name) && key != host_ports::key(name))
            || others.any(|it| it.names.contains(name) && (it.pid.is_some() || self.holds(&it.container.key(), name)))
        {
            return Err(Error::Invalid(format!("{name}{SUFFIX} is already in use; hint: choose another name")));
        }
        Ok(())
    }

    /// Withdraws any earlier flag that names `port` for a container in the same namespace as the service `key`.
    fn reassign_port(&mut self, key: &str, port: u16, containers: &[Container]) {
        let Some(container) = containers.iter().find(|container| container.key() == key) else { return };
        let owner = Group::of(container, containers).owner;
        let Some(wanted) = ports::find(&owner.published, port) else { return };

        for other in containers.iter().filter(|other| Group::of(other, containers).owner.id == owner.id) {
            if let Some(flags) = self.chosen.get_mut(&other.key())
                && flags.port.and_then(|earlier| ports::find(&owner.published, earlier)) == Some(wanted)
            {
                flags.port = None;
            }
        }
    }

    fn add(&mut self, key: &str, flags: &UrlSettings, containers: &[Container], lan: &Lan) -> Result<(), Error> {
        let before = plan(containers, self, lan);
        let has_flags = *flags != UrlSettings::default();
        let key = if has_flags && is_project(key) { only_service(key, &before)? } else { key.to_owned() };
        if let Some(name) = &flags.name {
            self.check_name(name, &key, &before, lan)?;
            self.history.entry(key.clone()).or_default().taken.remove(name);
            self.reassign_name(&key, name);
        }
        if let Some(port) = flags.port {
            self.reassign_port(&key, port, containers);
        }

        self.excluded.retain(|other| !covers(&key, other));
        self.excluded_ports.retain(|other, _| !covers(&key, other));
        let earlier = self.chosen.remove(&key).unwrap_or_default();
        self.chosen.insert(key.clone(), flags.clone().or(earlier));
        self.note_listening_ports(containers, lan);

        let after = plan(containers, self, lan);
        let mut members = members(&key, &after);
        // Flags apply to one container, so its sidecars do not count.
        members.retain(|service| !has_flags || service.container.key() == key);
        if members.iter().any(|service| service.decision == Decision::Expose) {
            self.accept_url(&key, &after, lan);
            return Ok(());
        }
        let relevant = members.iter().min_by_key(|service| service.decision == Decision::Skip(Skip::NoPorts));
        match relevant {
            Some(Service { container, decision: Decision::Skip(reason @ Skip::OnLan(_)), .. }) if has_flags => {
                let hint = format!("set its URL with the labels {NAME_LABEL} and {PORT_LABEL}, and recreate it");
                Err(Error::Invalid(format!("cannot expose {}: {reason}; hint: {hint}", container.name)))
            }
            Some(Service { container, decision: Decision::Skip(reason), .. }) => {
                let problem = format!("cannot expose {}: {reason}", container.name);
                Err(Error::Invalid(model::join_hint(&problem, reason.hint(&container.name).as_deref())))
            }
            _ => Err(Error::NotFound(key)),
        }
    }
}

fn is_project(key: &str) -> bool {
    key.ends_with('/')
}

fn covers(key: &str, other: &str) -> bool {
    other == key || (is_project(key) && other.starts_with(key))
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
