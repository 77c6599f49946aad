//! `trunkline etcd`, with which `trunkline-store.service` runs etcd behind a filter for its log.
//!
//! The process starts the filter as a child and then becomes etcd, so systemd supervises and signals etcd itself.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use crate::commands::run::signals::Signals;
use crate::error::Error;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Copy standard input to standard output, without etcd's repeated warnings
    #[arg(long)]
    filter_log: bool,
}

pub(crate) fn run(args: &Args) -> Result<u8, Error> {
    if args.filter_log { filter_log() } else { Err(become_etcd()) }
}

/// Replaces this process with etcd, and returns only if that fails.
fn become_etcd() -> Error {
    let failed = |operation: &str, source| Error::Process { operation: operation.into(), source };
    let mut filter = Command::new("/proc/self/exe");
    filter.arg0("trunkline").args(["etcd", "--filter-log"]).stdin(Stdio::piped());
    let log = match filter.spawn() {
        Ok(mut child) => child.stdin.take().map_or_else(Stdio::inherit, Stdio::from),
        Err(source) => return failed("start the filter for etcd's log", source),
    };
    failed("run etcd", Command::new("etcd").stderr(log).exec())
}

fn filter_log() -> Result<u8, Error> {
    let failed = |source| Error::Process { operation: "read etcd's log".into(), source };
    // systemd signals all processes of the unit as soon as etcd has exited. The filter must still pass on etcd's last
    // lines, which say why it crashed, so it ends only with its input.
    let _signals = Signals::new().map_err(failed)?;
    ::daemon::filter_store_log(io::stdin().lock(), io::stdout()).map_err(failed)?;
    Ok(0)
}
