//! Color and layout for output that people read on a terminal.
//!
//! A renderer is a pure function that returns [`Line`]s, and a [`Terminal`] prints them. A line escapes the text that
//! it is given, so the only control sequences that reach the terminal are the colors.

use std::io::{self, IsTerminal, Write};

use clap::builder::styling::{AnsiColor, Style};
use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

use crate::error::Error;
use crate::output;

/// The width to lay out for if the terminal's is unknown, in columns.
pub(crate) const DEFAULT_WIDTH: usize = 80;

/// The meaning of a piece of text, which determines its color. Text must also be clear without color.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tone {
    Plain,
    /// Headings.
    Strong,
    /// Details and decoration.
    Dim,
    /// The names of networks and other objects that should stand out.
    Accent,
    Good,
    Warning,
    Bad,
}

impl Tone {
    /// Uses only the basic ANSI colors, which terminals adapt to light and dark themes.
    fn style(self) -> Style {
        match self {
            Self::Plain => Style::new(),
            Self::Strong => Style::new().bold(),
            Self::Dim => Style::new().dimmed(),
            Self::Accent => AnsiColor::Cyan.on_default(),
            Self::Good => AnsiColor::Green.on_default(),
            Self::Warning => AnsiColor::Yellow.on_default(),
            Self::Bad => AnsiColor::Red.on_default().bold(),
        }
    }
}

/// One line of styled text.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Line(Vec<(Tone, String)>);

impl Line {
    /// Creates a line that starts with `text`.
    pub(crate) fn new(tone: Tone, text: impl AsRef<str>) -> Self {
        Self::default().add(tone, text)
    }

    /// Appends `text`, escaping control characters and replacing line breaks and tabs with spaces.
    pub(crate) fn add(mut self, tone: Tone, text: impl AsRef<str>) -> Self {
        self.0.push((tone, output::sanitize(text.as_ref()).replace(['\n', '\t'], " ")));
        self
    }

    /// Appends another line.
    pub(crate) fn join(mut self, other: Self) -> Self {
        self.0.extend(other.0);
        self
    }

    /// Appends spaces until the line is `columns` wide.
    pub(crate) fn pad(self, columns: usize) -> Self {
        let missing = columns.saturating_sub(self.width());
        self.add(Tone::Plain, " ".repeat(missing))
    }

    /// Returns the number of columns that the line occupies.
    pub(crate) fn width(&self) -> usize {
        self.0.iter().map(|(_, text)| width(text)).sum()
    }
}

/// The capabilities of an output stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Terminal {
    pub(crate) color: bool,
    /// The width in columns, or `None` if the output is a file or a pipe.
    pub(crate) width: Option<usize>,
}

impl Terminal {
    /// Inspects standard output. Honors `NO_COLOR` (no-color.org), `CLICOLOR_FORCE` and `TERM=dumb`.
    pub(crate) fn stdout() -> Self {
        let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
        let is_terminal = io::stdout().is_terminal();
        let supports_color = is_terminal && variable("TERM").is_none_or(|name| name != "dumb");
        let is_forced = variable("CLICOLOR_FORCE").is_some_and(|value| value != "0");

        // A serial console reports zero columns.
        let columns = rustix::termios::tcgetwinsize(io::stdout()).map_or(0, |size| usize::from(size.ws_col));
        Self {
            color: variable("NO_COLOR").is_none() && (supports_color || is_forced),
            width: is_terminal.then_some(if columns == 0 { DEFAULT_WIDTH } else { columns }),
        }
    }

    /// Formats `lines` without trailing spaces, each followed by a newline.
    pub(crate) fn render(self, lines: &[Line]) -> String {
        let mut rendered = String::new();
        for line in lines {
            let painted: String = line.0.iter().map(|(tone, text)| self.paint(*tone, text)).collect();
            rendered.push_str(painted.trim_end());
            rendered.push('\n');
        }
        rendered
    }

    fn paint(self, tone: Tone, text: &str) -> String {
        if !self.color || text.trim().is_empty() {
            return text.to_owned();
        }
        let style = tone.style();
        format!("{style}{text}{style:#}")
    }

    /// Prints `lines` on standard output.
    pub(crate) fn print(self, lines: &[Line]) -> Result<(), Error> {
        let mut out = io::stdout().lock();
        out.write_all(self.render(lines).as_bytes())?;
        Ok(out.flush()?)
    }
}

/// Returns the number of columns that `text` occupies.
pub(crate) fn width(text: &str) -> usize {
    UnicodeWidthStr::width(text)
}

/// Escapes `text` and shortens it to `columns`, ending with an ellipsis if anything was removed.
pub(crate) fn truncate(text: &str, columns: usize) -> String {
    let text = output::sanitize(text);
    if width(&text) <= columns {
        return text.into_owned();
    }

    let mut used = 0;
    let mut shortened = String::new();
    for c in text.chars() {
        used += UnicodeWidthChar::width(c).unwrap_or(1);
        if used >= columns {
            break;
        }
        shortened.push(c);
    }
    shortened.push('…');
    shortened
}

/// Escapes `text` and breaks it at spaces into lines of at most `columns`. Longer words stay whole, so that they can
/// be copied.
pub(crate) fn wrap(text: &str, columns: usize) -> Vec<String> {
    let options =
        textwrap::Options::new(columns).break_words(false).word_splitter(textwrap::WordSplitter::NoHyphenation);
    let text = output::one_line(text);
    textwrap::wrap(&output::sanitize(&text), options).into_iter().map(String::from).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_colors_reach_the_terminal() {
        let lines = [Line::new(Tone::Good, "a\u{1b}[2J\nb").add(Tone::Plain, "c").pad(20)];
        assert_eq!(Terminal { color: false, width: None }.render(&lines), "a\\u{1b}[2J bc\n");
        assert_eq!(Terminal { color: true, width: None }.render(&lines), "\u{1b}[32ma\\u{1b}[2J b\u{1b}[0mc\n");
    }

    #[test]
    fn truncate_counts_columns() {
        assert_eq!([truncate("abcd", 4), truncate("abcde", 4), truncate("日本語", 4)], ["abcd", "abc…", "日…"]);
    }

    #[test]
    fn wrap_keeps_words_whole() {
        assert_eq!(wrap("run --ip-range-option now", 8), ["run", "--ip-range-option", "now"]);
    }
}
