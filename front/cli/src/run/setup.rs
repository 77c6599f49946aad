//! The process that becomes the command: makes its namespaces, waits for leave, and execs.

use super::job::{Setup, User};
use super::{launch, lookup, signals, terminal};
use crate::output;
use rustix::fs::{Mode, OFlags, StatVfsMountFlags, open, statvfs};
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::mount::{MountFlags, MountPropagationFlags, UnmountFlags, mount, mount_bind, mount_change, unmount};
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with};
use rustix::process::{Gid, Uid};
use rustix::thread::UnshareFlags;
use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::net::IpAddr;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

const RESOLV_CONF: &str = "/etc/resolv.conf";

/// Where systemd-resolved and NetworkManager keep the servers that they ask themselves.
const UPSTREAM: [&str; 2] = ["/run/systemd/resolve/resolv.conf", "/run/NetworkManager/resolv.conf"];

/// The role's main: its arguments are the control socket's number, the [`Setup`], and the command.
pub(crate) fn main(mut arguments: impl Iterator<Item = OsString>) -> ExitCode {
    signals::unblock();
    let text = |argument: Option<OsString>| argument.and_then(|a| a.into_string().ok());
    let number = text(arguments.next()).and_then(|t| t.parse::<RawFd>().ok()).filter(|n| *n > 2);
    let setup = text(arguments.next()).and_then(|t| serde_json::from_str::<Setup>(&t).ok());
    let (Some(number), Some(setup), Some(program)) = (number, setup, arguments.next()) else {
        output::complain("this command is for internal use by `trunkline run`");
        return ExitCode::from(2);
    };
    // SAFETY: `launch` made this descriptor for us alone and passed its number; nothing else in this
    // process, which has only begun, knows it.
    let mut control = UnixStream::from(unsafe { OwnedFd::from_raw_fd(number) });
    let prepared = prepare(&setup);
    let said = match &prepared {
        Ok(()) => launch::READY.to_owned(),
        Err(reason) => output::one_line(reason),
    };
    let told = control.write_all(format!("{said}\n").as_bytes());
    let leave = if prepared.is_ok() && told.is_ok() { leave(&mut control) } else { None };
    let Some(servers) = leave else { return ExitCode::from(1) };
    drop(control);
    if let Some(text) = name_servers(&servers).filter(|_| !servers.is_empty())
        && let Err(error) = resolv_conf(&setup, &text)
    {
        output::complain(&model::ErrorCode::IoError.annotate(&format!("failed to write {RESOLV_CONF}: {error}")));
        return ExitCode::from(1);
    }
    let error = match become_user(&setup) {
        Ok(()) => lookup::failed(&program, &Command::new(&program).args(arguments).exec()),
        Err(error) => error,
    };
    if let Some(line) = error.line() {
        output::complain(&line);
    }
    ExitCode::from(error.code_of_run())
}

/// Waits for leave; the name servers that come with it. No more than the end of the other side is a no.
fn leave(control: &mut UnixStream) -> Option<Vec<IpAddr>> {
    let mut words = Vec::new();
    control.read_to_end(&mut words).ok()?;
    let servers = std::str::from_utf8(words.strip_prefix(launch::GO)?).ok()?;
    servers.lines().map(|server| server.parse().ok()).collect()
}

