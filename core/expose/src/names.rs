//! Gives each service the name that a person would guess, and keeps it from moving to another service later.

use std::collections::BTreeMap;

use model::web::{self, MAX_NAME_BYTES};

use crate::{Choices, Container, Decision, Lan, Service, host_ports};

/// The words that describe a service's role instead of its application, starting with the most likely main service.
#[rustfmt::skip]
const ROLES: [&str; 22] = [
    "frontend", "webui", "ui", "www", "web", "webserver", "webapp", "app", "application", "main", "site", "client",
    "nginx", "apache", "httpd", "http", "front", "server", "core", "service", "backend", "api",
];

/// The words in the names of project folders that say nothing about the application.
const FOLDER_WORDS: [&str; 10] =
    ["docker", "compose", "stack", "stacks", "containers", "deploy", "app", "apps", "root", "selfhost"];

/// Names all `services` that have an endpoint or could get one.
pub(crate) fn assign(services: &mut [Service], choices: &Choices, lan: &Lan) {
    let mut eligible: Vec<&Service> = services.iter().filter(|it| !matches!(it.decision, Decision::Skip(_))).collect();
    eligible.sort_by_cached_key(|it| (precedence(it), !is_named_after_project(&it.container), it.container.key()));

    let mut assignments = NameAssignments { names: BTreeMap::new(), eligible: &eligible, choices, lan };
    assignments.restore();
    for equals in eligible.chunk_by(|a, b| precedence(a) == precedence(b)) {
        assignments.add(equals);
    }

    let names: Vec<Vec<String>> = services.iter().map(|service| assignments.names_of(&service.container)).collect();
    for (service, names) in services.iter_mut().zip(names) {
        service.names = names;
    }
}

/// Returns a key that is least for the services that choose their names first.
fn precedence(service: &Service) -> (bool, bool) {
    (service.decision != Decision::Expose, service.pid.is_none())
}

/// The names that have been assigned so far, and the inputs for assigning the rest.
struct NameAssignments<'a> {
    /// The name of each service, by its key. Replicas share both.
    names: BTreeMap<String, String>,
    eligible: &'a [&'a Service],
    choices: &'a Choices,
    lan: &'a Lan,
}

impl NameAssignments<'_> {
    /// Assigns the names that flags set, and then those that services had before, so that no new service can take them.
    fn restore(&mut self) {
        let Self { eligible, choices, .. } = *self;
        for name in choices.ports.keys() {
            self.claim(&host_ports::key(name), name);
        }
        for key in eligible.iter().map(|service| service.container.key()) {
            if let Some(name) = choices.chosen.get(&key).and_then(|flags| flags.name.as_ref()) {
                self.claim(&key, name);
            }
        }

        for Service { container, .. } in eligible.iter().filter(|it| has_had_name(&it.container.key(), choices)) {
            let key = container.key();
            if let Some(name) = self.free_label(container) {
                self.claim(&key, &name);
            }
            if let Some(name) = choices.names.get(&key) {
                self.claim(&key, name);
            }
        }
    }

    /// Names those of `services` that have no name yet.
    fn add(&mut self, services: &[&Service]) {
        let containers: Vec<&Container> = services.iter().map(|service| &service.container).collect();
        for container in &containers {
            if let Some(name) = self.free_label(container) {
                self.claim(&container.key(), &name);
            }
        }

        for container in &containers {
            let key = container.key();
            let numbered = (2..).map(|number| format!("{}-{number}", hostname(&key, MAX_NAME_BYTES - 8)));
            for name in guesses(container, self.eligible).into_iter().chain(numbered) {
                let is_others = containers.iter().any(|other| other.name == name && other.key() != key);
                let is_reserved = self.choices.reserves(&name, container) || self.lan.names.contains(&name);
                if !is_others && !is_reserved && !self.is_held_for_project(&name, &key) && self.claim(&key, &name) {
                    break;
                }
            }
        }
    }

    /// Returns whether another Compose service than `key` has had `name`, even if its project is down.
    fn is_held_for_project(&self, name: &str, key: &str) -> bool {
        self.choices.history.iter().any(|(other, it)| other != key && other.contains('/') && it.held.contains(name))
    }

    /// Returns the name in the container's label, unless another service has it. A new service can inherit the label's
    /// name from one that was removed, as when its project is renamed.
    fn free_label(&self, container: &Container) -> Option<String> {
        let Self { eligible, choices, lan, .. } = *self;
        let name = choices.settings_of(container).ok()?.name?;
        let key = container.key();
        if choices.holds(&key, &name) {
            return Some(name);
        }

        let has_it = |other: &&String| choices.names.get(*other) == Some(&name) || choices.holds(other, &name);
        let mut owners = choices.names.keys().chain(choices.history.keys()).filter(has_it).filter(|it| **it != key);
        let is_present = |other: &String| eligible.iter().any(|service| service.container.key() == *other);
        let is_owned = owners.any(|owner| is_present(owner) || choices.names.contains_key(&key));
        if is_owned || choices.reserves(&name, container) || lan.names.contains(&name) { None } else { Some(name) }
    }

    /// Assigns `name` to the service `key`, if the name is free and the service has none yet. Returns whether the
    /// service now has any name.
    fn claim(&mut self, key: &str, name: &str) -> bool {
        let name = self.choices.available_name(key, name, self.lan);
        if self.is_free(&name) {
            self.names.entry(key.to_owned()).or_insert(name);
        }
        self.names.contains_key(key)
    }

    fn is_free(&self, name: &str) -> bool {
        web::parse_name("name", name).is_ok() && self.names.values().all(|other| other != name)
    }

    /// Returns the service's name. If that is short for its full one, as `immich` is for `immich-server`, both work.
    fn names_of(&self, container: &Container) -> Vec<String> {
        let key = container.key();
        let Some(name) = self.names.get(&key) else { return Vec::new() };
        let mut names = vec![name.clone()];
        if let Some((_, service)) = container.service() {
            let full = hostname(service, MAX_NAME_BYTES);
            let is_others = self.choices.has_name_conflict(&key, &full) || self.is_held_for_project(&full, &key);
            if without(&full, &ROLES) == *name && self.is_free(&full) && !is_others {
                names.push(full);
            }
        }
        names
    }
}

