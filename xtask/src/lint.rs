//! `cargo xtask lint`, `cargo xtask audit` and `cargo xtask docs`: static checks and the user guide.

use std::path::PathBuf;
use std::time::Instant;

use crate::error::Error;
use crate::progress::{self, phase};
use crate::setup::cargo_tools::{DENY, MDBOOK};
use crate::setup::conda;
use crate::{bpf, cargo, deps, process, web};

/// Runs every check and stops at the first failure.
pub(crate) fn run() -> Result<(), Error> {
    let started = Instant::now();
    deps::run()?;
    format(&["--check"])?;
    check_workflows()?;
    phase("Comparing the BPF object", bpf::check)?;
    web::run_script("Checking the TypeScript", "lint")?;
    phase("Running clippy", clippy)?;
    let doc = ["doc", "--locked", "--no-deps", "--workspace"];
    phase("Running rustdoc", || process::run(cargo::command().args(doc).env("RUSTDOCFLAGS", "-D warnings")))?;
    build_guide()?;
    audit_dependencies()?;
    progress::print_durations(started.elapsed());
    Ok(())
}

/// Runs rustfmt with the project's import style, which stable Rust accepts only on the command line.
pub(crate) fn format(arguments: &[&str]) -> Result<(), Error> {
    let imports = "--config=imports_granularity=Module,group_imports=StdExternalCrate";
    process::run(cargo::command().args(["fmt", "--all", "--", imports]).args(arguments))
}

/// Builds the user guide into `target/book`, and returns that directory.
pub(crate) fn build_guide() -> Result<PathBuf, Error> {
    process::run(process::command(MDBOOK.install()?).arg("build").arg(cargo::root()))?;
    Ok(cargo::root().join("target/book"))
}

/// Runs actionlint, without the optional linters that would make its result depend on the machine.
fn check_workflows() -> Result<(), Error> {
    if !conda::is_supported() {
        eprintln!("warning: actionlint is installed only on x86-64; the GitHub workflows were not checked");
        return Ok(());
    }
    let actionlint = conda::ACTIONLINT.install()?.join("actionlint");
    process::run(process::command(actionlint).args(["-shellcheck=", "-pyflakes="]).current_dir(cargo::root()))
}

/// Runs clippy, which applies the stricter `core/clippy.toml` to the crates in `core/`.
fn clippy() -> Result<(), Error> {
    process::run(cargo::command().arg("clippy").args(cargo::WORKSPACE).args(["--all-targets", "--", "-D", "warnings"]))
}

/// Checks licenses and sources, and security advisories if the RustSec database is reachable.
fn audit_dependencies() -> Result<(), Error> {
    deny(&["--locked", "check", "bans", "licenses", "sources"])?;
    if deny(&["fetch", "db"]).is_err() {
        eprintln!("warning: failed to fetch the RustSec database; dependencies were not checked for advisories");
        return Ok(());
    }
    deny(&["--locked", "check", "advisories"])
}

/// Checks the crates and npm packages for security advisories. Fails if a database is unreachable.
pub(crate) fn audit() -> Result<(), Error> {
    deny(&["fetch", "db"])?;
    deny(&["--locked", "check", "advisories"])?;
    web::audit()
}

fn deny(arguments: &[&str]) -> Result<(), Error> {
    process::run(process::command(DENY.install()?).current_dir(cargo::root()).args(arguments))
}
