//! `trunkline status`.

use crate::error::Error;
use crate::session::Session;
use crate::{listing, output};
use api::call;
use model::encryption::EncryptionView;
use model::view::{Finding, Health, MemberView, Status, StoreEpoch, StoreState};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Output format
    #[arg(long, default_value = "table")]
    format: Style,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub(crate) enum Style {
    Table,
    Json,
}

pub(crate) fn run(args: &Args, session: &Session) -> Result<u8, Error> {
    let status = session.daemon()?.send(&call::status())?;
    match args.format {
        Style::Json => output::line(&listing::json(&status)?)?,
        Style::Table => output::text(&text(&status))?,
    }
    Ok(0)
}

fn text(status: &Status) -> String {
    let mut lines = vec![
        format!("Version:     {}", status.version),
        format!("Store:       {} ({})", status.store, store(&status.store_state)),
        format!("Networks:    {}", status.networks),
        format!("Endpoints:   {}", status.endpoints),
        format!("Sandboxes:   {} running", status.sandboxes_running),
        format!("Encryption:  {}", encryption(&status.encryption)),
        "Kernel:".into(),
    ];
    if let Some(host) = &status.host {
        let vtep = host.vtep.map_or_else(|| "none".into(), |vtep| vtep.to_string());
        lines.insert(2, format!("Host:        {} ({}), VTEP {vtep}", host.name, host.id.short()));
    }
    if let Some(StoreEpoch { number, restored: Some(restored), .. }) = &status.store_epoch {
        lines.insert(2, format!("Restored:    {restored} (epoch {number})"));
    }
    for (name, health) in &status.modules {
        match health {
            Health::Ready => lines.push(format!("  {name:<10} ready")),
            Health::Degraded { code, reason, hint } => {
                lines.push(format!("  {name:<10} {reason} [{code}]"));
                lines.extend(hint.as_deref().map(hint_line));
            }
        }
    }
    if !status.members.is_empty() {
        lines.push("Members:".into());
        let member = |m: &MemberView| format!("  {:<10} {} {}", m.name, m.address, m.status);
        lines.extend(status.members.iter().map(member));
    }
    lines.push(if status.degraded.is_empty() { "Degraded:    none".into() } else { "Degraded:".into() });
    for Finding { code, object, name, problem, hint } in &status.degraded {
        lines.push(format!("  {object} {name}: {problem} [{code}]"));
        lines.extend(hint.as_deref().map(hint_line));
    }
    output::one_per_line(&lines)
}

fn encryption(view: &EncryptionView) -> String {
    let default = if view.default { "on by default" } else { "off by default" };
    let Some(tunnel) = &view.tunnel else { return default.into() };
    let implementation = if tunnel.userspace { "wireguard-go" } else { "WireGuard" };
    let peers = if tunnel.peers == 1 { "peer" } else { "peers" };
    format!("{default}; {implementation} with {} {peers}, public key {}", tunnel.peers, tunnel.public_key)
}

fn hint_line(hint: &str) -> String {
    format!("    hint: {hint}")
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
