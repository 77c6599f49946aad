//! Builds an older version of Trunkline for the upgrade tests.

use std::fs;
use std::path::PathBuf;

use crate::error::Error;
use crate::{cargo, process, progress};

/// The commit that the extended suite upgrades from.
pub(super) const BASELINE: &str = "a7fa7fa7";

/// Builds the `trunkline` binary of `commit` below the target directory and returns its path. The plugin for Podman is
/// next to it.
pub(super) fn build_old_version(commit: &str) -> Result<PathBuf, Error> {
    let git = |arguments: &[&str]| process::output(process::command("git").current_dir(cargo::root()).args(arguments));
    let hash = git(&["rev-parse", "--verify", &format!("{commit}^{{commit}}")])?.trim().to_owned();
    let directory = cargo::metadata()?.target_directory.join("older").join(&hash);
    let binary = directory.join("target/debug/trunkline");
    if binary.exists() && binary.with_file_name("trunkline-netavark").exists() {
        return Ok(binary);
    }
    fs::create_dir_all(&directory).map_err(Error::file("create", &directory))?;
    git(&["archive", "--output", &directory.join("source.tar").to_string_lossy(), &hash])?;
    process::run(process::command("tar").current_dir(&directory).args(["-xf", "source.tar"]))?;
    let mut command = cargo::command();
    command.current_dir(&directory).args(["build", "--locked", "--target-dir=target"]);
    command.args(["--package=trunkline", "--package=trunkline-netavark"]);
    progress::phase(&format!("Building {commit}"), || process::run(&mut command))?;
    Ok(binary)
}
