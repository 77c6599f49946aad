//! How the daemon recognizes the work of `trunkline setup`.

/// The network label whose value is the ID of the host on which setup also created the network in Docker.
pub const DOCKER_HOST_LABEL: &str = "setup.docker-host";

/// The start of the name of the temporary container with which setup tests a network.
pub const CONTAINER_PREFIX: &str = "trunkline-setup-";
