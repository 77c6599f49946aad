//! `trunkline network rm`.

use api::call;

use crate::error::Error;
use crate::session::Session;
use crate::{output, session};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Remove the network even if Docker uses it
    #[arg(short, long)]
    force: bool,
    /// Network names or IDs
    #[arg(required = true, value_name = "NETWORK", add = crate::args::complete::networks())]
    networks: Vec<String>,
}

pub(crate) fn run(args: &Args, session: &Session) -> Result<u8, Error> {
    let mut daemon = session.daemon()?;
    session::for_all(&args.networks, |reference| {
        let request = if args.force { call::force_remove_network(reference) } else { call::remove_network(reference) };
        daemon.send(&request)?;
        output::line(reference)
    })
}
