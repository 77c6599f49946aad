//! `trunkline cluster status`.

use api::call;
use model::FindingCode;
use model::cluster::{ClusterHost, ClusterMode, ClusterView};

use crate::commands::host;
use crate::error::Error;
use crate::output;
use crate::output::TableOrJson;
use crate::output::progress::with_progress;
use crate::session::Session;

/// Width at which the summary is wrapped, in columns.
const WIDTH: usize = 100;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Output format
    #[arg(long, default_value = "table")]
    format: TableOrJson,
}

pub(super) fn run(args: &Args, session: &Session) -> Result<(), Error> {
    let mut daemon = session.daemon()?;
    let view = with_progress("Contacting the store", || daemon.send(&call::cluster()))?;
    if matches!(args.format, TableOrJson::Json) {
        return output::json(&view);
    }
    if view.switching {
        return output::line("The daemon is applying a cluster command.");
    }

    if view.mode != ClusterMode::Standalone {
        print_cluster(&view)?;
    }
    print_summary(&view)
}

/// Prints the state of the store and the table of hosts.
fn print_cluster(view: &ClusterView) -> Result<(), Error> {
    let mut lines = Vec::new();
    if let Some(id) = &view.id {
        lines.push(format!("Cluster:      {id}"));
    }
    let availability = if view.quorum { "available" } else { "unavailable" };
    lines.push(format!("Store:        {} ({availability})", view.store));
    if let Some(time) = view.certificate_expires {
        lines.push(format!("Certificate:  valid until {time}"));
    }

    let rows: Vec<_> = view.hosts.iter().map(row).collect();
    let table = output::table(&["NAME", "ID", "ADDRESS", "ROLE", "DAEMON", "STORE"], &rows)?;
    output::text(&format!("{}\n{table}\n", output::one_per_line(&lines)))?;

    if view.quorum && view.hosts.iter().any(|host| !host.problems.is_empty()) {
        output::line("Some hosts have problems, which `trunkline status` describes.")?;
    }
    for host in &view.hosts {
        if let Some(note) = &host.note {
            output::line(&format!("{} is only a client: {}", host.name, output::one_line(note)))?;
        }
        if !host.this && view.hosts.iter().any(|other| other.this && other.name == host.name) {
            let id = host.id.short();
            output::line(&format!(
                "Another host, {id}, has this host's name. If this one replaces it, run `trunkline cluster remove \
                 --force {id}`."
            ))?;
        }
    }
    Ok(())
}

/// Prints the failures that the cluster survives, and any warnings.
pub(super) fn print_summary(view: &ClusterView) -> Result<(), Error> {
    output::text(&format!("{}\n", textwrap::fill(&view.summary, WIDTH)))?;
    for warning in &view.warnings {
        output::warn(warning);
    }
    Ok(())
}

fn row(host: &ClusterHost) -> Vec<String> {
    vec![
        if host.this { format!("{} *", host.name) } else { host.name.clone() },
        host.id.short().into(),
        host.address.map(|address| address.to_string()).unwrap_or_default(),
        host.role.to_string(),
        host.status.map_or_else(|| "-".into(), |state| host::describe_state(state, &host.problems)),
        store_state(host).into(),
    ]
}

fn store_state(host: &ClusterHost) -> &'static str {
    match (host.store_problem, host.store_online) {
        (Some(FindingCode::StoreDiskFull), _) => "disk full",
        (Some(FindingCode::StoreDiskSlow), _) => "slow disk",
        (Some(FindingCode::StoreMemberDamaged), _) => "damaged",
        (Some(FindingCode::CertificateInvalid), _) => "certificate rejected",
        (Some(_), _) => "down",
        (None, Some(true)) => "online",
        (None, Some(false)) => "unreachable",
        (None, None) => "-",
    }
}
