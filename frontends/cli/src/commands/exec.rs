//! `trunkline exec`: executes a command in the namespaces of a sandbox.
//!
//! The command runs with the caller's privileges, and an untrusted mount namespace could substitute any binary for it.
//! The mount namespace is therefore entered only if it belongs to the caller's user namespace and the sandbox was
//! registered by root or the caller. Entering the network namespace is always safe.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use api::call;
use kernel::Namespace;
use model::view::SandboxView;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::commands::run::{launch, lookup, setup};
use crate::error::Error;
use crate::output;
use crate::process::Process;
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Ignored; accepted for compatibility with `docker exec`
    #[arg(short, long)]
    interactive: bool,
    /// Ignored; accepted for compatibility with `docker exec`
    #[arg(short, long)]
    tty: bool,
    /// Container name or ID
    #[arg(value_name = "CONTAINER", add = crate::args::complete::running_sandboxes())]
    sandbox: String,
    /// Command to run, followed by its arguments
    #[arg(required = true, trailing_var_arg = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

pub(crate) fn run(args: &Args, session: &Session) -> Result<u8, Error> {
    let sandbox = session.daemon()?.send(&call::sandbox(&args.sandbox))?;
    let process = Process::of(&sandbox).ok_or(Error::NotRunning {
        name: sandbox.name.clone(),
        hint: "check its exit status with `trunkline ps -a`",
    })?;
    let directory = std::env::current_dir().ok();

    let failed =
        |source| Error::Process { operation: format!("enter the namespaces of container {}", sandbox.name), source };
    let namespaces = Namespaces::of(&sandbox).map_err(failed)?;
    // The namespaces were opened by PID. If the process is still running, the PID cannot have been reused.
    if process.has_exited() {
        return Err(failed(io::Error::other("the process has exited")));
    }
    if namespaces.mounts.is_none() {
        let name = &sandbox.name;
        output::warn(&format!("container {name} has an untrusted mount namespace; using the host's file system"));
    }

    namespaces.enter().map_err(failed)?;
    // Entering a mount namespace resets the working directory to `/`.
    if let Some(directory) = directory {
        let _ = std::env::set_current_dir(directory);
    }
    drop(process);

    let [program, arguments @ ..] = args.command.as_slice() else { return Ok(0) };
    setup::close_inherited_fds_on_exec().map_err(failed)?;
    let mut command = Command::new(program);
    launch::remove_trunkline_env(&mut command);
    let error = command.args(arguments).exec();
    Err(lookup::failed(program, &error))
}

/// The namespaces of a sandbox.
pub(crate) struct Namespaces {
    network: Namespace,
    /// The mount namespace, or `None` if it is untrusted.
    pub(crate) mounts: Option<File>,
}

/// The ioctl request `_IO(0xb7, 0x1)` from linux/nsfs.h.
const NS_GET_USERNS: libc::Ioctl = 0xb701;

impl Namespaces {
    pub(crate) fn of(sandbox: &SandboxView) -> io::Result<Self> {
        let directory = PathBuf::from(format!("/proc/{}/ns", sandbox.pid));
        let network = Namespace::open(&directory.join("net"), None)?;
        if network.inode() != sandbox.namespace.inode {
            return Err(io::Error::other("the process has moved to another network namespace"));
        }

        let mounts = File::open(directory.join("mnt"))?;
        let has_trusted_owner = sandbox.uid == 0 || sandbox.uid == rustix::process::geteuid().as_raw();
        if !has_trusted_owner {
            return Ok(Self { network, mounts: None });
        }

        let trusted = is_owned_by_current_userns(&mounts)?;
        Ok(Self { network, mounts: trusted.then_some(mounts) })
    }

    /// Enters the namespaces with setns(2). The process must be single-threaded to change its mount namespace.
    fn enter(&self) -> io::Result<()> {
        self.network.enter_permanently().map_err(io::Error::other)?;
        if let Some(mounts) = &self.mounts {
            move_into_link_name_space(mounts.as_fd(), Some(LinkNameSpaceType::Mount))?;
        }
        Ok(())
    }
}

/// Returns whether the current user namespace owns `namespace`. Other owners are untrusted, because any user can create
/// a user namespace and become root in it.
fn is_owned_by_current_userns(namespace: &File) -> io::Result<bool> {
    // SAFETY: the descriptor is open, and this request takes no argument.
    let owner = unsafe { libc::ioctl(namespace.as_raw_fd(), NS_GET_USERNS) };
    if owner < 0 {
        let error = io::Error::last_os_error();
        // EPERM means that the owner is outside the current user namespace (ioctl_nsfs(2)).
        if error.kind() == io::ErrorKind::PermissionDenied {
            return Ok(false);
        }
        return Err(error);
    }

    // SAFETY: the ioctl returned a new descriptor that has no other owner.
    let owner = File::from(unsafe { OwnedFd::from_raw_fd(owner) }).metadata()?;
    let own = std::fs::metadata("/proc/self/ns/user")?;
    Ok(owner.dev() == own.dev() && owner.ino() == own.ino())
}
