//! The sandbox process, which creates its namespaces, waits for the start message and executes the command.

use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use rustix::fs::{StatVfsMountFlags, statvfs};
use rustix::io::{Errno, FdFlags, fcntl_setfd};
use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_change};
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with};
use rustix::process::{Gid, Uid};
use rustix::thread::UnshareFlags;

use super::job::{Setup, User};
use super::{launch, lookup, signals, terminal};
use crate::error::Error;
use crate::output;

/// Runs the sandbox process. The arguments are the control socket's descriptor, the [`Setup`] as JSON and the command.
pub(crate) fn main(mut arguments: impl Iterator<Item = OsString>) -> ExitCode {
    signals::unblock();
    let Some((fd, setup, program)) = parse_arguments(&mut arguments) else {
        output::print_error("this command is for internal use by `trunkline run`");
        return ExitCode::from(2);
    };

    // SAFETY: `launch` passed this descriptor to this process, and no other code has taken ownership of it.
    let mut control = UnixStream::from(unsafe { OwnedFd::from_raw_fd(fd) });
    let prepared = prepare(&setup);
    let message = match &prepared {
        Ok(()) => launch::READY.to_owned(),
        Err(reason) => output::one_line(reason),
    };
    let sent = control.write_all(format!("{message}\n").as_bytes());
    if prepared.is_err() || sent.is_err() {
        return ExitCode::from(1);
    }
    if !wait_for_start(&mut control) {
        return ExitCode::from(1);
    }
    drop(control);

    let error = match become_user(&setup) {
        Ok(()) => {
            let error = Command::new(&program).args(arguments).exec();
            lookup::failed(&program, &error)
        }
        Err(error) => error,
    };
    if let Some(line) = error.line() {
        output::print_error(&line);
    }
    ExitCode::from(error.run_exit_code())
}

/// Takes the descriptor, the settings and the program from `arguments`.
fn parse_arguments(arguments: &mut impl Iterator<Item = OsString>) -> Option<(RawFd, Setup, OsString)> {
    let fd = arguments.next()?;
    let setup = arguments.next()?;
    let program = arguments.next()?;

    let fd = fd.to_str().and_then(parse_descriptor)?;
    let setup = setup.to_str().and_then(|json| serde_json::from_str(json).ok())?;
    Some((fd, setup, program))
}

/// Parses the number of a descriptor other than the standard streams.
fn parse_descriptor(text: &str) -> Option<RawFd> {
    text.parse::<RawFd>().ok().filter(|fd| *fd > libc::STDERR_FILENO)
}

fn failure_message(operation: &str, errno: Errno) -> String {
    format!("failed to {operation}: {}", io::Error::from(errno))
}

/// Waits for the start message. Returns `false` if the parent closes the socket without sending it.
fn wait_for_start(control: &mut UnixStream) -> bool {
    let mut message = Vec::new();
    let read = control.read_to_end(&mut message);
    read.is_ok() && message == launch::GO
}

/// Creates and configures the network and mount namespaces.
fn prepare(setup: &Setup) -> Result<(), String> {
    close_inherited_fds_on_exec().map_err(|error| format!("failed to close inherited files: {error}"))?;
    if setup.session {
        rustix::process::setsid().map_err(|errno| failure_message("start a session", errno))?;
    }
    if setup.terminal {
        let terminal = terminal::current().ok_or("failed to set the controlling terminal: no terminal found")?;
        rustix::process::ioctl_tiocsctty(terminal)
            .map_err(|errno| failure_message("set the controlling terminal", errno))?;
    }

    // SAFETY: these flags do not unshare the file descriptor table, and the process is single-threaded.
    let unshared = unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNET | UnshareFlags::NEWNS) };
    unshared.map_err(|error| match error {
        Errno::PERM => {
            "failed to create a network namespace: Operation not permitted; hint: run the command with sudo".into()
        }
        _ => failure_message("create a network namespace", error),
    })?;

    // Propagate mounts from the host into the sandbox, but not the other way around.
    mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)
        .map_err(|errno| failure_message("make the mounts private", errno))?;
    mount_sysfs();

    // Allow unprivileged ping, as Docker does. This is best effort because /proc/sys may be read-only.
    let _ = std::fs::write("/proc/sys/net/ipv4/ping_group_range", "0 2147483647");
    loopback_up().map_err(|error| format!("failed to bring up the loopback interface: {error}"))
}

