//! Sums up what a check tested and what it did not.

use std::collections::{BTreeMap, BTreeSet};

use engine::Outcome;
use model::view::{CheckReport, Finding};
use model::{FindingCode, Subject};

/// The most subjects that are named in one place.
const MAX_NAMED: usize = 4;

/// The way by which a network's traffic leaves this host. An answer through one says nothing about another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outlet {
    Parent,
    Tunnel,
    Egress,
}

impl Outlet {
    /// Returns the codes with which the tests report that nothing answers.
    fn symptoms(self) -> &'static [FindingCode] {
        use FindingCode as Code;
        match self {
            Self::Parent => &[Code::GatewayUnreachable],
            Self::Egress => &[Code::EgressBlocked],
            Self::Tunnel => &[
                Code::OverlayTrafficLost,
                Code::VxlanBlocked,
                Code::WireguardPeerUnreachable,
                Code::NatBlocksTunnel,
                Code::PathMtuTooSmall,
                Code::HostUnreachable,
            ],
        }
    }
}

/// The evidence that a network in use needs.
pub(super) struct Expectation {
    pub(super) outlet: Outlet,
    /// Why the network is untested, if no test gives a reason.
    pub(super) reason: &'static str,
    /// The names of the network and of what its traffic depends on: its parent, containers and hosts.
    pub(super) parts: BTreeSet<String>,
}

impl Expectation {
    fn is_excused_by(&self, finding: &Finding) -> bool {
        let mut symptoms = self.outlet.symptoms().iter();
        self.parts.contains(&finding.name)
            && symptoms.any(|symptom| *symptom == finding.code || symptom.is_caused_by(finding.code))
    }
}

#[derive(Default)]
pub(super) struct Coverage {
    /// The number of subjects of each test, and the names of those that are hosts.
    tested: BTreeMap<&'static str, (usize, BTreeSet<String>)>,
    /// The subjects that were skipped for each reason.
    skipped: BTreeMap<String, BTreeSet<String>>,
    /// The subjects that should have been tested, but gave no result for each reason.
    untested: BTreeMap<String, BTreeSet<String>>,
    /// The networks in use, by name.
    expected: BTreeMap<String, Expectation>,
    /// The outlets of each network through which a probe got an answer, or proved a fault.
    settled: BTreeSet<(String, Outlet)>,
    /// The reasons for which other probes gave no result.
    obstacles: BTreeMap<(String, Outlet), String>,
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

    pub(super) fn expect(&mut self, network: &str, expectation: Expectation) {
        self.expected.insert(network.into(), expectation);
    }

    /// Records the outcome of a probe that leaves the host through `network`.
    pub(super) fn record_probe(&mut self, network: &str, outlet: Outlet, outcome: &Outcome) {
        let key = (network.to_owned(), outlet);
        match outcome {
            Outcome::Passed | Outcome::Confirmed(_) | Outcome::Warning(_) => {
                self.settled.insert(key);
            }
            Outcome::Skipped(reason) | Outcome::Unknown(reason) => {
                self.obstacles.insert(key, reason.clone());
            }
            Outcome::Failed(_) | Outcome::Audited(_) | Outcome::NotApplicable => {}
        }
    }

    /// Describes what is untested, starting with each network that has neither an answer nor one of `findings`.
    fn gaps(&self, findings: &[Finding]) -> Vec<String> {
        let mut lines = Vec::new();
        let mut others = self.untested.clone();
        for (network, expectation) in &self.expected {
            let key = (network.clone(), expectation.outlet);
            if self.settled.contains(&key) || findings.iter().any(|finding| expectation.is_excused_by(finding)) {
                continue;
            }
            let reason = self.obstacles.get(&key).map_or(expectation.reason, String::as_str);
            lines.push(format!("network {network} ({reason})"));
            // The network's containers would repeat the reason.
            others.remove(reason);
        }
        lines.extend(describe(&others));
        lines
    }

    /// Completes the board's `findings`. A check that ran out of time does not pass.
    pub(super) fn report(&self, mut findings: Vec<Finding>) -> CheckReport {
        let mut tested = vec!["configuration".to_owned()];
        for (test, (count, hosts)) in &self.tested {
            let subjects = if hosts.is_empty() { count.to_string() } else { list(hosts) };
            tested.push(format!("{test} ({subjects})"));
        }

        let mut untested = self.gaps(&findings);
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
    fn network_is_untested_without_an_answer_through_it_or_a_finding_that_explains_why() {
        let mut coverage = Coverage::default();
        let parts = ["app", "h2"].map(String::from).into();
        coverage.expect("app", Expectation { outlet: Outlet::Tunnel, reason: "no test", parts });
        coverage.record_probe("app", Outlet::Egress, &Outcome::Passed);
        coverage.record_probe("other", Outlet::Tunnel, &Outcome::Passed);
        assert_eq!(coverage.gaps(&[]), ["network app (no test)"]);

        for (code, name, is_excused) in [
            (FindingCode::HostUnreachable, "h2", true),
            (FindingCode::HostUnreachable, "h3", false),
            (FindingCode::DuplicateHostName, "h2", false),
        ] {
            let gaps = coverage.gaps(&[Finding::new(code, Subject::Host, name, "")]);
            assert_eq!(gaps.is_empty(), is_excused, "{code} of {name}");
        }

        coverage.record_probe("app", Outlet::Tunnel, &Outcome::Skipped("forbidden".into()));
        assert_eq!(coverage.gaps(&[]), ["network app (forbidden)"]);
        coverage.record_probe("app", Outlet::Tunnel, &Outcome::Passed);
        assert!(coverage.gaps(&[]).is_empty());
    }

    #[test]
    fn unfinished_check_is_inconclusive_unless_it_has_found_a_fault() {
        let coverage = Coverage { unfinished: ["gateway".to_owned()].into(), ..Coverage::default() };
        let report = |code| coverage.report(vec![Finding::new(code, Subject::Network, "lan", "")]);
        assert_eq!(report(FindingCode::SubnetMismatch).findings[1].code, FindingCode::CheckInconclusive);
        assert_eq!(report(FindingCode::ParentDown).findings.len(), 1);
    }
}
