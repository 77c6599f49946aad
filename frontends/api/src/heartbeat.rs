//! Tells a daemon that is slow from one that is absent or hung.
//!
//! systemd accepts connections on the daemon's behalf, and a request can legitimately take minutes, so neither a
//! connection nor a timeout shows which it is. From the beginning of its startup, the daemon therefore touches a file
//! next to its socket for as long as it makes progress. The file's contents identify the process.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

/// The interval at which the daemon touches the file.
pub const INTERVAL: Duration = Duration::from_secs(1);

/// The number of successive daemons whose heartbeats count. Any further one is part of a crash loop.
const MAX_PROCESSES: usize = 3;

/// Returns the path of the heartbeat file that belongs to the API socket `socket`.
pub fn path(socket: &Path) -> PathBuf {
    let mut path = socket.as_os_str().to_owned();
    path.push(".heartbeat");
    path.into()
}

/// Follows the daemon's heartbeat during one wait.
#[derive(Debug)]
pub struct Monitor {
    path: PathBuf,
    /// The file's modification time at the last look. Only its changes matter, because the clock can be set.
    modified: Option<SystemTime>,
    last_beat: Instant,
    /// The daemons that have had a heartbeat during the wait.
    processes: Vec<Vec<u8>>,
}

impl Monitor {
    /// Starts following the daemon that serves the API socket `socket`.
    pub fn new(socket: &Path) -> Self {
        let path = path(socket);
        Self { modified: modified(&path), path, last_beat: Instant::now(), processes: Vec::new() }
    }

    /// Returns the time since the last heartbeat, or since the wait began. Call it at least once per [`INTERVAL`].
    pub fn silence(&mut self) -> Duration {
        let modified = modified(&self.path);
        if modified != self.modified
            && let Ok(process) = fs::read(&self.path)
            && !process.is_empty()
        {
            self.modified = modified;
            if !self.processes.contains(&process) {
                self.processes.push(process);
            }
            if !self.is_crash_loop() {
                self.last_beat = Instant::now();
            }
        }
        self.last_beat.elapsed()
    }

    /// Returns whether the daemon has restarted so often during the wait that its heartbeat no longer counts.
    pub fn is_crash_loop(&self) -> bool {
        self.processes.len() > MAX_PROCESSES
    }
}

fn modified(path: &Path) -> Option<SystemTime> {
    fs::metadata(path).and_then(|file| file.modified()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeats_count_until_the_daemon_keeps_restarting() {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("api.sock");
        let mut time = SystemTime::now();
        let mut beat = |process: &str| {
            // The clock may also go backward.
            time -= INTERVAL;
            fs::write(path(&socket), process).unwrap();
            fs::File::open(path(&socket)).unwrap().set_modified(time).unwrap();
        };
        let has_counted = |monitor: &mut Monitor| {
            let before = monitor.last_beat;
            monitor.silence();
            monitor.last_beat != before
        };

        beat("dead");
        let mut monitor = Monitor::new(&socket);
        assert!(!has_counted(&mut monitor));
        for process in ["a", "a", "a", "a", "b", "c"] {
            beat(process);
            assert!(has_counted(&mut monitor), "{process}");
            assert!(!has_counted(&mut monitor), "{process}");
        }
        beat("d");
        assert!(!has_counted(&mut monitor));
        assert!(monitor.is_crash_loop());
    }
}
