//! The table of services with which the status of a standalone host starts.

use topology::{Audience, Service, ServiceState, Topology};

use super::tree::{Kind, Node};
use crate::style::{self, Line, Tone};

/// The most services that are listed without `--all`.
pub(super) const MAX_ROWS: usize = 60;
/// Longer names and URLs do not widen their columns.
const MAX_COLUMN: usize = 34;
/// The least room for the ports at the end of a row. With less, the addresses are left out.
const MIN_PORTS_WIDTH: usize = 14;
const GAP: usize = 2;

/// Formats at most `limit` of the `services`. Those that are running are the first to be left out.
pub(super) fn table(services: &[Service], limit: usize, width: usize) -> Vec<Line> {
    let mut shown: Vec<&Service> = services.iter().collect();
    shown.sort_by_key(|service| service.state == ServiceState::Running);
    shown.truncate(limit);
    shown.sort_by_key(|service| &service.name);

    let heading = ["SERVICE", "URL", "STATE", "ADDRESS"].map(|title| Line::new(Tone::Dim, title));
    let mut rows = vec![(heading, Tone::Dim, "OPEN TO".to_owned())];
    rows.extend(shown.iter().map(|service| (cells(service), Tone::Plain, open_ports(service))));

    let mut widths = vec![0; 4];
    for (cells, ..) in &rows {
        for (column, cell) in widths.iter_mut().zip(cells).filter(|(_, cell)| cell.width() <= MAX_COLUMN) {
            *column = (cell.width() + GAP).max(*column);
        }
    }
    let has_addresses = widths.iter().sum::<usize>() + MIN_PORTS_WIDTH <= width;
    if !has_addresses {
        widths.pop();
    }

    let mut lines = vec![Line::default()];
    for (cells, tone, ports) in rows {
        lines.extend(row(cells, &widths, tone, &ports, width));
    }
    if shown.len() < services.len() {
        lines.push(Line::new(Tone::Dim, format!("Add --all to see {} more.", services.len() - shown.len())));
    } else if !has_addresses && limit == MAX_ROWS {
        lines.push(Line::new(Tone::Dim, "Add --all to see the addresses."));
    }
    lines
}

fn row(cells: [Line; 4], widths: &[usize], tone: Tone, ports: &str, width: usize) -> Vec<Line> {
    let mut line = Line::default();
    let mut column = 0;
    for (cell, cell_width) in cells.into_iter().zip(widths) {
        line = line.pad(column).join(cell);
        column = (column + cell_width).max(line.width() + GAP);
    }
    if ports.is_empty() {
        return vec![line];
    }

    let mut lines = Vec::new();
    if column + MIN_PORTS_WIDTH.min(ports.len()) > width {
        lines.push(std::mem::take(&mut line));
        column = GAP;
    }
    for text in style::wrap(ports, width - column) {
        lines.push(std::mem::take(&mut line).pad(column).add(tone, text));
    }
    lines
}

fn cells(service: &Service) -> [Line; 4] {
    let state = match service.state {
        ServiceState::Running => Line::new(Tone::Good, "running"),
        ServiceState::NotReady => Line::new(Tone::Warning, "not ready"),
        ServiceState::Unnamed => Line::new(Tone::Warning, "no name"),
        ServiceState::Stopped => Line::new(Tone::Dim, "stopped"),
        ServiceState::Problem => Line::new(Tone::Bad, "problem"),
    };
    let opens = service.url.is_some() && service.endpoint.is_some();
    let url = service.url.as_deref().or(service.lan_name.as_deref()).unwrap_or("-");
    [
        Line::new(Tone::Plain, &service.name),
        Line::new(if opens { Tone::Accent } else { Tone::Dim }, url),
        state,
        Line::new(Tone::Dim, service.address.map_or("-".into(), |address| address.to_string())),
    ]
}

fn open_ports(service: &Service) -> String {
    let mut entries = Vec::new();
    for open in &service.open {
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
