//! `trunkline status`: the overall health, the services, and a tree of hosts, interfaces, networks and containers.
//!
//! [`render`] is a pure function. It [builds](build) a tree from the topology, [folds](fold) it if it is large, and
//! [draws](tree) it below the [`summary`]. The table of [`services`] stands in between.

mod build;
mod features;
mod fold;
mod pool;
mod services;
mod summary;
#[cfg(test)]
mod tests;
mod tree;

use api::call;
use model::view::Status;
use topology::Topology;
use tree::{Kind, Node};

use crate::error::Error;
use crate::output;
use crate::output::progress::with_progress;
use crate::output::style::{DEFAULT_WIDTH, Line, Terminal, Tone};
use crate::output::{TableOrJson, style};
use crate::session::Session;

/// Text is hard to read in lines longer than this many columns.
const MAX_WIDTH: usize = 120;
/// A narrower terminal wraps the lines itself.
const MIN_WIDTH: usize = 60;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    selection: Selection,
    /// Also show the version, the store, this host's ID, encryption and kernel modules
    #[arg(short, long)]
    verbose: bool,
    /// Output format; `json` prints the summary and this host's problems, without the tree
    #[arg(long, default_value = "table")]
    format: TableOrJson,
}

/// The part of the tree to show.
#[derive(Debug, Default, PartialEq, Eq, clap::Args)]
struct Selection {
    /// Show every host and container, even if there are many
    #[arg(short, long)]
    all: bool,
    /// Show only this host, with all of its containers
    #[arg(long, value_name = "NAME", add = crate::args::complete::hosts())]
    host: Option<String>,
    /// Show only this network, with all of its containers
    #[arg(long, value_name = "NAME", add = crate::args::complete::networks())]
    network: Option<String>,
}

pub(crate) fn run(args: &Args, session: &Session) -> Result<u8, Error> {
    let is_json = matches!(args.format, TableOrJson::Json);
    if is_json && args.selection != Selection::default() {
        let expected = "--all, --host and --network apply only to the table format".into();
        return Err(Error::Value { what: "format", text: "json".into(), expected });
    }

    crate::commands::check::greet_daemon(session)?;
    let mut daemon = session.daemon()?;
    let status = daemon.send(&call::status())?;
    if is_json {
        output::json(&status)?;
        return Ok(0);
    }

    let topology = match with_progress("Waiting for other hosts", || daemon.send(&call::topology())) {
        Ok(topology) => {
            args.selection.validate(&topology)?;
            Some(topology)
        }
        // The summary is still useful, for example with a daemon that has not been restarted since an upgrade.
        Err(error) => {
            output::warn(&format!("failed to get the list of hosts and networks: {error}"));
            None
        }
    };

    let terminal = Terminal::stdout();
    terminal.print(&render(&status, topology.as_ref(), &args.selection, args.verbose, terminal.width))?;
    Ok(0)
}

impl Selection {
    fn validate(&self, topology: &Topology) -> Result<(), Error> {
        if let Some(name) = &self.host
            && topology.hosts.iter().all(|host| host.name != *name)
        {
            return Err(unknown_name("host", name));
        }
        if let Some(name) = &self.network
            && topology.networks.iter().all(|network| network.name != *name)
        {
            return Err(unknown_name("network", name));
        }
        Ok(())
    }
}

fn unknown_name(what: &'static str, name: &str) -> Error {
    let expected = format!("no such {what}; hint: run `trunkline status --all` to see the names");
    Error::Value { what, text: name.into(), expected }
}

/// Formats the status for a terminal with `columns`, or for a pipe, where each service stays on one line.
fn render(
    status: &Status,
    topology: Option<&Topology>,
    selection: &Selection,
    verbose: bool,
    columns: Option<usize>,
) -> Vec<Line> {
    let width = columns.unwrap_or(DEFAULT_WIDTH).clamp(MIN_WIDTH, MAX_WIDTH);
    let table_width = columns.unwrap_or(usize::MAX).max(MIN_WIDTH);
    let mut roots = match topology {
        Some(topology) => build::build(topology, &status.members),
        None => build::unplaced(&status.degraded),
    };
    let problems = roots.iter().map(Node::count_problems).sum();
    let mut lines = summary::summary(status, topology, problems, verbose, width);

    let is_expanded = *selection != Selection::default();
    if let Some(topology) = topology
        && selection.network.is_none()
    {
        lines.extend(services::table(topology, selection.host.as_deref(), is_expanded, table_width));
    }
    if !is_expanded {
        for root in &mut roots {
            root.remove_listed();
        }
    }

    if let Some(name) = &selection.host {
        roots.retain(|root| root.kind == Kind::Host && root.name == *name);
    }
    if let Some(name) = &selection.network {
        roots.retain_mut(|root| root.keep_network(name));
    }
    let is_folded = !is_expanded && fold::fold(&mut roots);
    lines.extend(tree::draw(&roots, width));

    let mut notes = Vec::new();
    if roots.iter().map(Node::count_problems).sum::<usize>() < problems {
        notes.extend(style::wrap("Some problems are outside this selection.", width));
    }
    if is_folded {
        notes.extend(style::wrap("Healthy entries are folded. Expand them with --all, --host or --network.", width));
    }
    if topology.is_some_and(|topology| topology.redacted) {
        notes.extend(style::wrap(
            "Run with sudo to see interface details, full messages and other hosts' problems.",
            width,
        ));
    }
    if !notes.is_empty() {
        lines.push(Line::default());
    }
    lines.extend(notes.iter().map(|note| Line::new(Tone::Dim, note)));
    lines
}
