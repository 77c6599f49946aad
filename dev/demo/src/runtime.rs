//! Lets one script of Docker commands also run on a machine where Docker cannot start.

/// The program that starts a demo's containers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Runtime {
    Docker,
    /// `trunkline run`, which starts one of the host's programs in a new network namespace.
    TrunklineRun,
}

impl Runtime {
    /// Returns a shell command with its Docker commands in this runtime's terms.
    ///
    /// Trunkline's commands have the same flags as Docker's. Where Docker reads `busybox ping` as an image and its
    /// command, `trunkline run` reads it as a program and its argument, which has the same effect.
    pub(super) fn translate(self, line: &str) -> String {
        match self {
            Self::Docker => line.to_owned(),
            Self::TrunklineRun => line
                .replace("docker ", "trunkline ")
                .replace("-d trunkline-", "-d ")
                .replace(" --ipam-driver trunkline", ""),
        }
    }
}
