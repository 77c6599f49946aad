//! Runs one of the distribution's servers, such as etcd, as an unprivileged user: through systemd or directly.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::net::TcpStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use model::Installation;
use rustix::process::{Pid, Signal, getegid, geteuid, kill_process};

use crate::{child, parse_proc_socket};

/// The runtime directory in which the units expect their files.
pub const UNIT_RUN_DIR: &str = "/run/trunkline";

/// Size at which the log of a detached server is emptied.
const MAX_LOG_BYTES: u64 = 8 << 20;

/// Time for etcd to hand over its leadership and exit. It would then wait for open watches, which never end.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);
const KILL_TIMEOUT: Duration = Duration::from_secs(30);
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Names a server.
#[derive(Debug, Clone, Copy)]
pub struct Identity {
    /// The name of the program, and of its log and PID files.
    pub program: &'static str,
    /// The name of the systemd unit, without `.service`, and of the user.
    pub unit: &'static str,
    /// The user and group ID if that user does not exist. Choose one that Debian and systemd never allocate, and not
    /// `nobody`, which other services share.
    pub fallback_id: u32,
}

/// A user and group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Account {
    /// The user ID.
    pub uid: u32,
    /// The group ID.
    pub gid: u32,
}

impl Account {
    /// Returns the account of this process.
    pub fn current() -> Self {
        Self { uid: geteuid().as_raw(), gid: getegid().as_raw() }
    }

    fn find(identity: Identity) -> Self {
        if !geteuid().is_root() {
            return Self::current();
        }

        let passwd = fs::read_to_string("/etc/passwd").unwrap_or_default();
        let found = passwd.lines().find_map(|line| Self::from_passwd(line, identity.unit));
        found.unwrap_or(Self { uid: identity.fallback_id, gid: identity.fallback_id })
    }

    /// Parses a line of `/etc/passwd`, if it describes `user`.
    fn from_passwd(line: &str, user: &str) -> Option<Self> {
        let fields: Vec<&str> = line.split(':').collect();
        let [name, _password, uid, gid, ..] = fields[..] else { return None };
        if name != user {
            return None;
        }
        let uid = uid.parse().ok()?;
        let gid = gid.parse().ok()?;
        Some(Self { uid, gid })
    }

    /// Returns whether a process of this user has accepted `stream`, an IPv4 connection within this host.
    ///
    /// # Errors
    /// Fails if the TCP sockets cannot be listed.
    pub fn has_accepted(self, stream: &TcpStream) -> io::Result<bool> {
        let ends = (Some(stream.peer_addr()?), Some(stream.local_addr()?));
        for line in fs::read_to_string("/proc/thread-self/net/tcp")?.lines() {
            // See get_tcp4_sock() in net/ipv4/tcp_ipv4.c.
            let fields: Vec<&str> = line.split_whitespace().collect();
            let [_, local, remote, _, _, _, _, uid, ..] = fields[..] else { continue };
            if (parse_proc_socket(local), parse_proc_socket(remote)) == ends {
                return Ok(uid.parse() == Ok(self.uid));
            }
        }
        Ok(false)
    }
}

/// The way in which a server is started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Runner {
    /// Its systemd unit. The daemon's own unit does not allow it to change its user.
    Systemd,
    /// The daemon spawns the server, which holds a lock on its directory for as long as it runs.
    Detached,
}

/// A server on this host, which can outlive the daemon.
#[derive(Debug)]
pub struct Service {
    identity: Identity,
    directory: PathBuf,
    /// The account that the server runs as.
    pub account: Account,
    /// The way in which the server is started.
    pub runner: Runner,
}

impl Service {
    /// Describes the server whose working directory is `directory`, for the daemon that uses `run_dir`.
    ///
    /// Other users must not be able to open `directory`, or they could pose as the server by locking it.
    pub fn new(identity: Identity, directory: PathBuf, run_dir: &Path) -> Self {
        let file = format!("{}.service", identity.unit);
        let has_unit = Installation::UNIT_DIRECTORIES.iter().any(|units| Path::new(units).join(&file).exists());
        // A second daemon on the same machine has another runtime directory, and must not share the unit.
        let owns_unit = run_dir == Path::new(UNIT_RUN_DIR);
        let has_systemd = Path::new("/run/systemd/system").is_dir();

        let runner = if has_unit && owns_unit && has_systemd { Runner::Systemd } else { Runner::Detached };
        Self { identity, directory, account: Account::find(identity), runner }
    }

    /// Returns whether the server's process exists.
    pub fn is_running(&self) -> bool {
        match self.runner {
            Runner::Systemd => self.systemctl("is-active").is_ok(),
            Runner::Detached => File::open(&self.directory).is_ok_and(|handle| handle.try_lock().is_err()),
        }
    }

