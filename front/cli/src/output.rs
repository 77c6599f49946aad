//! Writing to people: standard output that may break off, tables, and lines on standard error.
//!
//! All that a command prints goes through here. Names, versions, commands and errors may be anybody's text: what would
//! make a terminal do something is shown, not sent ([`visible`]).

use crate::error::Error;
use std::borrow::Cow;
use std::io::{self, Write};
use tabwriter::TabWriter;

/// The text with its control characters written out, but for tabs and line ends: an escape sequence (ECMA-48, also by
/// the single characters U+0080 to U+009F) could retitle, rewrite or answer for the terminal, and a change of direction
/// (Unicode's UAX 9) show a name as another one.
pub(crate) fn visible(text: &str) -> Cow<'_, str> {
    let hidden = |c: char| {
        let turns = matches!(c, '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        (c.is_control() && !matches!(c, '\n' | '\t')) || turns
    };
    if !text.contains(hidden) {
        return Cow::Borrowed(text);
    }
    let show = |c: char| if hidden(c) { c.escape_unicode().to_string() } else { c.to_string() };
    Cow::Owned(text.chars().map(show).collect())
}

/// A terminal that shows a stream of anybody's: its text is [`visible`]. What may be the beginning of a character, or
/// of the line end of a command that had a terminal, waits for the rest.
#[derive(Debug)]
pub(crate) struct Screen<W> {
    terminal: W,
    begun: Vec<u8>,
}

impl<W: Write> Screen<W> {
    pub(crate) fn new(terminal: W) -> Self {
        Self { terminal, begun: Vec::new() }
    }

    /// Shows what was begun and has no rest.
    pub(crate) fn finish(mut self) -> io::Result<()> {
        let begun = std::mem::take(&mut self.begun);
        self.show(&begun)
    }

    fn show(&mut self, bytes: &[u8]) -> io::Result<()> {
        let text = String::from_utf8_lossy(bytes).replace("\r\n", "\n");
        self.terminal.write_all(visible(&text).as_bytes())?;
        self.terminal.flush()
    }
}

impl<W: Write> Write for Screen<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.begun.extend(bytes);
        let rest = self.begun.split_off(whole(&self.begun));
        let text = std::mem::replace(&mut self.begun, rest);
        self.show(&text).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.terminal.flush()
    }
}

/// How many of the bytes do not depend on what follows.
fn whole(bytes: &[u8]) -> usize {
    let starts = |byte: u8| byte & 0xc0 != 0x80;
    let Some(last) = bytes.iter().rposition(|byte| starts(*byte)) else { return bytes.len() };
    let length = match bytes[last] {
        b'\r' | 0xc0..0xe0 => 2,
        0xe0..0xf0 => 3,
        0xf0.. => 4,
        _ => 1,
    };
    if bytes.len() - last < length { last } else { bytes.len() }
}

/// JSON text whose strings have in JSON's own form what [`visible`] would write out: the values stay as they are.
pub(crate) fn visible_json(text: String) -> String {
    if matches!(visible(&text), Cow::Borrowed(_)) {
        return text;
    }
    // serde_json escapes characters below U+0020 itself, and none of the others stands outside of strings.
    let escape = |c: char| match visible(c.encode_utf8(&mut [0; 4])) {
        Cow::Borrowed(_) => c.to_string(),
        Cow::Owned(_) => format!("\\u{:04x}", u32::from(c)),
    };
    text.chars().map(escape).collect()
}

/// Prints text and a line's end.
pub(crate) fn line(text: &str) -> Result<(), Error> {
    let mut out = io::stdout().lock();
    writeln!(out, "{}", visible(text))?;
    out.flush()?;
    Ok(())
}

/// Prints text that has its line ends.
pub(crate) fn text(text: &str) -> Result<(), Error> {
    let mut out = io::stdout().lock();
    out.write_all(visible(text).as_bytes())?;
    out.flush()?;
    Ok(())
}

/// Prints `trunkline: …` on standard error.
pub(crate) fn complain(line: &str) {
    // Nobody is left to be told when that fails.
    let _ = writeln!(io::stderr(), "trunkline: {}", with_hint_line(line));
}

/// Prints `warning: …` on standard error.
pub(crate) fn warn(line: &str) {
    let _ = writeln!(io::stderr(), "warning: {}", with_hint_line(line));
}

/// Sanitizes a message and moves its hint, if any, to a second line.
fn with_hint_line(message: &str) -> String {
    match model::split_hint(&visible(&one_line(message))) {
        (problem, Some(hint)) => format!("{problem}\nhint: {hint}"),
        (problem, None) => problem.to_owned(),
    }
}

