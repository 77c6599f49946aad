//! `trunkline check`: tests this host's configuration and traffic, and the paths to all other hosts with `--peers`.

use std::net::IpAddr;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use api::call::{self, Call};
use ipnet::IpNet;
use model::view::{CheckReport, Finding};
use model::{Severity, Subject, Timestamp};
use serde::de::DeserializeOwned;

use crate::commands::explain;
use crate::error::Error;
use crate::output;
use crate::output::filter::Filtered;
use crate::output::listing::{Listing, Row};
use crate::output::progress::with_progress;
use crate::session::Session;

/// The time that the daemon gets to accept a request. At boot, systemd holds requests until the network is online.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// The time before that, after which the user is told what the command is waiting for.
const QUIET_WAIT: Duration = Duration::from_secs(4);
/// The time that the daemon gets to respond. It has a shorter deadline of its own.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The time that it gets with `--peers`.
const PEERS_TIMEOUT: Duration = Duration::from_secs(150);
/// The length of the IDs that runtimes print.
const SHORT_ID_LEN: usize = 12;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Also test the path to every other host: tunnel ports, path MTU and TCP through the tunnel
    #[arg(long)]
    peers: bool,
    /// Also list what was tested, and the probes that the configuration rules out
    #[arg(short, long)]
    verbose: bool,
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

