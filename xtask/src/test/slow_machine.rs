//! Simulates a slow machine for the engine's tests, with a library that each test preloads.

use super::build::Build;
use super::suite::{Kind, Suite};
use crate::error::Error;
use crate::{cargo, process};

/// The way in which the machine is slow.
#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub(super) enum SlowMachine {
    /// Each background thread starts two seconds late
    LateThreads,
    /// Each test has a twentieth of a core
    LittleCpu,
}

impl SlowMachine {
    /// Compiles the library, and returns the suite that uses it.
    pub(super) fn suite(self, build: &Build) -> Result<Suite, Error> {
        let source = cargo::root().join("xtask/src/test/slow_machine.c");
        let library = build.path("slow_machine.so");
        process::run(process::command("cc").args(["-shared", "-fPIC", "-o"]).arg(&library).arg(source))?;

        let (name, variable) = match self {
            Self::LateThreads => ("late threads", "TRUNKLINE_LATE_THREADS"),
            Self::LittleCpu => ("little CPU", "TRUNKLINE_LITTLE_CPU"),
        };
        let suite = Suite::new(name, Kind::Host("slow-machine"), "package(trunkline-engine)");
        Ok(suite.with_env("LD_PRELOAD", library.display()).with_env(variable, 1))
    }
}
