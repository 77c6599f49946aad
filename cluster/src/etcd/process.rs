//! Starts and stops the etcd process, and notices when it exits.

use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{fs, io};

use kernel::service::{Identity, Runner, UNIT_RUN_DIR};
use model::ErrorCode;

use crate::error::{Error, Result};
use crate::etcd::crash::Crash;
use crate::etcd::{Etcd, log};
use crate::system;

pub(super) const ENVIRONMENT_FILE: &str = "etcd.env";

pub(super) const IDENTITY: Identity = Identity { program: "etcd", unit: "trunkline-store", fallback_id: 65_523 };

impl Etcd {
    pub(crate) fn is_running(&self) -> bool {
        self.service.is_running()
    }

    /// Returns whether etcd has exited since the last call. `pid` remembers the process that systemd runs.
    pub(crate) fn has_exited(&self, pid: &mut Option<u32>) -> bool {
        if self.service.runner == Runner::Detached {
            return !self.is_running();
        }
        // This spares a healthy member from running systemctl every few seconds.
        if pid.is_some_and(|pid| Path::new(&format!("/proc/{pid}")).exists()) {
            return false;
        }

        let current =
            output("systemctl", &["show", "--value", "--property=MainPID", IDENTITY.unit]).trim().parse().ok();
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
        let lines = match self.service.runner {
            Runner::Systemd => log::from_journal(IDENTITY.unit),
            Runner::Detached => log::from_file(&self.service.log_file()),
        };
        lines.unwrap_or_default()
    }

    /// Starts etcd unless it is running. Does not wait until it serves requests.
    pub(crate) fn start(&self) -> Result<()> {
        if self.service.runner == Runner::Systemd {
            // The unit finds the store directory through this link.
            let link = Path::new(UNIT_RUN_DIR).join("store");
            let target = std::path::absolute(&self.directory).map_err(Error::io("resolve", &self.directory))?;
            system::ignore_missing(fs::remove_file(&link)).map_err(Error::io("create", &link))?;
            std::os::unix::fs::symlink(target, &link).map_err(Error::io("create", &link))?;
        }
        self.service.start(self.command()?).map_err(|error| self.unusable_program().unwrap_or_else(|| failed(error)))
    }

    /// Returns an error if systemd could not execute etcd, although the daemon can. That happens to a download that was
    /// moved into place, which keeps its mode and the SELinux label of the user's home directory.
    fn unusable_program(&self) -> Option<Error> {
        if self.service.runner != Runner::Systemd {
            return None;
        }
        // Status 203 is `EXIT_EXEC`; see systemd.exec(5).
        if !output("systemctl", &["show", "--property=ExecStartPre", IDENTITY.unit]).contains("status=203") {
            return None;
        }

        let search_path = std::env::var_os("PATH")?;
        let mut candidates = std::env::split_paths(&search_path).map(|directory| directory.join(IDENTITY.program));
        let program = candidates.find(|path| path.is_file())?;
        let program = program.display();
        let relabel = if Path::new("/sys/fs/selinux/enforce").exists() {
            format!(" and `restorecon {program}`")
        } else {
            String::new()
        };
        let message = format!(
            "systemd cannot run {program} as user {}; hint: run `chmod 755 {program}`{relabel}, and try again",
            IDENTITY.unit
        );
        Some(Error::new(ErrorCode::EtcdFailed, message))
    }

    fn command(&self) -> Result<Command> {
        let file = self.directory.join(ENVIRONMENT_FILE);
        let environment = fs::read_to_string(&file).map_err(Error::io("read", &file))?;

        let mut command = Command::new(IDENTITY.program);
        for (name, _) in std::env::vars_os() {
            let upper = name.to_string_lossy().to_uppercase();
            if upper.ends_with("_PROXY") || upper.starts_with("ETCD_") {
                command.env_remove(name);
            }
        }
        command.envs(environment.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once('=')));
        Ok(command)
    }

    /// Restarts etcd if it has died and systemd does not manage it.
    pub(crate) fn supervise(&self) -> Result<()> {
        if self.service.runner == Runner::Detached { self.start() } else { Ok(()) }
    }

    /// Stops etcd and waits for it to exit.
    pub(crate) fn stop(&self) -> Result<()> {
        self.service.stop().map_err(failed)
    }
}

/// Returns what a program prints, which is nothing if it cannot be run.
fn output(program: &str, arguments: &[&str]) -> String {
    let output = kernel::child::output(Command::new(program).args(arguments), &[], kernel::child::TIMEOUT);
    output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default()
}

fn failed(error: io::Error) -> Error {
    Error::new(ErrorCode::EtcdFailed, error.to_string())
}
