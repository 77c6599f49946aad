//! The table of services with which the status starts. In a cluster, it has a column for their hosts.

use std::collections::{BTreeMap, BTreeSet};

use topology::{Audience, Service, ServiceState, Topology};

use super::fold;
use crate::output;
use crate::output::style;
use crate::output::style::{Line, Tone};

/// The width to which names are shortened at most. The URL repeats that of a service.
const MIN_NAME_WIDTH: usize = 10;
const GAP: usize = 2;

const HEADINGS: [&str; 6] = ["SERVICE", "URL", "STATE", "HOST", "ADDRESS", "OPEN TO"];
const HOST_COLUMN: usize = 3;
/// The number of columns at the end that are left out if they do not fit.
const OPTIONAL_COLUMNS: usize = 2;

type Cell = (Tone, String);

/// Formats each service, or each of the host named `host`, on one line, without the last columns if they do not fit.
/// With `all`, those follow on further lines. Without it, a long list is folded.
pub(super) fn table(topology: &Topology, host: Option<&str>, all: bool, width: usize) -> Vec<Line> {
    let names: BTreeMap<_, _> = topology.hosts.iter().map(|host| (&host.id, host.name.as_str())).collect();
    let host_of = |service: &Service| service.host.as_ref().and_then(|id| names.get(id)).copied();

    let mut services = Vec::from_iter(&topology.services);
    if host.is_some() && topology.clustered {
        services.retain(|service| host_of(service) == host);
    }
    if services.is_empty() {
        return Vec::new();
    }
    let shown = if all { services.clone() } else { fold::fold_services(&services, topology) };

    let mut rows = vec![Vec::from(HEADINGS.map(|title| (Tone::Dim, title.to_owned())))];
    rows.extend(shown.iter().map(|service| cells(service, host_of(service).unwrap_or("-"))));
    if !topology.clustered {
        for cells in &mut rows {
            cells.remove(HOST_COLUMN);
        }
    }
    let mut widths = column_widths(&rows, width);
    if topology.clustered {
        shorten_hosts(&mut widths, &names.values().copied().collect(), width);
    }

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

    let hidden_columns = rows[0].len() - widths.len();
    if shown.len() < services.len() {
        lines.push(Line::new(Tone::Dim, format!("Add --all to see {} more.", services.len() - shown.len())));
    } else if !all && hidden_columns > 0 {
        let hidden = if hidden_columns == OPTIONAL_COLUMNS { "addresses and open ports" } else { "open ports" };
        lines.push(Line::new(Tone::Dim, format!("Add --all to see the {hidden}.")));
    }
    if topology.redacted && topology.hosts.len() > 1 && host.is_none() {
        lines.push(Line::new(Tone::Dim, "Run with sudo to see the services of other hosts."));
    }
    lines
}

/// Returns the widths of the columns that fit into `width`.
fn column_widths(rows: &[Vec<Cell>], width: usize) -> Vec<usize> {
    let widest = |column: usize| rows.iter().map(|cells| style::width(&cells[column].1)).max().unwrap_or_default();
    let columns = rows[0].len();

    let mut widths: Vec<usize> = (0..columns).map(widest).collect();
    while excess(&widths, width) > 0 && widths.len() > columns - OPTIONAL_COLUMNS {
        widths.pop();
    }
    widths[0] -= excess(&widths, width).min(widths[0].saturating_sub(MIN_NAME_WIDTH));
    widths
}

/// Narrows the column of the hosts until the table fits into `width`, but only as long as their `names` still differ.
fn shorten_hosts(widths: &mut [usize], names: &BTreeSet<&str>, width: usize) {
    while excess(widths, width) > 0 && widths[HOST_COLUMN] > MIN_NAME_WIDTH {
        let narrower = widths[HOST_COLUMN] - 1;
        let shortened: BTreeSet<String> = names.iter().map(|name| style::truncate(name, narrower)).collect();
        if shortened.len() < names.len() {
            return;
        }
        widths[HOST_COLUMN] = narrower;
    }
}

/// Returns by how much columns with `widths` are wider than `width`.
fn excess(widths: &[usize], width: usize) -> usize {
    (widths.iter().sum::<usize>() + GAP * (widths.len() - 1)).saturating_sub(width)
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

fn cells(service: &Service, host: &str) -> Vec<Cell> {
    let (tone, state) = describe(service.state);
    let opens = service.url.is_some() && (service.state == ServiceState::Running || !service.open.is_empty());
    let url = service.url.as_deref().or(service.lan_name.as_deref()).unwrap_or("-");
    vec![
        (Tone::Plain, service.title().to_owned()),
        (if opens { Tone::Accent } else { Tone::Dim }, url.to_owned()),
        (tone, state.to_owned()),
        (Tone::Plain, host.to_owned()),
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