/// The text without line ends, and the kernel's words without Rust's "(os error 2)".
pub(crate) fn one_line(text: &str) -> String {
    let mut line = text.lines().collect::<Vec<_>>().join(" ");
    while let Some(start) = line.find(" (os error ") {
        let Some(length) = line[start..].find(')') else { break };
        line.replace_range(start..=start + length, "");
    }
    line
}

/// Lines, each with its end.
pub(crate) fn one_per_line(lines: &[String]) -> String {
    lines.iter().map(|line| format!("{}\n", one_line(line))).collect()
}

/// A table in Docker's layout: columns at least 10 wide, 3 blanks between (docker/cli,
/// cli/command/formatter: `tabwriter.NewWriter(c.Output, 10, 1, 3, ' ', 0)`, whose 10 has the 3 within).
pub(crate) fn table(headers: &[&str], rows: &[Vec<String>]) -> Result<String, Error> {
    // A cell with a tab or a line's end in it would be more than one.
    let cells = |row: &Vec<String>| row.iter().map(|cell| cell.replace(['\t', '\n', '\r'], " ")).collect::<Vec<_>>();
    let rows: Vec<String> = rows.iter().map(|row| cells(row).join("\t")).collect();
    columns(&headers.join("\t"), &rows)
}

/// The same of lines whose cells are parted by tabs.
pub(crate) fn columns(headers: &str, rows: &[String]) -> Result<String, Error> {
    let mut writer = TabWriter::new(Vec::new()).minwidth(7).padding(3);
    writeln!(writer, "{headers}")?;
    rows.iter().try_for_each(|row| writeln!(writer, "{row}"))?;
    let bytes = writer.into_inner().map_err(|error| io::Error::other(error.to_string()))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn docker_layout() {
        let rows = [["7fca4eb8c647", "bridge", "bridge", "local"], ["78b03ee04fc4", "multi-host", "overlay", "swarm"]];
        let rows: Vec<Vec<String>> = rows.iter().map(|r| r.iter().map(|c| (*c).to_owned()).collect()).collect();
        // As docker's documentation of `network ls` shows it.
        assert_eq!(
            table(&["NETWORK ID", "NAME", "DRIVER", "SCOPE"], &rows).unwrap(),
            "NETWORK ID     NAME         DRIVER    SCOPE\n\
             7fca4eb8c647   bridge       bridge    local\n\
             78b03ee04fc4   multi-host   overlay   swarm\n"
        );
    }

    #[test]
    fn nothing_commands_the_terminal() {
        assert_eq!(visible("a\tb\n\u{e4}"), "a\tb\n\u{e4}");
        assert_eq!(visible("\u{1b}]0;x\u{7}"), "\\u{1b}]0;x\\u{7}");
        assert_eq!(visible("\u{9b}2J\r\u{202e}"), "\\u{9b}2J\\u{d}\\u{202e}");
    }

    #[test]
    fn a_stream_commands_no_terminal_wherever_it_is_cut() {
        let stream = "\u{e4}\u{20ac}\u{1f980}\t\u{1b}[6n\u{9b}6n\r\na\rb\n\r".as_bytes();
        let stream = [stream, b"\x9b6n\xe2\x82"].concat();
        let shown = "\u{e4}\u{20ac}\u{1f980}\t\\u{1b}[6n\\u{9b}6n\na\\u{d}b\n\\u{d}\u{fffd}6n\u{fffd}";
        for size in 1..=stream.len() {
            let mut terminal = Vec::new();
            let mut screen = Screen::new(&mut terminal);
            stream.chunks(size).for_each(|part| screen.write_all(part).unwrap());
            screen.finish().unwrap();
            assert_eq!(String::from_utf8(terminal).unwrap(), shown, "in parts of {size}");
        }
    }

    #[test]
    fn json_keeps_its_values() {
        let value = "\u{1b}[2J \u{9b}2J \u{7f} \u{e4}\n";
        let text = visible_json(serde_json::to_string(value).unwrap());
        assert_eq!(visible(&text), text);
        assert_eq!(serde_json::from_str::<String>(&text).unwrap(), value);
    }

    #[test]
    fn hint_gets_its_own_sanitized_line() {
        assert_eq!(with_hint_line("a\nb [busy]; hint: c\u{1b}"), "a b [busy]\nhint: c\\u{1b}");
        assert_eq!(with_hint_line("a"), "a");
    }

    #[test]
    fn lines() {
        assert_eq!(one_line("a: No such file (os error 2); b (os error 13)\nc"), "a: No such file; b c");
        assert_eq!(table(&["A"], &[vec!["x\ty\nz".into()]]).unwrap(), "A\nx y z\n");
    }
}
