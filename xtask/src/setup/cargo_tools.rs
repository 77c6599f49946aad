//! Tools written in Rust that Debian does not package. They are installed into the cache if they are not on PATH.
//!
//! Compiling them takes minutes, so that is done only on machines that cannot get or run the pinned conda-forge builds.

use std::path::{Path, PathBuf};

use super::conda::{self, Bundle};
use crate::error::Error;
use crate::{apt, cargo, process, progress};

/// A crate whose binary has the same name.
pub(crate) struct Tool {
    name: &'static str,
    /// The version to compile, and the oldest version that is accepted on PATH.
    version: &'static str,
    features: &'static str,
    /// A build of that version or a later one.
    prebuilt: Bundle,
}

pub(crate) const NEXTEST: Tool =
    Tool { name: "cargo-nextest", version: "0.9.114", features: "default-no-update", prebuilt: conda::NEXTEST };
pub(crate) const DENY: Tool = Tool { name: "cargo-deny", version: "0.19.0", features: "", prebuilt: conda::DENY };
pub(crate) const MDBOOK: Tool = Tool { name: "mdbook", version: "0.5.2", features: "search", prebuilt: conda::MDBOOK };

impl Tool {
    /// Returns the path of the tool, installing it first if necessary.
    pub(crate) fn install(&self) -> Result<PathBuf, Error> {
        if let Some(path) = process::find(self.name)
            && self.is_recent_enough(&path)
        {
            return Ok(path);
        }
        let root = apt::cache()?.join("tools");
        let compiled = root.join("bin").join(self.name);
        if self.is_recent_enough(&compiled) {
            return Ok(compiled);
        }

        if conda::is_supported() {
            match self.prebuilt.install() {
                Ok(directory) => return Ok(directory.join(self.name)),
                Err(error) => eprintln!("warning: compiling {}, because its download failed: {error}", self.name),
            }
        }
        self.compile(&root).map_err(|error| Error::NoTool { name: self.name, source: Box::new(error) })?;
        Ok(compiled)
    }

    /// Compiles the tool into `root/bin`.
    fn compile(&self, root: &Path) -> Result<(), Error> {
        // An optimized build takes minutes longer than it would ever save.
        let mut command = cargo::command();
        command.env_remove("CARGO_TARGET_DIR").env("CARGO_PROFILE_DEV_DEBUG", "false");
        command.args(["install", self.name, "--version", self.version, "--locked", "--debug", "--quiet"]);
        command.args(["--no-default-features", "--features", self.features, "--root"]).arg(root);
        progress::phase(&format!("Building {} (first run only)", self.name), || process::run(&mut command))
    }

    fn is_recent_enough(&self, path: &Path) -> bool {
        let output = process::output(process::command(path).arg("--version")).unwrap_or_default();
        output.split_whitespace().nth(1).is_some_and(|found| apt::version_key(found) >= apt::version_key(self.version))
    }
}
