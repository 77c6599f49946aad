//! Tools written in Rust that Debian does not package. They are built into the cache if they are not on PATH.

use std::path::{Path, PathBuf};

use crate::error::Error;
use crate::{apt, cargo, process, progress};

/// A crate whose binary has the same name.
pub(crate) struct Tool {
    name: &'static str,
    /// The version to install, and the oldest version that is accepted on PATH.
    version: &'static str,
    features: &'static str,
}

pub(crate) const NEXTEST: Tool = Tool { name: "cargo-nextest", version: "0.9.114", features: "default-no-update" };
pub(crate) const DENY: Tool = Tool { name: "cargo-deny", version: "0.20.2", features: "" };
pub(crate) const MDBOOK: Tool = Tool { name: "mdbook", version: "0.5.4", features: "search" };

impl Tool {
    /// Returns the path of the tool, building it first if necessary.
    pub(crate) fn install(&self) -> Result<PathBuf, Error> {
        let root = apt::cache()?.join("tools");
        let cached = root.join("bin").join(self.name);
        let mut candidates = process::find(self.name).into_iter().chain([cached.clone()]);
        if let Some(path) = candidates.find(|path| self.is_recent_enough(path)) {
            return Ok(path);
        }
        // An optimized build takes minutes longer than it would ever save.
        let mut command = cargo::command();
        command.env_remove("CARGO_TARGET_DIR").env("CARGO_PROFILE_DEV_DEBUG", "false");
        command.args(["install", self.name, "--version", self.version, "--locked", "--debug", "--quiet"]);
        command.args(["--no-default-features", "--features", self.features, "--root"]).arg(root);
        progress::phase(&format!("Building {} (first run only)", self.name), || process::run(&mut command))?;
        Ok(cached)
    }

    fn is_recent_enough(&self, path: &Path) -> bool {
        let output = process::output(process::command(path).arg("--version")).unwrap_or_default();
        output.split_whitespace().nth(1).is_some_and(|found| apt::version_key(found) >= apt::version_key(self.version))
    }
}
