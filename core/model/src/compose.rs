//! Reads what Compose made of a container from its labels.
//!
//! A container also has the labels of its image, and Compose puts a project and a service on the images that it builds.
//! Anything that grants a name or access must therefore read labels that [`Labels::mark_inherited`] has marked.

use std::collections::BTreeMap;

use crate::Labels;

/// The label with the project of a container or a network.
pub const PROJECT: &str = "com.docker.compose.project";

/// The label with the name of a container's service.
pub const SERVICE: &str = "com.docker.compose.service";

/// The label that is `True` for the containers of `docker compose run`, and `False` for those of `up`.
pub const ONE_OFF: &str = "com.docker.compose.oneoff";

/// The label with the kind of a hook, such as `pre_start`.
const HOOK: &str = "com.docker.compose.hook";

/// The label with a hash of the service's configuration, which Compose gives every container except a hook's.
const CONFIG_HASH: &str = "com.docker.compose.config-hash";

/// The same label from podman-compose.
const PODMAN_CONFIG_HASH: &str = "io.podman.compose.config-hash";

/// Why Compose created a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// It runs its service.
    Replica,
    /// It runs the command of `docker compose run`.
    OneOff,
    /// It runs a `pre_start` hook of its service, such as a migration.
    Hook,
}

/// A container's place in a Compose project. All fields are `None` for other containers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Member<'a> {
    /// The name of its project.
    pub project: Option<&'a str>,
    /// The name of the service that it runs or belongs to.
    pub service: Option<&'a str>,
    /// Why it was created. podman-compose does not say.
    pub role: Option<Role>,
}

impl<'a> Member<'a> {
    /// Reads a container's `labels`, except those that are marked as its image's.
    pub fn of(labels: &'a BTreeMap<String, String>) -> Self {
        let own = |key| labels.get(key).map(String::as_str).filter(|value| !value.starts_with(Labels::FROM_IMAGE));
        let project = own(PROJECT);

        // The hash decides, because a replica has the hook's label too if its image was made from a hook's container.
        let has_hash = own(CONFIG_HASH).or(own(PODMAN_CONFIG_HASH)).is_some();
        let role = match own(ONE_OFF) {
            _ if project.is_some() && labels.contains_key(HOOK) && !has_hash => Some(Role::Hook),
            Some("True") => Some(Role::OneOff),
            Some("False") => Some(Role::Replica),
            _ => None,
        };
        Self { project, service: own(SERVICE), role }
    }

    /// Returns whether the container is a replica for certain.
    pub fn is_replica(&self) -> bool {
        self.role == Some(Role::Replica)
    }

    /// Returns whether the container runs a hook.
    pub fn is_hook(&self) -> bool {
        self.role == Some(Role::Hook)
    }

    /// Returns whether it is a one-off container or a hook. Both have their service's access and may have its hostname,
    /// but they do not run its server, so they must not take its names or addresses.
    pub fn is_job(&self) -> bool {
        matches!(self.role, Some(Role::OneOff | Role::Hook))
    }

    /// Returns the project and the service that the container runs. A job runs none.
    pub fn served(&self) -> Option<(&'a str, &'a str)> {
        if self.is_job() { None } else { self.project.zip(self.service) }
    }
}

/// Returns the keys that Compose has set on a container even if its image has the same values, given which of the
/// container's labels it certainly has not inherited. Only a label that Compose never puts on an image proves that.
pub fn proven_keys(is_own: impl Fn(&str) -> bool) -> &'static [&'static str] {
    if is_own(CONFIG_HASH) {
        &[PROJECT, SERVICE, ONE_OFF]
    } else if is_own(PODMAN_CONFIG_HASH) || is_own(HOOK) {
        &[PROJECT, SERVICE]
    } else {
        &[]
    }
}

/// Returns whether the label `key` tells a job from a replica. Compose puts none of these on an image.
pub fn is_role_key(key: &str) -> bool {
    [ONE_OFF, HOOK, CONFIG_HASH, PODMAN_CONFIG_HASH].contains(&key)
}

impl Labels {
    /// Returns what Compose made of the container.
    pub fn compose(&self) -> Member<'_> {
        Member::of(self)
    }

    /// Returns the container's Compose project.
    pub fn project(&self) -> Option<&str> {
        self.compose().project
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Pairs<'a> = &'a [(&'a str, &'a str)];

    const BUILT: Pairs = &[(PROJECT, "blog"), (SERVICE, "web")];
    const UP: Pairs = &[(PROJECT, "blog"), (SERVICE, "web"), (CONFIG_HASH, "1"), (ONE_OFF, "False")];
    const RUN: Pairs = &[(PROJECT, "blog"), (SERVICE, "web"), (CONFIG_HASH, "1"), (ONE_OFF, "True")];
    const PRE_START: Pairs = &[(PROJECT, "blog"), (SERVICE, "web"), (HOOK, "pre_start")];
    const PODMAN: Pairs = &[(PROJECT, "blog"), (SERVICE, "web"), (PODMAN_CONFIG_HASH, "1")];
    const COMMITTED_UP: Pairs = &[(PROJECT, "blog"), (SERVICE, "web"), (CONFIG_HASH, "0"), (ONE_OFF, "False")];
    const COMMITTED_RUN: Pairs = &[(PROJECT, "blog"), (SERVICE, "web"), (CONFIG_HASH, "0"), (ONE_OFF, "True")];

    fn recorded(own: Pairs, image: Pairs) -> Labels {
        let map = |pairs: Pairs| BTreeMap::from_iter(pairs.iter().map(|&(key, value)| (key.into(), value.into())));
        let marked = Labels::mark_inherited(&map(&[image, own].concat()), Some(&map(image)));
        Labels::default().with_container_labels(&marked, |_| false).unwrap()
    }

    #[test]
    fn role_and_project_do_not_depend_on_the_image() {
        let roles = [(UP, Role::Replica), (RUN, Role::OneOff), (PRE_START, Role::Hook)];
        for image in [&[], BUILT, COMMITTED_UP, COMMITTED_RUN, &[(HOOK, "other")]] {
            for (own, role) in roles {
                let expected = Member { project: Some("blog"), service: Some("web"), role: Some(role) };
                assert_eq!(recorded(own, image).compose(), expected, "{own:?} from {image:?}");
            }
            assert_eq!(recorded(PODMAN, image).compose().served(), Some(("blog", "web")), "{image:?}");
        }
        assert!(recorded(UP, PRE_START).compose().is_replica());
    }

    #[test]
    fn image_makes_no_container_a_member() {
        for image in [BUILT, UP, RUN, PRE_START, PODMAN] {
            assert_eq!(recorded(&[], image).compose(), Member::default(), "{image:?}");
        }
    }
}
