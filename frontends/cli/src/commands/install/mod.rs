//! `trunkline install`: registers Trunkline's plugins with container runtimes.

mod copies;
mod item;
mod paths;
mod systemd;

use std::path::{Path, PathBuf};

use item::{Item, Outcome};
use paths::Root;

use crate::error::Error;
use crate::output;

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("runtime").required(true).multiple(true))]
pub(crate) struct Args {
    /// Install the CNI plugin (for containerd, CRI-O and other CNI runtimes)
    #[arg(long, group = "runtime")]
    cni: bool,
    /// Register the network and IPAM drivers with Docker
    #[arg(long, group = "runtime")]
    docker: bool,
    /// Install the netavark plugins for Podman
    #[arg(long, group = "runtime")]
    podman: bool,
    /// Remove the selected plugins instead of installing them
    #[arg(long)]
    uninstall: bool,
    /// CNI plugin directory
    #[arg(long, value_name = "DIR", default_value = "/opt/cni/bin")]
    cni_bin: PathBuf,
    /// Netavark plugin directory. A nonstandard directory is added to Podman's configuration
    #[arg(long, value_name = "DIR", default_value = paths::NETAVARK)]
    netavark_dir: PathBuf,
    /// Directory that contains trunkline-cni and trunkline-netavark [default: this binary's directory, or
    /// ../lib/trunkline relative to it]
    #[arg(long, value_name = "DIR")]
    lib: Option<PathBuf>,
    /// Install into the file system mounted at DIR, without restarting any services
    #[arg(long, value_name = "DIR", default_value = "/")]
    root: PathBuf,
}

pub(crate) fn run(args: &Args) -> Result<u8, Error> {
    let root = Root::new(&args.root)?;
    require_absolute(&args.cni_bin)?;
    require_absolute(&args.netavark_dir)?;
    if let Some(lib) = &args.lib {
        require_absolute(lib)?;
    }

    let mut items = Vec::new();
    if args.cni {
        items.extend(root.cni(args)?);
    }
    if args.docker {
        items.extend(root.docker());
    }
    if args.podman {
        items.extend(root.podman(args)?);
    }

    if args.uninstall {
        uninstall(&items, &root, args)?;
    } else {
        install(&items, &root, args)?;
    }
    Ok(0)
}

/// Rejects a relative path, because a relative symlink target would be resolved against the symlink's directory.
fn require_absolute(path: &Path) -> Result<(), Error> {
    if path.is_absolute() {
        return Ok(());
    }
    Err(Error::Value {
        what: "directory",
        text: path.display().to_string(),
        expected: "expected an absolute path".into(),
    })
}

fn install(items: &[Item], root: &Root, args: &Args) -> Result<(), Error> {
    // Check every path first, so that a conflict does not leave a partial installation.
    for item in items {
        item.check(root)?;
    }

    for item in items {
        print_outcome(item, item.create(root)?)?;
    }
    if args.docker && root.has_live_units() {
        systemd::start_relay()?;
    }

    for line in root.advice(args) {
        output::line(&line)?;
    }
    Ok(())
}

fn uninstall(items: &[Item], root: &Root, args: &Args) -> Result<(), Error> {
    for item in items.iter().rev() {
        print_outcome(item, item.remove(root)?)?;
    }
    if args.docker && root.has_live_units() {
        systemd::stop_relay()?;
    }
    Ok(())
}

fn print_outcome(item: &Item, outcome: Outcome) -> Result<(), Error> {
    let path = item.path.display();
    output::line(&match outcome {
        Outcome::Created => format!("created {path} ({})", item.purpose),
        Outcome::Updated => format!("updated {path} ({})", item.purpose),
        Outcome::Present => format!("{path} is up to date"),
        Outcome::Removed => format!("removed {path}"),
        Outcome::Absent => format!("{path} does not exist"),
        Outcome::Foreign => format!("skipped {path} (not created by Trunkline)"),
    })
}
