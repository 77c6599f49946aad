//! `trunkline parent ls`.

use api::call;
use model::Timestamp;
use model::view::ParentView;

use crate::error::Error;
use crate::output;
use crate::output::filter;
use crate::output::filter::Filtered;
use crate::output::listing::{Listing, Row};
use crate::session::Session;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// List the host interfaces that can be used with `-o parent`
    #[command(visible_alias = "list")]
    Ls(Listing),
}

impl Filtered for ParentView {
    const KEYS: &'static [&'static str] = &["name", "kind", "ip", "network"];

    fn matches(&self, key: &str, value: &str) -> bool {
        match key {
            "name" => self.name.contains(value),
            "kind" => self.kind == value,
            "ip" => filter::overlaps(value, self.subnets.iter().copied()),
            _ => self.networks.iter().any(|network| network == value),
        }
    }
}

impl Row for ParentView {
    const HEADERS: &'static [&'static str] =
        &["PARENT", "KIND", "STATE", "MTU", "SUBNETS", "GATEWAYS", "NETWORKS", "NOTES"];
    const OPTIONAL: &'static [&'static str] = &["NOTES", "GATEWAYS", "KIND", "MTU"];

    fn cells(&self, _: Timestamp) -> Vec<String> {
        let state = if !self.up {
            "down"
        } else if !self.carrier {
            "no carrier"
        } else {
            "up"
        };
        let notes = if !self.warnings.is_empty() {
            output::count(self.warnings.len(), "warning")
        } else if self.provisioned {
            "created by trunkline".into()
        } else {
            "-".into()
        };

        vec![
            self.name.clone(),
            self.kind.clone(),
            state.into(),
            self.mtu.to_string(),
            output::list(&self.subnets),
            output::list(&self.gateways),
            output::list(&self.networks),
            notes,
        ]
    }

    fn key(&self) -> &str {
        &self.name
    }
}

pub(crate) fn dispatch(command: &Command, session: &Session) -> Result<u8, Error> {
    let Command::Ls(listing) = command;
    let parents = session.daemon()?.send(&call::parents())?;
    listing.print(&parents)?;

    if listing.is_table() {
        for parent in &parents {
            for warning in &parent.warnings {
                output::warn(&format!("{}: {warning}", parent.name));
            }
        }
    }
    Ok(0)
}