    /// Returns the file that receives the output of a detached server.
    pub fn log_file(&self) -> PathBuf {
        self.directory.join(format!("{}.log", self.identity.program))
    }

    /// Empties the log of a detached server if it has become large.
    pub fn limit_log(&self) {
        if fs::metadata(self.log_file()).is_ok_and(|log| log.len() > MAX_LOG_BYTES) {
            let _ = File::create(self.log_file());
        }
    }

    /// Returns the path of the server's log, or the command that shows it.
    pub fn log_location(&self) -> String {
        match self.runner {
            Runner::Systemd => format!("`journalctl -u {}`", self.identity.unit),
            Runner::Detached => self.log_file().display().to_string(),
        }
    }

    /// Starts the server unless it is running, with `command` if it has no unit. Does not wait until it is ready.
    ///
    /// # Errors
    /// Fails with a complete message if the unit or the program cannot be started.
    pub fn start(&self, command: Command) -> io::Result<()> {
        if self.runner == Runner::Systemd {
            return self.systemctl("start");
        }

        self.spawn(command).map_err(|error| {
            let program = self.identity.program;
            let directory = self.directory.display();
            io::Error::other(format!("failed to start {program} in {directory} as user {}: {error}", self.account.uid))
        })
    }

    /// Stops the server and waits for it to exit.
    ///
    /// # Errors
    /// Fails with a complete message if it is still running.
    pub fn stop(&self) -> io::Result<()> {
        if self.runner == Runner::Systemd {
            return self.systemctl("stop");
        }

        if self.signal_and_wait(Signal::TERM, STOP_TIMEOUT) || self.signal_and_wait(Signal::KILL, KILL_TIMEOUT) {
            let _ = fs::remove_file(self.pid_file());
            return Ok(());
        }
        Err(io::Error::other(format!("{} did not exit", self.identity.program)))
    }

    /// Sends `signal` to a detached server, and returns whether it exits within `limit`.
    fn signal_and_wait(&self, signal: Signal, limit: Duration) -> bool {
        // The PID is current as long as the lock is held.
        if self.is_running()
            && let Some(pid) = self.read_pid()
        {
            let _ = kill_process(pid, signal);
        }

        let deadline = Instant::now() + limit;
        while self.is_running() {
            if Instant::now() >= deadline {
                return false;
            }
            std::thread::sleep(EXIT_POLL_INTERVAL);
        }
        true
    }

    fn pid_file(&self) -> PathBuf {
        self.directory.join(format!("{}.pid", self.identity.program))
    }

    fn read_pid(&self) -> Option<Pid> {
        let text = fs::read_to_string(self.pid_file()).ok()?;
        let pid: i32 = text.trim().parse().ok()?;
        if pid > 1 { Pid::from_raw(pid) } else { None }
    }

    fn spawn(&self, mut command: Command) -> io::Result<()> {
        self.limit_log();
        let handle = File::open(&self.directory)?;
        if handle.try_lock().is_err() {
            return Ok(());
        }

        for (name, _) in std::env::vars_os() {
            if ["LISTEN_", "NOTIFY_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
                command.env_remove(name);
            }
        }
        let log = OpenOptions::new().create(true).append(true).open(self.log_file())?;
        // The server inherits the locked directory as its standard input, and enters it after it has dropped its
        // privileges.
        command.stdin(handle).current_dir("/proc/self/fd/0").stdout(log.try_clone()?).stderr(log).process_group(0);
        let mut child = spawn_without_new_privileges(command.uid(self.account.uid).gid(self.account.gid))?;
        tracing::info!(pid = child.id(), "started {}", self.identity.program);

        let recorded = fs::write(self.pid_file(), format!("{}\n", child.id()));
        if recorded.is_err() {
            // Without its PID, this process could never be stopped.
            let _ = child.kill();
        }

        let reaper = std::thread::Builder::new().name(self.identity.program.into()).spawn(move || child.wait());
        recorded.and(reaper.map(drop))
    }

    fn systemctl(&self, verb: &str) -> io::Result<()> {
        let unit = format!("{}.service", self.identity.unit);
        let output = child::output(Command::new("systemctl").args([verb, &unit]), &[], child::UNIT_TIMEOUT);
        let output = output.map_err(|error| io::Error::other(format!("failed to run systemctl: {error}")))?;
        if output.status.success() {
            return Ok(());
        }
        Err(io::Error::other(format!("failed to {verb} {unit}: {}", String::from_utf8_lossy(&output.stderr).trim())))
    }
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
