//! Sums up what a check tested and what it did not.

use std::collections::{BTreeMap, BTreeSet};

use model::view::{CheckReport, Finding};
use model::{FindingCode, Subject};

/// The most subjects that are named in one place.
const MAX_NAMED: usize = 4;

#[derive(Default)]
pub(super) struct Coverage {
    /// The number of subjects of each test, and the names of those that are hosts.
    tested: BTreeMap<&'static str, (usize, BTreeSet<String>)>,
    /// The subjects that were skipped for each reason.
    skipped: BTreeMap<String, BTreeSet<String>>,
    /// The subjects that should have been tested, but gave no result for each reason.
    untested: BTreeMap<String, BTreeSet<String>>,
    /// The tests that still have subjects to test.
    pub(super) unfinished: BTreeSet<String>,
}

impl Coverage {
    /// Counts a test that gave a result, good or bad.
    pub(super) fn count(&mut self, test: &'static str, host: Option<String>) {
        let (count, hosts) = self.tested.entry(test).or_default();
        *count += 1;
        hosts.extend(host);
    }

    pub(super) fn skip(&mut self, subject: String, reason: &str) {
        self.skipped.entry(reason.into()).or_default().insert(subject);
    }

    pub(super) fn miss(&mut self, subject: String, reason: &str) {
        self.untested.entry(reason.into()).or_default().insert(subject);
    }

    /// Completes the board's `findings`. A check that ran out of time does not pass.
    pub(super) fn report(&self, mut findings: Vec<Finding>) -> CheckReport {
        let mut tested = vec!["configuration".to_owned()];
        for (test, (count, hosts)) in &self.tested {
            let subjects = if hosts.is_empty() { count.to_string() } else { list(hosts) };
            tested.push(format!("{test} ({subjects})"));
        }

        let mut untested = describe(&self.untested);
        if !self.unfinished.is_empty() {
            untested.push(format!("{} (no result within the time limit)", list(&self.unfinished)));
            if findings.iter().all(|finding| finding.code.is_warning()) {
                let message = "some tests did not finish in time; hint: run `trunkline check` again";
                findings.push(Finding::new(FindingCode::CheckInconclusive, Subject::Check, "time limit", message));
            }
        }
        CheckReport { findings, tested, untested, skipped: describe(&self.skipped) }
    }
}

fn describe(by_reason: &BTreeMap<String, BTreeSet<String>>) -> Vec<String> {
    by_reason.iter().map(|(reason, subjects)| format!("{} ({reason})", list(subjects))).collect()
}

fn list(names: &BTreeSet<String>) -> String {
    let mut named: Vec<String> = names.iter().take(MAX_NAMED).cloned().collect();
    if names.len() > MAX_NAMED {
        named.push(format!("and {} more", names.len() - MAX_NAMED));
    }
    named.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unfinished_check_is_inconclusive_unless_it_has_found_a_fault() {
        let coverage = Coverage { unfinished: ["gateway".to_owned()].into(), ..Coverage::default() };
        let report = |code| coverage.report(vec![Finding::new(code, Subject::Network, "lan", "")]);
        assert_eq!(report(FindingCode::SubnetMismatch).findings[1].code, FindingCode::CheckInconclusive);
        assert_eq!(report(FindingCode::ParentDown).findings.len(), 1);
    }
}
