//! `trunkline gc`.

use api::call;

use crate::error::Error;
use crate::output;
use crate::output::listing::Listing;
use crate::session::Session;

#[derive(Debug, clap::Args)]
// A filter cannot limit what the daemon removes, so accepting one in a real run would be misleading.
#[command(mut_arg("filter", |filter| filter.requires("dry_run")))]
pub(crate) struct Args {
    /// Show what would be removed without removing it
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    listing: Listing,
}

pub(crate) fn run(args: &Args, session: &Session) -> Result<u8, Error> {
    let collected = session.daemon()?.send(&call::gc(args.dry_run))?;
    if collected.is_empty() {
        args.listing.print_or("Nothing to clean up.", &collected)?;
        return Ok(0);
    }

    args.listing.print(&collected)?;
    if args.listing.is_table() {
        let action = if args.dry_run { "Would clean up" } else { "Cleaned up" };
        output::line(&format!("{action} {}.", output::count(collected.len(), "resource")))?;
    }
    Ok(0)
}