fn has_had_name(key: &str, choices: &Choices) -> bool {
    choices.names.contains_key(key) || choices.history.get(key).is_some_and(|history| !history.held.is_empty())
}

/// Returns the names for `container`, best first.
fn guesses(container: &Container, all: &[&Service]) -> Vec<String> {
    let own_name = hostname(&container.name, MAX_NAME_BYTES);
    let Some((project, service)) = container.service() else { return vec![own_name] };
    let application = without(project, &FOLDER_WORDS);
    let specific = without(service, &ROLES);

    let siblings = all.iter().filter(|it| it.web.is_some() && it.container.project_key() == container.project_key());
    let main = siblings.filter_map(|it| Some((main_rank(&it.container)?, it.container.key()))).min();
    let is_main = main.is_some_and(|(_, key)| key == container.key());
    let qualified = hostname(&container.key(), MAX_NAME_BYTES);
    let has_chosen_name = !own_name.starts_with(&qualified);

    let mut names = Vec::new();
    if is_named_after_project(container) {
        names.push(hostname(service, MAX_NAME_BYTES));
    } else if is_main && !specific.is_empty() {
        names.push(specific.clone());
    } else if is_main && !application.is_empty() {
        names.push(application.clone());
    }
    if !specific.is_empty() {
        names.push(hostname(service, MAX_NAME_BYTES));
    }
    if has_chosen_name {
        names.push(own_name);
    }
    if application.is_empty() {
        names.push(hostname(service, MAX_NAME_BYTES));
    }
    names.push(qualified);
    names
}

/// Ranks a candidate for the main service of its project, which is named after the application. The lowest rank wins.
/// Returns `None` if the service's name suggests a separate application.
fn main_rank(container: &Container) -> Option<usize> {
    let (project, service) = container.service()?;
    if is_named_after_project(container) {
        return Some(0);
    }

    let specific = without(service, &ROLES);
    let is_part_of_project = format!("-{}-", hostname(project, usize::MAX)).contains(&format!("-{specific}-"));
    if !specific.is_empty() && !is_part_of_project {
        return None;
    }
    let words = hostname(service, usize::MAX);
    let role = ROLES.iter().position(|role| words.split('-').any(|word| word == *role));
    Some(role.map_or(0, |position| position + 1))
}

/// Returns whether the service has the name of its project.
fn is_named_after_project(container: &Container) -> bool {
    container.service().is_some_and(|(project, service)| without(project, &[]) == without(service, &[]))
}

/// Converts `name` to a hostname without the `ignored` words, which can leave it empty.
fn without(name: &str, ignored: &[&str]) -> String {
    let full = hostname(name, MAX_NAME_BYTES);
    let words: Vec<&str> = full.split('-').filter(|word| !ignored.contains(word)).collect();
    words.join("-")
}

/// Converts `name` to lowercase words with hyphens between them. Some web frameworks reject underscores.
pub(crate) fn hostname(name: &str, max_bytes: usize) -> String {
    let words: Vec<&str> = name.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty()).collect();
    let mut hostname = words.join("-").to_ascii_lowercase();
    hostname.truncate(max_bytes);
    if hostname.is_empty() { "service".to_owned() } else { hostname.trim_end_matches('-').to_owned() }
}
