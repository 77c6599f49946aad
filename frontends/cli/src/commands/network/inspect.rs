//! `trunkline network inspect`: prints networks as a JSON array or with a template.

use api::call;

use crate::error::Error;
use crate::output::listing::Format;
use crate::session::Session;
use crate::{output, session};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Output format: `json` or a template such as `'{{.Id}}'`
    #[arg(short, long, value_name = "FORMAT", default_value = "json", value_parser = format)]
    format: Format,
    /// Network names or IDs
    #[arg(required = true, value_name = "NETWORK", add = crate::args::complete::networks())]
    networks: Vec<String>,
}

fn format(text: &str) -> Result<Format, String> {
    match text.parse() {
        Ok(Format::Table) | Err(_) => Err("expected json or a template such as '{{.Id}}'".into()),
        format => format,
    }
}

pub(crate) fn run(args: &Args, session: &Session) -> Result<u8, Error> {
    let mut daemon = session.daemon()?;
    let mut found = Vec::new();
    let mut errors = Vec::new();
    for reference in &args.networks {
        match daemon.send(&call::network(reference)) {
            Ok(network) => found.push(network),
            Err(error) => errors.push(Error::from(error)),
        }
    }

    match &args.format {
        Format::Template(template) => {
            for network in &found {
                output::line(&template.render(network)?)?;
            }
        }
        _ => output::json(&found)?,
    }
    session::report_errors(errors, args.networks.len())
}
