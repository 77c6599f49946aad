//! Prints text, tables, warnings and errors.
//!
//! Names, versions, commands and error messages can come from untrusted sources, so terminal control characters are
//! escaped before printing (see [`sanitize`]).

pub(crate) mod clock;
pub(crate) mod filter;
pub(crate) mod fit;
pub(crate) mod listing;
pub(crate) mod progress;
pub(crate) mod prompt;
pub(crate) mod style;
pub(crate) mod template;

use std::borrow::Cow;
use std::io::{self, Write};

use serde::Serialize;
use tabwriter::TabWriter;

use crate::error::Error;
pub(crate) use crate::text::{count, one_line};

/// The `--format` of a command that prints a table by default.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum TableOrJson {
    Table,
    Json,
}

/// The `--format` of a command that prints prose by default.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum TextOrJson {
    Text,
    Json,
}

/// Escapes control characters other than tabs and newlines.
///
/// Escape sequences (ECMA-48, including U+0080 to U+009F) could manipulate the terminal or inject input. Bidirectional
/// controls (Unicode UAX 9) could disguise one name as another.
pub(crate) fn sanitize(text: &str) -> Cow<'_, str> {
    if !text.contains(needs_escape) {
        return Cow::Borrowed(text);
    }

    let mut escaped = String::new();
    for c in text.chars() {
        if needs_escape(c) {
            escaped.extend(c.escape_unicode());
        } else {
            escaped.push(c);
        }
    }
    Cow::Owned(escaped)
}

fn needs_escape(c: char) -> bool {
    let is_bidi_control = matches!(c, '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    (c.is_control() && !matches!(c, '\n' | '\t')) || is_bidi_control
}

/// A writer that applies [`sanitize`] to an untrusted stream. It buffers an incomplete UTF-8 character or CRLF until
/// the next write.
#[derive(Debug)]
pub(crate) struct SanitizingWriter<W> {
    terminal: W,
    pending: Vec<u8>,
}

impl<W: Write> SanitizingWriter<W> {
    pub(crate) fn new(terminal: W) -> Self {
        Self { terminal, pending: Vec::new() }
    }

    /// Writes any bytes still buffered at the end of the stream.
    pub(crate) fn finish(mut self) -> io::Result<()> {
        let pending = std::mem::take(&mut self.pending);
        self.show(&pending)
    }

    fn show(&mut self, bytes: &[u8]) -> io::Result<()> {
        let text = String::from_utf8_lossy(bytes).replace("\r\n", "\n");
        self.terminal.write_all(sanitize(&text).as_bytes())?;
        self.terminal.flush()
    }
}

impl<W: Write> Write for SanitizingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.pending.extend(bytes);
        let rest = self.pending.split_off(complete_prefix_len(&self.pending));
        let text = std::mem::replace(&mut self.pending, rest);
        self.show(&text)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.terminal.flush()
    }
}

/// Returns the length of `bytes`, excluding a trailing carriage return or incomplete UTF-8 character.
fn complete_prefix_len(bytes: &[u8]) -> usize {
    // In UTF-8, a continuation byte has one leading 1 bit. A lead byte has as many as its character has bytes.
    let Some(last) = bytes.iter().rposition(|byte| byte.leading_ones() != 1) else { return bytes.len() };
    let length = match bytes[last] {
        b'\r' => "\r\n".len(),
        byte => (byte.leading_ones() as usize).clamp(1, char::MAX.len_utf8()),
    };
    if bytes.len() - last < length { last } else { bytes.len() }
}

