//! Starts and stops the etcd process, through systemd or directly.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

use model::{ErrorCode, Installation};
use rustix::process::{Pid, Signal, getegid, geteuid, kill_process};

use crate::error::{Error, Result};
use crate::etcd::crash::Crash;
use crate::etcd::{Etcd, log};
use crate::system;

pub(super) const ENVIRONMENT_FILE: &str = "etcd.env";
pub(super) const LOG_FILE: &str = "etcd.log";
const PID_FILE: &str = "etcd.pid";
/// Size at which the log of a detached etcd is emptied.
const MAX_LOG_BYTES: u64 = 8 << 20;

const UNIT: &str = "trunkline-store.service";
/// The symbolic link through which the unit finds the store directory.
const UNIT_LINK: &str = "/run/trunkline/store";

const USER: &str = "trunkline-store";
/// The user and group ID if [`USER`] does not exist. Debian and systemd never allocate it, and unlike `nobody`, it is
/// not shared with other services.
const FALLBACK_ID: u32 = 65_523;

/// Time for etcd to hand over its leadership and exit. It would then wait for open watches, which never end.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);
const KILL_TIMEOUT: Duration = Duration::from_secs(30);

/// A user and group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Account {
    pub(super) uid: u32,
    pub(super) gid: u32,
}

impl Account {
    pub(super) fn current() -> Self {
        Self { uid: geteuid().as_raw(), gid: getegid().as_raw() }
    }

    /// Returns the account that etcd runs as.
    pub(super) fn find() -> Self {
        if !geteuid().is_root() {
            return Self::current();
        }

        let passwd = fs::read_to_string("/etc/passwd").unwrap_or_default();
        passwd.lines().find_map(Self::from_passwd).unwrap_or(Self { uid: FALLBACK_ID, gid: FALLBACK_ID })
    }

