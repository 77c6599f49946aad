//! Writes a whole report as text that a reviewer can read, and compares it with its snapshot.

use std::path::Path;
use std::sync::LazyLock;

use regex::{Captures, Regex};
use serde::Serialize;
use serde_json::json;
use trunkline_explain::{AddressResult, Inventory, Party, Place, Report, Request, Step};

/// What differs between two runs of a system test, with the word that replaces it.
static RANDOM: LazyLock<[(&str, Regex); 6]> = LazyLock::new(|| {
    [
        ("DIR", r"/tmp/[\w./-]*?trunkline-lab-\w+"),
        ("PID", r"/proc/\d+"),
        ("MAC", r"\b(?:[0-9a-f]{2}:){5}[0-9a-f]{2}\b"),
        ("LINK", r"\b(?:veth|tl-?[a-z]?-?|br-)[0-9a-f]{6,}\b"),
        ("ID", r"\b[0-9a-f]{12,}\b"),
        ("PORT", r"\b(?:3[2-9]|[45]\d|60)\d{3}\b"),
    ]
    .map(|(word, pattern)| (word, Regex::new(pattern).unwrap()))
});

/// Compares `report` with the snapshot at `path`, which is given without its extension.
pub(crate) fn assert(path: &Path, request: &Request, inventory: &Inventory, report: &Report) {
    let mut settings = insta::Settings::clone_current();
    settings.set_snapshot_path(path.parent().unwrap());
    settings.set_prepend_module_to_snapshot(false);
    settings.set_omit_expression(true);

    let text = without_random_values(render(request, inventory, report));
    settings.bind(|| insta::assert_snapshot!(path.file_name().unwrap().to_str().unwrap(), text));
}

/// Numbers the random values in their order, so that a renewed recording changes only what the code has changed.
fn without_random_values(mut text: String) -> String {
    for (word, pattern) in &*RANDOM {
        let mut seen = Vec::new();
        let replace = |found: &Captures<'_>| {
            if !seen.contains(&found[0].to_owned()) {
                seen.push(found[0].to_owned());
            }
            format!("<{word}{}>", seen.iter().position(|value| *value == found[0]).unwrap() + 1)
        };
        text = pattern.replace_all(&text, replace).into_owned();
    }
    text
}

fn render(request: &Request, inventory: &Inventory, report: &Report) -> String {
    // The patterns name every field, so that a new one cannot be left out of the snapshots.
    let Request { source: from, destination: to, family, dns } = request;
    let Report {
        verdict,
        summary,
        cause,
        known,
        fix,
        partial,
        uninspected,
        source,
        destination,
        protocol,
        port,
        addresses,
        steps,
    } = report;

    let only = family.map(|family| format!(" (only {family})")).unwrap_or_default();
    let flag = if *dns { "--dns " } else { "" };
    let mut lines = vec![format!("$ explain {}{only}", format!("{flag}{from} {to}").trim_start()), String::new()];

    lines.push(format!("{}{}: {summary}", code(verdict), bracketed(cause.as_ref())));
    lines.extend(fix.iter().map(|fix| format!("Fix: {fix}")));
    for finding in known {
        let hint = finding.hint.as_deref().unwrap_or("none");
        lines.push(format!("Known [{}] {}: {} (hint: {hint})", code(&finding.code), finding.name, finding.problem));
    }
    if *partial || !uninspected.is_empty() {
        lines.push(format!("Partial: {partial}, without {uninspected:?}"));
    }

    lines.push(String::new());
    lines.push(format!("From {}", party(inventory, source)));
    lines.push(format!("To {}", party(inventory, destination)));
    lines.push(port.map_or(protocol.to_string(), |port| format!("{protocol} port {port}")));
    for AddressResult { address, name, host, verdict, cause, summary } in addresses {
        let host = host.as_deref().unwrap_or("no host");
        lines.push(format!("{address} of {name} on {host}: {}{}: {summary}", code(verdict), bracketed(cause.as_ref())));
    }

    lines.push(String::new());
    for step in steps {
        lines.extend(step_lines(inventory, step, fix.as_ref()));
    }
    lines.join("\n")
}

fn step_lines(inventory: &Inventory, step: &Step, main_fix: Option<&String>) -> Vec<String> {
    // Whether a rule is for ICMP only matters while the report is built.
    let Step { kind, direction, status, summary, evidence, cause, fix, defers_to_check, place, is_icmp_rule: _ } = step;
    let heading = format!("{} {} {}{}", code(status), code(direction), code(kind), bracketed(cause.as_ref()));

    let mut lines = vec![format!("{heading}{}: {summary}", position(inventory, place))];
    lines.extend(evidence.iter().map(|line| format!("    {line}")));
    if let Some(fix) = fix {
        let deferral = if *defers_to_check { " (defers to check)" } else { "" };
        lines.push(format!("    Fix{deferral}: {}", if Some(fix) == main_fix { "see above" } else { fix }));
    }
    lines
}

fn party(inventory: &Inventory, Party { name, address, place }: &Party) -> String {
    let address = address.map(|address| format!(" at {address}")).unwrap_or_default();
    format!("{name}{address}{}", position(inventory, place))
}

/// Lists the names in `place`. Its IDs are random, so they are checked against those names instead.
fn position(inventory: &Inventory, place: &Place) -> String {
    let Place { host, host_id, container, endpoint_id, network, network_id, interface } = place;
    let mut endpoints = inventory.networks.iter().flat_map(|network| &network.endpoints);
    let endpoint = endpoints.find(|endpoint| Some(&endpoint.id) == endpoint_id.as_ref());
    let host_by_id = inventory.hosts.iter().find(|(id, ..)| Some(id) == host_id.as_ref());
    let network_by_id = inventory.networks.iter().find(|network| Some(&network.id) == network_id.as_ref());
    assert_eq!(host_by_id.map(|(_, name, _)| name), host.as_ref());
    assert_eq!(network_by_id.map(|network| &network.name), network.as_ref());
    assert_eq!(endpoint.map(|endpoint| &endpoint.name), container.as_ref().filter(|_| network.is_some()));

    let network = network.as_ref().map(|name| format!("on {name}"));
    let names: Vec<&str> = [host, container, &network, interface].into_iter().flatten().map(String::as_str).collect();
    if names.is_empty() { String::new() } else { format!(" ({})", names.join(", ")) }
}

/// Returns a value as the API spells it.
pub(crate) fn code(value: &impl Serialize) -> String {
    json!(value).as_str().unwrap_or("skipped").to_owned()
}

fn bracketed(value: Option<&impl Serialize>) -> String {
    value.map(|value| format!(" [{}]", code(value))).unwrap_or_default()
}
