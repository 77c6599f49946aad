//! The lines above the tree: the overall health, followed by the details that are wrong or were requested.

use model::encryption::EncryptionView;
use model::view::{Health, Status, StoreEpoch, StoreState};
use model::{DriverKind, FindingCode};
use topology::{Network, Topology};

use crate::output;
use crate::output::style;
use crate::output::style::{Line, Tone};

/// Width of the labels, in columns.
const LABEL_WIDTH: usize = 13;
/// The most warnings that are described.
const MAX_WARNINGS: usize = 4;

/// A label, which is empty for a continuation, with its value.
type Field = (&'static str, Tone, String);

/// Formats the summary. `problems` counts those in the tree.
pub(super) fn summary(
    status: &Status,
    topology: Option<&Topology>,
    problems: usize,
    verbose: bool,
    width: usize,
) -> Vec<Line> {
    let mut fields = vec![health(status, topology, problems)];
    let is_reachable = matches!(status.store_state, StoreState::Reachable { .. });
    if verbose || !is_reachable {
        let tone = if is_reachable { Tone::Plain } else { Tone::Bad };
        let state = store(&status.store_state);
        let one_line = format!("{} ({state})", status.store);
        if LABEL_WIDTH + style::width(&one_line) <= width {
            fields.push(("Store:", tone, one_line));
        } else {
            // Starting a new line keeps a phrase such as "unreachable since" together for `grep`.
            fields.extend([("Store:", tone, status.store.clone()), ("", tone, format!("({state})"))]);
        }
    }

    fields.extend(topology.map(warnings).unwrap_or_default());
    if verbose {
        fields.extend(details(status).into_iter().map(|(label, text)| (label, Tone::Plain, text)));
    }
    fields.extend(kernel(status, verbose, |module| may_be_needed(topology, module)));

    let mut lines = Vec::new();
    for (mut label, tone, text) in fields {
        for text in style::wrap(&text, width - LABEL_WIDTH) {
            lines.push(Line::new(Tone::Dim, label).pad(LABEL_WIDTH).add(tone, text));
            label = "";
        }
    }
    lines
}

fn health(status: &Status, topology: Option<&Topology>, problems: usize) -> Field {
    let silent = topology.map_or(0, |topology| topology.hosts.iter().filter(|host| host.unavailable.is_some()).count());
    let partial = if silent > 0 {
        format!(" (partial: {} did not respond)", output::count(silent, "host"))
    } else if topology.is_none_or(|topology| topology.redacted && topology.hosts.len() > 1) {
        " (partial: only this host was checked)".into()
    } else {
        String::new()
    };

    let (tone, text) = if problems > 0 {
        (Tone::Bad, output::count(problems, "problem"))
    } else if !matches!(status.store_state, StoreState::Reachable { .. }) {
        (Tone::Bad, format!("the store is {}", status.store_state.name()))
    } else if let Some(trouble) = topology.and_then(|topology| super::services::trouble(&topology.services)) {
        (Tone::Warning, trouble)
    } else if let Some(topology) = topology.filter(|topology| !topology.warnings.is_empty()) {
        (Tone::Warning, output::count(topology.warnings.len(), "warning"))
    } else if partial.is_empty() {
        (Tone::Good, "OK".into())
    } else {
        (Tone::Warning, "no known problems".into())
    };
    ("Health:", tone, text + &partial)
}

fn warnings(topology: &Topology) -> Vec<Field> {
    let mut fields = Vec::new();
    for warning in topology.warnings.iter().take(MAX_WARNINGS) {
        let mut subject = format!("{} {}", output::object_name(warning.object.as_str()), warning.name);
        if topology.clustered
            && let Some(host) = topology.hosts.iter().find(|host| warning.reported_by.contains(&host.id))
        {
            subject = format!("{subject} on {}", host.name);
        }
        let problem = if topology.redacted { warning.code.summary() } else { &warning.problem };
        fields.push(("Warning:", Tone::Warning, format!("{subject}: {problem} [{}]", warning.code)));
    }

    if topology.warnings.len() > MAX_WARNINGS {
        fields.push(("", Tone::Warning, format!("and {} more", topology.warnings.len() - MAX_WARNINGS)));
    }
    if !fields.is_empty() {
        let place = if topology.clustered { " on that host" } else { "" };
        fields.push(("", Tone::Dim, format!("hint: to test again and get advice, run `trunkline check`{place}")));
    }
    fields
}

fn details(status: &Status) -> Vec<(&'static str, String)> {
    let mut details = Vec::new();
    if let Some(StoreEpoch { number, restored: Some(restored), .. }) = &status.store_epoch {
        details.push(("Restored:", format!("{restored} (epoch {number})")));
    }
    details.push(("Version:", status.version.clone()));
    if let Some(host) = &status.host {
        let vtep = host.vtep.map(|vtep| format!(", VTEP {vtep}")).unwrap_or_default();
        details.push(("Host:", format!("{} ({}){vtep}", host.name, host.id.short())));
    }

    details.extend([
        ("Networks:", status.networks.to_string()),
        ("Endpoints:", status.endpoints.to_string()),
        ("Sandboxes:", format!("{} running", status.sandboxes_running)),
        ("Encryption:", encryption(&status.encryption)),
    ]);
    details
}

/// Returns whether any network uses the kernel module `module`. Without the topology, this cannot be ruled out.
fn may_be_needed(topology: Option<&Topology>, module: &str) -> bool {
    let Some(topology) = topology else { return true };
    topology.networks.iter().any(|network| needs(network, module))
}

/// Returns whether `network` uses the kernel module `module`.
fn needs(network: &Network, module: &str) -> bool {
    match module {
        "vxlan" | "bridge" | "veth" => network.driver == DriverKind::Overlay,
        "8021q" => network.parent.as_ref().is_some_and(|parent| parent.contains('.')),
        "dummy" => model::Network::dummy_name(network.driver, &network.id)
            .is_some_and(|dummy| network.parent.as_ref() == Some(&dummy)),
        driver => network.driver.to_string() == driver,
    }
}

/// Lists the kernel modules that are needed but missing, and those that could not be inspected. With `verbose`, lists
/// all others too.
fn kernel(status: &Status, verbose: bool, is_needed: impl Fn(&str) -> bool) -> Vec<Field> {
    let mut ready = Vec::new();
    let mut missing = Vec::new();
    let mut failed = Vec::new();
    for (name, health) in &status.modules {
        match health {
            Health::Ready => ready.push(name.as_str()),
            Health::Degraded { code: FindingCode::KernelModuleMissing, .. } => {
                if verbose || is_needed(name) {
                    missing.push(name.as_str());
                }
            }
            Health::Degraded { code, reason, .. } => failed.push((Tone::Warning, format!("{name}: {reason} [{code}]"))),
        }
    }

    let mut lines = Vec::new();
    if verbose && !ready.is_empty() {
        lines.push((Tone::Plain, format!("{} ready", ready.join(", "))));
    }
    if !missing.is_empty() {
        let code = FindingCode::KernelModuleMissing;
        lines.push((Tone::Warning, format!("{} not available [{code}]", missing.join(", "))));
        lines.push((Tone::Dim, format!("hint: if you need them, run `modprobe -a {}`", missing.join(" "))));
    }

    let mut fields = Vec::new();
    for (tone, text) in lines.into_iter().chain(failed) {
        let label = if fields.is_empty() { "Kernel:" } else { "" };
        fields.push((label, tone, text));
    }
    fields
}

fn encryption(view: &EncryptionView) -> String {
    let default = if view.default { "on by default" } else { "off by default" };
    let Some(tunnel) = &view.tunnel else { return default.into() };
    let implementation = if tunnel.userspace { "wireguard-go" } else { "WireGuard" };
    format!(
        "{default}; {implementation} with {}, public key {}",
        output::count(tunnel.peers, "peer"),
        tunnel.public_key
    )
}

fn store(state: &StoreState) -> String {
    match state {
        StoreState::Reachable { since } => format!("reachable since {since}"),
        // The hint is printed with the store's finding.
        StoreState::Unreachable { since, reason }
        | StoreState::Full { since, reason }
        | StoreState::Recovering { since, reason }
        | StoreState::Stale { since, reason } => {
            format!("{} since {since}: {}", state.name(), model::split_hint(reason).0)
        }
    }
}
