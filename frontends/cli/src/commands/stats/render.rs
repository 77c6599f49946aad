//! Lays out the table of `trunkline stats` for the terminal's size.

use model::traffic::{Counters, Flow, FlowRate, Rates};

use super::rows::{Frame, Grouping, Row};
use crate::output::style;
use crate::output::style::{Line, Tone};

/// The space between columns.
const GAP: usize = 2;

/// The width down to which names are shortened before a column is dropped.
const COMFORTABLE_NAME_WIDTH: usize = 14;

/// The maximum number of missing hosts that get a line each.
const MAX_NOTICES: usize = 3;

/// The available space in columns and lines. `None` is unlimited.
#[derive(Debug, Clone, Copy)]
pub(super) struct Size {
    pub(super) width: Option<usize>,
    pub(super) height: Option<usize>,
}

type Cell = (Tone, String);

struct Column {
    header: &'static str,
    /// Columns with the highest number are dropped first. Those with 0 always stay.
    rank: u8,
    /// Numbers are right-aligned, in a width that does not change with their value.
    is_number: bool,
    width: usize,
    cell: fn(&Row) -> Cell,
}

impl Column {
    /// Creates a column that is as wide as its widest cell in `frame`.
    fn text(frame: &Frame, header: &'static str, rank: u8, cell: fn(&Row) -> Cell) -> Self {
        let widest = frame.rows.iter().map(|row| Line::new(Tone::Plain, cell(row).1).width()).max();
        Self { header, rank, is_number: false, width: widest.unwrap_or_default().max(header.len()), cell }
    }

    fn number(header: &'static str, rank: u8, width: usize, cell: fn(&Row) -> Cell) -> Self {
        Self { header, rank, is_number: true, width, cell }
    }
}

fn columns(frame: &Frame) -> Vec<Column> {
    let title = match frame.by {
        Grouping::Container => "NAME",
        Grouping::Network => "NETWORK",
        Grouping::Interface => "INTERFACE",
    };
    let mut all = vec![Column::text(frame, title, 0, |row| (Tone::Plain, row.name.clone()))];
    if frame.by != Grouping::Network {
        all.push(Column::text(frame, "NETWORK", 3, |row| {
            (Tone::Accent, row.network.clone().unwrap_or_else(|| "-".into()))
        }));
        if frame.hosts > 1 {
            all.push(Column::text(frame, "HOST", 2, |row| (Tone::Plain, row.host.clone().unwrap_or_default())));
        }
    }

    all.extend([
        Column::number("RX RATE", 0, 11, |row| rate(row, |rates| rates.rx.bytes * 8.0, " ", "bit/s")),
        Column::number("TX RATE", 0, 11, |row| rate(row, |rates| rates.tx.bytes * 8.0, " ", "bit/s")),
        Column::number("RX PPS", 6, 6, |row| rate(row, |rates| rates.rx.packets, "", "")),
        Column::number("TX PPS", 6, 6, |row| rate(row, |rates| rates.tx.packets, "", "")),
        Column::number("RX TOTAL", 4, 8, |row| (Tone::Plain, scaled(row.total.rx.bytes as f64, " ", "B"))),
        Column::number("TX TOTAL", 4, 8, |row| (Tone::Plain, scaled(row.total.tx.bytes as f64, " ", "B"))),
        Column::number("DROPS", 1, 5, |row| losses(row, |flow| flow.drops, |rate| rate.drops)),
        Column::number("ERRORS", 5, 6, |row| losses(row, |flow| flow.errors, |rate| rate.errors)),
    ]);
    all
}

fn rate(row: &Row, value: fn(Rates) -> f64, space: &str, unit: &str) -> Cell {
    match row.rate.map(value) {
        None => (Tone::Dim, "-".into()),
        Some(value) => (if value > 0.0 { Tone::Plain } else { Tone::Dim }, scaled(value, space, unit)),
    }
}

/// Shows the total for both directions, highlighted while it is increasing.
fn losses(row: &Row, total: fn(Flow) -> u64, rate: fn(FlowRate) -> f64) -> Cell {
    let Counters { rx, tx } = row.total;
    let count = total(rx).saturating_add(total(tx));
    let is_increasing = row.rate.is_some_and(|rates| rate(rates.rx) + rate(rates.tx) > 0.0);
    let tone = if is_increasing {
        Tone::Bad
    } else if count > 0 {
        Tone::Plain
    } else {
        Tone::Dim
    };
    (tone, scaled(count as f64, "", ""))
}

/// Formats a value with an SI prefix and at most three significant digits.
fn scaled(mut value: f64, space: &str, unit: &str) -> String {
    let mut prefix = "";
    for next in ["k", "M", "G", "T", "P", "E", "Z"] {
        if value.round() < 1000.0 {
            break;
        }
        value /= 1000.0;
        prefix = next;
    }

    if prefix.is_empty() {
        return format!("{value:.0}{space}{unit}");
    }
    let decimals = match value {
        ..9.995 => 2,
        ..99.95 => 1,
        _ => 0,
    };
    format!("{value:.decimals$}{space}{prefix}{unit}")
}

/// Returns the width of the table if no column is wider than `cap`.
fn table_width(columns: &[Column], cap: usize) -> usize {
    columns.iter().map(|column| column.width.min(cap) + GAP).sum::<usize>() - GAP
}

