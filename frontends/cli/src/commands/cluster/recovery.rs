//! `trunkline cluster backup` and `trunkline cluster recover`.

use std::path::{Path, PathBuf};

use api::call;
use model::cluster::{RecoverRequest, StoreRole};
use model::view::HostState;

use super::{AddressArgs, status, wait};
use crate::commands::store;
use crate::error::Error;
use crate::output;
use crate::output::progress::with_progress;
use crate::output::prompt;
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct BackupArgs {
    /// Output file, which must not already exist, or `-` for standard output
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

#[derive(Debug, clap::Args)]
pub(crate) struct RecoverArgs {
    /// Restore this backup or snapshot instead of this host's copy of the store
    #[arg(long, value_name = "FILE")]
    backup: Option<PathBuf>,
    #[command(flatten)]
    address: AddressArgs,
    /// Confirm that the other voters are off, instead of being asked
    #[arg(short, long)]
    yes: bool,
}

pub(super) fn backup(args: &BackupArgs, session: &Session) -> Result<(), Error> {
    let mut daemon = session.daemon()?;
    let backup = with_progress("Reading the store", || daemon.send(&call::backup_cluster()))?;
    if args.file == Path::new("-") {
        return output::line(&output::sanitize_json(backup.get().to_owned()));
    }
    store::save_private(&args.file, backup.get().as_bytes())
}

pub(super) fn recover(args: &RecoverArgs, session: &Session) -> Result<(), Error> {
    let backup = args.backup.as_deref().map(canonicalize).transpose()?;
    if !args.yes {
        confirm(session)?;
    }

    let request = RecoverRequest { backup, advertise: args.address.advertise.clone(), voters_are_off: true };
    wait::switch(session, "Rebuilding the store", &call::recover_cluster(&request))?;
    let view = wait::until_converged(session)?;

    output::line("Recovered the store.")?;
    for host in view.hosts.iter().filter(|host| !host.this && host.status != Some(HostState::Alive)) {
        let name = output::one_line(&host.name);
        // A replacement often gets the name of the machine that it replaces.
        let is_shared = view.hosts.iter().any(|other| other.name == host.name && other.id != host.id);
        let subject = if is_shared { format!("the earlier host named {name}") } else { name.clone() };
        let argument = if is_shared { host.id.short() } else { name.as_str() };
        output::line(&format!("If {subject} is permanently gone, run `trunkline cluster remove --force {argument}`."))?;
    }
    status::print_summary(&view)
}

fn canonicalize(path: &Path) -> Result<PathBuf, Error> {
    path.canonicalize().map_err(|source| Error::File { operation: "read", path: path.into(), source })
}

fn confirm(session: &Session) -> Result<(), Error> {
    let hosts = session.daemon()?.send(&call::cluster())?.hosts;
    let voters = hosts.iter().filter(|host| host.role == StoreRole::Voter && !host.this);
    let names = voters.map(|host| host.name.as_str()).collect::<Vec<_>>().join(", ");
    let names = if names.is_empty() { names } else { format!(" ({names})") };

    output::warn(&format!("if the old voters{names} are still running, IP addresses can be assigned twice"));
    if prompt::confirm("Are they powered off, or unable to run etcd?")? { Ok(()) } else { Err(Error::NotConfirmed) }
}
