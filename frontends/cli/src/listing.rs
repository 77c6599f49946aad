//! Filtering and output formatting shared by all list commands.

use crate::error::Error;
use crate::filter::{Filtered, Filters};
use crate::template::Template;
use crate::{clock, output};
use serde::Serialize;
use std::str::FromStr;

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
        match text {
            "table" => Ok(Self::Table),
            "json" => Ok(Self::Json),
            _ if text.starts_with("table ") => text[6..].trim_start().parse().map(Self::Columns),
            _ if text.contains("{{") => text.parse().map(Self::Template),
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
}

/// An item that a list command prints as a table row.
pub(crate) trait Row: Serialize + Filtered {
    const HEADERS: &'static [&'static str];

    /// Message to print when there are no rows. If it is empty, the column headers are printed instead.
    const EMPTY_MESSAGE: &'static str = "";

    /// Returns the row's cells. Ages are relative to `now`.
    fn cells(&self, now: model::Timestamp) -> Vec<String>;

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
            Format::Json => output::line(&json(&rows)?),
            Format::Template(template) => rows.iter().try_for_each(|row| output::line(&template.render(row)?)),
            Format::Columns(template) => {
                let rows: Vec<String> = rows.iter().map(|row| template.render(row)).collect::<Result<_, _>>()?;
                output::text(&output::columns(&template.headers(), &rows)?)
            }
            Format::Table if rows.is_empty() && !empty_message.is_empty() => output::line(empty_message),
            Format::Table => output::text(&table_with_hints(&rows)?),
        }
    }
}

/// Formats rows as a table. Each hint goes on its own line and does not affect the column widths.
pub(crate) fn table_with_hints<T: Row>(rows: &[&T]) -> Result<String, Error> {
    let now = clock::now();
    let cells: Vec<_> = rows.iter().map(|row| row.cells(now)).collect();
    let table = output::table(T::HEADERS, &cells)?;
    // The first line is the header.
    let hints = std::iter::once(None).chain(rows.iter().map(|row| row.hint()));
    let lines = table.lines().zip(hints).map(|(line, hint)| match hint {
        Some(hint) => format!("{line}\n  hint: {}\n", output::one_line(hint)),
        None => format!("{line}\n"),
    });
    Ok(lines.collect())
}

/// Serializes `value` as indented JSON that is safe to print to a terminal.
pub(crate) fn json(value: &impl Serialize) -> Result<String, Error> {
    serde_json::to_string_pretty(value).map(output::sanitize_json).map_err(|error| Error::Output(error.into()))
}