    /// Parses a line of `/etc/passwd`, if it describes [`USER`].
    fn from_passwd(line: &str) -> Option<Self> {
        let fields: Vec<&str> = line.split(':').collect();
        let [USER, _password, uid, gid, ..] = fields[..] else { return None };
        let uid = uid.parse().ok()?;
        let gid = gid.parse().ok()?;
        Some(Self { uid, gid })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Runner {
    /// `trunkline-store.service` runs etcd and restarts it.
    Systemd,
    /// The daemon spawns etcd, which holds a lock on the store directory for as long as it runs.
    Detached,
}

impl Runner {
    pub(super) fn detect(run_dir: &Path) -> Self {
        let has_unit = Installation::UNIT_DIRECTORIES.iter().any(|directory| Path::new(directory).join(UNIT).exists());
        // A second daemon on the same machine has another runtime directory, and must not share the unit.
        let owns_unit = Path::new(UNIT_LINK).parent() == Some(run_dir);
        if has_unit && owns_unit && Path::new("/run/systemd/system").is_dir() { Self::Systemd } else { Self::Detached }
    }
}

impl Etcd {
    pub(crate) fn is_running(&self) -> bool {
        match self.runner {
            Runner::Systemd => systemctl("is-active").is_ok(),
            Runner::Detached => File::open(&self.directory).is_ok_and(|handle| handle.try_lock().is_err()),
        }
    }

    /// Returns whether etcd has exited since the last call. `pid` remembers the process that systemd runs.
    pub(crate) fn has_exited(&self, pid: &mut Option<u32>) -> bool {
        if self.runner == Runner::Detached {
            return !self.is_running();
        }
        // This spares a healthy member from running systemctl every few seconds.
        if pid.is_some_and(|pid| Path::new(&format!("/proc/{pid}")).exists()) {
            return false;
        }

        let current = output("systemctl", &["show", "--value", "--property=MainPID", UNIT]).trim().parse().ok();
        let previous = std::mem::replace(pid, current);
        // systemd reports 0 while the unit has no process.
        previous.is_some_and(|previous| previous != 0) || current == Some(0)
    }

    /// Returns the reason for etcd's last exit, if its log has one.
    pub(crate) fn last_crash(&self) -> Option<Crash> {
        Crash::find(&self.read_log())
    }

    /// Returns the duration of etcd's longest recent write, if its disk is slow.
    pub(crate) fn slowest_sync(&self) -> Option<Duration> {
        self.slow_syncs.longest(|| self.read_log())
    }

    /// Returns etcd's own lines at the end of its log, or none if that cannot be read.
    fn read_log(&self) -> String {
        let lines = match self.runner {
            Runner::Systemd => log::from_journal(UNIT),
            Runner::Detached => log::from_file(&self.directory.join(LOG_FILE)),
        };
        lines.unwrap_or_default()
    }

    /// Starts etcd unless it is running. Does not wait until it serves requests.
    pub(crate) fn start(&self) -> Result<()> {
        if self.runner == Runner::Detached {
            return spawn(&self.directory, self.account);
        }

        let link = Path::new(UNIT_LINK);
        let target = std::path::absolute(&self.directory).map_err(Error::io("resolve", &self.directory))?;
        system::ignore_missing(fs::remove_file(link)).map_err(Error::io("create", link))?;
        std::os::unix::fs::symlink(target, link).map_err(Error::io("create", link))?;
        systemctl("start")
    }

    /// Restarts etcd if it has died and systemd does not manage it.
    pub(crate) fn supervise(&self) -> Result<()> {
        if self.runner == Runner::Detached { self.start() } else { Ok(()) }
    }

    /// Stops etcd and waits for it to exit.
    pub(crate) fn stop(&self) -> Result<()> {
        if self.runner == Runner::Systemd {
            return systemctl("stop");
        }

        if self.signal_and_wait(Signal::TERM, STOP_TIMEOUT).is_err() {
            self.signal_and_wait(Signal::KILL, KILL_TIMEOUT)?;
        }
        Ok(())
    }

    /// Sends `signal` to a detached etcd, and waits up to `limit` for it to exit.
    fn signal_and_wait(&self, signal: Signal, limit: Duration) -> Result<()> {
        // The PID is current as long as the lock is held.
        if self.is_running()
            && let Some(pid) = self.read_pid()
        {
            let _ = kill_process(pid, signal);
        }

        system::retry(limit, || if self.is_running() { Err(failed("etcd did not exit".to_owned())) } else { Ok(()) })
    }

    fn read_pid(&self) -> Option<Pid> {
        let text = fs::read_to_string(self.directory.join(PID_FILE)).ok()?;
        let pid: i32 = text.trim().parse().ok()?;
        if pid > 1 { Pid::from_raw(pid) } else { None }
    }
}

/// Spawns etcd unless it is running.
fn spawn(directory: &Path, account: Account) -> Result<()> {
    let log = directory.join(LOG_FILE);
    let environment_file = directory.join(ENVIRONMENT_FILE);
    let open_log = || OpenOptions::new().create(true).append(true).open(&log).map_err(Error::io("open", &log));
    if fs::metadata(&log).is_ok_and(|metadata| metadata.len() > MAX_LOG_BYTES) {
        open_log()?.set_len(0).map_err(Error::io("truncate", &log))?;
    }

    let handle = File::open(directory).map_err(Error::io("open", directory))?;
    if handle.try_lock().is_err() {
        return Ok(());
    }

    let environment = fs::read_to_string(&environment_file).map_err(Error::io("read", &environment_file))?;
    let mut command = Command::new("etcd");
    for (name, _) in std::env::vars_os() {
        let upper = name.to_string_lossy().to_uppercase();
        if upper.ends_with("_PROXY") || ["ETCD_", "LISTEN_", "NOTIFY_"].iter().any(|prefix| upper.starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    command.envs(environment.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once('=')));

    let stdout = open_log()?;
    let stderr = open_log()?;
    // etcd inherits the locked directory as its standard input, and enters it after it has dropped its privileges.
    command.stdin(handle).current_dir("/proc/self/fd/0").stdout(stdout).stderr(stderr).process_group(0);
    let spawned = spawn_without_new_privileges(command.uid(account.uid).gid(account.gid));
    let mut child =
        spawned.map_err(|error| failed(format!("failed to start etcd as user {}: {error}", account.uid)))?;
    tracing::info!(pid = child.id(), "started etcd");

    let recorded = system::write_file(&directory.join(PID_FILE), format!("{}\n", child.id()).as_bytes(), None);
    if recorded.is_err() {
        // Without its PID, this etcd could never be stopped.
        let _ = child.kill();
    }

    let reaper = std::thread::Builder::new().name("etcd".into()).spawn(move || child.wait());
    recorded?;
    reaper.map_err(Error::internal("start a thread"))?;
    Ok(())
}

/// Spawns a process that cannot gain privileges from setuid programs.
fn spawn_without_new_privileges(command: &mut Command) -> io::Result<Child> {
    // A thread cannot clear this attribute, so it is set on a temporary one.
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, || {
            rustix::thread::set_no_new_privs(true)?;
            command.spawn()
        })?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Returns what a program prints, which is nothing if it cannot be run.
fn output(program: &str, arguments: &[&str]) -> String {
    let output = kernel::child::output(Command::new(program).args(arguments), &[], kernel::child::TIMEOUT);
    output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default()
}

fn systemctl(verb: &str) -> Result<()> {
    let output = kernel::child::output(Command::new("systemctl").args([verb, UNIT]), &[], kernel::child::UNIT_TIMEOUT);
    let output = output.map_err(|error| failed(format!("failed to run systemctl: {error}")))?;
    if output.status.success() {
        return Ok(());
    }
    Err(failed(format!("failed to {verb} {UNIT}: {}", String::from_utf8_lossy(&output.stderr).trim())))
}

fn failed(message: String) -> Error {
    Error::new(ErrorCode::EtcdFailed, message)
}
