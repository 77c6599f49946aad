//! Exports and imports store contents as JSON Lines.
//!
//! The first line is a header with the format version. Each following line is one entry:
//!
//! ```text
//! {"trunkline_store":3 }
//! {"key":"network/n1/","value":{"name":"demonet"} }
//! {"key":"x","base64":"/w=="}
//! ```
//!
//! JSON values are embedded verbatim for readability, and other values are base64-encoded. Leased keys
//! are omitted because the running processes that own them write them again.
//!
//! Every line but the last has a space before its closing brace, so a file that was cut after a whole line does not
//! look complete. A count or a final record would be plainer, but earlier versions reject unknown fields and lines,
//! and must read these files after a rollback. Their own files have no such spaces.

use std::collections::BTreeMap;
use std::io::{BufRead, Write};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::{Change, Entry, Error, FORMAT, MAX_BYTES, MAX_OPERATIONS, Store, Txn, check_format};

/// The end of a line that another one follows.
const CONTINUED: &str = " }";
/// Maximum number of conflicting records listed in an error message.
const MAX_LISTED_CONFLICTS: usize = 20;
/// Maximum line length in bytes, enough for a key and the largest value in base64.
const MAX_LINE_BYTES: u64 = 2 * MAX_BYTES as u64;
/// Each imported key needs a condition and a change.
const OPERATIONS_PER_KEY: usize = 2;

/// The value and revision of each key in the store.
type Existing = BTreeMap<String, (Vec<u8>, u64)>;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Header {
    trunkline_store: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Line<'a> {
    key: String,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    value: Option<&'a RawValue>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    base64: Option<String>,
}

/// A summary of the changes made by an import.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Imported {
    /// Number of entries created or overwritten.
    pub written: usize,
    /// Number of entries that already had the imported value.
    pub same: usize,
    /// Number of entries deleted because they are not in the file.
    pub removed: usize,
    /// The store's revision after the last change, or 0 if nothing changed.
    pub revision: u64,
}

/// Controls how an import treats existing entries.
#[derive(Debug, Clone, Copy)]
pub enum ImportMode {
    /// Requires an empty store. Entries identical to the file's are allowed, so an interrupted import can be rerun.
    Empty,
    /// Overwrites the keys that are in the file and keeps all others.
    Merge {
        /// Returns a description of the key's owner if the key must not be overwritten with a different value, or
        /// `None` if it may be.
        owned: fn(&str) -> Option<String>,
    },
    /// Writes the file's entries and deletes selected keys that are not in the file.
    Replace {
        /// Returns whether to delete a key that is not in the file.
        replaced: fn(&str) -> bool,
    },
}

impl ImportMode {
    /// Fails if the store's existing entries conflict with the import in this mode.
    fn check(self, existing: &Existing, entries: &BTreeMap<String, Vec<u8>>) -> Result<(), Error> {
        let mut differing =
            existing.iter().filter(|(key, (value, _))| entries.get(*key) != Some(value)).map(|(key, _)| key);
        match self {
            Self::Replace { .. } => Ok(()),
            Self::Empty => {
                let Some(key) = differing.next() else { return Ok(()) };
                let reason =
                    "the store already contains different data; hint: import into an empty store, or use --merge";
                Err(Error::Invalid { object: key.clone(), reason: reason.to_owned() })
            }
            Self::Merge { owned } => {
                let overwritten = differing.filter(|key| entries.contains_key(*key));
                let mut owners: Vec<String> = overwritten.filter_map(|key| owned(key)).collect();
                owners.sort();
                owners.dedup();
                if owners.is_empty() {
                    return Ok(());
                }

                if owners.len() > MAX_LISTED_CONFLICTS {
                    let unlisted = owners.len() - MAX_LISTED_CONFLICTS;
                    owners.truncate(MAX_LISTED_CONFLICTS);
                    owners.push(format!("{unlisted} more"));
                }
                let reason = "conflicting records already exist; hint: remove them from one of the stores first";
                Err(Error::Invalid { object: owners.join(", "), reason: reason.to_owned() })
            }
        }
    }
}

/// Writes a consistent snapshot of the entries under `prefix`. Returns the entry count and the snapshot's revision.
///
/// Keys for which `leased` returns `true` are skipped. The caller must identify them, because [`Store`] does not report
/// which keys have a lease.
///
/// # Errors
/// Fails if the store cannot be read, or the output cannot be written.
pub fn export(
    store: &dyn Store,
    prefix: &str,
    leased: impl Fn(&str) -> bool,
    to: impl Write,
) -> Result<(usize, u64), Error> {
    let (entries, revision) = store.list(prefix)?;
    let written = write(entries.into_iter().filter(|entry| !leased(&entry.key)), to)?;
    Ok((written, revision))
}

