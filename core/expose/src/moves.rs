//! Follows a service whose container keeps its name in another Compose project, or without one.
//!
//! The choices are keyed by `PROJECT/SERVICE`, and Compose names a project after its folder. A service in a new folder
//! would therefore lose its URL and its flags, and `--all` would expose it even if the user had left it out.
//!
//! Unrelated applications can take turns with a name such as `app`, so the name counts only together with the image.

use std::collections::BTreeMap;

use model::Runtime;
use serde::{Deserialize, Serialize};

use crate::choices::Selection;
use crate::sidecars::Group;
use crate::{Choices, Container, Decision, Service, Target};

/// The latest container of a service. Its runtime, its name and its program identify it across Compose projects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// Its runtime.
    pub runtime: Runtime,
    /// Its name, which is unique within that runtime.
    pub name: String,
    /// Its full ID, which stays the same if it is renamed.
    pub id: String,
    /// The name of its image, without the registry, the tag and the project.
    pub program: String,
}

impl Identity {
    fn of(container: &Container) -> Self {
        let program = container.application().to_owned();
        Self { runtime: container.runtime, name: container.name.clone(), id: container.id.clone(), program }
    }

    fn has_name(&self, runtime: Runtime, name: &str) -> bool {
        self.runtime == runtime && self.name == name
    }

    /// Returns whether `container` is this container or its replacement.
    fn matches(&self, container: &Container) -> bool {
        self.has_name(container.runtime, &container.name) && self.program == container.application()
    }
}

impl Choices {
    /// Passes the records of each service without a container to the new service that replaces that container.
    pub fn follow_moves(&mut self, containers: &[Container]) {
        let mut moved = Vec::new();
        for container in containers.iter().filter(|container| !container.is_job()) {
            let key = container.key();
            if self.has_taken_name(container) {
                self.forget_application(&key);
            }
            if !self.identities.contains_key(&key)
                && let Some(old) = self.find_key(|known| known.matches(container))
                && containers.iter().all(|other| other.key() != old)
            {
                self.change_key(&old, &key);
                moved.push(container);
            }
        }

        // The service may have been exposed only because its old project was chosen, or its new project may have been
        // excluded before it moved there. Either would cost it its URL, so choose it individually.
        for container in moved {
            let key = container.key();
            let selection = self.selection(container, Group::of(container, containers).owner);
            if self.urls.contains_key(&key) && matches!(selection, Selection::None | Selection::Excluded) {
                self.chosen.entry(key).or_default();
            }
        }
    }

    /// Returns whether `container` has the key of another application. Without a project, a key is only a name.
    fn has_taken_name(&self, container: &Container) -> bool {
        let Some(known) = self.identities.get(&container.key()) else { return false };
        // A rollback often names the image by its ID, which says nothing about the application.
        let is_comparable = !is_image_id(&known.program) && !is_image_id(container.application());
        container.service().is_none()
            && known.runtime == container.runtime
            && is_comparable
            && !known.matches(container)
    }

    /// Drops what was granted to the service `key`, whose container now has another image.
    ///
    /// The image may be only another edition of the same application. An exclusion therefore stays, because it can only
    /// withhold a URL. The record of the URL stays too, so that `check` reports it if the new container lacks it.
    fn forget_application(&mut self, key: &str) {
        self.chosen.remove(key);
        self.containers.remove(key);
        self.identities.remove(key);
        self.names.remove(key);
        self.history.remove(key);
        self.sidecars.remove(key);
        self.listening_ports.remove(key);
    }

    /// Moves the records of the service `old` to the key `new`.
    fn change_key(&mut self, old: &str, new: &str) {
        if self.excludes(old) {
            self.excluded.insert(new.to_owned());
        }
        self.excluded.remove(old);

        move_entry(&mut self.chosen, old, new);
        move_entry(&mut self.excluded_ports, old, new);
        move_entry(&mut self.listening_ports, old, new);
        move_entry(&mut self.containers, old, new);
        move_entry(&mut self.identities, old, new);
        move_entry(&mut self.names, old, new);
        move_entry(&mut self.history, old, new);
        move_entry(&mut self.urls, old, new);
        move_entry(&mut self.sidecars, old, new);
    }

    /// Returns the key of the service whose latest container passes `test`.
    pub(crate) fn find_key(&self, test: impl Fn(&Identity) -> bool) -> Option<String> {
        let (key, _) = self.identities.iter().find(|(_, known)| test(known))?;
        Some(key.clone())
    }

    /// Returns whether the endpoint of `target` still has the key that its service had before a move.
    pub(crate) fn has_moved(&self, target: &Target) -> bool {
        let Some(runtime) = target.exposed.runtime else { return false };
        !self.identities.contains_key(&target.exposed.service)
            && self.identities.values().any(|known| known.has_name(runtime, target.name()))
    }

    /// Returns whether the service `key` belongs to another runtime. Docker and Podman can both have a `wiki`.
    pub(crate) fn is_of_other_runtime(&self, key: &str, runtime: Runtime) -> bool {
        self.identities.get(key).is_some_and(|known| known.runtime != runtime)
    }

    /// Records the containers of the `services` that are exposed, have been, or were left out.
    pub(crate) fn remember_identities(&mut self, services: &[Service]) {
        for Service { container, decision, is_left_out, .. } in services {
            let key = container.key();
            let has_records = *decision == Decision::Expose || *is_left_out || self.identities.contains_key(&key);
            if !has_records || container.is_job() || self.has_other_container(container, services) {
                continue;
            }

            self.identities.retain(|_, other| !other.matches(container));
            self.identities.insert(key, Identity::of(container));
        }
    }

    /// Returns whether the service of `container` is recorded with another container that still exists, such as a
    /// replica.
    fn has_other_container(&self, container: &Container, services: &[Service]) -> bool {
        let Some(known) = self.identities.get(&container.key()) else { return false };
        let is_recorded = |other: &Container| known.has_name(other.runtime, &other.name);
        !is_recorded(container) && services.iter().any(|service| is_recorded(&service.container))
    }
}

/// Returns whether the `program` of a container comes from an image ID, as the runtimes print it.
fn is_image_id(program: &str) -> bool {
    program == "sha256" || (program.len() >= 12 && program.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

fn move_entry<T>(records: &mut BTreeMap<String, T>, old: &str, new: &str) {
    if let Some(record) = records.remove(old) {
        records.insert(new.to_owned(), record);
    }
}