/// The namespaces and what is in them.
fn prepare(setup: &Setup) -> Result<(), String> {
    let failed =
        |what: &'static str| move |error: rustix::io::Errno| format!("failed to {what}: {}", io::Error::from(error));
    close_the_rest().map_err(|error| format!("failed to close inherited files: {error}"))?;
    if setup.session {
        rustix::process::setsid().map_err(failed("start a session"))?;
    }
    if setup.terminal {
        let terminal = terminal::ours().ok_or("failed to set the controlling terminal: no terminal found")?;
        rustix::process::ioctl_tiocsctty(terminal).map_err(failed("set the controlling terminal"))?;
    }
    // SAFETY: neither flag concerns the descriptor table, which is what makes unshare(2) unsafe; and
    // no other thread runs.
    let unshared = unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNET | UnshareFlags::NEWNS) };
    unshared.map_err(|error| match error {
        rustix::io::Errno::PERM => {
            "failed to create a network namespace: Operation not permitted; hint: run the command with sudo".into()
        }
        _ => failed("create a network namespace")(error),
    })?;
    // Mounts of the host go on to appear here; ours stay here.
    mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)
        .map_err(failed("make the mounts private"))?;
    fresh_sysfs();
    // As in Docker's containers: ping needs neither a set-uid program nor a capability. It goes without where /proc/sys
    // cannot be written.
    let _ = std::fs::write("/proc/sys/net/ipv4/ping_group_range", "0 2147483647");
    loopback_up().map_err(|error| format!("failed to bring up the loopback interface: {error}"))?;
    if let Some(text) = name_servers(&setup.dns) {
        resolv_conf(setup, &text).map_err(|error| format!("failed to write {RESOLV_CONF}: {error}"))?;
    }
    Ok(())
}

/// /sys shows the links of the namespace that it was mounted in. Where it cannot be mounted (some
/// containers), /sys/class/net goes on to show the host's; nothing else depends on it.
fn fresh_sysfs() {
    let read_only = statvfs("/sys").is_ok_and(|s| s.f_flag.contains(StatVfsMountFlags::RDONLY));
    let mut flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    flags.set(MountFlags::RDONLY, read_only);
    let _ = mount("sysfs", "/sys", "sysfs", flags, None);
}

/// netdevice(7), SIOCSIFFLAGS.
fn loopback_up() -> io::Result<()> {
    let socket = socket_with(AddressFamily::INET, SocketType::DGRAM, SocketFlags::CLOEXEC, None)?;
    // SAFETY: `ifreq` is plain data, for which all zeroes is a value.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (place, byte) in request.ifr_name.iter_mut().zip(b"lo") {
        *place = byte.cast_signed() as libc::c_char;
    }
    request.ifr_ifru.ifru_flags = libc::IFF_UP as libc::c_short;
    // SAFETY: the request is initialized and outlives the call, which reads it.
    match unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCSIFFLAGS, &raw const request) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// What /etc/resolv.conf is to be for the command; none: what it is for the host.
///
/// A host with a resolver of its own names 127.0.0.53 or the like there, which is another machine's in another network
/// namespace. The servers that this resolver asks stand beside it.
fn name_servers(asked: &[IpAddr]) -> Option<String> {
    let hosts = std::fs::read_to_string(RESOLV_CONF).ok();
    if !asked.is_empty() {
        let servers: String = asked.iter().map(|server| format!("nameserver {server}\n")).collect();
        return Some(servers + &search_domains(&hosts.unwrap_or_default()));
    }
    let hosts = hosts.filter(|text| !reaches_a_server(text))?;
    let behind = UPSTREAM.iter().filter_map(|path| std::fs::read_to_string(path).ok());
    behind.into_iter().find(|text| hosts != *text && reaches_a_server(text))
}

/// The host's search domains. With `ndots:0` a name is asked for as it is first, and in these domains after that
/// (resolv.conf(5)): `web` is the container, and not a machine of the host's domain. Of several lines the last counts.
fn search_domains(resolv_conf: &str) -> String {
    let list = |line: &str| {
        let (word, domains) = line.trim().split_once(char::is_whitespace)?;
        ["search", "domain"].contains(&word).then(|| domains.trim().to_owned())
    };
    match resolv_conf.lines().filter_map(list).next_back().filter(|domains| domains != ".") {
        Some(domains) => format!("search {domains}\noptions ndots:0\n"),
        None => String::new(),
    }
}

/// Whether one of the servers is not the machine itself.
fn reaches_a_server(resolv_conf: &str) -> bool {
    let servers =
        resolv_conf.lines().filter_map(|line| line.trim().strip_prefix("nameserver")?.split_whitespace().next());
    servers.filter_map(|server| server.parse::<IpAddr>().ok()).any(|server| !server.is_loopback())
}

