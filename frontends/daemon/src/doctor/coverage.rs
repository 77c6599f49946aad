//! Sums up what a check tested and what it did not.

use std::collections::{BTreeMap, BTreeSet};

use model::view::{CheckReport, Finding};

/// The most subjects that are named in one place.
const MAX_NAMED: usize = 4;

#[derive(Default)]
pub(super) struct Coverage {
    /// The number of subjects of each test, and the names of those that are hosts.
    tested: BTreeMap<&'static str, (usize, BTreeSet<String>)>,
    /// The subjects that were skipped for each reason.
    skipped: BTreeMap<String, BTreeSet<String>>,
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

    pub(super) fn into_report(self, findings: Vec<Finding>) -> CheckReport {
        let mut tested = vec!["configuration".to_owned()];
        for (test, (count, hosts)) in &self.tested {
            let subjects = if hosts.is_empty() { count.to_string() } else { list(hosts) };
            tested.push(format!("{test} ({subjects})"));
        }

        let untested = self.skipped.iter().map(|(reason, subjects)| format!("{} ({reason})", list(subjects))).collect();
        CheckReport { findings, tested, untested }
    }
}

fn list(names: &BTreeSet<String>) -> String {
    let mut named: Vec<String> = names.iter().take(MAX_NAMED).cloned().collect();
    if names.len() > MAX_NAMED {
        named.push(format!("and {} more", names.len() - MAX_NAMED));
    }
    named.join(", ")
}
