//! Lays out a report: the verdict with its cause and fix, and the steps grouped by where they happen.

use explain::{Direction, Party, Place, Report, Status, Step, StepKind, Verdict};

use crate::output;
use crate::output::style;
use crate::output::style::{Line, Tone};

/// The width of the columns before a step's summary.
const INDENT: usize = 16;
/// The width of a label such as `Step: `.
const LABEL_WIDTH: usize = 6;
/// The least width of wrapped text.
const MIN_WIDTH: usize = 24;

/// Formats the verdict, the result for each address, and the steps that need attention with their fixes.
pub(super) fn summary(report: &Report, width: usize) -> Vec<Line> {
    let mut lines = verdict(report, width);
    let service = report.port.map_or_else(|| "ping".to_owned(), |port| format!("{} port {port}", report.protocol));
    let title = format!("{} → {}, {service}", party(&report.source), party(&report.destination));
    lines.extend(labeled("Path: ", &title, width));
    lines.extend(address_lines(report, width));

    for finding in &report.known {
        let object = output::object_name(finding.object.as_str());
        let problem = format!("{object} {}: {} [{}]", finding.name, finding.problem, finding.code);
        lines.extend(labeled("Known: ", &problem, width));
        lines.extend(finding.hint.iter().flat_map(|hint| bullet(&format!("hint: {hint}"), LABEL_WIDTH, width)));
    }
    if let Some(step) = deciding_step(report) {
        lines.extend(step_details(step, width));
    }
    if let Some(fix) = &report.fix {
        lines.extend(fix_lines(fix, width));
    }

    for step in &report.steps {
        if step.status == Status::Warning && report.verdict == Verdict::Reachable {
            // The verdict has already stated the warning.
            lines.extend(step_details(step, width));
            lines.extend(step.fix.iter().flat_map(|fix| fix_lines(fix, width)));
        } else if step.status == Status::Warning && step.kind != StepKind::Loss {
            lines.extend(labeled("Warning: ", &format!("{}.", step.summary), width));
            // Without a failing step, the warning is the best lead.
            if report.verdict == Verdict::Inconclusive {
                lines.extend(step.fix.iter().flat_map(|fix| fix_lines(fix, width)));
            }
        } else if step.status == Status::Unknown && step.cause.is_none() && is_noteworthy(report, step) {
            lines.extend(labeled("Note: ", &format!("{}.", step.summary), width));
        }
    }
    for host in &report.uninspected {
        let label = Line::new(Tone::Warning, "Partial: ");
        lines.extend(paragraph(label, Tone::Plain, &format!("Could not inspect {host}."), width));
    }
    lines
}

/// Returns whether the verdict leaves out an unverified step. A success mentions all but that of the MTU.
fn is_noteworthy(report: &Report, step: &Step) -> bool {
    report.verdict != Verdict::Reachable || step.kind == StepKind::Mtu
}

fn deciding_step(report: &Report) -> Option<&Step> {
    let cause = report.cause?;
    let failed = report.steps.iter().find(|step| step.status == Status::Failed);
    failed.or(report.steps.iter().rfind(|step| step.status == Status::Unknown && step.cause == Some(cause)))
}

/// Formats where a step happens, and its evidence.
fn step_details(step: &Step, width: usize) -> Vec<Line> {
    let packet = if step.direction == Direction::Reply { " (reply)" } else { "" };
    let mut lines = labeled("Step: ", &format!("{}, {}{packet}", code(&step.kind), location(&step.place)), width);
    for evidence in &step.evidence {
        lines.extend(bullet(evidence, LABEL_WIDTH, width));
    }
    lines
}

