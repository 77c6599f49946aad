//! The journal, which has the revision of each snapshot, and the records that are too numerous to write every time.
//!
//! Each snapshot appends one line with the changes to those records. The line names its snapshot by a checksum, so the
//! snapshot itself remains an ordinary export, and one that another program has put in its place is not misdated.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::Entries;
use crate::redb::file;

pub(super) const JOURNAL: &str = "journal.jsonl";
/// The journal is rewritten once it is this many times as large as its records. Whatever their number, the rewrites
/// then add only a constant share to what the appends write.
const MAX_GROWTH: usize = 4;
/// The size in bytes below which the journal is never rewritten.
const MIN_REWRITE_BYTES: usize = 1 << 20;

#[derive(Serialize, Deserialize)]
struct Line {
    /// The store's revision at the time of the snapshot.
    revision: u64,
    /// The checksum of the snapshot's file.
    snapshot: String,
    /// The values that have changed since the line before, in base64. `None` stands for a deleted key.
    changes: BTreeMap<String, Option<String>>,
}

/// What the journal says about one snapshot.
#[derive(Default)]
pub(super) struct State {
    pub(super) revision: u64,
    pub(super) records: Entries,
    snapshot: String,
}

impl State {
    fn apply(&mut self, line: Line) {
        self.revision = line.revision;
        self.snapshot = line.snapshot;
        for (key, value) in line.changes {
            match value.and_then(|encoded| STANDARD.decode(encoded).ok()) {
                Some(value) => self.records.insert(key, value),
                None => self.records.remove(&key),
            };
        }
    }

    /// Serializes the line that leads from the records `before` to this state.
    fn line_after(&self, before: &Entries) -> io::Result<Vec<u8>> {
        let mut changes = BTreeMap::new();
        for key in before.keys().filter(|key| !self.records.contains_key(*key)) {
            changes.insert(key.clone(), None);
        }
        for (key, value) in &self.records {
            if before.get(key) != Some(value) {
                changes.insert(key.clone(), Some(STANDARD.encode(value)));
            }
        }

        let mut line = serde_json::to_vec(&Line { revision: self.revision, snapshot: self.snapshot.clone(), changes })?;
        line.push(b'\n');
        Ok(line)
    }
}

/// Appends to the journal in one directory.
pub(super) struct Journal {
    path: PathBuf,
    last: State,
    /// The size in bytes of the file that leads to `last`, or `None` if the file is missing or damaged.
    length: Option<usize>,
}

impl Journal {
    pub(super) fn open(directory: &Path) -> Journal {
        let path = directory.join(JOURNAL);
        let contents = fs::read(&path).unwrap_or_default();

        let mut last = State::default();
        let mut is_intact = contents.ends_with(b"\n");
        for line in lines(&contents) {
            match line {
                Some(line) => last.apply(line),
                None => is_intact = false,
            }
        }
        Journal { path, last, length: is_intact.then_some(contents.len()) }
    }

    /// Durably records that the store had the contents `snapshot` and the further `records` at `revision`.
    pub(super) fn save(&mut self, revision: u64, snapshot: &[u8], records: Entries) -> io::Result<()> {
        let next = State { revision, records, snapshot: checksum(snapshot) };
        // The user may have deleted the file, and a write that fails can leave half a line.
        let found = fs::metadata(&self.path).map(|metadata| metadata.len()).ok();
        let length = self.length.take().filter(|length| found == Some(*length as u64));

        let last = &self.last;
        let is_saved = last.revision == revision && last.snapshot == next.snapshot && last.records == next.records;
        let size: usize = next.records.iter().map(|(key, value)| key.len() + value.len()).sum();
        self.length = Some(match length {
            Some(length) if is_saved => length,
            Some(length) if length < MIN_REWRITE_BYTES.max(MAX_GROWTH * size) => length + self.append(&next)?,
            _ => self.rewrite(&next)?,
        });
        self.last = next;
        Ok(())
    }

    fn append(&self, next: &State) -> io::Result<usize> {
        let line = next.line_after(&self.last.records)?;
        let mut file = OpenOptions::new().append(true).open(&self.path)?;
        file.write_all(&line)?;
        file.sync_data()?;
        Ok(line.len())
    }

    fn rewrite(&self, next: &State) -> io::Result<usize> {
        let line = next.line_after(&Entries::new())?;
        let temporary = self.path.with_extension("new");
        super::write_private(&temporary, &line)?.sync_data()?;
        fs::rename(temporary, &self.path)?;
        file::sync_directory(&self.path)?;
        Ok(line.len())
    }
}

/// Returns the revision of the latest snapshot of the store at `store`, or 0 if none is known.
pub(in crate::redb) fn saved_revision(store: &Path) -> u64 {
    let directory = super::directory(store);
    // An intact snapshot that the journal does not know comes from a backup.
    if let Ok(latest) = fs::read(directory.join(super::LATEST))
        && crate::transfer::read(latest.as_slice()).is_ok()
        && state_of(&directory, &latest).is_none()
    {
        return 0;
    }

    let contents = fs::read(directory.join(JOURNAL)).unwrap_or_default();
    lines(&contents).rev().flatten().next().map_or(0, |line| line.revision)
}

/// Returns what the journal in `directory` says about the snapshot with these contents, if it knows that snapshot.
pub(super) fn state_of(directory: &Path, snapshot: &[u8]) -> Option<State> {
    let contents = fs::read(directory.join(JOURNAL)).ok()?;
    let lines: Vec<Line> = lines(&contents).flatten().collect();
    let checksum = checksum(snapshot);
    let position = lines.iter().rposition(|line| line.snapshot == checksum)?;

    let mut state = State::default();
    for line in lines.into_iter().take(position + 1) {
        state.apply(line);
    }
    Some(state)
}

/// Parses each line. One that is damaged, or that a crash has cut short, is `None`.
fn lines(contents: &[u8]) -> impl DoubleEndedIterator<Item = Option<Line>> {
    contents.split_inclusive(|byte| *byte == b'\n').map(|line| serde_json::from_slice(line).ok())
}

fn checksum(snapshot: &[u8]) -> String {
    STANDARD.encode(Sha256::digest(snapshot))
}
