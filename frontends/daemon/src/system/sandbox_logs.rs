//! Limits the size of the logs of detached sandboxes. The logs are on a tmpfs, so unlimited output would use up memory
//! and fill `/run` for the whole host.

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{FallocateFlags, fallocate};

/// Minimum number of bytes retained at the end of a log. The kernel frees only whole pages.
const RETAINED_BYTES: u64 = 16 << 20;

const TRIM_INTERVAL: Duration = Duration::from_secs(1);

/// Trims the logs in `directory` every [`TRIM_INTERVAL`]. Never completes.
pub(crate) async fn trim_periodically(directory: PathBuf) {
    loop {
        tokio::time::sleep(TRIM_INTERVAL).await;
        let directory = directory.clone();
        // If the task panics, the next iteration tries again.
        let _ = tokio::task::spawn_blocking(move || trim_directory(&directory)).await;
    }
}

fn trim_directory(directory: &Path) {
    // The directory does not exist until the first detached sandbox starts.
    let Ok(entries) = std::fs::read_dir(directory) else { return };
    for entry in entries.flatten() {
        let file = entry.path();
        if let Err(error) = trim_file(&file) {
            tracing::warn!(file = %file.display(), %error, "failed to truncate the sandbox log");
        }
    }
}

/// Punches a hole at the start of a log that occupies more than twice [`RETAINED_BYTES`]. The file's length and the
/// writer's offset do not change.
fn trim_file(file: &Path) -> io::Result<()> {
    let metadata = file.symlink_metadata()?;
    // `st_blocks` counts 512-byte blocks and excludes holes; see stat(2).
    if !metadata.is_file() || metadata.blocks() * 512 <= 2 * RETAINED_BYTES {
        return Ok(());
    }

    let file = OpenOptions::new().write(true).open(file)?;
    let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    Ok(fallocate(&file, flags, 0, metadata.len().saturating_sub(RETAINED_BYTES))?)
}

#[cfg(test)]
mod tests {
    use std::io::{Seek, SeekFrom, Write};

    use super::*;

    #[test]
    fn trim_frees_start_of_large_log_and_keeps_length() {
        // Use a tmpfs, as in production.
        let directory = tempfile::tempdir_in("/dev/shm").unwrap();
        let path = directory.path().join("web.1.log");
        let mut file = OpenOptions::new().create(true).append(true).open(&path).unwrap();
        let allocated = || path.metadata().unwrap().blocks() * 512;
        for (written, expected) in [(2 * RETAINED_BYTES, 2 * RETAINED_BYTES), (3 * RETAINED_BYTES, RETAINED_BYTES)] {
            file.write_all(&vec![b'x'; (written - path.metadata().unwrap().len()) as usize]).unwrap();
            trim_file(&path).unwrap();
            assert_eq!((allocated(), path.metadata().unwrap().len()), (expected, written));
        }
        writeln!(file, "end").unwrap();
        assert_eq!(file.seek(SeekFrom::End(0)).unwrap(), 3 * RETAINED_BYTES + 4);
    }
}