fn address_lines(report: &Report, width: usize) -> Vec<Line> {
    let results = &report.addresses;
    let column = results.iter().map(|result| result.address.to_string().len()).max().unwrap_or(0);
    let mut lines = Vec::new();
    for result in results {
        let (mark, tone, outcome) = match result.verdict {
            Some(Verdict::Reachable) => ("✓", Tone::Good, "reachable".to_owned()),
            // The verdict describes this address.
            Some(verdict @ (Verdict::Unreachable | Verdict::Unreliable))
                if report.summary.ends_with(&result.summary) =>
            {
                ("✗", Tone::Bad, code(&verdict))
            }
            Some(Verdict::Unreachable | Verdict::Unreliable) => ("✗", Tone::Bad, result.summary.clone()),
            Some(Verdict::Inconclusive) => ("?", Tone::Warning, result.summary.clone()),
            None => ("-", Tone::Dim, format!("skipped, because {}", result.summary)),
        };
        let text = match &result.host {
            Some(host) => format!("{} on {host}: {outcome}", result.name),
            None => outcome,
        };
        let address = format!("{:<column$}  ", result.address.to_string());
        let prefix = Line::new(tone, format!("    {mark} ")).add(Tone::Plain, address);
        lines.extend(paragraph(prefix, Tone::Plain, &text, width));
    }
    lines
}

fn labeled(label: &str, text: &str, width: usize) -> Vec<Line> {
    paragraph(Line::new(Tone::Strong, label), Tone::Plain, text, width)
}

/// Formats every step of the path.
pub(super) fn path(report: &Report, width: usize) -> Vec<Line> {
    let mut lines = Vec::new();
    let mut section = None;
    let mut place = None;
    for step in &report.steps {
        let heading = match (step.kind, step.direction) {
            (StepKind::Loss, _) => "Loss",
            (StepKind::Mtu, _) => "Path MTU",
            (_, Direction::Request) => "Request",
            (_, Direction::Reply) => "Reply",
        };
        if section != Some(heading) {
            section = Some(heading);
            lines.extend([Line::default(), Line::new(Tone::Strong, heading)]);
            place = None;
        }

        let location = location(&step.place);
        if place.as_ref() != Some(&location) && !matches!(step.kind, StepKind::Loss | StepKind::Mtu) {
            lines.push(Line::new(Tone::Accent, format!("  {location}")));
        }
        place = Some(location);
        lines.extend(step_lines(step, step.cause != report.cause, width));
    }
    lines
}

fn party(party: &Party) -> String {
    match party.address.map(|address| address.to_string()).filter(|address| *address != party.name) {
        Some(address) => format!("{} ({address})", party.name),
        None => party.name.clone(),
    }
}

fn location(place: &Place) -> String {
    match (&place.host, &place.container, &place.network) {
        (Some(host), Some(container), _) => format!("{container} on {host}"),
        (Some(host), None, Some(network)) => format!("overlay {network} on {host}"),
        (Some(host), None, None) => format!("host {host}"),
        (None, ..) => "network".into(),
    }
}

/// Wraps `text` to the right of `prefix`.
fn paragraph(mut prefix: Line, tone: Tone, text: &str, width: usize) -> Vec<Line> {
    let indent = prefix.width();
    let mut lines = Vec::new();
    for text in style::wrap(text, width.saturating_sub(indent).max(MIN_WIDTH)) {
        lines.push(prefix.pad(indent).add(tone, text));
        prefix = Line::default();
    }
    lines
}

/// Formats a step. The fix for the verdict's own cause follows the verdict instead.
fn step_lines(step: &Step, show_fix: bool, width: usize) -> Vec<Line> {
    let (mark, mark_tone, tone) = match step.status {
        Status::Ok => ("✓", Tone::Good, Tone::Plain),
        Status::Warning => ("!", Tone::Warning, Tone::Warning),
        Status::Failed => ("✗", Tone::Bad, Tone::Bad),
        Status::Unknown => ("?", Tone::Warning, Tone::Warning),
        Status::NotReached => ("-", Tone::Dim, Tone::Dim),
    };
    let prefix = Line::new(mark_tone, format!("    {mark} ")).add(Tone::Dim, code(&step.kind)).pad(INDENT);
    let mut lines = paragraph(prefix, tone, &step.summary, width);

    for evidence in &step.evidence {
        lines.extend(bullet(evidence, INDENT, width));
    }
    if show_fix && let Some(fix) = &step.fix {
        lines.extend(bullet(&format!("Fix: {fix}"), INDENT, width));
    }
    lines
}

