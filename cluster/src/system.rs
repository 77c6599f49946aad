//! The clock, randomness, files and threads.

use crate::error::{Error, Result};
use model::Timestamp;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, fchown};
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

/// Returns the Unix time in seconds.
pub(crate) fn now() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

pub(crate) fn timestamp(seconds: u64) -> Timestamp {
    Timestamp(seconds.saturating_mul(1000))
}

pub(crate) fn random<const N: usize>() -> Result<[u8; N]> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(Error::internal("generate a random number"))?;
    Ok(bytes)
}

/// Replaces a file atomically and durably. Only its owner and `group` can read it.
pub(crate) fn write_file(path: &Path, contents: &[u8], group: Option<u32>) -> Result<()> {
    let write = || -> io::Result<()> {
        let temporary = path.with_extension("new");
        let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
        if group.is_some() {
            fchown(&file, None, group)?;
            file.set_permissions(Permissions::from_mode(0o640))?;
        }
        file.write_all(contents)?;
        file.sync_all()?;
        fs::rename(temporary, path)?;
        path.parent().map_or(Ok(()), |directory| File::open(directory)?.sync_all())
    };
    write().map_err(Error::io("write", path))
}

/// Creates a directory if it is missing, and sets its mode.
pub(crate) fn create_directory(path: &Path, mode: u32) -> Result<()> {
    let created = fs::create_dir_all(path).and_then(|()| fs::set_permissions(path, Permissions::from_mode(mode)));
    created.map_err(Error::io("create", path))
}

/// Treats a missing file as success.
pub(crate) fn ignore_missing(outcome: io::Result<()>) -> io::Result<()> {
    outcome.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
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
