//! `trunkline stats`.

mod render;
mod rows;
mod select;

use std::io::{self, Write};
use std::time::Duration;

use render::Size;
use rows::{Frame, Grouping, History, Order};
use select::Selection;

use crate::args::complete;
use crate::error::Error;
use crate::output;
use crate::output::style::Terminal;
use crate::output::{TableOrJson, clock};
use crate::session::Session;

/// The terminal height to assume if it is unknown, in lines.
const DEFAULT_HEIGHT: usize = 24;

// ECMA-48 control sequences.
const CURSOR_HOME: &str = "\x1b[H";
const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";
const ERASE_REST_OF_LINE: &str = "\x1b[K";
const ERASE_REST_OF_SCREEN: &str = "\x1b[J";

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Containers or networks to show, on whichever hosts they are [default: all containers on this host]
    #[arg(value_name = "CONTAINER|NETWORK", add = complete::containers_and_networks())]
    targets: Vec<String>,
    /// Show every host in the cluster
    #[arg(short = 'A', long, conflicts_with = "host")]
    all_hosts: bool,
    /// Show this host instead of the local one
    #[arg(long, value_name = "HOST", value_delimiter = ',', add = complete::hosts())]
    host: Vec<String>,
    /// Show one row per container, per network, or per parent interface and tunnel
    #[arg(long, value_name = "OBJECT", default_value = "container")]
    by: Grouping,
    /// Sort by name, or with the highest values first
    #[arg(long, value_name = "KEY", default_value = "name")]
    sort: Order,
    /// Measure for one interval, print the result and exit
    #[arg(long)]
    no_stream: bool,
    /// Time between updates
    #[arg(long, value_name = "SECONDS", default_value = "1", value_parser = clap::value_parser!(u64).range(1..=3600))]
    interval: u64,
    /// Output format; `json` prints one line per update
    #[arg(long, default_value = "table")]
    format: TableOrJson,
}

pub(crate) fn run(args: &Args, session: &Session) -> Result<u8, Error> {
    let mut daemon = session.daemon()?;
    let (selection, mut stats) = Selection::resolve(args, &mut daemon)?;
    let is_dumb = std::env::var_os("TERM").is_some_and(|name| name == "dumb");
    let is_live =
        Terminal::stdout().width.is_some() && !is_dumb && !args.no_stream && args.format == TableOrJson::Table;

    let mut history = History::new(args.by, args.sort, selection.targets);
    let first = history.update(stats, clock::now());
    // Other outputs skip the first frame, which has no rates.
    if is_live {
        redraw(&first, CLEAR_SCREEN)?;
    }

    loop {
        std::thread::sleep(Duration::from_secs(args.interval));
        stats = match daemon.send(&selection.call) {
            Ok(stats) => stats,
            Err(error) if args.no_stream || !error.is_transient() => return Err(error.into()),
            // The daemon is probably restarting.
            Err(error) => history.all_failed(&error.to_string()),
        };

        let frame = history.update(stats, clock::now());
        if is_live {
            redraw(&frame, CURSOR_HOME)?;
        } else {
            print(&frame, args)?;
        }
        if args.no_stream {
            let all_failed = frame.hosts == frame.missing.len();
            return Ok(u8::from(all_failed));
        }
    }
}

/// Overwrites the screen in one write. No terminal mode is changed, so Ctrl-C needs no cleanup.
fn redraw(frame: &Frame, prefix: &str) -> Result<(), Error> {
    let terminal = Terminal::stdout();
    let rows = rustix::termios::tcgetwinsize(io::stdout()).map_or(0, |size| usize::from(size.ws_row));
    // The cursor rests on the last line. Erasing to the end of a full line would also erase its last character.
    let height = if rows == 0 { DEFAULT_HEIGHT - 1 } else { rows - 1 };
    let size = Size { width: terminal.width.map(|columns| columns.saturating_sub(1)), height: Some(height) };

    let text = terminal.render(&render::screen(frame, size)).replace('\n', &format!("{ERASE_REST_OF_LINE}\n"));
    let mut out = io::stdout().lock();
    out.write_all(format!("{prefix}{text}{ERASE_REST_OF_SCREEN}").as_bytes())?;
    Ok(out.flush()?)
}

fn print(frame: &Frame, args: &Args) -> Result<(), Error> {
    if args.format == TableOrJson::Json {
        return output::json_line(frame);
    }

    let terminal = Terminal::stdout();
    terminal.print(&render::table(frame, Size { width: terminal.width, height: None }))?;
    for host in &frame.missing {
        output::warn(&host.message());
    }
    if !args.no_stream {
        output::line("")?;
    }
    Ok(())
}
