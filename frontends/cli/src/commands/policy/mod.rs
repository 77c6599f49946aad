//! `trunkline policy`.

mod change;
mod show;

use std::collections::BTreeSet;

use policy::view::PolicySubject;

use crate::error::Error;
use crate::output::listing::Listing;
use crate::session::Session;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Create or update the policies in a file
    ///
    /// All policies in the file change at once, or none does. Other policies are kept. The command waits until every
    /// host enforces the change, and fails if one does not confirm it. To check again, repeat the command.
    Apply(change::ApplyArgs),
    /// List policies
    ///
    /// INGRESS and EGRESS show the number of rules, or `-` if the policy does not restrict that direction.
    #[command(visible_alias = "list")]
    Ls(Listing),
    /// Show policies as they were applied
    Inspect(show::InspectArgs),
    /// Remove one or more policies
    ///
    /// All of them are removed at once, or none is. A container that no policy selects accepts every connection.
    #[command(visible_alias = "remove")]
    Rm(change::RemoveArgs),
}

pub(crate) fn dispatch(command: &Command, session: &Session) -> Result<u8, Error> {
    match command {
        Command::Apply(args) => change::apply(args, session),
        Command::Ls(listing) => show::list(listing, session),
        Command::Inspect(args) => show::inspect(args, session),
        Command::Rm(args) => change::remove(args, session),
    }
}

/// Counts a container once, even if it is on several networks.
fn count_containers<'a>(subjects: impl Iterator<Item = &'a PolicySubject>) -> usize {
    subjects.map(|subject| (&subject.host, &subject.container)).collect::<BTreeSet<_>>().len()
}
