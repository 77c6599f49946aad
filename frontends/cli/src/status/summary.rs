//! The lines above the tree: the facts about this host's daemon and its store.

use super::count;
use crate::style::{self, Line, Tone};
use model::FindingCode;
use model::encryption::EncryptionView;
use model::view::{Health, Status, StoreEpoch, StoreState};

/// Width of the labels, in columns.
const LABEL_WIDTH: usize = 13;

/// Formats the summary. `problems` counts those in the tree, and `silent` the hosts that did not respond.
pub(super) fn summary(status: &Status, problems: usize, silent: usize, width: usize) -> Vec<Line> {
    let mut fields = vec![("Version:", Tone::Plain, status.version.clone())];
    let is_reachable = matches!(status.store_state, StoreState::Reachable { .. });
    let (tone, state) = (if is_reachable { Tone::Plain } else { Tone::Bad }, store(&status.store_state));
    let one_line = format!("{} ({state})", status.store);
    if LABEL_WIDTH + style::width(&one_line) <= width {
        fields.push(("Store:", tone, one_line));
    } else {
        // Starting a new line keeps a phrase such as "unreachable since" together for `grep`.
        fields.extend([("Store:", tone, status.store.clone()), ("", tone, format!("({state})"))]);
    }
    if let Some(StoreEpoch { number, restored: Some(restored), .. }) = &status.store_epoch {
        fields.push(("Restored:", Tone::Plain, format!("{restored} (epoch {number})")));
    }
    if let Some(host) = &status.host {
        let vtep = host.vtep.map(|vtep| format!(", VTEP {vtep}")).unwrap_or_default();
        fields.push(("Host:", Tone::Plain, format!("{} ({}){vtep}", host.name, host.id.short())));
    }
    fields.extend([
        ("Networks:", Tone::Plain, status.networks.to_string()),
        ("Endpoints:", Tone::Plain, status.endpoints.to_string()),
        ("Sandboxes:", Tone::Plain, format!("{} running", status.sandboxes_running)),
        ("Encryption:", Tone::Plain, encryption(&status.encryption)),
    ]);
    fields.extend(kernel(status));
    let partial = if silent > 0 { format!(" (partial: {} did not respond)", count(silent, "host")) } else { "".into() };
    fields.push(match problems {
        0 => ("Degraded:", if silent > 0 { Tone::Warning } else { Tone::Good }, format!("none{partial}")),
        _ => ("Degraded:", Tone::Bad, format!("{}{partial}", count(problems, "problem"))),
    });
    let field = |(label, tone, text): (&'static str, Tone, String)| {
        let label = move |n| Line::new(Tone::Dim, if n == 0 { label } else { "" }).pad(LABEL_WIDTH);
        style::wrap(&text, width - LABEL_WIDTH).into_iter().enumerate().map(move |(n, text)| label(n).add(tone, text))
    };
    fields.into_iter().flat_map(field).collect()
}

/// Lists the kernel modules that are ready, then those that are not.
fn kernel(status: &Status) -> Vec<(&'static str, Tone, String)> {
    let (mut ready, mut missing, mut failed) = (Vec::new(), Vec::new(), Vec::new());
    for (name, health) in &status.modules {
        match health {
            Health::Ready => ready.push(name.as_str()),
            Health::Degraded { code: FindingCode::KernelModuleMissing, .. } => missing.push(name.as_str()),
            Health::Degraded { code, reason, .. } => failed.push(format!("{name}: {reason} [{code}]")),
        }
    }
    let ready = if ready.is_empty() { "no modules".into() } else { ready.join(", ") };
    let mut fields = vec![("Kernel:", Tone::Plain, format!("{ready} ready"))];
    if !missing.is_empty() {
        let code = FindingCode::KernelModuleMissing;
        fields.push(("", Tone::Warning, format!("{} not available [{code}]", missing.join(", "))));
        fields.push(("", Tone::Dim, format!("hint: if you need them, run `modprobe -a {}`", missing.join(" "))));
    }
    fields.extend(failed.into_iter().map(|text| ("", Tone::Warning, text)));
    fields
}

fn encryption(view: &EncryptionView) -> String {
    let default = if view.default { "on by default" } else { "off by default" };
    let Some(tunnel) = &view.tunnel else { return default.into() };
    let implementation = if tunnel.userspace { "wireguard-go" } else { "WireGuard" };
    format!("{default}; {implementation} with {}, public key {}", count(tunnel.peers, "peer"), tunnel.public_key)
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
