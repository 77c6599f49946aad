//! `trunkline policy ls` and `trunkline policy inspect`.

use api::call;
use model::Timestamp;
use model::lookup::Lookup;
use policy::view::PolicyView;

use crate::error::Error;
use crate::output;
use crate::output::filter::Filtered;
use crate::output::listing::{Format, Listing, Row};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct InspectArgs {
    /// Output format: `yaml`, `json` or a template such as `'{{.Selector}}'`. JSON includes the selected containers
    #[arg(short, long, value_name = "FORMAT", default_value = "yaml", value_parser = format)]
    format: Format,
    /// Policy names
    #[arg(required = true, value_name = "POLICY", add = crate::args::complete::policies())]
    policies: Vec<String>,
}

/// Parses `--format`. [`Format::Table`] stands for YAML, the default.
fn format(text: &str) -> Result<Format, String> {
    if text == "yaml" {
        return Ok(Format::Table);
    }
    match text.parse() {
        Ok(format @ (Format::Json | Format::Template(_))) => Ok(format),
        _ => Err("expected yaml, json or a template such as '{{.Name}}'".into()),
    }
}

pub(super) fn inspect(args: &InspectArgs, session: &Session) -> Result<u8, Error> {
    let all = session.daemon()?.send(&call::policies())?;
    let mut found = Vec::new();
    for name in &args.policies {
        let Some(policy) = all.iter().find(|policy| policy.name == *name) else {
            return Err(Error::NoSuchPolicy { name: name.clone() });
        };
        found.push(policy);
    }

    match &args.format {
        Format::Json => output::json(&found)?,
        Format::Template(template) => {
            for policy in &found {
                output::line(&template.render(policy)?)?;
            }
        }
        _ => {
            let sources: Vec<_> = found.iter().map(|policy| policy.source.as_str()).collect();
            output::text(&sources.join("---\n"))?;
        }
    }
    Ok(0)
}

pub(super) fn list(listing: &Listing, session: &Session) -> Result<u8, Error> {
    let mut daemon = session.daemon()?;
    let mut resolved = listing.clone();
    for reference in listing.filter.iter().filter_map(|filter| filter.strip_prefix("container=")) {
        let endpoints = daemon.send(&call::endpoints())?;
        let named = Lookup::new(reference, None).all(&endpoints);
        resolved.filter.extend(named.iter().map(|endpoint| format!("container={}", endpoint.name)));
    }

    resolved.print(&daemon.send(&call::policies())?)?;
    Ok(0)
}

impl Filtered for PolicyView {
    const KEYS: &'static [&'static str] = &["name", "network", "container"];

    fn matches(&self, key: &str, value: &str) -> bool {
        match key {
            "name" => self.name.contains(value),
            "network" => self.networks.as_ref().is_none_or(|networks| networks.iter().any(|name| name == value)),
            _ => self.endpoints.iter().any(|endpoint| endpoint.container == value),
        }
    }
}

impl Row for PolicyView {
    const HEADERS: &'static [&'static str] = &["NAME", "NETWORKS", "SELECTOR", "INGRESS", "EGRESS", "CONTAINERS"];
    const OPTIONAL: &'static [&'static str] = &["SELECTOR"];

    fn cells(&self, _: Timestamp) -> Vec<String> {
        vec![
            self.name.clone(),
            self.networks.as_ref().map_or_else(|| "all".to_owned(), |networks| networks.join(",")),
            self.selector.clone(),
            describe_rules(self.ingress.as_deref()),
            describe_rules(self.egress.as_deref()),
            super::count_containers(self.endpoints.iter()).to_string(),
        ]
    }

    fn key(&self) -> &str {
        &self.name
    }
}

fn describe_rules(rules: Option<&[String]>) -> String {
    match rules {
        None => "-".to_owned(),
        Some([]) => "deny all".to_owned(),
        Some(rules) => output::count(rules.len(), "rule"),
    }
}