/// Writes `entries` in the export format and returns how many were written.
///
/// # Errors
/// Fails if the output cannot be written.
pub fn write(entries: impl Iterator<Item = Entry>, mut to: impl Write) -> Result<usize, Error> {
    let mut line = serde_json::to_string(&Header { trunkline_store: FORMAT }).map_err(write_error)?;
    let mut written = 0;
    for Entry { key, value, .. } in entries {
        line.pop();
        writeln!(to, "{line}{CONTINUED}").map_err(write_error)?;

        let json = embeddable_json(&value);
        let base64 = if json.is_none() { Some(STANDARD.encode(&value)) } else { None };
        line = serde_json::to_string(&Line { key, value: json, base64 }).map_err(write_error)?;
        written += 1;
    }

    writeln!(to, "{line}").map_err(write_error)?;
    to.flush().map_err(write_error)?;
    Ok(written)
}

fn write_error(error: impl ToString) -> Error {
    Error::Unavailable { operation: "write", object: "export".to_owned(), reason: error.to_string() }
}

fn embeddable_json(value: &[u8]) -> Option<&RawValue> {
    let text = std::str::from_utf8(value).ok()?;
    if text.contains(['\n', '\r']) {
        return None;
    }

    // Embed only JSON that round-trips exactly: surrounding whitespace is lost, and `null` reads as absent.
    let raw: &RawValue = serde_json::from_str(text).ok()?;
    (raw.get() == text && text != "null").then_some(raw)
}

/// Imports the output of [`export`].
///
/// Changes nothing if the file is invalid or conflicts with the store in mode `into`. Large imports use several
/// transactions, each of which fails if its keys were modified concurrently.
pub fn import(store: &dyn Store, into: ImportMode, from: impl BufRead) -> Result<Imported, Error> {
    import_validated(store, into, from, |_, _| Ok(()))
}

/// Imports like [`import`], but changes nothing unless `validate` accepts every key and value.
///
/// # Errors
/// Fails if `validate` does, and for the same reasons as [`import`].
pub fn import_validated(
    store: &dyn Store,
    into: ImportMode,
    from: impl BufRead,
    validate: impl Fn(&str, &[u8]) -> Result<(), Error>,
) -> Result<Imported, Error> {
    let entries = read(from)?;
    for (key, value) in &entries {
        validate(key, value)?;
    }

    let (existing, _) = store.list("")?;
    let existing: Existing = existing.into_iter().map(|entry| (entry.key, (entry.value, entry.revision))).collect();
    into.check(&existing, &entries)?;

    let mut imported = Imported::default();
    let mut changes = Vec::new();
    if let ImportMode::Replace { replaced } = into {
        let stale = existing.iter().filter(|(key, _)| replaced(key) && !entries.contains_key(*key));
        changes.extend(stale.map(|(key, _)| (key.clone(), None)));
        imported.removed = changes.len();
    }
    for (key, value) in entries {
        match existing.get(&key) {
            Some((found, _)) if *found == value => imported.same += 1,
            _ => changes.push((key, Some(value))),
        }
    }

    imported.written = changes.len() - imported.removed;
    imported.revision = commit_changes(store, &existing, changes)?;
    Ok(imported)
}

/// Commits `changes`, where `None` deletes a key, in as many transactions as needed. Returns the last revision, or 0.
fn commit_changes(
    store: &dyn Store,
    existing: &Existing,
    changes: Vec<(String, Option<Vec<u8>>)>,
) -> Result<u64, Error> {
    let mut last_revision = 0;
    let mut txn = Txn::new();
    let mut bytes = 0;
    for (key, value) in changes {
        let size = key.len() + value.as_ref().map_or(0, Vec::len);
        let operations = txn.conditions.len() + txn.changes.len();
        if operations + OPERATIONS_PER_KEY > MAX_OPERATIONS || bytes + size > MAX_BYTES {
            last_revision = store.commit(txn)?.revision;
            txn = Txn::new();
            bytes = 0;
        }

        txn = match existing.get(&key) {
            Some((_, revision)) => txn.unchanged(key.as_str(), *revision),
            None => txn.absent(key.as_str()),
        };
        txn = match value {
            Some(value) => txn.put(key, value),
            None => txn.delete(key),
        };
        bytes += size;
    }

    if !txn.changes.is_empty() {
        last_revision = store.commit(txn)?.revision;
    }
    Ok(last_revision)
}