/// Formats a detail below a step.
fn bullet(text: &str, indent: usize, width: usize) -> Vec<Line> {
    paragraph(Line::default().pad(indent).add(Tone::Dim, "· "), Tone::Plain, text, width)
}

fn verdict(report: &Report, width: usize) -> Vec<Line> {
    let has_warning = report.steps.iter().any(|step| step.status == Status::Warning);
    let (label, tone) = match report.verdict {
        Verdict::Reachable if has_warning => ("Reachable: ", Tone::Warning),
        Verdict::Reachable => ("Reachable: ", Tone::Good),
        Verdict::Unreliable => ("Unreliable: ", Tone::Bad),
        Verdict::Unreachable => ("Unreachable: ", Tone::Bad),
        Verdict::Inconclusive => ("Inconclusive: ", Tone::Warning),
    };
    let cause = report.cause.map(|cause| format!(" [{}]", code(&cause))).unwrap_or_default();
    let summary = format!("{}.{cause}", report.summary);

    paragraph(Line::new(tone, label), Tone::Plain, &summary, width)
}

/// Formats a fix. A command at its end gets a line of its own and is not wrapped, so that it can be copied.
fn fix_lines(fix: &str, width: usize) -> Vec<Line> {
    let prefix = Line::new(Tone::Strong, "Fix: ");
    match fix.strip_suffix('`').and_then(|rest| rest.rsplit_once(" `")) {
        Some((text, command)) => {
            let mut lines = paragraph(prefix, Tone::Plain, &format!("{text}:"), width);
            lines.push(Line::new(Tone::Accent, format!("       {command}")));
            lines
        }
        None => paragraph(prefix, Tone::Plain, &format!("{fix}."), width),
    }
}

/// Returns the name that a step kind or cause has in JSON.
fn code(value: &impl serde::Serialize) -> String {
    serde_json::to_value(value).ok().and_then(|value| value.as_str().map(String::from)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::output::style::Terminal;

    #[test]
    fn verdict_comes_first_and_its_command_stays_on_one_line() {
        let fix = "On h1, run `nsenter --net=/run/netns/web ip link set eth0 up`";
        let step = |kind, status, summary| {
            json!({"kind": kind, "direction": "request", "status": status, "summary": summary, "evidence": [],
                   "host": "h1", "container": "web"})
        };
        let report = json!({
            "verdict": "unreachable", "summary": "eth0 of web is down", "cause": "interface_down", "fix": fix,
            "partial": true, "uninspected": ["h2: timed out"], "protocol": "tcp", "port": 80,
            "source": {"name": "web"}, "destination": {"name": "db", "address": "10.0.0.3"},
            "steps": [step("route", "ok", "10.0.0.3 dev eth0"), step("interface", "failed", "eth0 of web is down")],
        });
        let report = serde_json::from_value(report).unwrap();
        let mut lines = summary(&report, 50);
        lines.extend(path(&report, 50));
        let expected = [
            "Unreachable: eth0 of web is down. [interface_down]",
            "Path: web → db (10.0.0.3), TCP port 80",
            "Step: interface, web on h1",
            "Fix: On h1, run:",
            "       nsenter --net=/run/netns/web ip link set eth0 up",
            "Partial: Could not inspect h2: timed out.",
            "",
            "Request",
            "  web on h1",
            "    ✓ route     10.0.0.3 dev eth0",
            "    ✗ interface eth0 of web is down",
        ];
        assert_eq!(Terminal { color: false, width: None }.render(&lines).lines().collect::<Vec<_>>(), expected);
    }
}
