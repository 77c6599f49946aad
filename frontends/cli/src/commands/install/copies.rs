//! Writes copies of a plugin, and remembers which files they are.
//!
//! Unlike a symlink, a copy does not show who made it. [`LIST`] therefore has the checksum and the path of each one, in
//! the format of `sha256sum`. `packaging/hooks` also reads it, to replace or remove the copies with the package.

use std::path::Path;
use std::{fs, io};

use kernel::file::{self, Options};
use sha2::{Digest, Sha256};

use super::paths::Root;

pub(super) const LIST: &str = "/etc/trunkline/cni-copies";

/// Copies the program `original` to `destination`. A runtime that starts it meanwhile gets the old or the new version.
pub(super) fn write(original: &Path, destination: &Path) -> io::Result<()> {
    file::replace(destination, &fs::read(original)?, Options { mode: 0o755, ..Options::PRIVATE })
}

/// Returns whether the file at `path` is a copy that [`remember`] has listed, and that has not been replaced since.
pub(super) fn is_listed(root: &Root, path: &Path) -> io::Result<bool> {
    Ok(read_list(root)?.contains(&entry(root, path)?))
}

/// Lists the current contents of the file at `path` as ours.
pub(super) fn remember(root: &Root, path: &Path) -> io::Result<()> {
    update_list(root, path, Some(entry(root, path)?))
}

/// Removes `path` from the list.
pub(super) fn forget(root: &Root, path: &Path) -> io::Result<()> {
    update_list(root, path, None)
}

fn entry(root: &Root, path: &Path) -> io::Result<String> {
    let digest = Sha256::digest(fs::read(root.inside(path))?);
    let checksum: Vec<String> = digest.iter().map(|byte| format!("{byte:02x}")).collect();
    Ok(format!("{}  {}", checksum.concat(), path.display()))
}

fn read_list(root: &Root) -> io::Result<Vec<String>> {
    match fs::read_to_string(root.inside(Path::new(LIST))) {
        Ok(text) => Ok(text.lines().map(str::to_owned).collect()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

fn update_list(root: &Root, path: &Path, new_entry: Option<String>) -> io::Result<()> {
    let before = read_list(root)?;
    let mut entries = before.clone();
    entries.retain(|entry| entry.split_once("  ").is_none_or(|(_, listed)| Path::new(listed) != path));
    entries.extend(new_entry);
    if entries == before {
        return Ok(());
    }

    let list = root.inside(Path::new(LIST));
    if entries.is_empty() {
        return fs::remove_file(list);
    }
    if let Some(directory) = list.parent() {
        fs::create_dir_all(directory)?;
    }
    // The hooks read the old list while they run this command for each of its entries.
    let contents = entries.join("\n") + "\n";
    file::replace(&list, contents.as_bytes(), Options { mode: 0o644, ..Options::PRIVATE })
}