/// Waits briefly for the daemon, and returns whether it has responded. If not, says so even without a terminal.
pub(crate) fn greet_daemon(session: &Session) -> Result<bool, Error> {
    match send_within(session, call::version(), QUIET_WAIT) {
        Err(Error::NoResponse { .. }) => {
            output::note("Waiting for the daemon, which starts once this host's network is online");
            Ok(false)
        }
        result => result.map(|_| true),
    }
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

pub(crate) fn run(args: &Args, session: &Session) -> Result<u8, Error> {
    if !greet_daemon(session)? {
        send_within(session, call::version(), START_TIMEOUT)?;
    }
    let (call, limit) = if args.peers { (call::check_peers(), PEERS_TIMEOUT) } else { (call::check(), TIMEOUT) };
    let report = match with_progress("Testing traffic", || send_within(session, call, limit)) {
        // The daemon has responded above, so it is not waiting for the network.
        Err(Error::NoResponse { seconds }) => return Err(Error::NoResult { seconds }),
        result => result?,
    };

    let mut problems = report.findings.clone();
    problems.retain(|finding| finding.code.is_fault());
    if args.listing.is_table() {
        print_table(args, &report, &problems)?;
    } else {
        print_for_script(&args.listing, &report)?;
    }

    if !problems.is_empty() {
        return Err(Error::Problems(problems.len()));
    }
    Ok(if report.findings.iter().any(is_inconclusive) { explain::INCONCLUSIVE } else { 0 })
}

fn print_table(args: &Args, report: &CheckReport, problems: &[Finding]) -> Result<(), Error> {
    let rows = if args.listing.filter.is_empty() { fold(problems) } else { problems.to_vec() };
    args.listing.print_or(&summary(report), &rows)?;

    for warning in fold(&report.findings).iter().filter(|finding| !finding.code.is_fault()) {
        output::line(&format!("warning: {}", output::with_hint_line(&describe(warning))))?;
    }
    if args.verbose || args.peers {
        output::line(&format!("Tested: {}", report.tested.join(", ")))?;
        for subject in &report.skipped {
            output::line(&format!("Skipped: {}", output::one_line(subject)))?;
        }
    }
    for subject in &report.untested {
        output::line(&not_tested(subject))?;
    }
    Ok(())
}

/// Returns the line that takes the place of an empty table. A warning can be about a URL that does not open, so the
/// line claims that there are no problems only if nothing at all was found.
fn summary(report: &CheckReport) -> String {
    if report.findings.iter().any(|finding| finding.code.is_fault()) {
        Finding::EMPTY_MESSAGE.to_owned()
    } else if report.findings.iter().any(is_inconclusive) {
        "Inconclusive: some probes failed, but no fault could be proven.".to_owned()
    } else if !report.findings.is_empty() {
        format!("Found {} on this host.", output::count(fold(&report.findings).len(), "warning"))
    } else if !report.untested.is_empty() {
        "No problems found on this host, but not everything was tested.".to_owned()
    } else {
        "No problems found on this host.".to_owned()
    }
}

/// Keeps a problem that several containers have only once, for the first of them, and names the others.
fn fold(findings: &[Finding]) -> Vec<Finding> {
    let mut groups: Vec<(&Finding, Vec<String>, Vec<&str>)> = Vec::new();
    for finding in findings {
        let cause = cause_of(finding);
        let is_container = matches!(finding.object, Subject::Endpoint | Subject::Container);
        match groups.iter_mut().find(|(first, known, _)| first.name != finding.name && *known == cause) {
            Some((_, _, others)) if is_container => others.push(&finding.name),
            _ => groups.push((finding, cause, Vec::new())),
        }
    }

    let mut folded = Vec::new();
    for (first, _, others) in groups {
        let mut finding = first.clone();
        if !others.is_empty() {
            finding.problem = format!("{} (also affects {})", first.problem, others.join(", "));
            let all = format!("start {} {}`", first.name, others.join(" "));
            finding.hint = first.hint.as_ref().map(|hint| hint.replace(&start_argument(first), &all));
        }
        folded.push(finding);
    }
    folded
}

/// Returns the words of a finding, except those that identify its container: the name, addresses, times and IDs.
fn cause_of(finding: &Finding) -> Vec<String> {
    let hint = finding.hint.as_deref().unwrap_or_default().replace(&start_argument(finding), "");
    let mut words = vec![finding.code.to_string(), hint];
    for word in finding.problem.split([' ', ',', '(', ')']).map(|word| word.trim_end_matches(':')) {
        let is_address = word.parse::<IpAddr>().is_ok() || word.parse::<IpNet>().is_ok();
        let is_id = word.len() >= SHORT_ID_LEN && word.bytes().all(|byte| byte.is_ascii_hexdigit());
        if word != finding.name && !is_address && !is_id && word.parse::<jiff::Timestamp>().is_err() {
            words.push(word.to_owned());
        }
    }
    words
}

/// Returns the end of a `start` or `restart` command, which accept several containers.
fn start_argument(finding: &Finding) -> String {
    format!("start {}`", finding.name)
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

#[cfg(test)]
mod tests {
    use model::FindingCode;

    use super::*;
    use crate::output::filter::Filters;
    use crate::output::style::Terminal;

    fn findings() -> [Finding; 2] {
        [
            Finding::new(FindingCode::ParentDown, Subject::Network, "lan", "down; hint: bring it up"),
            Finding::new(FindingCode::UnusedResource, Subject::Pool, "p", "unused"),
        ]
    }

    fn table(findings: &[Finding], width: Option<usize>) -> String {
        let cells = findings.iter().map(|finding| finding.cells(Timestamp(0))).collect();
        let lines = crate::output::listing::table(&Vec::from_iter(findings), cells, width).unwrap();
        Terminal { color: false, width }.render(&lines)
    }

    #[test]
    fn message_wraps_on_a_narrow_terminal() {
        let message = "parent interface eth0 has no carrier, which is a long story; hint: check the cable";
        let findings = [Finding::new(FindingCode::ParentNoCarrier, Subject::Parent, "eth0", message)];
        let expected = [
            "OBJECT    NAME      CODE",
            "parent    eth0      parent_no_carrier",
            "  parent interface eth0 has no carrier,",
            "  which is a long story",
            "  hint: check the cable",
        ];
        assert_eq!(table(&findings, Some(40)).lines().collect::<Vec<_>>(), expected);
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
    fn one_cause_is_printed_once_with_a_command_for_all_of_its_containers() {
        let failed = |name: &str, cause: &str| {
            let message = format!("endpoint {name} failed: {cause}; hint: run `docker start {name}`");
            Finding::new(FindingCode::ContainerStartFailed, Subject::Container, name, message)
        };
        let folded = fold(&[
            failed("db", "10.0.0.2/24 expired at 2026-01-01T10:00:00Z: no offer"),
            failed("nas", "no disk"),
            failed("web", "10.0.0.3/24 expired at 2026-01-01T10:00:07Z: no offer"),
        ]);
        let hints = Vec::from_iter(folded.iter().filter_map(|finding| finding.hint.as_deref()));
        assert_eq!(hints, ["run `docker start db web`", "run `docker start nas`"]);
        assert!(folded[0].problem.ends_with("(also affects web)"), "{folded:?}");
    }

    #[test]
    fn filter_selects_by_code() {
        let arguments = ["code=unused_resource".to_owned()];
        let filters = Filters::parse::<Finding>(&arguments).unwrap();
        assert_eq!(findings().map(|finding| filters.pass(&finding)), [false, true]);
    }
}