/// A file of our own over /etc/resolv.conf. Once mounted it needs no name.
fn resolv_conf(setup: &Setup, text: &str) -> io::Result<()> {
    let path = setup.scratch.join(format!("resolv.{}", std::process::id()));
    std::fs::write(&path, text)?;
    // Whoever the command runs as reads it, whatever our mask.
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644))?;
    // An earlier mount, ours or that of a container around us, goes first, because the kernel mounts nothing over a
    // deleted file. If there is none, this fails.
    let _ = unmount(RESOLV_CONF, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW);
    // If it is a symbolic link, the mount goes over the link itself. systemd-resolved replaces the file behind it
    // whenever the host's name servers change, and a mount over that file would go with it (rename(2)).
    let place = open(RESOLV_CONF, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty());
    let mounted = place.and_then(|place| mount_bind(&path, format!("/proc/self/fd/{}", place.as_raw_fd())));
    std::fs::remove_file(&path)?;
    Ok(mounted?)
}

/// Descriptors that the shell, or whoever called, left open are not the command's: they go at exec.
pub(crate) fn close_the_rest() -> io::Result<()> {
    // SAFETY: the call marks descriptors, and closes none; it takes no pointers.
    let marked = unsafe { libc::syscall(libc::SYS_close_range, 3u32, u32::MAX, libc::CLOSE_RANGE_CLOEXEC) };
    if marked == 0 {
        return Ok(());
    }
    // Before Linux 5.11.
    for entry in std::fs::read_dir("/proc/self/fd")? {
        if let Some(number) = entry?.file_name().to_str().and_then(|n| n.parse::<RawFd>().ok()).filter(|n| *n > 2) {
            // SAFETY: borrowed for the one call; a number that is closed by then gives EBADF.
            let _ = fcntl_setfd(unsafe { std::os::fd::BorrowedFd::borrow_raw(number) }, FdFlags::CLOEXEC);
        }
    }
    Ok(())
}

/// Joins a new, empty session keyring (session-keyring(7)): it is inherited, and who has it may read root's keys in it.
fn leave_keyring() -> io::Result<()> {
    const ANONYMOUS: *const libc::c_char = std::ptr::null();
    // SAFETY: the call takes a name, of which the null pointer says that there is none.
    if unsafe { libc::syscall(libc::SYS_keyctl, libc::KEYCTL_JOIN_SESSION_KEYRING, ANONYMOUS) } >= 0 {
        return Ok(());
    }
    match io::Error::last_os_error() {
        // A kernel without keys, or a container whose filter of system calls keeps the command from them, too.
        error if matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EPERM)) => Ok(()),
        error => Err(error),
    }
}

/// The directory and the user, in the order in which each is still permitted.
fn become_user(setup: &Setup) -> Result<(), crate::error::Error> {
    let failed = |operation: String| {
        move |error: rustix::io::Errno| crate::error::Error::Process { operation, source: error.into() }
    };
    if let Some(User { uid, gid, groups, .. }) = &setup.user {
        let groups: Vec<Gid> = groups.iter().map(|g| Gid::from_raw(*g)).collect();
        let (uid, gid) = (Uid::from_raw(*uid), Gid::from_raw(*gid));
        leave_keyring()
            .map_err(|source| crate::error::Error::Process { operation: "create a session keyring".into(), source })?;
        rustix::thread::set_thread_groups(&groups).map_err(failed("set the command's groups".into()))?;
        rustix::thread::set_thread_res_gid(gid, gid, gid).map_err(failed("set the command's group".into()))?;
        rustix::thread::set_thread_res_uid(uid, uid, uid).map_err(failed("set the command's user".into()))?;
        // No set-uid program leads back.
        rustix::thread::set_no_new_privs(true).map_err(failed("set no_new_privs".into()))?;
    }
    if let Some(directory) = &setup.directory {
        rustix::process::chdir(directory).map_err(failed(format!("change directory to {}", directory.display())))?;
    }
    Ok(())
}
