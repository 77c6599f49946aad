//! Replaces files atomically, so that a reader or a crash never sees a part of one.

use std::ffi::OsString;
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, fchown};
use std::path::Path;

/// Who may use a file, and whether it must survive a loss of power.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// The permissions, whatever the umask is.
    pub mode: u32,
    /// The group, unless it is that of this process.
    pub group: Option<u32>,
    /// Whether to wait until the contents and the name are on the disk.
    pub is_durable: bool,
}

impl Options {
    /// A durable file that only its owner can read.
    pub const PRIVATE: Self = Self { mode: 0o600, group: None, is_durable: true };
    /// A private file that a reboot removes anyway, or that its writer syncs later.
    pub const UNSYNCED: Self = Self { is_durable: false, ..Self::PRIVATE };
}

/// Writes `contents` to a hidden file beside `path`, and renames that to `path`.
///
/// # Errors
/// Fails if the file cannot be written, which leaves the old one, or if its directory cannot be synced afterward.
pub fn replace(path: &Path, contents: &[u8], options: Options) -> io::Result<()> {
    let name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?;
    let temporary = path.with_file_name(OsString::from_iter([".".as_ref(), name, ".new".as_ref()]));
    if let Err(error) = write(&temporary, contents, options).and_then(|()| fs::rename(&temporary, path)) {
        let _ = fs::remove_file(&temporary);
        return Err(error);
    }

    if options.is_durable {
        File::open(path.with_file_name("."))?.sync_all()?;
    }
    Ok(())
}

fn write(path: &Path, contents: &[u8], options: Options) -> io::Result<()> {
    let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    if options.group.is_some() {
        fchown(&file, None, options.group)?;
    }
    file.set_permissions(Permissions::from_mode(options.mode))?;
    file.write_all(contents)?;
    if options.is_durable { file.sync_all() } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_replaced_whole_or_not_at_all() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("host.key");
        let count_files = || fs::read_dir(&directory).unwrap().count();

        // An interrupted write has left a longer file that others can read.
        fs::write(directory.path().join(".host.key.new"), "left over").unwrap();
        replace(&path, b"key", Options::PRIVATE).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"key");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(count_files(), 1);

        let occupied = directory.path().join("occupied");
        fs::create_dir(&occupied).unwrap();
        assert!(replace(&occupied, b"key", Options::UNSYNCED).is_err());
        assert_eq!(count_files(), 2);
    }
}
