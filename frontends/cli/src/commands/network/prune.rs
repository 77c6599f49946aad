//! `trunkline network prune`.

use std::io::{self, IsTerminal};

use api::call;
use model::view::Pruned;

use crate::error::Error;
use crate::output;
use crate::output::prompt;
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Do not prompt for confirmation (the prompt appears only in a terminal)
    #[arg(short, long)]
    force: bool,
}

pub(crate) fn run(args: &Args, session: &Session) -> Result<u8, Error> {
    let must_confirm = !args.force && io::stdin().is_terminal();
    if must_confirm && !prompt::confirm("This will remove all unused networks. Continue?")? {
        return Ok(0);
    }

    let Pruned { removed, kept } = session.daemon()?.send(&call::prune_networks())?;
    if !removed.is_empty() {
        output::line(&format!("Deleted Networks:\n{}", removed.join("\n")))?;
    }
    for reason in &kept {
        output::warn(&format!("skipped: {reason}"));
    }
    Ok(0)
}