/// Makes JSON safe for a terminal. Uses JSON escapes, so the decoded values do not change.
pub(crate) fn sanitize_json(text: String) -> String {
    if !text.contains(needs_escape) {
        return text;
    }

    // serde_json already escapes characters below U+0020. The other unsafe characters can occur only inside strings.
    let mut escaped = String::new();
    for c in text.chars() {
        if needs_escape(c) {
            escaped.push_str(&format!("\\u{:04x}", u32::from(c)));
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// Prints `value` as indented JSON.
pub(crate) fn json(value: &impl Serialize) -> Result<(), Error> {
    let json = serde_json::to_string_pretty(value).map_err(io::Error::from)?;
    line(&sanitize_json(json))
}

/// Prints `value` as JSON on a single line.
pub(crate) fn json_line(value: &impl Serialize) -> Result<(), Error> {
    let json = serde_json::to_string(value).map_err(io::Error::from)?;
    line(&sanitize_json(json))
}

/// Prints sanitized text followed by a newline.
pub(crate) fn line(line: &str) -> Result<(), Error> {
    text(&format!("{line}\n"))
}

/// Prints sanitized text without appending a newline.
pub(crate) fn text(text: &str) -> Result<(), Error> {
    let mut out = io::stdout().lock();
    out.write_all(sanitize(text).as_bytes())?;
    out.flush()?;
    Ok(())
}

/// Prints `trunkline: …` on standard error.
pub(crate) fn print_error(line: &str) {
    // There is nowhere to report a failure to write to standard error.
    let _ = writeln!(io::stderr(), "trunkline: {}", with_hint_line(line));
}

/// Prints a line on standard error, where it does not mix with output for another program.
pub(crate) fn note(line: &str) {
    let _ = writeln!(io::stderr(), "{}", sanitize(line));
}

/// Prints `warning: …` on standard error.
pub(crate) fn warn(line: &str) {
    let _ = writeln!(io::stderr(), "warning: {}", with_hint_line(line));
}

/// Sanitizes a message and moves its hint, if any, to a second line.
pub(crate) fn with_hint_line(message: &str) -> String {
    match model::split_hint(&sanitize(&one_line(message))) {
        (problem, Some(hint)) => format!("{problem}\nhint: {hint}"),
        (problem, None) => problem.to_owned(),
    }
}

/// Formats a table cell as a comma-separated list, or as `-` if there are no items.
pub(crate) fn list(items: impl IntoIterator<Item = impl ToString>) -> String {
    let text = items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(",");
    if text.is_empty() { "-".into() } else { text }
}

/// Translates the API's name for a kind of object into the word that users know.
pub(crate) fn object_name(object: &str) -> &str {
    if matches!(object, "endpoint" | "sandbox") { "container" } else { object }
}

/// Formats each entry as a single newline-terminated line.
pub(crate) fn one_per_line(lines: &[String]) -> String {
    lines.iter().map(|line| format!("{}\n", one_line(line))).collect()
}

/// Formats a table as Docker does: columns are at least 10 characters wide, including 3 spaces of padding
/// (`cli/command/formatter` in docker/cli).
pub(crate) fn table(headers: &[&str], rows: &[Vec<String>]) -> Result<String, Error> {
    let mut lines = Vec::new();
    for row in rows {
        // A tab or newline inside a cell would break the layout.
        let cells: Vec<_> = row.iter().map(|cell| cell.replace(['\t', '\n', '\r'], " ")).collect();
        lines.push(cells.join("\t"));
    }
    columns(&headers.join("\t"), &lines)
}

/// Aligns tab-separated headers and rows into columns.
pub(crate) fn columns(headers: &str, rows: &[String]) -> Result<String, Error> {
    let mut writer = TabWriter::new(Vec::new()).minwidth(7).padding(3);
    writeln!(writer, "{headers}")?;
    for row in rows {
        writeln!(writer, "{row}")?;
    }

    let bytes = writer.into_inner().map_err(|error| io::Error::other(error.to_string()))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_matches_docker_layout() {
        let rows = [["7fca4eb8c647", "bridge", "bridge", "local"], ["78b03ee04fc4", "multi-host", "overlay", "swarm"]];
        let rows: Vec<Vec<String>> = rows.iter().map(|r| r.iter().map(|c| (*c).to_owned()).collect()).collect();
        // The expected output comes from Docker's documentation for `network ls`.
        assert_eq!(
            table(&["NETWORK ID", "NAME", "DRIVER", "SCOPE"], &rows).unwrap(),
            "NETWORK ID     NAME         DRIVER    SCOPE\n\
             7fca4eb8c647   bridge       bridge    local\n\
             78b03ee04fc4   multi-host   overlay   swarm\n"
        );
    }

    #[test]
    fn sanitize_escapes_terminal_controls() {
        assert_eq!(sanitize("a\tb\n\u{e4}"), "a\tb\n\u{e4}");
        assert_eq!(sanitize("\u{1b}]0;x\u{7}"), "\\u{1b}]0;x\\u{7}");
        assert_eq!(sanitize("\u{9b}2J\r\u{202e}"), "\\u{9b}2J\\u{d}\\u{202e}");
    }

    #[test]
    fn writer_escapes_controls_at_any_chunk_size() {
        let stream = "\u{e4}\u{20ac}\u{1f980}\t\u{1b}[6n\u{9b}6n\r\na\rb\n\r".as_bytes();
        let stream = [stream, b"\x9b6n\xe2\x82"].concat();
        let shown = "\u{e4}\u{20ac}\u{1f980}\t\\u{1b}[6n\\u{9b}6n\na\\u{d}b\n\\u{d}\u{fffd}6n\u{fffd}";
        for size in 1..=stream.len() {
            let mut terminal = Vec::new();
            let mut sanitizer = SanitizingWriter::new(&mut terminal);
            for part in stream.chunks(size) {
                sanitizer.write_all(part).unwrap();
            }
            sanitizer.finish().unwrap();
            assert_eq!(String::from_utf8(terminal).unwrap(), shown, "in parts of {size}");
        }
    }

    #[test]
    fn sanitize_json_preserves_values() {
        let value = "\u{1b}[2J \u{9b}2J \u{7f} \u{e4}\n";
        let text = sanitize_json(serde_json::to_string(value).unwrap());
        assert_eq!(sanitize(&text), text);
        assert_eq!(serde_json::from_str::<String>(&text).unwrap(), value);
    }

    #[test]
    fn hint_gets_its_own_sanitized_line() {
        assert_eq!(with_hint_line("a\nb [busy]; hint: c\u{1b}"), "a b [busy]\nhint: c\\u{1b}");
        assert_eq!(with_hint_line("a"), "a");
    }

    #[test]
    fn newlines_are_removed_from_messages_and_cells() {
        assert_eq!(one_line("a: No such file (os error 2); b (os error 13)\nc"), "a: No such file; b c");
        assert_eq!(table(&["A"], &[vec!["x\ty\nz".into()]]).unwrap(), "A\nx y z\n");
    }
}