/// Mounts a new sysfs so that `/sys/class/net` shows the sandbox's interfaces. Some containers forbid this; the only
/// consequence is that the directory still shows the host's interfaces.
fn mount_sysfs() {
    let read_only = statvfs("/sys").is_ok_and(|s| s.f_flag.contains(StatVfsMountFlags::RDONLY));
    let mut flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    flags.set(MountFlags::RDONLY, read_only);
    let _ = mount("sysfs", "/sys", "sysfs", flags, None);
}

/// Brings up the loopback interface with SIOCSIFFLAGS (netdevice(7)).
fn loopback_up() -> io::Result<()> {
    let socket = socket_with(AddressFamily::INET, SocketType::DGRAM, SocketFlags::CLOEXEC, None)?;
    // SAFETY: `ifreq` is a plain C struct that is valid when zeroed.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (target, byte) in request.ifr_name.iter_mut().zip(b"lo") {
        *target = byte.cast_signed() as libc::c_char;
    }
    request.ifr_ifru.ifru_flags = libc::IFF_UP as libc::c_short;

    // SAFETY: the request is initialized and outlives the call, which reads it.
    match unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCSIFFLAGS, &raw const request) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Marks all descriptors other than the standard streams close-on-exec, so that they do not leak into the command.
pub(crate) fn close_inherited_fds_on_exec() -> io::Result<()> {
    let first = libc::STDERR_FILENO.cast_unsigned() + 1;
    // SAFETY: the call takes no pointers and only sets flags; it does not close any descriptor.
    let marked = unsafe { libc::syscall(libc::SYS_close_range, first, u32::MAX, libc::CLOSE_RANGE_CLOEXEC) };
    if marked == 0 {
        return Ok(());
    }

    // Fall back to /proc on kernels older than 5.11.
    for entry in std::fs::read_dir("/proc/self/fd")? {
        let name = entry?.file_name();
        if let Some(fd) = name.to_str().and_then(parse_descriptor) {
            // SAFETY: the descriptor is borrowed only for this call, which fails with EBADF if it has been closed.
            let _ = fcntl_setfd(unsafe { std::os::fd::BorrowedFd::borrow_raw(fd) }, FdFlags::CLOEXEC);
        }
    }
    Ok(())
}

/// Joins a new session keyring so that the command cannot read root's keys (session-keyring(7)).
fn leave_keyring() -> io::Result<()> {
    const ANONYMOUS: *const libc::c_char = std::ptr::null();
    // SAFETY: the only pointer is the keyring name, for which null requests an anonymous keyring.
    if unsafe { libc::syscall(libc::SYS_keyctl, libc::KEYCTL_JOIN_SESSION_KEYRING, ANONYMOUS) } >= 0 {
        return Ok(());
    }

    let error = io::Error::last_os_error();
    match error.raw_os_error() {
        // Keyrings are unsupported or blocked by seccomp, so the command cannot access them either.
        Some(libc::ENOSYS | libc::EPERM) => Ok(()),
        _ => Err(error),
    }
}

/// Drops privileges, then changes the working directory. Groups are set before the UID because that requires root.
fn become_user(setup: &Setup) -> Result<(), Error> {
    if let Some(User { uid, gid, groups, .. }) = &setup.user {
        let groups: Vec<Gid> = groups.iter().map(|g| Gid::from_raw(*g)).collect();
        let uid = Uid::from_raw(*uid);
        let gid = Gid::from_raw(*gid);

        leave_keyring().map_err(|source| process_error("create a session keyring", source))?;
        rustix::thread::set_thread_groups(&groups).map_err(|errno| process_error("set the command's groups", errno))?;
        rustix::thread::set_thread_res_gid(gid, gid, gid)
            .map_err(|errno| process_error("set the command's group", errno))?;
        rustix::thread::set_thread_res_uid(uid, uid, uid)
            .map_err(|errno| process_error("set the command's user", errno))?;
        // Prevent the command from regaining privileges through setuid binaries.
        rustix::thread::set_no_new_privs(true).map_err(|errno| process_error("set no_new_privs", errno))?;
    }

    if let Some(directory) = &setup.directory {
        rustix::process::chdir(directory)
            .map_err(|errno| process_error(&format!("change directory to {}", directory.display()), errno))?;
    }
    Ok(())
}

fn process_error(operation: &str, source: impl Into<io::Error>) -> Error {
    Error::Process { operation: operation.into(), source: source.into() }
}
