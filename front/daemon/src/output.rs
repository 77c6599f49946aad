//! What detached processes print is kept in files on a tmpfs. Only its end is: a talkative process would take the
//! memory of all, and `/run` from every other program of the host.

use rustix::fs::{FallocateFlags, fallocate};
use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How much of a process's output is kept at least, in bytes. The kernel gives pages back, not bytes.
const KEPT: u64 = 16 << 20;

/// How often it is looked.
const EVERY: Duration = Duration::from_secs(1);

/// Does so for the files of this directory, as long as it is polled.
pub(crate) async fn keep_ends(directory: PathBuf) {
    loop {
        tokio::time::sleep(EVERY).await;
        // Without a detached process yet there is none.
        let files = std::fs::read_dir(&directory).into_iter().flatten().flatten();
        for file in files.map(|entry| entry.path()) {
            if let Err(error) = shorten(&file) {
                tracing::warn!(file = %file.display(), %error, "failed to truncate the sandbox log");
            }
        }
    }
}

/// Takes the beginning out of a file that has more than twice what is kept. Its length stays, and so does the place
/// where the process writes next.
fn shorten(file: &Path) -> io::Result<()> {
    let seen = file.symlink_metadata()?;
    // Blocks are counted in units of 512 bytes (stat(2)), holes in none.
    if !seen.is_file() || seen.blocks() * 512 <= 2 * KEPT {
        return Ok(());
    }
    let file = OpenOptions::new().write(true).open(file)?;
    let most = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    Ok(fallocate(&file, most, 0, seen.len().saturating_sub(KEPT))?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Seek, SeekFrom, Write};

    #[test]
    fn the_end_of_a_long_output_is_kept() {
        // On a tmpfs, as it is where it counts.
        let directory = tempfile::tempdir_in("/dev/shm").unwrap();
        let path = directory.path().join("web.1.log");
        let mut file = OpenOptions::new().create(true).append(true).open(&path).unwrap();
        let taken = || path.metadata().unwrap().blocks() * 512;
        for (written, expected) in [(2 * KEPT, 2 * KEPT), (3 * KEPT, KEPT)] {
            file.write_all(&vec![b'x'; (written - path.metadata().unwrap().len()) as usize]).unwrap();
            shorten(&path).unwrap();
            assert_eq!((taken(), path.metadata().unwrap().len()), (expected, written));
        }
        writeln!(file, "end").unwrap();
        assert_eq!(file.seek(SeekFrom::End(0)).unwrap(), 3 * KEPT + 4);
    }
}
