//! `trunkline network prune`.

use crate::error::Error;
use crate::output;
use crate::session::Session;
use api::call;
use model::view::Pruned;
use std::io::{self, IsTerminal};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Do not prompt for confirmation (the prompt appears only in a terminal)
    #[arg(short, long)]
    force: bool,
}

/// Prompts for confirmation. Returns `true` without prompting if standard input is not a terminal.
fn confirm() -> bool {
    if !io::stdin().is_terminal() {
        return true;
    }
    eprint!("This will remove all unused networks. Continue? [y/N] ");
    let mut answer = String::new();
    // A read error counts as "no".
    let _ = io::stdin().read_line(&mut answer);
    answer.trim().eq_ignore_ascii_case("y")
}

pub(crate) fn run(args: &Args, session: &Session) -> Result<u8, Error> {
    if !args.force && !confirm() {
        return Ok(0);
    }
    let Pruned { removed, kept } = session.daemon()?.send(&call::prune_networks())?;
    if !removed.is_empty() {
        output::line(&format!("Deleted Networks:\n{}", removed.join("\n")))?;
    }
    kept.iter().for_each(|reason| output::warn(&format!("skipped: {reason}")));
    Ok(0)
}