/// Drops the least important columns and shortens names until the table fits into `limit`.
fn fit(columns: &mut Vec<Column>, limit: usize) {
    while table_width(columns, COMFORTABLE_NAME_WIDTH) > limit
        && let Some(rank) = columns.iter().map(|column| column.rank).max()
        && rank > 0
    {
        columns.retain(|column| column.rank != rank);
    }

    while table_width(columns, usize::MAX) > limit
        && let Some(widest) = columns.iter_mut().filter(|c| !c.is_number && c.width > 1).max_by_key(|c| c.width)
    {
        widest.width -= 1;
    }
}

fn line(columns: &[Column], cell: impl Fn(&Column) -> Cell) -> Line {
    let mut line = Line::default();
    for (index, column) in columns.iter().enumerate() {
        let (tone, text) = cell(column);
        let text = if column.is_number {
            format!("{text:>width$}", width = column.width)
        } else {
            style::truncate(&text, column.width)
        };
        let gap = if index == 0 { 0 } else { GAP };
        line = line.add(Tone::Plain, " ".repeat(gap)).join(Line::new(tone, text).pad(column.width));
    }
    line
}

/// Returns the header and as many rows as fit, followed by the number of those that do not.
pub(super) fn table(frame: &Frame, size: Size) -> Vec<Line> {
    let mut columns = columns(frame);
    if let Some(limit) = size.width {
        fit(&mut columns, limit);
    }

    let visible = match size.height {
        Some(height) if frame.rows.len() >= height => height.saturating_sub(2),
        _ => frame.rows.len(),
    };
    let (shown, hidden) = frame.rows.split_at(visible);

    let mut lines = vec![line(&columns, |column| (Tone::Strong, column.header.into()))];
    lines.extend(shown.iter().map(|row| line(&columns, |column| (column.cell)(row))));
    if !hidden.is_empty() {
        lines.push(notice(Tone::Dim, &format!("{} more; use --sort rate to see the busiest", hidden.len()), size));
    }
    lines
}

/// Returns the table for the live view, followed by the hosts that did not respond.
pub(super) fn screen(frame: &Frame, size: Size) -> Vec<Line> {
    let mut notices: Vec<String> = frame.missing.iter().map(|host| format!("! {}", host.message())).collect();
    if notices.len() > MAX_NOTICES {
        notices.truncate(MAX_NOTICES - 1);
        notices.push(format!("! no data from {} more hosts", frame.missing.len() - notices.len()));
    }

    let mut lines = table(frame, Size { height: size.height.map(|all| all.saturating_sub(notices.len())), ..size });
    if frame.rows.is_empty() && notices.is_empty() {
        lines.push(notice(Tone::Dim, "Nothing to show yet. Press Ctrl-C to exit.", size));
    }
    lines.extend(notices.iter().map(|text| notice(Tone::Warning, text, size)));
    lines.truncate(size.height.unwrap_or(usize::MAX));
    lines
}

fn notice(tone: Tone, text: &str, size: Size) -> Line {
    Line::new(tone, style::truncate(text, size.width.unwrap_or(usize::MAX)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::stats::rows::MissingHost;
    use crate::output::style::Terminal;

    fn frame(name: &str, rows: usize, missing: usize) -> Frame {
        let flow = |bytes, drops| Flow { bytes, packets: bytes / 1000, drops, errors: 0 };
        let total = Counters { rx: flow(1_500_000, 3), tx: flow(999, 0) };
        let network = Some("lan".into());
        let host = Some("h1".into());
        let rate = total.per_second(std::time::Duration::from_secs(1));
        let row = Row { id: String::new(), name: name.into(), network, host, total, rate, parts: Default::default() };
        let missing = vec![MissingHost { host: "h2".into(), error: "timed out ".repeat(20) }; missing];
        let time = model::Timestamp(0);
        let hosts = 1 + missing.len();
        Frame { time, rows: vec![row; rows], missing, hosts, by: Grouping::Container }
    }

    #[test]
    fn piped_table_has_every_column() {
        let lines = table(&frame("web", 1, 0), Size { width: None, height: None });
        assert_eq!(
            Terminal { color: false, width: None }.render(&lines),
            "NAME  NETWORK      RX RATE      TX RATE  RX PPS  TX PPS  RX TOTAL  TX TOTAL  DROPS  ERRORS\n\
             web   lan      12.0 Mbit/s  7.99 kbit/s   1.50k       0   1.50 MB     999 B      3       0\n"
        );
    }

    #[test]
    fn screen_fits_any_terminal() {
        for (width, height, rows, missing) in [(79, 23, 1000, 0), (79, 23, 23, 9), (30, 2, 5, 1), (200, 50, 0, 0)] {
            let size = Size { width: Some(width), height: Some(height) };
            let lines = screen(&frame(&"日本\u{1b}".repeat(30), rows, missing), size);
            assert!(lines.len() <= height, "{size:?}: {lines:?}");
            assert!(lines.iter().all(|line| line.width() <= width), "{size:?}: {lines:?}");
        }
    }

    #[test]
    fn rounding_never_widens_a_number() {
        let values = [0.0, 999.4, 999.5, 9_994.0, 9_996.0, 99_960.0, u64::MAX as f64];
        assert_eq!(values.map(|value| scaled(value, "", "")), ["0", "999", "1.00k", "9.99k", "10.0k", "100k", "18.4E"]);
    }
}
