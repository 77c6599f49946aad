//! The state of a container, as the Docker Engine API names it.

use serde::{Deserialize, Serialize};

/// The `State` of a listed container, or the `State.Status` of an inspected one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ContainerStatus {
    /// It has never run.
    Created,
    /// Its process is running.
    Running,
    /// Its processes are frozen.
    Paused,
    /// It has exited, and the runtime is about to start it again.
    Restarting,
    /// It has exited.
    Exited,
    /// It has exited, and Podman has not cleaned up after it yet.
    Stopped,
    /// It is being removed.
    Removing,
    /// Its removal has failed.
    Dead,
    /// Any other state, such as Podman's `stopping`. Docker's file on disk has no state at all.
    #[default]
    #[serde(other)]
    Unknown,
}

impl ContainerStatus {
    /// Returns whether the container has a network namespace, as a paused one does too.
    pub fn is_running(self) -> bool {
        matches!(self, Self::Running | Self::Paused)
    }

    /// Returns whether a container of Docker has run before, and is not running now.
    pub(super) fn is_stopped(self) -> bool {
        matches!(self, Self::Exited | Self::Restarting)
    }

    /// Returns the word that the runtime uses.
    pub fn name(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Restarting => "restarting",
            Self::Exited => "exited",
            Self::Stopped => "stopped",
            Self::Removing => "removing",
            Self::Dead => "dead",
            Self::Unknown => "unknown",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_state_does_not_fail_a_listing() {
        let listed: Vec<ContainerStatus> = serde_json::from_str(r#"["paused", "stopping", ""]"#).unwrap();
        assert_eq!(listed, [ContainerStatus::Paused, ContainerStatus::Unknown, ContainerStatus::Unknown]);
    }
}
