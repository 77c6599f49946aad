//! Starts the relay for a daemon that was given `docker_plugins`, because no service manager runs one.
//!
//! The relay outlives the daemon, which is its purpose. The next daemon finds it running.

use std::io;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use docker::Plugin;

use crate::Error;
use crate::runtimes::relay;

const START_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The interval at which the daemon looks for its relay. Docker retries a connection for 15 seconds.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Keeps a relay running.
pub(crate) struct Launcher {
    plugins: PathBuf,
    socket: PathBuf,
    state_dir: PathBuf,
    /// The relay, if this daemon started it.
    child: Option<Child>,
}

impl Launcher {
    /// Returns once a relay listens in the directory `plugins`. A new relay connects to the API socket `socket`.
    pub(crate) fn start(plugins: &Path, socket: &Path, state_dir: &Path) -> Result<Self, Error> {
        let mut launcher =
            Self { plugins: plugins.into(), socket: socket.into(), state_dir: state_dir.into(), child: None };
        let failed = |source| Error::Io { operation: "start the Docker relay in", path: plugins.into(), source };

        // The relay creates this socket last.
        while UnixStream::connect(relay::socket_path(plugins, Plugin::Ipam)).is_err() {
            if launcher.child.is_none() {
                launcher.child = Some(launcher.spawn().map_err(failed)?);
            } else if !launcher.has_running_child() {
                let command = format!("trunkline docker-relay --docker-plugins {}", plugins.display());
                return Err(failed(io::Error::other(format!("it exited; hint: run `{command}` to see why"))));
            }
            std::thread::sleep(START_POLL_INTERVAL);
        }
        Ok(launcher)
    }

    /// Replaces the relay whenever it has exited, and never returns.
    pub(crate) async fn supervise(mut self) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if self.has_running_child() || engine::is_relay_running(&relay::lock_path(&self.socket)) {
                continue;
            }

            tracing::warn!("the Docker relay is not running; starting it again");
            match self.spawn() {
                Ok(child) => self.child = Some(child),
                Err(error) => tracing::warn!(%error, "failed to start the Docker relay; will retry"),
            }
        }
    }

    fn has_running_child(&mut self) -> bool {
        self.child.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    fn spawn(&self) -> io::Result<Child> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("docker-relay").arg("--docker-plugins").arg(&self.plugins);
        command.arg("--socket").arg(&self.socket).arg("--state-dir").arg(&self.state_dir);
        // Whoever reads the daemon's output waits for its end, and only the daemon may report that it is ready.
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).env_remove("NOTIFY_SOCKET");
        command.spawn()
    }
}
