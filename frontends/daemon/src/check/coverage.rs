//! Sums up what a check tested and what it did not.

use std::collections::{BTreeMap, BTreeSet};

use model::view::{CheckReport, Finding};
use model::{FindingCode, Subject};

pub(super) const OTHER_PROBLEM: &str = "another problem prevents the test";
pub(super) const NOT_SAMPLED: &str = "not in this run's sample";

/// The most subjects that are named for one reason.
const MAX_NAMED: usize = 4;

#[derive(Default)]
pub(super) struct Coverage {
    /// The number of tests of each kind.
    tested: BTreeMap<&'static str, usize>,
    /// The subjects that were skipped for each reason.
    skipped: BTreeMap<String, BTreeSet<String>>,
    /// The warning about the first inconclusive test of each kind.
    inconclusive: BTreeMap<&'static str, Finding>,
}

impl Coverage {
    /// Counts a test that gave a result, good or bad.
    pub(super) fn count(&mut self, kind: &'static str) {
        *self.tested.entry(kind).or_default() += 1;
    }

    pub(super) fn skip(&mut self, subject: impl Into<String>, reason: &str) {
        self.skipped.entry(reason.into()).or_default().insert(subject.into());
    }

    /// Warns about a test that failed without proving a fault.
    pub(super) fn warn(&mut self, kind: &'static str, network: &str, message: &str) {
        let warning = Finding::new(FindingCode::CheckInconclusive, Subject::Network, network, message);
        self.inconclusive.entry(kind).or_insert(warning);
    }

    pub(super) fn into_report(self, mut findings: Vec<Finding>) -> CheckReport {
        // A proven fault already fails the check, and is the likely cause.
        if findings.iter().all(|finding| finding.code.is_warning()) {
            findings.extend(self.inconclusive.into_values());
        }

        let mut tested = vec!["configuration".to_owned()];
        tested.extend(self.tested.iter().map(|(kind, count)| format!("{kind} ({count})")));

        let mut untested = Vec::new();
        for (reason, subjects) in self.skipped {
            let mut named: Vec<String> = subjects.iter().take(MAX_NAMED).cloned().collect();
            if subjects.len() > MAX_NAMED {
                named.push(format!("and {} more", subjects.len() - MAX_NAMED));
            }
            untested.push(format!("{} ({reason})", named.join(", ")));
        }
        CheckReport { findings, tested, untested }
    }
}