/// Parses and validates an export file, and returns its keys and values.
///
/// # Errors
/// Fails if the input cannot be read or was cut short, or a line is invalid or too long. The error names that line.
pub fn read(mut from: impl BufRead) -> Result<BTreeMap<String, Vec<u8>>, Error> {
    let mut entries = BTreeMap::new();
    let mut text = String::new();
    for number in 1.. {
        let invalid = |reason: String| Error::Invalid { object: format!("line {number}"), reason };
        let is_expected = text.trim_end().ends_with(CONTINUED);
        text.clear();
        // Bound the line length so that arbitrary input cannot exhaust memory.
        let mut limited = std::io::Read::take(&mut from, MAX_LINE_BYTES);
        let length = limited.read_line(&mut text).map_err(|error| invalid(error.to_string()))?;
        match length as u64 {
            0 if number == 1 => return Err(invalid("input is empty, expected a store export header".to_owned())),
            0 if is_expected => return Err(invalid("the export was cut short; hint: use a complete copy".to_owned())),
            0 => break,
            MAX_LINE_BYTES => return Err(invalid(format!("exceeds the limit of {MAX_LINE_BYTES} bytes"))),
            _ => {}
        }

        if number == 1 {
            // The parser's message would quote a file that was passed by mistake, which may contain a key.
            let header: Header =
                serde_json::from_str(&text).map_err(|_| invalid("invalid store export header".to_owned()))?;
            check_format("the export", header.trunkline_store)?;
            continue;
        }

        let line: Line<'_> = serde_json::from_str(&text).map_err(|error| invalid(sanitized_message(&error)))?;
        let value = match (line.value, line.base64) {
            (Some(json), None) => json.get().as_bytes().to_vec(),
            (None, Some(encoded)) => STANDARD.decode(encoded).map_err(|error| invalid(error.to_string()))?,
            _ => return Err(invalid("entry must have exactly one of the fields value and base64".to_owned())),
        };

        let change = Change::Put { key: line.key.clone(), value: value.clone(), lease: None };
        Txn { conditions: Vec::new(), changes: vec![change] }.validate()?;
        if entries.insert(line.key, value).is_some() {
            return Err(invalid("duplicate key".to_owned()));
        }
    }
    Ok(entries)
}

