//! `trunkline peers`: compares an overlay's remote endpoints in the store with the kernel's tables.

use api::call;
use model::Timestamp;
use model::view::PeerView;

use crate::error::Error;
use crate::output;
use crate::output::filter;
use crate::output::filter::Filtered;
use crate::output::listing::{Listing, Row};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Exit with status 1 if the kernel's tables differ from the store
    #[arg(long)]
    check: bool,
    #[command(flatten)]
    listing: Listing,
    /// Overlay network name or ID
    #[arg(add = crate::args::complete::networks())]
    network: String,
}

impl Filtered for PeerView {
    const KEYS: &'static [&'static str] = &["endpoint", "host", "ip", "address", "mac", "vtep"];

    fn matches(&self, key: &str, value: &str) -> bool {
        match key {
            "endpoint" => self.endpoint.as_ref().is_some_and(|name| name.contains(value)),
            "host" => self.host.as_deref() == Some(value),
            "ip" => filter::overlaps(value, self.address.into_iter().chain(self.vtep)),
            "address" => self.address.is_some_and(|address| address.to_string() == value),
            "mac" => self.mac.to_string() == value,
            _ => self.vtep.is_some_and(|vtep| vtep.to_string() == value),
        }
    }
}

impl Row for PeerView {
    const HEADERS: &'static [&'static str] =
        &["CONTAINER", "HOST", "ADDRESS", "MAC ADDRESS", "HOST ADDRESS", "NEIGHBOR", "FDB", "DRIFT"];
    const OPTIONAL: &'static [&'static str] = &["NEIGHBOR", "FDB", "MAC ADDRESS", "HOST ADDRESS"];

    fn cells(&self, _: Timestamp) -> Vec<String> {
        vec![
            output::list(self.endpoint.as_ref()),
            output::list(self.host.as_ref()),
            output::list(self.address),
            self.mac.to_string(),
            output::list(self.vtep),
            output::list(self.neighbor),
            output::list(self.fdb),
            self.drift.clone().unwrap_or_default(),
        ]
    }

    fn key(&self) -> &str {
        self.endpoint.as_deref().unwrap_or("-")
    }
}

pub(crate) fn run(args: &Args, session: &Session) -> Result<u8, Error> {
    let peers = session.daemon()?.send(&call::peers(&args.network))?;
    args.listing.print(&peers)?;

    let drifted = peers.iter().filter(|peer| peer.drift.is_some()).count();
    if args.check && drifted > 0 {
        return Err(Error::Drift { network: args.network.clone(), drifted, all: peers.len() });
    }
    Ok(0)
}
