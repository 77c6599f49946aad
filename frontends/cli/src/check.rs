//! `trunkline check`: tests this host's configuration and traffic, or connectivity between hosts with `--peers`.

use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use api::call::{self, Call};
use model::view::{CheckReport, Finding, PeerCheck};
use model::{Severity, Subject, Timestamp};
use serde::de::DeserializeOwned;

use crate::error::Error;
use crate::filter::Filtered;
use crate::listing::{Listing, Row};
use crate::session::Session;
use crate::{cluster, explain, output};

/// The time that the daemon gets to accept a request. At boot, systemd holds requests until the network is online.
const START_TIMEOUT: Duration = Duration::from_secs(15);
/// The time that the daemon gets for all tests and diagnoses.
const TIMEOUT: Duration = Duration::from_secs(90);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Test connectivity to every other host: gossip and tunnel ports, path MTU and TCP through the tunnel
    #[arg(long)]
    peers: bool,
    #[command(flatten)]
    listing: Listing,
}

impl Filtered for Finding {
    const KEYS: &'static [&'static str] = &["object", "name", "code"];

    fn matches(&self, key: &str, value: &str) -> bool {
        match key {
            "object" => self.object.as_str() == value || output::object_name(self.object.as_str()) == value,
            "code" => self.code.as_str() == value,
            _ => self.name.contains(value),
        }
    }
}

impl Row for Finding {
    const HEADERS: &'static [&'static str] = &["OBJECT", "NAME", "CODE", "FINDING"];
    const ENDS_WITH_MESSAGE: bool = true;
    const EMPTY_MESSAGE: &'static str = "No findings match the filter.";

    fn cells(&self, _: Timestamp) -> Vec<String> {
        vec![
            output::object_name(self.object.as_str()).into(),
            self.name.clone(),
            self.code.to_string(),
            self.problem.clone(),
        ]
    }

    fn key(&self) -> &str {
        &self.name
    }

    fn hint(&self) -> Option<&str> {
        self.hint.as_deref()
    }
}

impl Filtered for PeerCheck {
    const KEYS: &'static [&'static str] = &["host", "check", "ok", "code"];

    fn matches(&self, key: &str, value: &str) -> bool {
        match key {
            "host" => self.host == value,
            "check" => self.check == value,
            "code" => self.code.is_some_and(|code| code.as_str() == value),
            _ => self.ok.to_string() == value,
        }
    }
}

impl Row for PeerCheck {
    const HEADERS: &'static [&'static str] = &["HOST", "CHECK", "RESULT", "CODE", "DETAIL"];
    const ENDS_WITH_MESSAGE: bool = true;

    fn cells(&self, _: Timestamp) -> Vec<String> {
        let result = if !self.ok {
            "failed"
        } else if self.code.is_some() {
            "skipped"
        } else {
            "ok"
        };
        let code = self.code.map_or("-", |code| code.as_str());
        vec![self.host.clone(), self.check.clone(), result.into(), code.into(), self.detail.clone()]
    }

    fn key(&self) -> &str {
        &self.check
    }

    fn hint(&self) -> Option<&str> {
        self.hint.as_deref()
    }
}

/// Sends `call` once the daemon responds, and shows the progress.
fn request<T: DeserializeOwned + Send + 'static>(session: &Session, activity: &str, call: Call<T>) -> Result<T, Error> {
    cluster::with_progress("Waiting for the daemon", || send_within(session, call::version(), START_TIMEOUT))?;
    cluster::with_progress(activity, || send_within(session, call, TIMEOUT))
}

fn send_within<T: DeserializeOwned + Send + 'static>(
    session: &Session,
    call: Call<T>,
    limit: Duration,
) -> Result<T, Error> {
    let mut daemon = session.daemon()?;
    let (sender, response) = mpsc::channel();
    thread::spawn(move || drop(sender.send(daemon.send(&call))));
    Ok(response.recv_timeout(limit).map_err(|_| Error::NoResponse { seconds: limit.as_secs() })??)
}

fn peers(args: &Args, session: &Session) -> Result<u8, Error> {
    let checks = request(session, "Testing the other hosts", call::check_peers())?;
    args.listing.print(&checks)?;

    match checks.iter().filter(|check| !check.ok).count() {
        0 => Ok(0),
        failed => Err(Error::Underlay { failed, all: checks.len() }),
    }
}

pub(crate) fn run(args: &Args, session: &Session) -> Result<u8, Error> {
    if args.peers {
        return peers(args, session);
    }

    let report = request(session, "Testing traffic", call::check())?;
    let mut problems = report.findings.clone();
    problems.retain(|finding| finding.code.is_fault());
    if args.listing.is_table() {
        problems = merge_networks(problems);
        print_table(&args.listing, &report, &problems)?;
    } else {
        print_for_script(&args.listing, &report)?;
    }

    if !problems.is_empty() {
        return Err(Error::Problems(problems.len()));
    }
    Ok(if report.findings.iter().any(is_inconclusive) { explain::INCONCLUSIVE } else { 0 })
}