/// Formats a parse error with control characters replaced, because it can quote the input.
fn sanitized_message(error: &serde_json::Error) -> String {
    let text = error.to_string();
    text.chars().map(|c| if c.is_control() { '?' } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Redb;

    const MERGE: ImportMode = ImportMode::Merge { owned: |_| None };

    fn filled() -> Redb {
        let store = Redb::in_memory().unwrap();
        for i in 0..100 {
            store.commit(Txn::new().put(format!("network/{i}/"), format!(r#"{{"name": "n{i}"}}"#))).unwrap();
        }
        for (i, value) in [&b""[..], b"\xff\0", b" {}", b"1\n", b"null", b"\"\\u00fc\"", b"not json"].iter().enumerate()
        {
            store.commit(Txn::new().put(format!("odd/{i}"), *value)).unwrap();
        }
        store.commit(Txn::new().put("large", vec![b'x'; MAX_BYTES - 5])).unwrap();
        store.commit(Txn::new().put("host/1", "leased")).unwrap();
        store
    }

    fn exported(store: &Redb) -> Vec<u8> {
        let mut file = Vec::new();
        export(store, "", |key| key.starts_with("host/"), &mut file).unwrap();
        file
    }

    fn contents(store: &Redb) -> Vec<(String, Vec<u8>)> {
        store.list("").unwrap().0.into_iter().map(|entry| (entry.key, entry.value)).collect()
    }

    #[test]
    fn export_and_import_round_trip() {
        let from = filled();
        let file = exported(&from);
        assert!(file.starts_with(b"{\"trunkline_store\":3 }\n"));
        let to = Redb::in_memory().unwrap();
        let imported = import(&to, ImportMode::Empty, &file[..]).unwrap();
        assert_eq!((imported.written, imported.same), (108, 0));
        let mut expected = contents(&from);
        expected.retain(|(key, _)| key != "host/1");
        assert_eq!(contents(&to), expected);
        // Repeating the import changes nothing.
        let before = to.list("").unwrap();
        let again = import(&to, ImportMode::Empty, &file[..]).unwrap();
        assert_eq!((again.written, again.same), (0, 108));
        assert_eq!(to.list("").unwrap(), before);
        // An interrupted import can be resumed.
        to.commit(Txn::new().delete("odd/0").delete("large")).unwrap();
        assert_eq!(import(&to, ImportMode::Empty, &file[..]).unwrap().written, 2);
        assert_eq!(contents(&to), expected);
    }

    #[test]
    fn import_into_nonempty_store_requires_merge() {
        let file = exported(&filled());
        for (key, value) in [("other", "x"), ("odd/4", "{}")] {
            let to = Redb::in_memory().unwrap();
            to.commit(Txn::new().put(key, value)).unwrap();
            let error = import(&to, ImportMode::Empty, &file[..]).unwrap_err();
            assert!(matches!(&error, Error::Invalid { object, .. } if object == key), "{error}");
            assert_eq!(contents(&to).len(), 1);
            let imported = import(&to, MERGE, &file[..]).unwrap();
            assert_eq!(imported.written, 108);
            assert_eq!(to.get("odd/4").unwrap().unwrap().value, b"null");
            assert_eq!(contents(&to).len(), if key == "other" { 109 } else { 108 });
        }
    }

    #[test]
    fn merge_rejects_conflicting_owned_keys() {
        let file = exported(&filled());
        let to = Redb::in_memory().unwrap();
        to.commit(Txn::new().put("network/7/", "another").put("other", "x")).unwrap();
        let owned = |key: &str| key.strip_prefix("network/").map(|number| format!("network {number}"));
        let error = import(&to, ImportMode::Merge { owned }, &file[..]).unwrap_err().to_string();
        assert!(error.contains("network 7/"), "{error}");
        assert!(error.contains("conflicting records"), "{error}");
        assert_eq!(contents(&to).len(), 2);
        to.commit(Txn::new().put("network/7/", r#"{"name": "n7"}"#)).unwrap();
        assert_eq!(import(&to, ImportMode::Merge { owned }, &file[..]).unwrap().written, 107);
    }

    #[test]
    fn replace_deletes_selected_keys_missing_from_file() {
        let to = filled();
        let file = exported(&to);
        to.commit(Txn::new().delete("network/3/").put("network/4/", "later").put("network/x/", "new").put("own", "x"))
            .unwrap();
        let replaced = |key: &str| key.starts_with("network/");
        let imported = import(&to, ImportMode::Replace { replaced }, &file[..]).unwrap();
        assert_eq!((imported.written, imported.same, imported.removed), (2, 106, 1));
        let mut expected = contents(&filled());
        expected.push(("own".to_owned(), b"x".to_vec()));
        expected.sort();
        assert_eq!(contents(&to), expected);
    }

    #[test]
    fn import_of_invalid_file_changes_nothing() {
        let to = Redb::in_memory().unwrap();
        let header = "{\"trunkline_store\":3}\n";
        let good = "{\"key\":\"a\",\"value\":1}\n";
        for (file, expected) in [
            (String::new(), "line 1: input is empty"),
            ("[]\n".to_owned(), "line 1: invalid store export header"),
            ("{\"trunkline_store\":1}\n".to_owned(), "an older format"),
            ("{\"trunkline_store\":4}\n".to_owned(), "a newer format"),
            (format!("{header}{good}{good}"), "line 3: duplicate key"),
            (format!("{header}{good}{{\"key\":\"b\"}}\n"), "line 3: entry must have"),
            (format!("{header}{good}{{\"key\":\"b\",\"value\":"), "line 3: EOF"),
            (format!("{header}{good}{{\"key\":\"/b\",\"value\":1}}\n"), "must not start"),
            (format!("{header}{good}{{\"key\":\"b\",\"base64\":\"=\"}}\n"), "line 3: "),
            (format!("{header}{}", "x".repeat(3 * MAX_BYTES)), "line 2: exceeds"),
        ] {
            let error = import(&to, MERGE, file.as_bytes()).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
            assert!(contents(&to).is_empty());
        }
        assert_eq!(import(&to, ImportMode::Empty, header.as_bytes()).unwrap(), Imported::default());
    }

    #[test]
    fn file_that_was_cut_anywhere_changes_nothing() {
        let store = Redb::in_memory().unwrap();
        store.commit(Txn::new().put("a", "{ }").put("b", "not json").put("c", "{ }")).unwrap();
        let file = exported(&store);
        let before = store.list("").unwrap();
        let replace = ImportMode::Replace { replaced: |_| true };
        // Only the final newline is optional.
        for length in 0..file.len() - 1 {
            assert!(import(&store, replace, &file[..length]).is_err(), "{length} bytes");
        }
        assert_eq!(import(&store, replace, &file[..file.len() - 1]).unwrap().same, 3);
        assert_eq!(store.list("").unwrap(), before);
    }

    #[test]
    fn files_are_the_same_json_as_those_of_earlier_versions() {
        let earlier = "{\"trunkline_store\":3}\n{\"key\":\"a\",\"value\":1}\n{\"key\":\"b\",\"value\":2}\n";
        let store = Redb::in_memory().unwrap();
        assert_eq!(import(&store, ImportMode::Empty, earlier.as_bytes()).unwrap().written, 2);
        assert_eq!(String::from_utf8(exported(&store)).unwrap().replace(' ', ""), earlier);
    }
}
