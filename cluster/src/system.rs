//! The clock, randomness, files and threads.

use std::ffi::OsString;
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use kernel::file::{self, Options};
use model::Timestamp;

use crate::error::{Error, Result};

/// Marks the files that [`archive`] has renamed.
pub(crate) const OLD_SUFFIX: &str = ".old-";

/// Returns the Unix time in seconds.
pub(crate) fn now() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

pub(crate) fn timestamp(seconds: u64) -> Timestamp {
    Timestamp(seconds.saturating_mul(1000))
}

/// Returns the current time in a form that sorts correctly in file names.
pub(crate) fn file_timestamp() -> String {
    timestamp(now()).to_string().replace([':', '-'], "").replace(".000", "")
}

/// Renames `path` to `PATH.old-TIME` if it exists. Never replaces an earlier copy, even if the clock is wrong.
pub(crate) fn archive(path: &Path) -> Result<()> {
    let mut target = OsString::from(path);
    target.push(format!("{OLD_SUFFIX}{}", file_timestamp()));
    while Path::new(&target).exists() {
        target.push("+");
    }
    ignore_missing(fs::rename(path, target)).map_err(Error::io("rename", path))
}

pub(crate) fn random<const N: usize>() -> Result<[u8; N]> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(Error::internal("generate a random number"))?;
    Ok(bytes)
}

/// Replaces a file atomically and durably. Only its owner and `group` can read it.
///
/// A file that is already correct is left alone, so that the daemon can start on a full disk.
pub(crate) fn write_file(path: &Path, contents: &[u8], group: Option<u32>) -> Result<()> {
    let has_group = group.is_none_or(|group| fs::metadata(path).is_ok_and(|metadata| metadata.gid() == group));
    if has_group && fs::read(path).is_ok_and(|current| current == contents) {
        return Ok(());
    }
    let mode = if group.is_some() { 0o640 } else { 0o600 };
    file::replace(path, contents, Options { mode, group, ..Options::PRIVATE }).map_err(Error::io("write", path))
}

/// Creates a directory if it is missing, and sets its mode.
pub(crate) fn create_directory(path: &Path, mode: u32) -> Result<()> {
    fs::create_dir_all(path).map_err(Error::io("create", path))?;
    fs::set_permissions(path, Permissions::from_mode(mode)).map_err(Error::io("create", path))
}

/// Treats a missing file as success.
pub(crate) fn ignore_missing(outcome: io::Result<()>) -> io::Result<()> {
    match outcome {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        outcome => outcome,
    }
}

/// Repeats `attempt` until it succeeds. Returns its last error after `limit`.
pub(crate) fn retry<T>(limit: Duration, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let start = Instant::now();
    loop {
        match attempt() {
            Err(_) if start.elapsed() < limit => std::thread::sleep(Duration::from_millis(200)),
            outcome => return outcome,
        }
    }
}

/// Calls `work` for all items concurrently, and returns the results in order.
pub(crate) fn in_parallel<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = items.iter().map(|item| scope.spawn(|| work(item))).collect();
        threads
            .into_iter()
            .map(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archiving_keeps_every_copy() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("data");
        for contents in ["a", "b", "c"] {
            fs::write(&path, contents).unwrap();
            archive(&path).unwrap();
        }
        archive(&path).unwrap();
        assert_eq!((path.exists(), fs::read_dir(directory.path()).unwrap().count()), (false, 3));
    }
}
