//! The labels by which Compose describes its containers.

use crate::Labels;

/// The label with the name of a container's project.
pub const PROJECT: &str = "com.docker.compose.project";

/// The label with the name of a container's service.
pub const SERVICE: &str = "com.docker.compose.service";

/// The label that is `True` for the containers of `docker compose run`, and `False` for those of `up`.
pub const ONE_OFF: &str = "com.docker.compose.oneoff";

impl Labels {
    /// Returns the container's Compose project. An image that Compose has built makes no container a member.
    pub fn project(&self) -> Option<&str> {
        self.get(PROJECT).map(String::as_str).filter(|project| !project.starts_with(Self::FROM_IMAGE))
    }

    /// Returns whether `docker compose run` created the container. It has a service's hostname, but not its server.
    pub fn is_one_off(&self) -> bool {
        self.get(ONE_OFF).is_some_and(|value| value == "True")
    }
}
