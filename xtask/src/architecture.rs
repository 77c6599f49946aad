//! The CPU architectures that releases support.

use crate::error::Error;

/// An architecture, named as in Debian and Docker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Architecture {
    Amd64,
    Arm64,
}

impl Architecture {
    pub(crate) const ALL: [Self; 2] = [Self::Amd64, Self::Arm64];

    /// Returns this machine's architecture.
    pub(crate) fn host() -> Result<Self, Error> {
        let found = Self::ALL.into_iter().find(|it| it.machine() == std::env::consts::ARCH);
        found.ok_or_else(|| Error::Usage("Trunkline supports only amd64 and arm64".to_owned()))
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Amd64 => "amd64",
            Self::Arm64 => "arm64",
        }
    }

    /// Returns the name that the kernel, Rust and RPM use.
    pub(crate) fn machine(self) -> &'static str {
        match self {
            Self::Amd64 => "x86_64",
            Self::Arm64 => "aarch64",
        }
    }

    /// Returns the Rust target.
    pub(crate) fn triple(self) -> String {
        format!("{}-unknown-linux-gnu", self.machine())
    }
}
