//! `trunkline exec`: becomes the command, in the namespaces of a sandbox.
//!
//! The command is ours, with all that we may do, so it must be our program that runs. In mounts that somebody else
//! arranged, /usr/bin/id may be anything. So the mounts are entered only if they were made in our own user namespace
//! and for a process that root registered; the network alone is safe.

use crate::error::Error;
use crate::output;
use crate::process::Process;
use crate::run::lookup;
use crate::run::{launch, setup};
use crate::session::Session;
use api::call;
use model::view::SandboxView;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::process::Command;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Ignored; accepted for compatibility with `docker exec`
    #[arg(short, long)]
    interactive: bool,
    /// Ignored; accepted for compatibility with `docker exec`
    #[arg(short, long)]
    tty: bool,
    /// Sandbox name or ID
    #[arg(value_name = "SANDBOX", add = crate::complete::running_sandboxes())]
    sandbox: String,
    /// Command to run, followed by its arguments
    #[arg(required = true, trailing_var_arg = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

pub(crate) fn run(args: &Args, session: &Session) -> Result<u8, Error> {
    let sandbox = session.daemon()?.send(&call::sandbox(&args.sandbox))?;
    let process = Process::of(&sandbox).ok_or(Error::NotRunning {
        name: sandbox.name.clone(),
        remedy: "check its exit status with `trunkline ps -a`",
    })?;
    let directory = std::env::current_dir().ok();
    let failed =
        |source| Error::Process { operation: format!("enter the namespaces of sandbox {}", sandbox.name), source };
    let namespaces = Namespaces::of(&sandbox).map_err(failed)?;
    // The files were opened by the pid: that was still the same process, or else it has ended.
    if process.has_ended() {
        return Err(failed(io::Error::other("the process has exited")));
    }
    if namespaces.mounts.is_none() {
        let name = &sandbox.name;
        output::warn(&format!("sandbox {name} has an untrusted mount namespace; using the host's file system"));
    }
    namespaces.enter().map_err(failed)?;
    // The change moved us to the root directory.
    if let Some(directory) = directory {
        let _ = std::env::set_current_dir(directory);
    }
    drop(process);
    let [program, arguments @ ..] = args.command.as_slice() else { return Ok(0) };
    setup::close_the_rest().map_err(failed)?;
    let mut command = Command::new(program);
    launch::hide_settings(&mut command);
    let error = command.args(arguments).exec();
    Err(lookup::failed(program, &error))
}

/// What `exec` enters.
struct Namespaces {
    network: File,
    /// None: they may hold anything.
    mounts: Option<File>,
}

/// `NS_GET_USERNS` of linux/nsfs.h: `_IO(0xb7, 0x1)`.
const NS_GET_USERNS: libc::Ioctl = 0xb701;

impl Namespaces {
    fn of(sandbox: &SandboxView) -> io::Result<Self> {
        let open = |name: &str| File::open(format!("/proc/{}/ns/{name}", sandbox.pid));
        let network = open("net")?;
        let found = network.metadata()?;
        if (found.dev(), found.ino()) != (sandbox.namespace.device, sandbox.namespace.inode) {
            return Err(io::Error::other("the process has moved to another network namespace"));
        }
        let registered = sandbox.uid == 0 || sandbox.uid == rustix::process::geteuid().as_raw();
        let mounts = open("mnt")?;
        let ours = registered && is_of_our_users(&mounts)?;
        Ok(Self { network, mounts: ours.then_some(mounts) })
    }

    /// setns(2). No thread runs but this one (the client starts none), as a change of the mount namespace demands.
    fn enter(&self) -> io::Result<()> {
        move_into_link_name_space(self.network.as_fd(), Some(LinkNameSpaceType::Network))?;
        if let Some(mounts) = &self.mounts {
            move_into_link_name_space(mounts.as_fd(), Some(LinkNameSpaceType::Mount))?;
        }
        Ok(())
    }
}

/// Whether a namespace was made in our own user namespace. Anybody may make one of his own, and be root there.
fn is_of_our_users(namespace: &File) -> io::Result<bool> {
    // SAFETY: the descriptor is open, and this request takes no argument.
    let owner = unsafe { libc::ioctl(namespace.as_raw_fd(), NS_GET_USERNS) };
    if owner < 0 {
        return match io::Error::last_os_error() {
            // ioctl_nsfs(2): it is outside of our own user namespace.
            error if error.kind() == io::ErrorKind::PermissionDenied => Ok(false),
            error => Err(error),
        };
    }
    // SAFETY: the kernel has just made this descriptor, and nobody else knows it.
    let owner = File::from(unsafe { OwnedFd::from_raw_fd(owner) }).metadata()?;
    let own = std::fs::metadata("/proc/self/ns/user")?;
    Ok((owner.dev(), owner.ino()) == (own.dev(), own.ino()))
}
