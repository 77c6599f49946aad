//! Searches `PATH` for a command, distinguishing "not found" (exit code 127) from "not executable" (126).

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};

use super::job::Job;
use crate::error::Error;

/// The search path that execvp(3) uses when `PATH` is unset.
const DEFAULT_PATH: &str = "/bin:/usr/bin";

/// Checks that `program` is executable with the job's `PATH` and working directory.
pub(crate) fn check(program: &OsStr, job: &Job) -> Result<(), Error> {
    let changed = job.environment.iter().rev().find(|(key, _)| key == "PATH");
    let path = match changed {
        Some((_, value)) => value.clone().map(OsString::from),
        None => std::env::var_os("PATH"),
    };

    let directory = job.setup.directory.clone().unwrap_or_default();
    find(program, &path.unwrap_or_else(|| DEFAULT_PATH.into()), &directory)?;
    Ok(())
}

fn find(program: &OsStr, path: &OsStr, directory: &Path) -> Result<PathBuf, Error> {
    let candidates: Vec<PathBuf> = if program.is_empty() {
        Vec::new()
    } else if program.as_bytes().contains(&b'/') {
        vec![directory.join(program)]
    } else {
        std::env::split_paths(path).map(|entry| directory.join(entry).join(program)).collect()
    };

    let mut last_error = io::Error::from(io::ErrorKind::NotFound);
    for candidate in candidates {
        let Ok(file) = std::fs::metadata(&candidate) else { continue };
        let error = match access(&candidate, Access::EXEC_OK) {
            Ok(()) if file.is_file() => return Ok(candidate),
            Ok(()) => rustix::io::Errno::ISDIR,
            Err(error) => error,
        };
        last_error = error.into();
    }
    Err(failed(program, &last_error))
}

/// Converts an execve(2) failure into a CLI error.
pub(crate) fn failed(program: &OsStr, error: &io::Error) -> Error {
    let command = program.to_string_lossy().into_owned();
    match error.kind() {
        io::ErrorKind::NotFound => Error::CommandNotFound { command },
        _ => Error::CommandNotExecutable { command, reason: error.to_string() },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn code(program: &str, path: &str, directory: &str) -> u8 {
        find(program.as_ref(), path.as_ref(), directory.as_ref()).map_or_else(|error| error.code(), |_| 0)
    }

    #[test]
    fn lookup_failures_use_shell_exit_codes() {
        assert_eq!(code("sh", "/nonexistent:/bin", ""), 0);
        assert_eq!(code("sh", "/nonexistent", ""), 127);
        assert_eq!(code("", "/bin", ""), 127);
        assert_eq!(code("/etc/passwd", "/bin", ""), 126);
        assert_eq!(code("/etc", "/bin", ""), 126);
        assert_eq!(code("./sh", "", "/bin"), 0);
        assert_eq!(code("./sh", "", "/etc"), 127);
    }
}
