//! `trunkline store`, which backs up, migrates and recovers shared records.

use std::fs::{File, OpenOptions};
use std::io::{self, BufReader, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use ::daemon::{StoreConfig, StoreFlags};
use ::store::transfer::{self, ImportMode};
use api::call;

use crate::error::Error;
use crate::output;
use crate::session::Session;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Export networks, container records and IP address allocations as JSON Lines
    ///
    /// The data comes from the running daemon unless you pass `--store`, which reads that store directly.
    Export(ExportArgs),
    /// Import a file created by `trunkline store export`
    ///
    /// This command writes to the store directly, so stop the daemon before you import into the embedded store. If the
    /// store already contains other records, pass `--merge` or `--replace`.
    Import(ImportArgs),
    /// Make a shared store the cluster's current store
    ///
    /// Hosts refuse a store that another copy has replaced. This command starts a new epoch in the store, so that they
    /// accept it, rewrite their records to it, and refuse all other copies. Stop the other copies first.
    Promote(StoreFlags),
}

#[derive(Debug, clap::Args)]
pub(crate) struct ExportArgs {
    #[command(flatten)]
    store: StoreFlags,
    /// Output file, which must not already exist [default: standard output]
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ImportArgs {
    #[command(flatten)]
    store: StoreFlags,
    /// Add the records to a store that is not empty
    #[arg(long, conflicts_with = "replace")]
    merge: bool,
    /// Delete the records that are not in the file. All daemons that use the store must be stopped
    #[arg(long)]
    replace: bool,
    /// Input file [default: standard input]
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
}

fn config(flags: &StoreFlags) -> Result<Option<StoreConfig>, Error> {
    Ok(StoreConfig::load(flags, |name| std::env::var(name).ok())?)
}

pub(crate) fn dispatch(command: &Command, session: &Session) -> Result<u8, Error> {
    match command {
        Command::Export(args) => export(args, session),
        Command::Import(args) => import(args),
        Command::Promote(flags) => promote(flags),
    }
}

fn promote(flags: &StoreFlags) -> Result<u8, Error> {
    let config = config(flags)?;
    let shared = config.filter(|config| config.path().is_none()).ok_or(Error::NoSharedStore)?;
    let store = shared.open()?;
    ::daemon::promote_store(store.as_ref())?;
    output::line("store promoted; hosts start a new epoch when they connect to it")?;
    Ok(0)
}

fn export(args: &ExportArgs, session: &Session) -> Result<u8, Error> {
    // Open a store directly only with `--store`. The environment may name the store that the daemon is using.
    let config = if args.store.store.is_some() { config(&args.store)? } else { None };
    let mut lines = Vec::new();
    match config {
        Some(config) => {
            if let Some(path) = config.path() {
                // Check that the file exists, because opening a mistyped path would create an empty store.
                std::fs::symlink_metadata(path).map_err(|source| Error::File {
                    operation: "open the store",
                    path: path.into(),
                    source,
                })?;
            }
            let store = config.open()?;
            ::daemon::check_store_format(store.as_ref())?;
            transfer::export(store.as_ref(), "", |key| !::daemon::is_shared_record(key), &mut lines)?;
        }
        None => session.daemon()?.lines(&call::export(), None, |line| {
            lines.extend(line.get().as_bytes());
            lines.push(b'\n');
            true
        })?,
    }

    match args.file.as_deref().filter(|file| *file != Path::new("-")) {
        None => output::text(&String::from_utf8_lossy(&lines))?,
        // Restrict access to the file, because it reveals address assignments.
        Some(path) => save_private(path, &lines)?,
    }
    Ok(0)
}

/// Durably writes a new file that only its owner can read.
pub(crate) fn save_private(path: &Path, contents: &[u8]) -> Result<(), Error> {
    let failed = |source| Error::File { operation: "write", path: path.into(), source };
    let created = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    let mut file = created.map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => Error::Exists { path: path.into() },
        _ => failed(error),
    })?;

    file.write_all(contents).map_err(failed)?;
    file.sync_all().map_err(failed)
}

fn import(args: &ImportArgs) -> Result<u8, Error> {
    let rejected = |reason: &str| Error::Import { reason: reason.into() };
    let config = config(&args.store)?.unwrap_or_else(StoreConfig::default_embedded);
    let mode = if args.merge {
        ImportMode::Merge { owned: ::daemon::describe_unique_key }
    } else if args.replace {
        ImportMode::Replace { replaced: ::daemon::is_shared_record }
    } else {
        ImportMode::Empty
    };

    let store = config.open_or_recover()?;
    ::daemon::check_store_format(store.as_ref())?;
    if args.replace {
        let is_in_use = ::daemon::is_in_use(store.as_ref()).map_err(|error| rejected(&error.to_string()))?;
        if is_in_use {
            return Err(rejected(
                "the store is in use by running hosts; hint: stop their daemons before using --replace, or use --merge",
            ));
        }
    }

    let imported = match args.file.as_deref().filter(|file| *file != Path::new("-")) {
        None => transfer::import_validated(store.as_ref(), mode, io::stdin().lock(), ::daemon::validate_write),
        Some(path) => {
            let file =
                File::open(path).map_err(|source| Error::File { operation: "read", path: path.into(), source })?;
            transfer::import_validated(store.as_ref(), mode, BufReader::new(file), ::daemon::validate_write)
        }
    };
    let imported = imported.map_err(|error| Error::Import { reason: error.to_string() })?;

    let removed = if args.replace { format!(", {} removed", imported.removed) } else { String::new() };
    output::line(&format!("{} records written, {} unchanged{removed}", imported.written, imported.same))?;
    Ok(0)
}
