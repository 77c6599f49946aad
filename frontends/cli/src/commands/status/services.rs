//! The table of services with which the status of a standalone host starts.

use topology::{Audience, Service, ServiceState, Topology};

use super::tree::{Kind, Node};
use crate::output;
use crate::output::style;
use crate::output::style::{Line, Tone};

/// The most services that are listed without `--all`.
const MAX_ROWS: usize = 60;
/// The width to which names are shortened at most. The URL repeats them.
const MIN_NAME_WIDTH: usize = 10;
const GAP: usize = 2;

const HEADINGS: [&str; 5] = ["SERVICE", "URL", "STATE", "ADDRESS", "OPEN TO"];
/// The number of columns that are shown even if they do not fit.
const ESSENTIAL_COLUMNS: usize = 3;

type Cell = (Tone, String);

/// Formats each service on one line, without the last columns if they do not fit. With `all`, those follow on further
/// lines. Without it, a long list leaves out running services.
pub(super) fn table(services: &[Service], all: bool, width: usize) -> Vec<Line> {
    let mut shown: Vec<&Service> = services.iter().collect();
    shown.sort_by_key(|service| service.state == ServiceState::Running);
    shown.truncate(if all { usize::MAX } else { MAX_ROWS });
    shown.sort_by_key(|service| (service.title(), &service.name));

    let mut rows = vec![HEADINGS.map(|title| (Tone::Dim, title.to_owned()))];
    rows.extend(shown.iter().map(|service| cells(service)));
    let widths = column_widths(&rows, width);

    let mut lines = vec![Line::default()];
    for (index, cells) in rows.iter().enumerate() {
        lines.push(row(cells, &widths));
        let rest: Vec<&str> =
            cells[widths.len()..].iter().map(|(_, text)| text.as_str()).filter(|it| !it.is_empty()).collect();
        if all && index > 0 && !rest.is_empty() {
            let wrapped = style::wrap(&rest.join("; "), width - GAP);
            lines.extend(wrapped.into_iter().map(|text| Line::default().pad(GAP).add(Tone::Dim, text)));
        }
    }

    if shown.len() < services.len() {
        lines.push(Line::new(Tone::Dim, format!("Add --all to see {} more.", services.len() - shown.len())));
    } else if !all && widths.len() < HEADINGS.len() {
        let hidden = if widths.len() == ESSENTIAL_COLUMNS { "addresses and open ports" } else { "open ports" };
        lines.push(Line::new(Tone::Dim, format!("Add --all to see the {hidden}.")));
    }
    lines
}

/// Returns the widths of the columns that fit into `width`.
fn column_widths(rows: &[[Cell; 5]], width: usize) -> Vec<usize> {
    let widest = |column: usize| rows.iter().map(|cells| style::width(&cells[column].1)).max().unwrap_or_default();
    let excess = |widths: &[usize]| (widths.iter().sum::<usize>() + GAP * (widths.len() - 1)).saturating_sub(width);

    let mut widths: Vec<usize> = (0..HEADINGS.len()).map(widest).collect();
    while excess(&widths) > 0 && widths.len() > ESSENTIAL_COLUMNS {
        widths.pop();
    }
    widths[0] -= excess(&widths).min(widths[0].saturating_sub(MIN_NAME_WIDTH));
    widths
}

fn row(cells: &[Cell], widths: &[usize]) -> Line {
    let mut line = Line::default();
    let mut column = 0;
    for ((tone, text), width) in cells.iter().zip(widths) {
        if !text.is_empty() {
            line = line.pad(column).add(*tone, style::truncate(text, *width));
        }
        column += width + GAP;
    }
    line
}

/// Describes the services that their runtimes call faulty or say nothing about, and those with a warning about a URL.
pub(super) fn trouble(services: &[Service]) -> Option<String> {
    let mut parts = Vec::new();
    for state in [ServiceState::Restarting, ServiceState::Unhealthy, ServiceState::Exited, ServiceState::Unknown] {
        let count = services.iter().filter(|service| service.state == state).count();
        if count > 0 {
            parts.push(format!("{} {}", output::count(count, "service"), describe(state).1));
        }
    }

    let warned = services.iter().filter(|service| service.state == ServiceState::Warning).count();
    if warned > 0 {
        parts.push(format!("{} with a warning (run `trunkline check`)", output::count(warned, "service")));
    }
    (!parts.is_empty()).then(|| parts.join(", "))
}

fn describe(state: ServiceState) -> (Tone, &'static str) {
    match state {
        ServiceState::Running => (Tone::Good, "running"),
        ServiceState::NotReady => (Tone::Warning, "not ready"),
        ServiceState::Unnamed => (Tone::Warning, "no name"),
        ServiceState::Stopped => (Tone::Dim, "stopped"),
        ServiceState::Exited => (Tone::Warning, "exited"),
        ServiceState::Restarting => (Tone::Warning, "restarting"),
        ServiceState::Paused => (Tone::Dim, "paused"),
        ServiceState::Unhealthy => (Tone::Warning, "unhealthy"),
        ServiceState::Unknown => (Tone::Warning, "unknown"),
        ServiceState::Warning => (Tone::Warning, "warning"),
        ServiceState::Problem => (Tone::Bad, "problem"),
    }
}

fn cells(service: &Service) -> [Cell; 5] {
    let (tone, state) = describe(service.state);
    let opens = service.url.is_some() && !service.open.is_empty();
    let url = service.url.as_deref().or(service.lan_name.as_deref()).unwrap_or("-");
    [
        (Tone::Plain, service.title().to_owned()),
        (if opens { Tone::Accent } else { Tone::Dim }, url.to_owned()),
        (tone, state.to_owned()),
        (Tone::Dim, service.address.map_or("-".into(), |address| address.to_string())),
        (Tone::Plain, open_ports(service)),
    ]
}

fn open_ports(service: &Service) -> String {
    let mut entries = Vec::new();
    for open in service.open.iter().filter(|open| !open.ports.is_empty()) {
        let audience = match open.to {
            Audience::Lan => "LAN",
            Audience::Policy => "by policy",
            Audience::Internet => "internet (IPv6)",
            Audience::Project => "project",
        };
        entries.push(format!("{audience}: {}", open.ports));
    }
    entries.join("; ")
}

/// Removes the containers below `node` about which the tree would say no more than the table.
pub(super) fn remove_listed(node: &mut Node, topology: &Topology) {
    if node.kind != Kind::Network {
        for child in &mut node.children {
            remove_listed(child, topology);
        }
        return;
    }

    let Some(network) = topology.networks.iter().find(|network| network.name == node.name) else { return };
    for endpoint in topology.endpoints.iter().filter(|endpoint| endpoint.network == network.id) {
        let is_plain = endpoint.findings.is_empty()
            && endpoint.policy.is_none()
            && endpoint.floating_ips.is_empty()
            && endpoint.bandwidth == network.bandwidth;
        if is_plain && topology.services.iter().any(|service| service.endpoint.as_ref() == Some(&endpoint.id)) {
            node.children.retain(|child| child.name != endpoint.name);
        }
    }
}
