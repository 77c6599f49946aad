//! Shares host directories with the guest, using one virtiofsd process for each.

use std::path::{Path, PathBuf};
use std::process::Child;
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::files::RunDir;
use super::qemu::KillOnDrop;
use crate::error::Error;
use crate::process;
use crate::setup::services;

/// The time limit for virtiofsd to create its socket.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// The paths of the Rust virtiofsd (Debian 13), then the C one (Debian 12). Order matters because Debian 13 has a
/// symlink at the old path.
const SERVERS: [&str; 3] = ["/usr/libexec/virtiofsd", "/usr/bin/virtiofsd", "/usr/lib/qemu/virtiofsd"];

/// The start of a command line that is killed when the spawning thread exits, and that gets the CPU before other tests.
///
/// The guest's clock keeps running while it waits for the CPU. With only an equal share next to dozens of containers,
/// it runs several times slower, and programs in it miss their deadlines.
pub(super) const CHILD_PREFIX: [&str; 9] =
    ["setpriv", "--pdeathsig", "KILL", "--", "setsid", "sh", "-c", RAISE_PRIORITY, "sh"];

/// A script that runs its arguments with a higher priority, if that is permitted. Depending on its configuration, the
/// kernel shares CPU time between sessions (sched(7), "autogroup") or between threads, so this raises both.
const RAISE_PRIORITY: &str = r#"echo -10 2>/dev/null >/proc/self/autogroup; exec nice -n -10 "$@""#;

/// Returns the path of virtiofsd, or `None` if it is not installed.
pub(super) fn server() -> Option<PathBuf> {
    SERVERS.into_iter().find_map(services::locate)
}

/// The guest's caching policy for a shared directory.
#[derive(Clone, Copy)]
pub(super) enum Cache {
    /// Cache indefinitely. Used for the read-only root.
    Always,
    /// Do not cache. Used for directories that both host and guest write to.
    Never,
}

/// Starts a virtiofsd that serves `dir` on the socket `name` in the run directory.
pub(super) fn start(run: &RunDir, name: &str, dir: &Path, cache: Cache) -> Result<KillOnDrop, Error> {
    let socket = run.file(name);
    let server = server().unwrap_or_else(|| SERVERS[0].into());
    let mut command = process::command(CHILD_PREFIX[0]);
    command.args(&CHILD_PREFIX[1..]).arg(&server).env("LD_LIBRARY_PATH", services::library_path()?);
    // Use the chroot sandbox, because the default namespace sandbox needs pivot_root, which fails on some hosts.
    if server.ends_with("lib/qemu/virtiofsd") {
        let cache = if matches!(cache, Cache::Always) { "cache=always" } else { "cache=none" };
        let source = format!("source={}", dir.display());
        command.arg(format!("--socket-path={}", socket.display()));
        command.args(["-o", &source, "-o", cache, "-o", "sandbox=chroot", "-o", "xattr"]);
    } else {
        let cache = if matches!(cache, Cache::Always) { "--cache=always" } else { "--cache=never" };
        command.arg(format!("--socket-path={}", socket.display())).arg(format!("--shared-dir={}", dir.display()));
        // With submounts announced, overlayfs answers EREMOTE below them.
        command.args([cache, "--sandbox=chroot", "--xattr", "--no-announce-submounts"]);
    }
    let log = run.create(&format!("{name}.log"))?;
    let stderr_log = log.try_clone().map_err(Error::file("copy", &socket))?;
    command.stdin(std::process::Stdio::null()).stdout(log).stderr(stderr_log);
    let mut child = KillOnDrop(command.spawn().map_err(process::start_error(&command))?);
    wait_for(&socket, &mut child.0).map_err(|reason| Error::UnexpectedOutput {
        program: "virtiofsd",
        reason: format!("{reason}: {}", run.tail(&format!("{name}.log"), 5)),
    })?;
    Ok(child)
}

fn wait_for(socket: &Path, server: &mut Child) -> Result<(), &'static str> {
    let start = Instant::now();
    while !socket.exists() {
        if !matches!(server.try_wait(), Ok(None)) {
            return Err("it exited immediately");
        }
        if start.elapsed() > START_TIMEOUT {
            return Err("it did not create its socket");
        }
        sleep(Duration::from_millis(5));
    }
    Ok(())
}
