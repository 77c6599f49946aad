//! Kills processes that outlive their parent, such as those started by `trunkline run --detach`.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Stdio};
use std::{fs, io};

use rustix::event::{PollFd, PollFlags, poll};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal, setsid};

use crate::Error;

/// A script that waits for EOF on stdin, which occurs even if this process is killed. It then kills every process with
/// $2 or $3 in its environment and removes the directory $1. Repeated rounds catch newly forked children.
const WATCHDOG_SCRIPT: &str = r#"
read -r never
for round in 1 2 3; do
    grep -lzxF -e "$2" -e "$3" /proc/[0-9]*/environ 2>/dev/null | while IFS=/ read -r root proc pid file; do
        kill -9 "$pid"
    done
done
rm -rf -- "$1"
"#;

/// Kills the processes whose environment contains either of two `NAME=VALUE` entries.
pub(crate) struct Reaper {
    entries: [String; 2],
    watch: Child,
}

impl Reaper {
    /// Starts a watchdog that kills the marked processes and removes `directory` when this process exits.
    pub(crate) fn watch(entries: [String; 2], directory: &Path) -> Result<Self, Error> {
        let mut command = crate::command("sh");
        command
            .args(["-c", WATCHDOG_SCRIPT, "sh"])
            .arg(directory)
            .args(&entries)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        // A new session protects the watchdog from Ctrl-C.
        // SAFETY: the closure makes one system call.
        unsafe { command.pre_exec(|| setsid().map(drop).map_err(io::Error::from)) };
        let watch = command.spawn().map_err(Error::io("start the process cleanup watchdog"))?;
        Ok(Self { entries, watch })
    }

    /// Kills the watchdog and the marked processes, and waits for them to exit.
    pub(crate) fn kill(&mut self) {
        let _ = self.watch.kill();
        let _ = self.watch.wait();
        self.kill_processes();
    }

    /// Kills the marked processes and waits for them to exit. The watchdog keeps running.
    pub(crate) fn kill_processes(&self) {
        while kill_marked(&self.entries) {}
    }
}

/// Kills all marked processes. Returns `true` if there were any, in which case they may have forked new ones.
fn kill_marked(entries: &[String]) -> bool {
    let mut any = false;
    for process in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(pid) = process.file_name().to_str().and_then(|name| name.parse().ok()).and_then(Pid::from_raw) else {
            continue;
        };
        // Open the pidfd before reading the environment, so that PID reuse cannot redirect the signal.
        let Ok(handle) = pidfd_open(pid, PidfdFlags::empty()) else { continue };
        let environment = fs::read(process.path().join("environ")).unwrap_or_default();
        if environment.split(|byte| *byte == 0).any(|variable| entries.iter().any(|entry| entry.as_bytes() == variable))
            && pidfd_send_signal(&handle, Signal::KILL).is_ok()
        {
            let _ = poll(&mut [PollFd::new(&handle, PollFlags::IN)], None);
            any = true;
        }
    }
    any
}
