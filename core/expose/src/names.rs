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
    eligible.sort_by_cached_key(|service| {
        let container = &service.container;
        (service.decision != Decision::Expose, container.pid.is_none(), !is_namesake(container), container.key())
    });

    let mut book = Book(choices.ports.keys().map(|name| (host_ports::key(name), name.clone())).collect());
    for service in &eligible {
        if let Some(name) = choices.chosen.get(&service.container.key()).and_then(|flags| flags.name.as_ref()) {
            book.claim(&service.container, name);
        }
    }
    for service in &eligible {
        if let Some(name) = choices.settings_of(&service.container).unwrap_or_default().name {
            book.claim(&service.container, &name);
        }
    }
    for service in &eligible {
        if let Some(name) = choices.names.get(&service.container.key()) {
            book.claim(&service.container, name);
        }
    }
    for service in &eligible {
        let container = &service.container;
        let numbered = (2..).map(|number| format!("{}-{number}", hostname(&container.key(), MAX_NAME_BYTES - 8)));
        for name in guesses(container, &eligible).into_iter().chain(numbered) {
            // Every exposed container also answers to its own name.
            let is_others =
                eligible.iter().any(|it| it.container.name == name && it.container.key() != container.key());
            if !is_others
                && !choices.reserves(&name, container)
                && !lan.names.contains(&name)
                && book.claim(container, &name)
            {
                break;
            }
        }
    }

    for service in services {
        service.names = book.names_of(&service.container);
    }
}

/// The name of each service, by its key. Replicas share both.
struct Book(BTreeMap<String, String>);

impl Book {
    /// Gives the service of `container` a free `name`, unless it has one. Returns whether it has one now.
    fn claim(&mut self, container: &Container, name: &str) -> bool {
        if self.is_free(name) {
            self.0.entry(container.key()).or_insert_with(|| name.to_owned());
        }
        self.0.contains_key(&container.key())
    }

    fn is_free(&self, name: &str) -> bool {
        web::parse_name("name", name).is_ok() && self.0.values().all(|other| other != name)
    }

    /// Returns the service's name. If that is short for its full one, as `immich` is for `immich-server`, both work.
    fn names_of(&self, container: &Container) -> Vec<String> {
        let Some(name) = self.0.get(&container.key()) else { return Vec::new() };
        let mut names = vec![name.clone()];
        if let Some((_, service)) = container.service() {
            let full = hostname(service, MAX_NAME_BYTES);
            if without(&full, &ROLES) == *name && self.is_free(&full) {
                names.push(full);
            }
        }
        names
    }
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
    if is_namesake(container) {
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

/// Ranks a service that can stand for its whole project. The least one does.
fn main_rank(container: &Container) -> Option<usize> {
    let (project, service) = container.service()?;
    if is_namesake(container) {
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
fn is_namesake(container: &Container) -> bool {
    container.service().is_some_and(|(project, service)| without(project, &[]) == without(service, &[]))
}

/// Converts `name` to a hostname without the `ignored` words, which can leave it empty.
fn without(name: &str, ignored: &[&str]) -> String {
    let full = hostname(name, MAX_NAME_BYTES);
    let words: Vec<&str> = full.split('-').filter(|word| !ignored.contains(word)).collect();
    words.join("-")
}

/// Converts `name` to lowercase words with hyphens between them. Some web frameworks reject underscores.
fn hostname(name: &str, max_bytes: usize) -> String {
    let words: Vec<&str> = name.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty()).collect();
    let mut hostname = words.join("-").to_ascii_lowercase();
    hostname.truncate(max_bytes);
    if hostname.is_empty() { "service".to_owned() } else { hostname.trim_end_matches('-').to_owned() }
}
