//! Changes directory trees that etcd's user controls.
//!
//! A process of that user may still be running, and can replace any directory with a symbolic link. Each name is
//! therefore resolved relative to its open parent directory, and links are never followed.

use std::ffi::OsStr;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::{fs, io};

use kernel::service::Account;
use rustix::fs::{AtFlags, CWD, Dir, Gid, Mode, OFlags, Uid, chownat, openat};
use rustix::io::Errno;

use crate::error::{Error, Result};
use crate::system;

/// The deepest level that is entered, which bounds the recursion. etcd's own tree has four.
const MAX_DEPTH: u32 = 64;

/// Deletes a directory that may belong to etcd. The daemon has `CAP_CHOWN`, but not `CAP_DAC_OVERRIDE`.
pub(super) fn remove_tree(path: &Path) -> Result<()> {
    system::ignore_missing(chown_and_remove(path)).map_err(Error::io("remove", path))
}

fn chown_and_remove(path: &Path) -> io::Result<()> {
    chown_tree(path, Account::current())?;
    fs::remove_dir_all(path)
}

/// Changes the owner of a tree. The root changes last, which marks the change as complete.
pub(super) fn chown_tree(path: &Path, owner: Account) -> io::Result<()> {
    let uid = Some(Uid::from_raw(owner.uid));
    let gid = Some(Gid::from_raw(owner.gid));
    Ok(walk(CWD, path, MAX_DEPTH, &mut |parent, name| chownat(parent, name, uid, gid, AtFlags::SYMLINK_NOFOLLOW))?)
}

type Visitor<'v> = &'v mut dyn FnMut(BorrowedFd<'_>, &Path) -> rustix::io::Result<()>;

/// Calls `visit` for everything below `name` in `parent`, and then for `name` itself.
fn walk(parent: BorrowedFd<'_>, name: &Path, depth: u32, visit: Visitor<'_>) -> rustix::io::Result<()> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    match openat(parent, name, flags, Mode::empty()) {
        Ok(directory) => {
            let depth = depth.checked_sub(1).ok_or(Errno::NAMETOOLONG)?;
            for entry in Dir::read_from(&directory)? {
                let entry = entry?;
                let child = OsStr::from_bytes(entry.file_name().to_bytes());
                if child != "." && child != ".." {
                    walk(directory.as_fd(), Path::new(child), depth, visit)?;
                }
            }
        }
        Err(Errno::NOTDIR | Errno::LOOP) => {}
        Err(error) => return Err(error),
    }

    visit(parent, name)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt, symlink};

    use super::*;

    #[test]
    fn walk_stays_in_a_directory_that_is_replaced_with_a_link() {
        let root = tempfile::tempdir().unwrap();
        let [tree, outside, moved] = ["tree", "outside", "moved"].map(|name| root.path().join(name));
        for directory in [&tree, &outside] {
            fs::create_dir(directory).unwrap();
            for name in &["a", "b"] {
                fs::write(directory.join(name), "").unwrap();
            }
        }
        symlink(&outside, tree.join("link")).unwrap();
        let mut visited = Vec::new();
        let mut visit = |parent: BorrowedFd<'_>, name: &Path| {
            if visited.is_empty() {
                fs::rename(&tree, &moved).and_then(|()| symlink(&outside, &tree)).unwrap();
            }
            rustix::fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW).map(|found| visited.push(found.st_ino))
        };
        walk(CWD, &tree, MAX_DEPTH, &mut visit).unwrap();
        let expected = [moved.join("a"), moved.join("b"), moved.join("link"), tree];
        let mut expected = expected.map(|path| fs::symlink_metadata(path).unwrap().ino());
        expected.sort_unstable();
        visited.sort_unstable();
        assert_eq!(visited, expected);
    }
}
