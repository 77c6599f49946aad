//! How the daemon recognizes the work of `trunkline setup`.

/// The network label whose value is the ID of the host on which setup also created the network in Docker.
pub const DOCKER_HOST_LABEL: &str = "setup.docker-host";

/// The start of the name of the temporary container with which setup tests a network.
pub const CONTAINER_PREFIX: &str = "trunkline-setup-";

/// The name of the network that setup creates by default.
pub const DEFAULT_NETWORK: &str = "lan";

/// The start of every command that [`move_command`] returns.
pub const COMMAND: &str = "trunkline setup";

/// Returns the command that moves `network` to the interface `parent`.
pub fn move_command(network: &str, parent: &str) -> String {
    if network == DEFAULT_NETWORK {
        format!("{COMMAND} --parent {parent}")
    } else {
        format!("{COMMAND} --name {network} --parent {parent}")
    }
}
