//! Filtering and output formatting shared by all list commands.

use std::str::FromStr;

use serde::Serialize;

use crate::error::Error;
use crate::output;
use crate::output::filter::{Filtered, Filters};
use crate::output::fit::Table;
use crate::output::style::{Line, Terminal, Tone};
use crate::output::template::Template;
use crate::output::{clock, style};

/// The output format of a list command.
#[derive(Debug, Clone)]
pub(crate) enum Format {
    /// A table with the default columns.
    Table,
    /// One JSON array.
    Json,
    /// A template for each row.
    Template(Template),
    /// A table whose columns come from a template, such as `table {{.Name}}\t{{.Driver}}`.
    Columns(Template),
}

impl FromStr for Format {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Some(template) = text.strip_prefix("table ") {
            return template.trim_start().parse().map(Self::Columns);
        }
        if text.contains("{{") {
            return text.parse().map(Self::Template);
        }

        match text {
            "table" => Ok(Self::Table),
            "json" => Ok(Self::Json),
            _ => Err("expected table, json or a template such as '{{.Name}}'".into()),
        }
    }
}

/// The flags of every listing.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Listing {
    /// Print only IDs or names
    #[arg(short, long)]
    pub(crate) quiet: bool,
    /// Filter the output (see "Filter keys" in `--help`)
    #[arg(short, long, value_name = "KEY=VALUE")]
    pub(crate) filter: Vec<String>,
    /// Output format: `table`, `json` or a template
    #[arg(long, default_value = "table")]
    pub(crate) format: Format,
    /// Do not hide columns or truncate values to fit the terminal
    #[arg(long)]
    pub(crate) no_trunc: bool,
}

/// An item that a list command prints as a table row.
pub(crate) trait Row: Serialize + Filtered {
    const HEADERS: &'static [&'static str];

    /// The columns to hide, in this order, until the table fits the terminal.
    const OPTIONAL: &'static [&'static str] = &[];

    /// Whether the last column is a message, which moves below its row instead of being truncated.
    const ENDS_WITH_MESSAGE: bool = false;

    /// Message to print when there are no rows. If it is empty, the column headers are printed instead.
    const EMPTY_MESSAGE: &'static str = "";

    /// Returns the row's cells. Ages are relative to `now`.
    fn cells(&self, now: model::Timestamp) -> Vec<String>;

    /// Returns the row's cells for `--no-trunc`, if [`Self::cells`] shortens any.
    fn full_cells(&self, now: model::Timestamp) -> Vec<String> {
        self.cells(now)
    }

    /// Returns the ID or name that `--quiet` prints.
    fn key(&self) -> &str;

    /// Returns the advice to print below the row in a table.
    fn hint(&self) -> Option<&str> {
        None
    }
}

impl Listing {
    /// Prints the rows that pass the filters.
    pub(crate) fn print<T: Row>(&self, rows: &[T]) -> Result<(), Error> {
        self.print_or(T::EMPTY_MESSAGE, rows)
    }

    /// Prints the rows that match the filters. If `empty_message` is not empty, it replaces a table that has no rows.
    pub(crate) fn print_or<T: Row>(&self, empty_message: &str, rows: &[T]) -> Result<(), Error> {
        let filters = Filters::parse::<T>(&self.filter)?;
        let rows: Vec<&T> = rows.iter().filter(|row| filters.pass(*row)).collect();
        if self.quiet {
            let keys: String = rows.iter().map(|row| format!("{}\n", row.key())).collect();
            return output::text(&keys);
        }

        match &self.format {
            Format::Json => output::json(&rows),
            Format::Template(template) => {
                for row in &rows {
                    output::line(&template.render(row)?)?;
                }
                Ok(())
            }
            Format::Columns(template) => {
                let rows: Vec<String> = rows.iter().map(|row| template.render(row)).collect::<Result<_, _>>()?;
                output::text(&output::columns(&template.headers(), &rows)?)
            }
            Format::Table if rows.is_empty() && !empty_message.is_empty() => output::line(empty_message),
            Format::Table => {
                let now = clock::now();
                let terminal = Terminal::stdout();
                let cells = rows.iter().map(|row| if self.no_trunc { row.full_cells(now) } else { row.cells(now) });
                let width = if self.no_trunc { None } else { terminal.width };
                let lines = table(&rows, cells.collect(), width)?;
                terminal.print(&lines)
            }
        }
    }

    /// Returns whether the output is the default, human-readable table.
    pub(crate) fn is_table(&self) -> bool {
        matches!(self.format, Format::Table) && !self.quiet
    }
}

/// Formats the `cells` of `rows` as a table that fits `width`, if there is one. Each hint goes below its row and does
/// not affect the column widths.
pub(crate) fn table<T: Row>(rows: &[&T], cells: Vec<Vec<String>>, width: Option<usize>) -> Result<Vec<Line>, Error> {
    let mut table = Table { headers: T::HEADERS.to_vec(), rows: cells };
    let moves_message = T::ENDS_WITH_MESSAGE && width.is_some_and(|width| !table.fits(width));
    let messages = if moves_message { table.pop_column() } else { Vec::new() };
    let hidden = match width {
        Some(width) => table.fit(width, T::OPTIONAL),
        None => Vec::new(),
    };

    let text = table.format()?;
    let mut formatted = text.lines().map(|line| Line::new(Tone::Plain, line));
    let mut lines = Vec::new();
    if let Some(header) = formatted.next() {
        lines.push(header);
    }
    for (index, (row, line)) in rows.iter().zip(formatted).enumerate() {
        lines.push(line);
        if let Some(message) = messages.get(index) {
            lines.extend(wrap("  ", Tone::Plain, message, width));
        }
        if let Some(hint) = row.hint() {
            lines.extend(wrap("  ", Tone::Warning, &format!("hint: {hint}"), width));
        }
    }

    if !hidden.is_empty() && !rows.is_empty() {
        lines.extend(wrap("", Tone::Dim, &format!("Use --no-trunc to also show {}.", hidden.join(", ")), width));
    }
    Ok(lines)
}

/// Indents `text` and wraps it to `width`, if there is one.
fn wrap(indent: &str, tone: Tone, text: &str, width: Option<usize>) -> Vec<Line> {
    let wrapped = match width {
        Some(width) => style::wrap(text, width.saturating_sub(indent.len())),
        None => vec![output::one_line(text)],
    };
    wrapped.into_iter().map(|text| Line::new(Tone::Plain, indent).add(tone, text)).collect()
}
