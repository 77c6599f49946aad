//! `trunkline endpoint ls`.

use crate::error::Error;
use crate::filter::{self, Filtered};
use crate::listing::{Listing, Row};
use crate::session::Session;
use api::call;
use model::Timestamp;
use model::view::{EndpointView, Health};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// List the endpoints of all networks, with their IP and MAC addresses
    ///
    /// Host access addresses and gateways are not endpoints. To find those, use `trunkline address ls`.
    #[command(visible_alias = "list")]
    Ls(Args),
}

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    listing: Listing,
}

impl Filtered for EndpointView {
    const KEYS: &'static [&'static str] = &["name", "id", "ip", "network", "sandbox", "host", "label"];

    fn matches(&self, key: &str, value: &str) -> bool {
        match key {
            "name" => self.name.contains(value) || self.aliases.iter().any(|alias| alias.contains(value)),
            "id" => self.id.as_str().starts_with(value),
            "label" => crate::filter::has_label(&self.labels, value),
            "ip" => has_ip(self, value),
            "network" => self.network == value || self.network_id.as_str().starts_with(value),
            "host" => self.host_name.as_deref() == Some(value) || self.host.as_str().starts_with(value),
            _ => self.sandbox.as_deref() == Some(value),
        }
    }
}

impl Row for EndpointView {
    const HEADERS: &'static [&'static str] =
        &["ENDPOINT ID", "NAME", "NETWORK", "ADDRESSES", "MAC ADDRESS", "HOST", "LINK", "NAMESPACE", "STATUS"];
    const OPTIONAL: &'static [&'static str] = &["NAMESPACE", "LINK", "ENDPOINT ID", "MAC ADDRESS"];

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
            health(&self.health),
        ]
    }

    fn key(&self) -> &str {
        self.id.short()
    }
}

/// Returns whether any address of `endpoint`, including those for egress, matches the `ip` filter `selector`.
pub(crate) fn has_ip(endpoint: &EndpointView, selector: &str) -> bool {
    let egress = endpoint.egress.iter().flat_map(|egress| &egress.addresses);
    let all = endpoint.addresses.iter().chain(&endpoint.advertised).chain(egress);
    filter::overlaps(selector, all.map(|address| address.addr()))
}

/// Formats a health status for a table cell.
pub(crate) fn health(health: &Health) -> String {
    match health {
        Health::Ready => "ready".into(),
        Health::Degraded { code, reason, .. } => format!("degraded: {reason} [{code}]"),
    }
}

pub(crate) fn dispatch(command: &Command, session: &Session) -> Result<u8, Error> {
    let Command::Ls(args) = command;
    args.listing.print(&session.daemon()?.send(&call::endpoints())?)?;
    Ok(0)
}
