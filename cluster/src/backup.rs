//! Backups and periodic snapshots.
//!
//! Both contain the store's records instead of etcd's files, so any version of etcd can restore them.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use model::ErrorCode;
use serde::{Deserialize, Serialize};
use store::{Entry, FORMAT};

use crate::control::client;
use crate::error::{Error, Result};
use crate::node::Node;
use crate::records::{self, Member};
use crate::state::State;
use crate::system;
use crate::trust::authority::Authority;
use crate::trust::signed::Unverified;

const SNAPSHOT_INTERVAL: Duration = Duration::from_hours(6);
/// The number of snapshots that each member keeps, which covers three days.
const SNAPSHOTS_KEPT: usize = 12;
/// The size above which a file cannot be a backup. A container takes a few KiB.
const MAX_FILE_BYTES: u64 = 256 << 20;

/// The contents of a backup or snapshot file.
#[derive(Serialize, Deserialize)]
pub(crate) struct Backup {
    /// The [`FORMAT`] of this file.
    trunkline_cluster_backup: u64,
    pub(crate) ca: String,
    /// The CA keys. Snapshots omit them, because they stay on a host that is no longer a member.
    pub(crate) authority: Option<Authority>,
    pub(crate) directory: Unverified,
    pub(crate) roster: Vec<Unverified>,
    /// The store's records, in the format of [`store::transfer`].
    pub(crate) records: String,
}

impl Backup {
    /// Creates a backup without the CA keys.
    pub(crate) fn new(state: &State, mut entries: Vec<Entry>) -> Result<Self> {
        // Restoring tokens could make a used one valid again. The directory and the roster have fields of their own.
        entries.retain(|entry| !entry.key.starts_with(records::PREFIX) || entry.key.starts_with(records::PRESENCE));
        let mut records = Vec::new();
        store::transfer::write(entries.into_iter(), &mut records)?;

        Ok(Self {
            trunkline_cluster_backup: FORMAT,
            ca: state.ca.clone(),
            authority: None,
            directory: state.directory.raw().clone(),
            roster: state.roster.values().map(|host| host.raw().clone()).collect(),
            records: String::from_utf8(records).map_err(Error::internal("encode the records"))?,
        })
    }

    /// Creates a backup of the live store, without the CA keys.
    pub(crate) fn take(node: &Node) -> Result<Self> {
        let state = node.load_roster()?;
        let mut voters: Vec<&Member> = state.directory.voters().collect();
        voters.sort_by_key(|voter| voter.serial != state.host.serial);

        let entries = client::first_response(&voters, |voter| {
            node.admin
                .dump(&state.endpoint(voter))
                .map_err(|error| Error::new(ErrorCode::ClusterUnreachable, format!("failed to {error}")))
        })?;
        Self::new(&state, entries)
    }

    pub(crate) fn read(path: &Path) -> Result<Self> {
        let hint = "use a file from `trunkline cluster backup`";
        let file = File::open(path).map_err(Error::io("read", path))?;
        if file.metadata().map_err(Error::io("read", path))?.len() > MAX_FILE_BYTES {
            let message = format!("{} is larger than any cluster backup; hint: {hint}", path.display());
            return Err(Error::new(ErrorCode::InvalidArgument, message));
        }

        // A device or a pipe does not report its size.
        let mut bytes = Vec::new();
        file.take(MAX_FILE_BYTES).read_to_end(&mut bytes).map_err(Error::io("read", path))?;
        let file: serde_json::Value = serde_json::from_slice(&bytes).unwrap_or_default();
        let format = file["trunkline_cluster_backup"].as_u64().unwrap_or(FORMAT);
        store::check_format(path.display(), format)
            .map_err(|error| Error::new(ErrorCode::InvalidArgument, error.to_string()))?;

        serde_json::from_slice(&bytes).map_err(|_| {
            let path = path.display();
            Error::new(
                ErrorCode::InvalidArgument,
                format!("{path} is damaged or is not a cluster backup; hint: {hint}"),
            )
        })
    }
}

/// Takes a snapshot if the last one is old, and deletes the oldest ones.
pub(crate) fn snapshot_if_due(node: &Node) -> Result<()> {
    let directory = node.paths.snapshots();
    if snapshots(&directory).iter().filter_map(|path| age(path)).any(|age| age < SNAPSHOT_INTERVAL) {
        return Ok(());
    }
    save_snapshot(&directory, &Backup::take(node)?)
}

fn age(path: &Path) -> Option<Duration> {
    fs::metadata(path).ok()?.modified().ok()?.elapsed().ok()
}

pub(crate) fn save_snapshot(directory: &Path, backup: &Backup) -> Result<()> {
    system::create_directory(directory, 0o700)?;
    let time = system::file_timestamp();
    system::write_file(&directory.join(format!("{time}.json")), &serde_json::to_vec(backup)?, None)?;

    for path in snapshots(directory).iter().rev().skip(SNAPSHOTS_KEPT) {
        fs::remove_file(path).map_err(Error::io("remove", path))?;
    }
    Ok(())
}

/// Returns the snapshots, oldest first.
fn snapshots(directory: &Path) -> Vec<PathBuf> {
    let Ok(files) = fs::read_dir(directory) else { return Vec::new() };
    let mut paths: Vec<PathBuf> = files
        .flatten()
        .map(|file| file.path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "json"))
        .collect();
    paths.sort();
    paths
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_snapshots_are_kept() {
        let directory = tempfile::tempdir().unwrap();
        let old = |day: usize| directory.path().join(format!("200001{day:02}T000000Z.json"));
        for day in 1..=SNAPSHOTS_KEPT {
            fs::write(old(day), "").unwrap();
        }
        let backup = r#"{"trunkline_cluster_backup": 3, "ca": "", "roster": [], "records": "",
            "directory": {"record": "", "signature": ""}}"#;
        save_snapshot(directory.path(), &serde_json::from_str(backup).unwrap()).unwrap();
        let kept = snapshots(directory.path());
        assert_eq!((kept.len(), &kept[0]), (SNAPSHOTS_KEPT, &old(2)));
        assert!(Backup::read(kept.last().unwrap()).is_ok());
        assert!(Backup::read(&old(2)).is_err());
    }

    #[test]
    fn huge_file_is_refused_by_its_size() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(300_000_000).unwrap();
        let error = Backup::read(file.path()).err().unwrap();
        assert!(error.message.contains("larger than"), "{error}");
    }
}
