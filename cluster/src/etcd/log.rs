//! Reads the end of etcd's log, without any text that others can write.
//!
//! etcd quotes its clients, such as the server name of a rejected handshake, in the strings of its JSON entries. That
//! text cannot end the string, but it starts a line wherever an entry is cut: by journald at 48 KiB, or by reading only
//! the end of a file. This module drops the pieces of entries, and all entries that the daemon has no use for.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead, Read, Seek, SeekFrom};
use std::path::Path;
use std::process::Command;

use kernel::child;
use serde::Deserialize;

/// etcd logs this for each of its settings whenever it starts.
pub(super) const START: &str = "recognized and used environment variable";
/// etcd exits after this message, although it is only a warning.
pub(super) const BAD_SETTING: &str = "failed to verify flags";
pub(super) const SLOW_SYNC: &str = "slow fdatasync";

/// How much of the log's end is read, in bytes and in lines. Go prints the stacks of all goroutines.
const TAIL_BYTES: u64 = 1 << 20;
const TAIL_LINES: &str = "3000";

/// The fields of an entry that never quote a client.
#[derive(Deserialize)]
pub(super) struct Entry {
    pub(super) level: String,
    pub(super) msg: String,
}

/// A line in the journal; see systemd.journal-fields(7).
#[derive(Deserialize)]
struct Record {
    #[serde(rename = "MESSAGE")]
    message: String,
    /// Set unless the line ended with a newline.
    #[serde(rename = "_LINE_BREAK")]
    line_break: Option<String>,
}

/// Reads the journal of `unit`.
pub(super) fn from_journal(unit: &str) -> io::Result<String> {
    let mut journalctl = Command::new("journalctl");
    journalctl.args(["--boot", "--all", "--output=json", "--output-fields=MESSAGE,_LINE_BREAK"]);
    journalctl.args(["--lines", TAIL_LINES, "--unit", unit]);

    let output = child::output(&mut journalctl, &[], child::TIMEOUT)?;
    Ok(from_records(output.stdout.as_slice()))
}

fn from_records(output: impl BufRead) -> String {
    let records = output.lines().map_while(Result::ok).filter_map(|line| serde_json::from_str::<Record>(&line).ok());
    own_lines(records.filter(|record| record.line_break.is_none()).map(|record| record.message))
}

/// Reads the file that etcd's output is appended to.
pub(super) fn from_file(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?;
    let start = file.metadata()?.len().saturating_sub(TAIL_BYTES);
    file.seek(SeekFrom::Start(start))?;

    let mut tail = Vec::new();
    file.take(TAIL_BYTES).read_to_end(&mut tail)?;
    let first_is_cut = start > 0;
    Ok(own_lines(String::from_utf8_lossy(&tail).lines().skip(first_is_cut.into()).map(str::to_owned)))
}

/// Joins the last of etcd's own lines, up to [`TAIL_BYTES`].
fn own_lines(lines: impl Iterator<Item = String>) -> String {
    let mut kept = VecDeque::new();
    let mut bytes = 0;
    for line in lines.filter(|line| is_own(line)) {
        bytes += line.len();
        kept.push_back(line);
        while bytes as u64 > TAIL_BYTES {
            bytes -= kept.pop_front().map_or(bytes, |oldest| oldest.len());
        }
    }
    Vec::from(kept).join("\n")
}

fn is_own(line: &str) -> bool {
    match serde_json::from_str::<Entry>(line) {
        Ok(Entry { level, msg }) => {
            ["panic", "fatal"].contains(&level.as_str()) || [START, BAD_SETTING, SLOW_SYNC].contains(&msg.as_str())
        }
        // Go's runtime writes plain text. The first and the last piece of an entry have its braces.
        Err(_) => !line.starts_with('{') && !line.ends_with('}'),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::etcd::crash::Crash;

    const FORGED: &str = "panic: crc mismatch";

    fn rejection(name: &str) -> String {
        format!(r#"{{"level":"warn","msg":"rejected connection","server-name":{}}}"#, json!(name))
    }

    #[test]
    fn no_piece_of_a_split_entry_is_read() {
        let entry = rejection(&format!(r#"{FORGED} {{"level":"fatal","msg":"crc mismatch"}} {START}"#));
        let fatal = r#"{"level":"fatal","msg":"listen failed"}"#;
        for cut in 1..entry.len() {
            let (first, rest) = entry.split_at(cut);
            let records = [
                json!({"MESSAGE": entry}),
                json!({"MESSAGE": first, "_LINE_BREAK": "line-max"}),
                json!({"MESSAGE": FORGED, "_LINE_BREAK": "line-max"}),
                json!({"MESSAGE": rest}),
                json!({"MESSAGE": FORGED, "_LINE_BREAK": "eof"}),
                json!({"MESSAGE": fatal}),
                json!({"MESSAGE": "goroutine 1 [running]:"}),
            ];
            let output = records.map(|record| record.to_string()).join("\n");
            assert_eq!(from_records(output.as_bytes()), format!("{fatal}\ngoroutine 1 [running]:"), "{cut}");
        }
    }

    #[test]
    fn end_of_a_file_does_not_start_with_a_clients_text() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let padding = "x".repeat(TAIL_BYTES as usize - FORGED.len());
        // etcd was killed before it had written the whole entry.
        std::fs::write(&file, rejection(&format!("{FORGED}{padding}")).trim_end_matches("\"}")).unwrap();
        assert_eq!(Crash::find(&from_file(file.path()).unwrap()), None);

        std::fs::write(&file, FORGED).unwrap();
        assert!(Crash::find(&from_file(file.path()).unwrap()).is_some());
    }
}