fn print_table(listing: &Listing, report: &CheckReport, problems: &[Finding]) -> Result<(), Error> {
    let empty_message = if !problems.is_empty() {
        Finding::EMPTY_MESSAGE
    } else if report.findings.iter().any(is_inconclusive) {
        "Inconclusive: some probes failed, but no fault could be proven."
    } else if report.untested.is_empty() {
        "No problems found on this host."
    } else {
        "No problems found on this host, but not everything was tested."
    };
    listing.print_or(empty_message, problems)?;

    for warning in report.findings.iter().filter(|finding| !finding.code.is_fault()) {
        output::line(&format!("warning: {}", output::with_hint_line(&describe(warning))))?;
    }
    output::line(&format!("Tested: {}", report.tested.join(", ")))?;
    for subject in &report.untested {
        output::line(&not_tested(subject))?;
    }
    Ok(())
}

/// Lists only the findings that affect the exit status, because scripts take an empty list for a pass.
fn print_for_script(listing: &Listing, report: &CheckReport) -> Result<(), Error> {
    let (listed, warnings): (Vec<_>, Vec<_>) =
        report.findings.iter().cloned().partition(|finding| !finding.code.is_warning());
    listing.print(&listed)?;

    for warning in &warnings {
        output::warn(&describe(warning));
    }
    for subject in &report.untested {
        output::note(&not_tested(subject));
    }
    Ok(())
}

fn is_inconclusive(finding: &Finding) -> bool {
    finding.code.severity() == Severity::Inconclusive
}

fn describe(finding: &Finding) -> String {
    format!("{} {}: {}", output::object_name(finding.object.as_str()), finding.name, finding.message())
}

fn not_tested(subject: &str) -> String {
    format!("Not tested: {}", output::one_line(subject))
}

/// Combines the findings of networks that have the same problem, such as a shared parent without carrier.
fn merge_networks(findings: Vec<Finding>) -> Vec<Finding> {
    let mut merged: Vec<Finding> = Vec::new();
    for finding in findings {
        match merged.iter_mut().find(|known| is_same_network_problem(known, &finding)) {
            Some(known) => known.name = format!("{},{}", known.name, finding.name),
            None => merged.push(finding),
        }
    }
    merged
}

fn is_same_network_problem(a: &Finding, b: &Finding) -> bool {
    a.object == Subject::Network
        && b.object == Subject::Network
        && a.code == b.code
        && a.problem == b.problem
        && a.hint == b.hint
}

#[cfg(test)]
mod tests {
    use model::FindingCode;

    use super::*;
    use crate::filter::Filters;
    use crate::style::Terminal;

    fn findings() -> [Finding; 2] {
        [
            Finding::new(FindingCode::ParentDown, Subject::Network, "lan", "down; hint: bring it up"),
            Finding::new(FindingCode::UnusedResource, Subject::Pool, "p", "unused"),
        ]
    }

    fn table(findings: &[Finding], width: Option<usize>) -> String {
        let cells = findings.iter().map(|finding| finding.cells(Timestamp(0))).collect();
        let lines = crate::listing::table(&Vec::from_iter(findings), cells, width).unwrap();
        Terminal { color: false, width }.render(&lines)
    }

    #[test]
    fn shared_cause_is_one_row_whose_message_wraps_on_a_narrow_terminal() {
        let message = "parent interface eth0 has no carrier, which is a long story; hint: check the cable";
        let findings =
            ["lan", "iot"].map(|name| Finding::new(FindingCode::ParentNoCarrier, Subject::Network, name, message));
        let expected = [
            "OBJECT    NAME      CODE",
            "network   lan,iot   parent_no_carrier",
            "  parent interface eth0 has no carrier,",
            "  which is a long story",
            "  hint: check the cable",
        ];
        assert_eq!(table(&merge_networks(findings.into()), Some(40)).lines().collect::<Vec<_>>(), expected);
    }

    #[test]
    fn hint_is_printed_below_its_row() {
        let table = table(&findings(), None);
        let expected = [
            "OBJECT    NAME      CODE              FINDING",
            "network   lan       parent_down       down",
            "  hint: bring it up",
            "pool      p         unused_resource   unused",
        ];
        assert_eq!(table.lines().collect::<Vec<_>>(), expected);
    }

    #[test]
    fn filter_selects_by_code() {
        let arguments = ["code=unused_resource".to_owned()];
        let filters = Filters::parse::<Finding>(&arguments).unwrap();
        assert_eq!(findings().map(|finding| filters.pass(&finding)), [false, true]);
    }
}
