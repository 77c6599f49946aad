//! Formats the results, and puts them into the user guide.

use std::fs;
use std::path::Path;
use std::time::Duration;

use super::traffic::TRANSFER_BYTES;
use crate::Error;

/// The Markdown that shows the chart.
pub(super) const CHART: &str = "![Trunkline's speed relative to each alternative](../images/benchmarks.svg)";

/// One task, done by Trunkline and by an alternative.
#[derive(Clone)]
pub(super) struct Row {
    pub(super) task: String,
    pub(super) alternative: &'static str,
    /// Trunkline's time, and the alternative's.
    times: [Duration; 2],
    format: fn(Duration) -> String,
}

impl Row {
    /// Creates a row that shows the times.
    pub(super) fn time(task: &str, alternative: &'static str, times: [Duration; 2]) -> Self {
        Self { task: task.into(), alternative, times, format: format_time }
    }

    /// Creates a row that shows the times of TCP transfers as rates.
    pub(super) fn rate(task: &str, alternative: &'static str, times: [Duration; 2]) -> Self {
        Self { task: task.into(), alternative, times, format: format_rate }
    }

    /// Returns a ratio that is above 1 if Trunkline is faster.
    pub(super) fn speed(&self) -> f64 {
        self.times[1].div_duration_f64(self.times[0])
    }
}

/// The results of one task in all runs.
pub(super) struct CombinedRow {
    /// The result of the part's most typical run.
    pub(super) typical: Row,
    /// The lowest and the highest speed.
    range: [f64; 2],
}

/// Combines the `runs` of one part, which have the same rows in the same order.
///
/// All rows come from the same run. The machine's speed drifts, so figures from different runs would contradict each
/// other. That run is the one whose speeds are closest to the medians of their rows.
pub(super) fn combine(runs: &[Vec<Row>]) -> Vec<CombinedRow> {
    let mut speeds = Vec::new();
    for index in 0..runs.first().map_or(0, Vec::len) {
        let mut of_row: Vec<f64> = runs.iter().map(|run| run[index].speed()).collect();
        of_row.sort_by(f64::total_cmp);
        speeds.push(of_row);
    }

    let last = runs.len().saturating_sub(1);
    let deviation = |run: &[Row]| -> f64 {
        run.iter().zip(&speeds).map(|(row, all)| (row.speed() / all[last / 2]).ln().abs()).sum()
    };
    let Some(typical) = runs.iter().min_by(|left, right| deviation(left).total_cmp(&deviation(right))) else {
        return Vec::new();
    };
    let rows = typical.iter().zip(&speeds);
    rows.map(|(row, all)| CombinedRow { typical: row.clone(), range: [all[0], all[last]] }).collect()
}

fn format_time(time: Duration) -> String {
    let (value, unit) = match time.as_secs_f64() {
        seconds @ 1.0.. => (seconds, "s"),
        seconds @ 0.001.. => (seconds * 1e3, "ms"),
        seconds => (seconds * 1e6, "µs"),
    };
    let decimals = usize::from(value < 100.0);
    format!("{value:.decimals$} {unit}")
}

fn format_rate(time: Duration) -> String {
    format!("{:.1} Gbit/s", TRANSFER_BYTES as f64 * 8.0 / time.as_secs_f64() / 1e9)
}

/// Formats a Markdown table.
pub(super) fn table(rows: &[CombinedRow]) -> String {
    let mut text = String::from("| Task | Alternative | Its result | Trunkline | Speed | Range |\n");
    text += "|---|---|--:|--:|--:|--:|\n";
    for CombinedRow { typical, range: [lowest, highest] } in rows {
        let Row { task, alternative, .. } = typical;
        let [own, other] = typical.times.map(typical.format);
        let speed = typical.speed();
        text += &format!("| {task} | {alternative} | {other} | {own} | {speed:.2}x | {lowest:.2}–{highest:.2} |\n");
    }
    text
}

/// Replaces the text between the markers of `section`, on the page about benchmarks in the directory `guide`.
pub(super) fn publish(guide: &Path, section: &str, results: &str) -> Result<(), Error> {
    let page = guide.join("reference/benchmarks.md");
    let start = format!("<!-- {section} -->\n");
    let end = format!("<!-- end of {section} -->\n");

    let text = fs::read_to_string(&page).map_err(Error::io(format!("read {}", page.display())))?;
    let Some((before, rest)) = text.split_once(&start) else {
        return Err(Error::Other(format!("{} has no marker before the {section}", page.display())));
    };
    let Some((_, after)) = rest.split_once(&end) else {
        return Err(Error::Other(format!("{} has no marker after the {section}", page.display())));
    };

    let text = format!("{before}{start}\n{results}\n{end}{after}");
    fs::write(&page, text).map_err(Error::io(format!("write {}", page.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_shows_the_run_with_the_median_speed_and_a_loss_is_below_one() {
        let runs = [[8, 4], [1, 2], [4, 1]].map(|milliseconds| {
            let times = milliseconds.map(Duration::from_millis);
            vec![Row::time("a", "b", times), Row::rate("c", "d", times)]
        });
        let text = table(&combine(&runs));

        let expected = [
            "| a | b | 4.0 ms | 8.0 ms | 0.50x | 0.25–2.00 |",
            "| c | d | 16.8 Gbit/s | 8.4 Gbit/s | 0.50x | 0.25–2.00 |",
        ];
        assert_eq!(Vec::from_iter(text.lines().skip(2)), expected);
    }

    #[test]
    fn all_figures_of_a_part_come_from_one_run() {
        // The second run has the median of the first row, and the third that of the second row.
        let runs = [[10, 10, 10], [20, 22, 26], [40, 60, 48]].map(|milliseconds| {
            let [own, first, second] = milliseconds.map(Duration::from_millis);
            vec![Row::time("a", "b", [own, first]), Row::time("a", "c", [own, second])]
        });
        let own_times = Vec::from_iter(combine(&runs).iter().map(|row| row.typical.times[0].as_millis()));
        assert_eq!(own_times, [20, 20]);
    }
}
