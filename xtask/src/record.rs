//! `cargo xtask record`: renews the recordings that the tests of `core/explain` replay.
//!
//! Each folder of recordings is named after the system test that makes them. A test makes far more than are worth
//! keeping, so only those that already exist are replaced. The others stay in `target/recordings`.

use std::fs;
use std::path::{Path, PathBuf};

use crate::error::Error;
use crate::{cargo, process};

/// The recordings and their snapshots, relative to the workspace root.
const KEPT: &str = "core/explain/tests/replays/recordings";

/// The arguments of `cargo xtask record`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Run the system tests whose name contains one of these strings, instead of all that have recordings
    #[arg(value_name = "FILTER")]
    filters: Vec<String>,
}

/// Runs the system tests, replaces their recordings and updates the snapshots. Returns the exit code.
pub(crate) fn run(args: &Args) -> Result<u8, Error> {
    let fresh = cargo::metadata()?.target_directory.join("recordings");
    if fresh.exists() {
        fs::remove_dir_all(&fresh).map_err(Error::file("remove", &fresh))?;
    }
    fs::create_dir_all(&fresh).map_err(Error::file("create", &fresh))?;

    let kept = cargo::root().join(KEPT);
    let mut filters = args.filters.clone();
    if filters.is_empty() {
        filters = names_in(&kept)?.iter().map(|folder| folder.to_string_lossy().replace('.', "::")).collect();
    }
    let mut tests = process::command(process::own_program());
    let status = process::status(tests.arg("test").args(filters).env("TRUNKLINE_RECORDINGS", &fresh))?;

    // A test that fails has still recorded what it saw, which is how wrong advice gets into a snapshot to be corrected.
    let mut is_complete = true;
    for folder in names_in(&fresh)?.into_iter().filter(|folder| kept.join(folder).exists()) {
        is_complete &= renew(&fresh.join(&folder), &kept.join(&folder))?;
    }

    let mut replays = cargo::command();
    process::run(replays.args(["test", "--test=replays"]).args(cargo::WORKSPACE).env("INSTA_UPDATE", "always"))?;
    eprintln!("record: review the snapshots with `git diff -- '*.snap'`");
    Ok(u8::from(!status.success() || !is_complete))
}

/// Replaces each recording in `kept` with its namesake in `fresh`. Returns whether each has one.
fn renew(fresh: &Path, kept: &Path) -> Result<bool, Error> {
    let mut is_complete = true;
    for name in names_in(kept)?.iter().filter(|name| name.extension().is_some_and(|it| it == "jsonl")) {
        let source = fresh.join(name);
        if source.exists() {
            fs::copy(&source, kept.join(name)).map_err(Error::file("copy", &source))?;
        } else {
            eprintln!(
                "error: the test no longer records {}\nhint: if its cause has changed, replace it with a file from {}",
                kept.join(name).display(),
                fresh.display()
            );
            is_complete = false;
        }
    }
    Ok(is_complete)
}

fn names_in(directory: &Path) -> Result<Vec<PathBuf>, Error> {
    let mut names = Vec::new();
    for entry in fs::read_dir(directory).map_err(Error::file("read", directory))? {
        names.push(entry.map_err(Error::file("read", directory))?.file_name().into());
    }
    Ok(names)
}
