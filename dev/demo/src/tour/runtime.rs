//! Lets one script of Docker commands also run on a machine where Docker cannot start.

use testkit::Error;

use crate::player::Player;

/// The program that starts the tour's containers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Runtime {
    Docker,
    /// `trunkline run`, which starts one of the host's programs in a new network namespace.
    TrunklineRun,
}

impl Runtime {
    /// Returns a Docker command in this runtime's terms.
    ///
    /// Trunkline's commands have the same flags as Docker's. Where Docker reads `busybox ping` as an image and its
    /// command, `trunkline run` reads it as a program and its argument, which has the same effect.
    pub(super) fn command(self, docker_command: &str) -> String {
        match self {
            Self::Docker => docker_command.to_owned(),
            Self::TrunklineRun => docker_command
                .replacen("docker ", "trunkline ", 1)
                .replace("-d trunkline-", "-d ")
                .replace(" --ipam-driver trunkline", ""),
        }
    }

    /// Makes a network that another host has created available on the selected host.
    ///
    /// Each Docker has its own list of networks, so it needs the same command again. Trunkline's list is shared.
    pub(super) fn join_network(self, player: &mut Player<'_>, create_command: &str) -> Result<(), Error> {
        match self {
            Self::Docker => player.set_up(create_command),
            Self::TrunklineRun => Ok(()),
        }
    }
}
