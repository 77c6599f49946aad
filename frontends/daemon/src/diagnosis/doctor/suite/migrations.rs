//! Reports the migrations that `trunkline network migrate` has begun and not finished.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::path::Path;

use engine::Outcome;
use model::view::Finding;
use model::{FindingCode, Subject};

use super::Test;
use crate::diagnosis::doctor::context::{RunContext, Scope};

pub(super) const TEST: Test = Test::audit("migrations", Scope::Host, run);

fn run(cx: &RunContext<'_>, _: &str) -> Outcome {
    let Some(managed) = &cx.app.managed else { return Outcome::NotApplicable };
    let directory = managed.config.migrations_dir();
    match unfinished(&directory) {
        Ok(findings) => Outcome::Audited(findings),
        Err(error) if error.kind() == ErrorKind::NotFound => Outcome::NotApplicable,
        Err(error) => Outcome::Unknown(format!("failed to read {}: {error}", directory.display())),
    }
}

fn unfinished(directory: &Path) -> io::Result<Vec<Finding>> {
    let lock = File::open(directory)?;
    match lock.try_lock_shared() {
        Ok(()) => {}
        // The command is still running.
        Err(TryLockError::WouldBlock) => return Ok(Vec::new()),
        Err(TryLockError::Error(error)) => return Err(error),
    }

    let mut found = Vec::new();
    for entry in fs::read_dir(directory)? {
        let file = entry?.file_name();
        let Some(network) = file.to_str().and_then(|file| file.strip_suffix(".json")) else { continue };
        let message = format!(
            "its migration is unfinished, so containers may be running without it; hint: run `trunkline network \
             migrate {network}`, or delete {} if you no longer need the network",
            directory.join(&file).display()
        );
        found.push(Finding::new(FindingCode::MigrationUnfinished, Subject::Network, network, message));
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn migration_is_reported_once_its_command_has_ended() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("old.json"), "{}").unwrap();
        let command = File::open(directory.path()).unwrap();
        command.lock().unwrap();
        assert_eq!(unfinished(directory.path()).unwrap(), []);

        command.unlock().unwrap();
        let found = unfinished(directory.path()).unwrap();
        assert_eq!((found[0].code, found[0].name.as_str()), (FindingCode::MigrationUnfinished, "old"));
    }
}
