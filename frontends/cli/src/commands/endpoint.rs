//! `trunkline endpoint ls` and `update`.

use api::call;
use model::Timestamp;
use model::request::EndpointUpdate;
use model::view::{EndpointView, Health};

use crate::error::Error;
use crate::output;
use crate::output::filter;
use crate::output::filter::Filtered;
use crate::output::listing::{Listing, Row};
use crate::session::Session;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// List the containers on all networks, with their IP and MAC addresses
    ///
    /// Each row is an endpoint: the connection of one container to one network. To find host access addresses and
    /// gateways, use `trunkline address ls`.
    #[command(visible_alias = "list")]
    Ls(Listing),
    /// Mark a container on this host as ready or not ready
    ///
    /// When several containers share a name, DNS returns only those that are ready, unless none is. Containers are
    /// ready when they start. Docker's health checks set this automatically. With `-o export_routes`, only ready
    /// containers have routes.
    Update(UpdateArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct UpdateArgs {
    /// Whether the container can serve clients
    #[arg(long, required = true, value_name = "BOOL", action = clap::ArgAction::Set)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    ready: bool,
    /// Container name or ID. To change it on only one network, use NAME.NETWORK
    container: String,
}

impl Filtered for EndpointView {
    const KEYS: &'static [&'static str] = &["name", "id", "ip", "network", "sandbox", "host", "label"];

    fn matches(&self, key: &str, value: &str) -> bool {
        match key {
            "name" => self.name.contains(value) || self.aliases.iter().any(|alias| alias.contains(value)),
            "id" => self.id.as_str().starts_with(value),
            "label" => filter::has_label(&self.labels, value),
            "ip" => has_ip(self, value),
            "network" => self.network == value || self.network_id.as_str().starts_with(value),
            "host" => self.host_name.as_deref() == Some(value) || self.host.as_str().starts_with(value),
            _ => self.sandbox.as_deref() == Some(value),
        }
    }
}

impl Row for EndpointView {
    const HEADERS: &'static [&'static str] =
        &["ID", "NAME", "NETWORK", "ADDRESSES", "MAC ADDRESS", "HOST", "LINK", "NAMESPACE", "STATUS"];
    const OPTIONAL: &'static [&'static str] = &["NAMESPACE", "LINK", "ID", "MAC ADDRESS"];

    fn cells(&self, _: Timestamp) -> Vec<String> {
        let addresses: Vec<String> = self.addresses.iter().chain(&self.advertised).map(ToString::to_string).collect();
        let name = self.name.rsplit('/').next();
        let aliases: Vec<&str> = self.aliases.iter().map(String::as_str).filter(|alias| Some(*alias) != name).collect();

        vec![
            self.id.short().into(),
            if aliases.is_empty() { self.name.clone() } else { format!("{} ({})", self.name, aliases.join(",")) },
            self.network.clone(),
            addresses.join(","),
            self.mac.map(|mac| mac.to_string()).unwrap_or_default(),
            self.host_name.clone().unwrap_or_else(|| self.host.short().into()),
            self.link.clone().unwrap_or_default(),
            self.path.display().to_string(),
            if self.not_ready && self.health == Health::Ready { "not ready".into() } else { health(&self.health) },
        ]
    }

    fn key(&self) -> &str {
        self.id.short()
    }
}

/// Returns whether any address of `endpoint`, including those for egress, matches the `ip` filter `selector`.
pub(crate) fn has_ip(endpoint: &EndpointView, selector: &str) -> bool {
    let egress = endpoint.egress.iter().flat_map(|egress| &egress.addresses);
    filter::overlaps(selector, endpoint.ips().chain(egress.map(|address| address.addr())))
}

/// Formats a health status for a table cell.
pub(crate) fn health(health: &Health) -> String {
    match health {
        Health::Ready => "ready".into(),
        Health::Degraded { code, reason, .. } => format!("degraded: {reason} [{code}]"),
    }
}

pub(crate) fn dispatch(command: &Command, session: &Session) -> Result<u8, Error> {
    match command {
        Command::Ls(listing) => listing.print(&session.daemon()?.send(&call::endpoints())?)?,
        Command::Update(UpdateArgs { ready, container }) => {
            session.daemon()?.send(&call::update_endpoint(container, &EndpointUpdate { ready: *ready }))?;
            output::line(container)?;
        }
    }
    Ok(0)
}
