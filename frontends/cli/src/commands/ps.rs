//! `trunkline ps`.

use api::call;
use model::view::SandboxView;
use model::{SandboxStatus, Timestamp};

use crate::commands::endpoint;
use crate::error::Error;
use crate::output;
use crate::output::clock;
use crate::output::filter::Filtered;
use crate::output::listing::{Listing, Row};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Include containers that have exited
    #[arg(short, long)]
    all: bool,
    #[command(flatten)]
    listing: Listing,
}

impl Filtered for SandboxView {
    const KEYS: &'static [&'static str] = &["name", "id", "ip", "network", "status"];

    fn matches(&self, key: &str, value: &str) -> bool {
        match key {
            "name" => self.name.contains(value),
            "id" => self.id.as_str().starts_with(value),
            "ip" => self.endpoints.iter().any(|endpoint| endpoint::has_ip(endpoint, value)),
            "network" => self.endpoints.iter().any(|e| e.network == value || e.network_id.as_str().starts_with(value)),
            _ => match self.status {
                SandboxStatus::Running => value == "running",
                SandboxStatus::Exited { .. } => value == "exited",
            },
        }
    }
}

impl Row for SandboxView {
    const HEADERS: &'static [&'static str] =
        &["CONTAINER ID", "COMMAND", "CREATED", "STATUS", "PID", "ADDRESSES", "PORTS", "NAMES"];
    const OPTIONAL: &'static [&'static str] = &["CREATED", "PID", "CONTAINER ID", "COMMAND"];

    fn cells(&self, now: Timestamp) -> Vec<String> {
        let (status, pid) = match &self.status {
            SandboxStatus::Running => (format!("Up {}", clock::span(self.created, now)), self.pid.to_string()),
            SandboxStatus::Exited { code, at } => {
                let code = code.map_or("?".to_owned(), |code| code.to_string());
                (format!("Exited ({code}) {} ago", clock::span(*at, now)), "-".into())
            }
        };

        vec![
            self.id.short().into(),
            command(&self.command),
            format!("{} ago", clock::span(self.created, now)),
            status,
            pid,
            output::list(self.endpoints.iter().flat_map(|e| &e.addresses).map(|address| address.addr())),
            output::list(self.endpoints.iter().flat_map(|e| &e.published)),
            self.name.clone(),
        ]
    }

    fn full_cells(&self, now: Timestamp) -> Vec<String> {
        let mut cells = self.cells(now);
        for (cell, header) in cells.iter_mut().zip(Self::HEADERS) {
            if *header == "COMMAND" {
                *cell = format!("\"{}\"", self.command.join(" "));
            }
        }
        cells
    }

    fn key(&self) -> &str {
        self.id.short()
    }
}

/// Quotes a command and truncates it to 20 characters, as Docker does.
fn command(argv: &[String]) -> String {
    let line = argv.join(" ");
    if line.chars().count() <= 20 {
        return format!("\"{line}\"");
    }
    let start: String = line.chars().take(19).collect();
    format!("\"{start}…\"")
}

pub(crate) fn run(args: &Args, session: &Session) -> Result<u8, Error> {
    let mut sandboxes = session.daemon()?.send(&call::sandboxes())?;
    let has_status_filter = args.listing.filter.iter().any(|filter| filter.starts_with("status="));
    if !args.all && !has_status_filter {
        sandboxes.retain(|sandbox| sandbox.status == SandboxStatus::Running);
    }

    args.listing.print(&sandboxes)?;
    if args.listing.is_table()
        && sandboxes.is_empty()
        && let Ok(endpoints) = session.daemon()?.send(&call::endpoints())
        && endpoints.iter().any(|endpoint| endpoint.owner.is_some() || endpoint.exposed.is_some())
    {
        output::note(
            "This lists only the containers of `trunkline run`.\n\
             For the others, run `trunkline status` or `trunkline endpoint ls`.",
        );
    }
    Ok(0)
}

#[cfg(test)]
mod tests {
    use super::command;

    #[test]
    fn long_commands_are_truncated() {
        assert_eq!(command(&["ping".into(), "-c".into(), "4".into()]), "\"ping -c 4\"");
        assert_eq!(command(&["sleep".into(), "1".repeat(30)]), "\"sleep 1111111111111…\"");
        assert_eq!(command(&["ü".repeat(20)]), format!("\"{}\"", "ü".repeat(20)));
    }
}
