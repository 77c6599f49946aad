//! `trunkline host ls` and `trunkline host rm`.

use api::call;
use model::view::{HostState, HostView};
use model::{FindingCode, Timestamp};

use crate::commands::cluster;
use crate::commands::cluster::RemoveArgs;
use crate::error::Error;
use crate::output::filter;
use crate::output::filter::Filtered;
use crate::output::listing::{Listing, Row};
use crate::session::Session;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// List the hosts in the cluster
    ///
    /// An asterisk marks this host. The status is `alive` if the host's daemon is connected to the store, `unknown` if
    /// it is not, and `failed` if the host itself has also stopped responding. It is `stopped` after a clean shutdown,
    /// unless the host ran containers on a network that this host uses. A container counts once for each of its
    /// networks. The codes of any known problems follow `alive`, and `trunkline status` describes them.
    #[command(visible_alias = "list")]
    Ls(Listing),
    /// Another name for `trunkline cluster remove`
    #[command(visible_alias = "remove")]
    Rm(RemoveArgs),
}

impl Filtered for HostView {
    const KEYS: &'static [&'static str] = &["name", "id", "ip", "status"];

    fn matches(&self, key: &str, value: &str) -> bool {
        match key {
            "name" => self.name.contains(value),
            "id" => self.id.as_str().starts_with(value),
            "ip" => filter::overlaps(value, self.vtep.into_iter().chain(self.gossip.map(|gossip| gossip.ip()))),
            _ => state_name(self.status) == value,
        }
    }
}

impl Row for HostView {
    const HEADERS: &'static [&'static str] = &["NAME", "ID", "STATUS", "ADDRESS", "CONTAINERS", "VERSION"];
    const OPTIONAL: &'static [&'static str] = &["ID", "VERSION"];

    fn cells(&self, _: Timestamp) -> Vec<String> {
        vec![
            if self.this { format!("{} *", self.name) } else { self.name.clone() },
            self.id.short().into(),
            describe_state(self.status, &self.problems),
            self.vtep.map(|vtep| vtep.to_string()).unwrap_or_default(),
            self.endpoints.to_string(),
            self.version.clone(),
        ]
    }

    fn key(&self) -> &str {
        self.id.short()
    }
}

/// Describes a host for a table. It is plainly `alive` only if it has no known `problems`.
pub(crate) fn describe_state(state: HostState, problems: &[FindingCode]) -> String {
    let name = state_name(state);
    match problems {
        [only] if state == HostState::Alive => format!("{name} ({only})"),
        [first, others @ ..] if state == HostState::Alive => format!("{name} ({first} and {} more)", others.len()),
        _ => name.into(),
    }
}

fn state_name(state: HostState) -> &'static str {
    match state {
        HostState::Alive => "alive",
        HostState::Unknown => "unknown",
        HostState::Failed => "failed",
        HostState::Stopped => "stopped",
    }
}

pub(crate) fn dispatch(command: &Command, session: &Session) -> Result<u8, Error> {
    match command {
        Command::Ls(listing) => {
            let hosts = session.daemon()?.send(&call::hosts())?;
            listing.print(&hosts)?;
            Ok(0)
        }
        Command::Rm(args) => cluster::remove(args, session),
    }
}
