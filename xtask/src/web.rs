//! `cargo xtask web`: builds the page of `trunkline web` from the TypeScript in `web/`.
//!
//! The page ships as files next to the binary, so Cargo never needs Node.js and changing the page rebuilds no crate.

use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::error::Error;
use crate::{cargo, process, progress};

/// Builds the page and returns its directory.
pub(crate) fn build() -> Result<PathBuf, Error> {
    run_script("Building the web page", "build")?;
    Ok(source().join("dist"))
}

/// Runs a script from `package.json` as a named phase, after installing what it needs.
pub(crate) fn run_script(phase: &str, script: &str) -> Result<(), Error> {
    install_tools()?;
    progress::phase(phase, || npm(&["run", "--silent", script]))
}

/// Installs the npm packages, unless they are present.
pub(crate) fn install_tools() -> Result<(), Error> {
    if !has_current_modules() {
        // No dependency needs an install script, and they would often run as root.
        let arguments = ["ci", "--engine-strict", "--ignore-scripts", "--no-audit", "--no-fund"];
        progress::phase("Installing npm packages", || npm(&arguments))?;
    }
    Ok(())
}

/// Checks the npm packages that the page contains for security advisories.
///
/// The build tools are left out, because they are not shipped, and read only this repository.
pub(crate) fn audit() -> Result<(), Error> {
    npm(&["audit", "--package-lock-only", "--omit=dev"])
}

/// Builds the page and copies it to `binaries/web`, where the `trunkline` in `binaries` finds it.
pub(crate) fn build_into(binaries: &Path) -> Result<PathBuf, Error> {
    let page = build()?;
    let destination = binaries.join("web");
    let _ = fs::remove_dir_all(&destination);
    process::output(process::command("cp").arg("-r").arg(page).arg(&destination))?;
    Ok(destination)
}

fn source() -> PathBuf {
    cargo::root().join("web")
}

/// Returns whether `npm ci` has completed since the lockfile last changed. npm writes its own copy as the last step.
fn has_current_modules() -> bool {
    let modified = |file| fs::metadata(source().join(file)).and_then(|metadata| metadata.modified()).ok();
    modified("node_modules/.package-lock.json") > modified("package-lock.json")
}

fn npm(arguments: &[&str]) -> Result<(), Error> {
    if process::find("npm").is_none() {
        return Err(Error::NoNode);
    }
    // Some commands reserve stdout for the path of their result.
    process::run(process::command("npm").args(arguments).current_dir(source()).stdout(io::stderr()))
}
