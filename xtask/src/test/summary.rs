//! The end of a run's output: the failures, what did not run, and the totals.

use std::collections::{BTreeMap, BTreeSet};
use std::env;

use super::output::Tally;

/// The most modules that are listed for one reason.
const MAX_MODULES: usize = 8;

/// The selected tests that this machine cannot run.
#[derive(Default)]
pub(super) struct LeftOut {
    /// The names of the tests for each reason, which ends with its hint.
    tests: BTreeMap<String, Vec<String>>,
    /// Why none of the system tests ran, if they could not even be listed.
    pub(super) unlisted: Option<String>,
}

impl LeftOut {
    pub(super) fn add(&mut self, test: &str, reason: &str) {
        self.tests.entry(reason.to_owned()).or_default().push(test.to_owned());
    }

    pub(super) fn is_empty(&self) -> bool {
        self.tests.is_empty() && self.unlisted.is_none()
    }

    fn count(&self) -> u64 {
        self.tests.values().map(|tests| tests.len() as u64).sum()
    }
}

/// Prints the summary, and returns the exit code.
pub(super) fn print(tally: &Tally, left_out: &LeftOut) -> u8 {
    let is_ci = env::var("CI").is_ok_and(|value| !["", "0", "false"].contains(&value.as_str()));
    let (lines, has_passed) = summarize(tally, left_out, is_ci);
    println!("\n{}", lines.join("\n"));
    u8::from(!has_passed)
}

/// Returns the lines of the summary, and whether the run has passed.
fn summarize(tally: &Tally, left_out: &LeftOut, is_ci: bool) -> (Vec<String>, bool) {
    let mut lines = tally.problems.clone();
    let described = left_out.tests.iter().map(|(reason, tests)| (heading(tests), reason));
    let unlisted = left_out.unlisted.iter().map(|reason| ("The system tests did not run:".to_owned(), reason));
    for (heading, reason) in described.chain(unlisted) {
        lines.push(heading);
        lines.extend(reason.lines().map(|line| format!("  {line}")));
    }

    let mut failed = tally.failed;
    let mut skipped = String::new();
    if is_ci && !left_out.is_empty() {
        lines.push("The variable CI is set, so the tests that did not run count as failed.".to_owned());
        failed += left_out.count().max(1);
    } else if !left_out.is_empty() {
        lines.push("To run them, fix that and repeat this `cargo xtask test` command.".to_owned());
        if left_out.count() > 0 {
            skipped = format!(", {} skipped", left_out.count());
        }
    }

    lines.push(format!("{} passed, {failed} failed{skipped}", tally.passed));
    (lines, failed == 0 && tally.passed > 0)
}

/// Counts `tests`, and names their top-level modules.
fn heading(tests: &[String]) -> String {
    let modules: BTreeSet<&str> = tests.iter().filter_map(|name| name.split_inclusive("::").next()).collect();
    let mut listed = Vec::from_iter(modules.iter().copied().take(MAX_MODULES)).join(" ");
    if modules.len() > MAX_MODULES {
        listed += &format!(" and {} more", modules.len() - MAX_MODULES);
    }
    let noun = if tests.len() == 1 { "test" } else { "tests" };
    format!("{} system {noun} did not run (in {listed}):", tests.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn without_consul() -> LeftOut {
        let mut left_out = LeftOut::default();
        for test in ["consul::reads", "consul::writes", "hosts::migrates"] {
            left_out.add(test, "no Consul\nhint: install it");
        }
        left_out
    }

    fn passed(passed: u64) -> Tally {
        Tally { passed, ..Tally::default() }
    }

    #[test]
    fn summary_says_what_did_not_run_and_why() {
        let (lines, has_passed) = summarize(&passed(5), &without_consul(), false);
        assert!(has_passed);
        assert_eq!(
            lines[..3],
            ["3 system tests did not run (in consul:: hosts::):", "  no Consul", "  hint: install it"]
        );
        assert_eq!(lines[4], "5 passed, 0 failed, 3 skipped");
    }

    #[test]
    fn anything_left_out_fails_in_ci() {
        let unlisted = LeftOut { unlisted: Some("no nextest".into()), ..LeftOut::default() };
        for (left_out, totals) in [(without_consul(), "5 passed, 3 failed"), (unlisted, "5 passed, 1 failed")] {
            let (lines, has_passed) = summarize(&passed(5), &left_out, true);
            assert!(!has_passed);
            assert_eq!(lines.last().unwrap(), totals);
        }
        assert_eq!(summarize(&passed(5), &LeftOut::default(), true), (vec!["5 passed, 0 failed".to_owned()], true));
    }

    #[test]
    fn run_without_any_test_fails() {
        assert!(!summarize(&passed(0), &without_consul(), false).1);
    }
}
