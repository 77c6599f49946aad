//! Makes a table fit the terminal.

use crate::error::Error;
use crate::output;
use crate::output::style;

/// The space between columns, and the minimum width of a column without it. See [`output::table`].
const PADDING: usize = 3;
const MIN_COLUMN: usize = 7;
/// No column is truncated to fewer columns than this, which keeps short IDs and IPv4 addresses intact.
const MIN_TRUNCATED: usize = 15;

/// The headers and cells of a table.
#[derive(Debug)]
pub(crate) struct Table {
    pub(crate) headers: Vec<&'static str>,
    pub(crate) rows: Vec<Vec<String>>,
}

impl Table {
    pub(crate) fn format(&self) -> Result<String, Error> {
        output::table(&self.headers, &self.rows)
    }

    fn widths(&self) -> Vec<usize> {
        let mut widths: Vec<usize> = self.headers.iter().map(|header| style::width(header)).collect();
        for row in &self.rows {
            for (width, cell) in widths.iter_mut().zip(row) {
                *width = style::width(&output::sanitize(cell)).max(*width);
            }
        }
        widths
    }

    /// Returns whether the table is at most `columns` wide.
    pub(crate) fn fits(&self, columns: usize) -> bool {
        total(&self.widths()) <= columns
    }

    /// Removes the last column and returns its cells.
    pub(crate) fn pop_column(&mut self) -> Vec<String> {
        self.headers.pop();
        let mut cells = Vec::new();
        for row in &mut self.rows {
            cells.push(row.pop().unwrap_or_default());
        }
        cells
    }

    /// Hides the `optional` columns in order, then truncates the widest ones, until the table is at most `columns`
    /// wide. Returns the headers of the hidden columns.
    pub(crate) fn fit(&mut self, columns: usize, optional: &[&'static str]) -> Vec<&'static str> {
        let mut hidden = Vec::new();
        for header in optional {
            if let Some(position) = self.headers.iter().position(|known| known == header)
                && !self.fits(columns)
            {
                hidden.push(self.headers.remove(position));
                for row in &mut self.rows {
                    row.remove(position);
                }
            }
        }

        let mut widths = self.widths();
        while total(&widths) > columns
            && let Some(widest) = widths.iter_mut().max()
            && *widest > MIN_TRUNCATED
        {
            *widest -= 1;
        }
        for row in &mut self.rows {
            for (cell, width) in row.iter_mut().zip(&widths) {
                *cell = style::truncate(cell, *width);
            }
        }
        hidden
    }
}

/// Returns the width of a table whose columns have the given `widths`.
fn total(widths: &[usize]) -> usize {
    let Some((last, others)) = widths.split_last() else { return 0 };
    others.iter().map(|width| MIN_COLUMN.max(*width) + PADDING).sum::<usize>() + last
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn optional_columns_are_hidden_before_cells_are_truncated() {
        for (columns, hidden, row) in [
            (61, &[][..], "0123456789ab   a-container-with-a-long-name   eth0      ready"),
            (60, &["LINK"], "0123456789ab   a-container-with-a-long-name   ready"),
            (50, &["LINK", "ID"], "a-container-with-a-long-name   ready"),
            (28, &["LINK", "ID"], "a-container-with-a-…   ready"),
            (10, &["LINK", "ID"], "a-container-wi…   ready"),
        ] {
            let cells = ["0123456789ab", "a-container-with-a-long-name", "eth0", "ready"];
            let mut table =
                Table { headers: vec!["ID", "NAME", "LINK", "STATE"], rows: vec![cells.map(Into::into).into()] };
            assert_eq!(table.fit(columns, &["LINK", "ID"]), hidden);
            assert_eq!(table.format().unwrap().lines().nth(1), Some(row));
        }
    }
}
