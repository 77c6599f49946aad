//! `trunkline host ls` and `trunkline host rm`.

use crate::error::Error;
use crate::filter::{self, Filtered};
use crate::listing::{Listing, Row};
use crate::output;
use crate::session::{self, Session};
use api::call;
use model::Timestamp;
use model::view::{HostState, HostView};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// List the hosts in the cluster
    ///
    /// An asterisk marks this host. The status is `alive` if the host's daemon is connected to the store, `unknown` if
    /// it is not, and `failed` if the host itself has also stopped responding.
    #[command(visible_alias = "list")]
    Ls(ListArgs),
    /// Remove failed hosts and release their IP addresses
    ///
    /// A removed host can still reconnect. To revoke its access to a managed cluster, use `trunkline cluster remove`.
    #[command(visible_alias = "remove")]
    Rm(RemoveArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    listing: Listing,
}

#[derive(Debug, clap::Args)]
pub(crate) struct RemoveArgs {
    /// Remove a host whose status is `unknown`. This releases IP addresses that its containers may still be using
    #[arg(short, long)]
    force: bool,
    /// Host names or IDs
    #[arg(required = true, value_name = "HOST", add = crate::complete::hosts())]
    hosts: Vec<String>,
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
    const HEADERS: &'static [&'static str] = &["NAME", "ID", "STATUS", "VTEP", "ENDPOINTS", "VERSION"];
    const OPTIONAL: &'static [&'static str] = &["ID", "VERSION"];

    fn cells(&self, _: Timestamp) -> Vec<String> {
        vec![
            if self.this { format!("{} *", self.name) } else { self.name.clone() },
            self.id.short().into(),
            state_name(self.status).into(),
            self.vtep.map(|vtep| vtep.to_string()).unwrap_or_default(),
            self.endpoints.to_string(),
            self.version.clone(),
        ]
    }

    fn key(&self) -> &str {
        self.id.short()
    }
}

pub(crate) fn state_name(state: HostState) -> &'static str {
    match state {
        HostState::Alive => "alive",
        HostState::Unknown => "unknown",
        HostState::Failed => "failed",
    }
}

pub(crate) fn dispatch(command: &Command, session: &Session) -> Result<u8, Error> {
    let mut daemon = session.daemon()?;
    match command {
        Command::Ls(args) => {
            args.listing.print(&daemon.send(&call::hosts())?)?;
            Ok(0)
        }
        Command::Rm(args) => session::for_all(&args.hosts, |host| {
            let remove = if args.force { call::force_remove_host } else { call::remove_host };
            let removed = daemon.send(&remove(host))?;
            output::line(&removed.name)
        }),
    }
}
