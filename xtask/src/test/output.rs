//! Interleaves the output of concurrent suites line by line and counts their results.

use std::fmt::Display;
use std::io::{self, Write};
use std::sync::{Arc, Mutex, PoisonError};

use crate::vm;

/// The results of one or more suites.
#[derive(Default)]
pub(super) struct Tally {
    pub(super) passed: u64,
    pub(super) failed: u64,
    /// One entry for each failed test, to repeat at the end of the run.
    pub(super) problems: Vec<String>,
}

impl Tally {
    /// Returns the result of a suite that failed as a whole.
    pub(super) fn failure(suite: &str, reason: impl Display) -> Self {
        Self { passed: 0, failed: 1, problems: vec![format!("[{suite}] FAIL {reason}")] }
    }

    pub(super) fn add(&mut self, other: Self) {
        self.passed += other.passed;
        self.failed += other.failed;
        self.problems.extend(other.problems);
    }

    /// Reads the summary lines of nextest or libtest. The exit status decides whether the suite passed.
    fn parse(suite: &str, lines: &[String], succeeded: bool) -> Self {
        let mut tally = Self::default();
        let mut in_summary = false;
        for line in lines {
            // nextest indents the libtest summary that it captures from a failed test.
            let is_libtest_summary = line.starts_with("test result: ");
            let line = line.trim();
            if is_libtest_summary || line.starts_with("Summary [") {
                in_summary = !is_libtest_summary;
                tally.passed += count(line, " passed");
                tally.failed += count(line, " failed") + count(line, " timed out");
            } else if in_summary && line.starts_with(char::is_uppercase) {
                tally.problems.push(format!("[{suite}] {line}{}", panic_message(lines, line)));
            }
        }
        if tally.failed == 0 && (!succeeded || tally.passed == 0) {
            tally.add(Self::failure(suite, "the test runner exited with an error or ran no tests"));
        } else if tally.failed > 0 && tally.problems.is_empty() {
            tally.problems.push(format!("[{suite}] FAIL see the output above"));
        }
        tally
    }
}

/// Returns the start of the panic message of the test that a `summary` line names, because CI truncates long logs.
fn panic_message(lines: &[String], summary: &str) -> String {
    const MAX_LINES: usize = 15;
    let test = summary.rsplit(' ').next().unwrap_or_default();
    let heading = format!("thread '{test}'");
    let Some(start) = lines.iter().rposition(|line| line.contains(&heading)) else { return String::new() };

    let mut message = String::new();
    for line in lines[start..].iter().take(MAX_LINES).take_while(|line| !line.contains("backtrace")) {
        message.push('\n');
        message.push_str(&shorten(line));
    }
    message
}

/// Removes the middle of a long line. If it quotes a log, the cause is usually at the end.
fn shorten(line: &str) -> String {
    const END_LENGTH: usize = 400;
    let characters: Vec<char> = line.chars().collect();
    if characters.len() <= 2 * END_LENGTH {
        return line.to_owned();
    }

    let start: String = characters[..END_LENGTH].iter().collect();
    let end: String = characters[characters.len() - END_LENGTH..].iter().collect();
    format!("{start} ... {end}")
}

/// Returns the number that precedes `label` in `line`, or 0.
fn count(line: &str, label: &str) -> u64 {
    line.split_once(label).and_then(|(before, _)| before.rsplit(' ').next()?.parse().ok()).unwrap_or(0)
}

/// The output of one suite.
#[derive(Clone)]
pub(super) struct SuiteLog {
    name: String,
    lines: Arc<Mutex<Vec<String>>>,
}

impl SuiteLog {
    pub(super) fn new(name: &str) -> Self {
        Self { name: name.to_owned(), lines: Arc::default() }
    }

    /// Returns a writer that records each line and prints it with the suite's name as a prefix.
    pub(super) fn writer(&self) -> impl Write + Send + use<> {
        LineWriter { log: self.clone(), pending: Vec::new() }
    }

    /// Returns writers for both output streams of a virtual machine.
    pub(super) fn vm_output(&self) -> vm::Output {
        vm::Output { out: Box::new(self.writer()), err: Box::new(self.writer()) }
    }

    /// Counts the results, given whether the test runner exited successfully.
    pub(super) fn finish(self, succeeded: bool) -> Tally {
        Tally::parse(&self.name, &self.lines.lock().unwrap_or_else(PoisonError::into_inner), succeeded)
    }
}

struct LineWriter {
    log: SuiteLog,
    pending: Vec<u8>,
}

impl Write for LineWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        for chunk in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.pending.extend_from_slice(chunk);
            if chunk.ends_with(b"\n") {
                let line = String::from_utf8_lossy(&std::mem::take(&mut self.pending)).trim_end().to_owned();
                if !line.is_empty() {
                    writeln!(io::stdout(), "[{}] {line}", self.log.name)?;
                    self.log.lines.lock().unwrap_or_else(PoisonError::into_inner).push(line);
                }
            }
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stdout().flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(lines: &[&str], succeeded: bool) -> (u64, u64, usize) {
        let tally = Tally::parse("host", &lines.iter().map(ToString::to_string).collect::<Vec<_>>(), succeeded);
        (tally.passed, tally.failed, tally.problems.len())
    }

    #[test]
    fn nextest_summary_is_counted_without_captured_output() {
        let lines = [
            "    test result: FAILED. 0 passed; 1 failed; 0 ignored",
            "     Summary [   9.1s] 12 tests run: 10 passed (1 slow), 1 failed, 1 timed out, 4 skipped",
            "        FAIL [   0.1s] crate b",
            "     TIMEOUT [   9.0s] crate c",
            "error: test run failed",
        ];
        assert_eq!(parse(&lines, false), (10, 2, 2));
    }

    #[test]
    fn problem_includes_its_panic_message() {
        let lines = ["thread 'b' (7) panicked at b.rs:1:1:", "no route", "Summary [1s] 1 failed", "FAIL [1s] crate b"];
        let tally = Tally::parse("host", &lines.map(String::from), false);
        assert!(tally.problems[0].contains("no route"), "{:?}", tally.problems);
    }

    #[test]
    fn suite_fails_if_runner_fails_or_runs_nothing() {
        let passed = ["test result: ok. 2 passed; 0 failed; 0 ignored"];
        assert_eq!(parse(&passed, true), (2, 0, 0));
        assert_eq!(parse(&passed, false), (2, 1, 1));
        assert_eq!(parse(&[], true), (0, 1, 1));
    }
}
