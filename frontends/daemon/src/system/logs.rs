//! Structured logs on stderr.

use std::io::{IsTerminal, Write};

use tracing::{Level, Metadata};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt::MakeWriter;

use crate::config::LogFormat;

/// Initializes logging in the daemon's text format, for other services such as the DNS server.
pub fn init_logging() {
    start(LogFormat::Text);
}

/// Writes logs to stderr. Under journald, prefixes each line with its priority (see sd-daemon(3)), so that `journalctl
/// -p warning` works.
struct StderrWriter {
    is_journal: bool,
}

/// A writer for a single log line.
struct Line {
    priority: &'static str,
}

impl Write for Line {
    /// Writes the prefix and the line in one call, so that output from other threads cannot separate them.
    fn write(&mut self, line: &[u8]) -> std::io::Result<usize> {
        let priority = std::mem::take(&mut self.priority);
        std::io::stderr().write_all(&[priority.as_bytes(), line].concat())?;
        Ok(line.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

impl MakeWriter<'_> for StderrWriter {
    type Writer = Line;

    fn make_writer(&self) -> Line {
        Line { priority: "" }
    }

    fn make_writer_for(&self, line: &Metadata<'_>) -> Line {
        if !self.is_journal {
            return self.make_writer();
        }

        let priority = match *line.level() {
            Level::ERROR => "<3>",
            Level::WARN => "<4>",
            Level::INFO => "<6>",
            Level::DEBUG | Level::TRACE => "<7>",
        };
        Line { priority }
    }
}

/// Initializes logging with the filter in `TRUNKLINE_LOG`. The default level is `warn` on a terminal and `info`
/// otherwise. Later calls have no effect.
pub(crate) fn start(format: LogFormat) {
    let terminal = std::io::stderr().is_terminal() && format == LogFormat::Text;
    let directives = std::env::var("TRUNKLINE_LOG").unwrap_or_default();
    let filter = if terminal && directives.is_empty() {
        // Log less on a terminal, which the user may still be using for other commands.
        EnvFilter::new("warn")
    } else {
        EnvFilter::builder()
            .with_default_directive(LevelFilter::INFO.into())
            .parse_lossy(limit_to_trunkline(&directives))
    };

    // systemd sets this variable when output is connected to the journal; see systemd.exec(5).
    let is_journal = std::env::var_os("JOURNAL_STREAM").is_some() && !terminal;
    let builder = tracing_subscriber::fmt().with_env_filter(filter).with_writer(StderrWriter { is_journal });

    // This fails only if a subscriber is already installed.
    let _ = match format {
        LogFormat::Text if terminal => builder.with_ansi(true).with_target(false).without_time().try_init(),
        LogFormat::Text => builder.with_ansi(false).try_init(),
        LogFormat::Json => builder.json().flatten_event(true).try_init(),
    };
}

/// Applies a bare `debug` or `trace` only to Trunkline's crates. Libraries would bury their lines, and could log the
/// headers and payloads that carry credentials. A directive that names a library still enables it.
fn limit_to_trunkline(directives: &str) -> String {
    let mut limited = Vec::new();
    for directive in directives.split(',') {
        if directive.trim().parse::<Level>().is_ok_and(|level| level > Level::INFO) {
            limited.push(format!("info,trunkline={}", directive.trim()));
        } else {
            limited.push(directive.to_owned());
        }
    }
    limited.join(",")
}
