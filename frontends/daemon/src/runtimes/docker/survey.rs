//! Lists the containers of Docker and Podman for `check` and `status`, including those that have no endpoint.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::OnceLock;

use engine::{BoundNetwork, CRASH_LOOP_RESTARTS};
use explain::runtime::Silence;
use model::Runtime;
use model::compose::Member;
use topology::ServiceState;

use crate::runtimes::docker::client::Client;
use crate::runtimes::docker::objects::{ContainerDetails, ContainerSummary};
use crate::runtimes::docker::status::ContainerStatus;
use crate::runtimes::docker::{describe, recreate, starting};

/// A container in its runtime's listing.
pub(crate) struct Listed {
    pub(crate) runtime: Runtime,
    summary: ContainerSummary,
    socket: PathBuf,
    details: OnceLock<Option<ContainerDetails>>,
}

/// The failure of a container's last start.
pub(crate) struct StartError {
    pub(crate) message: String,
    /// See [`Listed::is_service`].
    pub(crate) is_service: bool,
    /// Whether the runtime has removed its networks, as Docker 29.0 to 29.9 does after a failed `Join`.
    pub(crate) is_disconnected: bool,
}

/// Lists the containers of the runtimes with these sockets. Fails if one of them does not respond.
pub(crate) fn list(docker: Option<&PathBuf>, podman: Option<&PathBuf>) -> Result<Vec<Listed>, Silence> {
    let mut found = Vec::new();
    for (runtime, socket) in [(Runtime::Docker, docker), (Runtime::Podman, podman)] {
        let Some(socket) = socket else { continue };
        let all = true;
        match Client::new(runtime, socket.clone()).containers(all) {
            Ok(listed) => {
                found.extend(listed.into_iter().map(|summary| Listed::new(runtime, summary, socket.clone())));
            }
            Err(error) if describe::is_timeout(&error) => return Err(Silence::Slow(runtime)),
            Err(error) => tracing::debug!(%runtime, %error, "failed to get containers from their runtime"),
        }
    }
    found.sort_by(|a, b| a.name().cmp(b.name()));
    Ok(found)
}

impl Listed {
    fn new(runtime: Runtime, summary: ContainerSummary, socket: PathBuf) -> Self {
        Self { runtime, summary, socket, details: OnceLock::new() }
    }

    pub(crate) fn id(&self) -> &str {
        &self.summary.id
    }

    pub(crate) fn name(&self) -> &str {
        self.summary.name().unwrap_or(self.id())
    }

    pub(crate) fn label(&self, key: &str) -> Option<&str> {
        self.summary.labels.get(key).map(String::as_str)
    }

    /// Returns what the labels say about Compose, including those of the image, so this must not grant anything.
    pub(crate) fn compose(&self) -> Member<'_> {
        Member::of(&self.summary.labels)
    }

    pub(crate) fn recreate_command(&self) -> Option<String> {
        recreate::command(self.runtime, &self.summary.labels)
    }

    pub(crate) fn is_running(&self) -> bool {
        self.summary.state.is_running()
    }

    /// Returns whether the container keeps exiting.
    ///
    /// Docker restarts a container without a pause if it has run for 10 seconds, and Podman always does. Such a crash
    /// loop is hardly ever in the state `restarting`, so several restarts count too, if the last was within a minute.
    pub(crate) fn is_restarting(&self) -> bool {
        // Both runtimes give the first minute in seconds, as in `Up 12 seconds`. Older containers need no inspection.
        let has_just_started = self.summary.state == ContainerStatus::Running && self.summary.status.contains("second");
        self.summary.state == ContainerStatus::Restarting
            || (has_just_started && self.inspect().is_some_and(|details| details.restart_count >= CRASH_LOOP_RESTARTS))
    }

    /// Returns the runtime's state of a service, unless it simply runs or was stopped.
    pub(crate) fn unusual_state(&self) -> Option<ServiceState> {
        // These codes follow `docker stop`, and the signals INT, KILL and TERM.
        let is_orderly = ["(0)", "(130)", "(137)", "(143)"].iter().any(|code| self.summary.status.contains(code));
        match self.summary.state {
            _ if self.is_restarting() => Some(ServiceState::Restarting),
            ContainerStatus::Paused => Some(ServiceState::Paused),
            ContainerStatus::Exited | ContainerStatus::Stopped | ContainerStatus::Dead
                if !is_orderly || self.ran_out_of_memory() =>
            {
                Some(ServiceState::Exited)
            }
            ContainerStatus::Running if self.is_unhealthy() => Some(ServiceState::Unhealthy),
            _ => None,
        }
    }

    /// Returns whether the kernel killed the container, which then has the same exit code as after `docker kill`.
    fn ran_out_of_memory(&self) -> bool {
        self.summary.status.contains("(137)") && self.inspect().is_some_and(|details| details.state.oom_killed)
    }

    pub(crate) fn is_unhealthy(&self) -> bool {
        match self.runtime {
            // Podman's listing omits the result of the health check.
            Runtime::Podman => self.inspect().is_some_and(|details| details.state.health.status == "unhealthy"),
            _ => self.summary.status.ends_with("(unhealthy)"),
        }
    }

    /// Returns the name or ID of the container whose network this one shares.
    pub(crate) fn network_owner(&self) -> Option<&str> {
        let config = match self.runtime {
            // Podman's listing has the same network mode for all containers (`LibpodToContainer` in its API).
            Runtime::Podman => &self.inspect()?.host_config,
            _ => &self.summary.host_config,
        };
        config.network_mode.strip_prefix("container:")
    }

    /// Returns whether the container uses one of Docker's `bound` networks, or Podman's with these `names`.
    pub(crate) fn is_on(&self, bound: &[BoundNetwork], names: &[&str]) -> bool {
        let mut keys = self.summary.network_settings.networks.keys().chain([&self.summary.host_config.network_mode]);
        match self.runtime {
            Runtime::Docker => keys.any(|key| starting::refers_to_any(key, bound)),
            _ => keys.any(|key| names.contains(&key.as_str())),
        }
    }

    pub(crate) fn start_error(&self) -> Option<StartError> {
        let details = self.inspect()?;
        if details.is_running() || details.state.error.is_empty() {
            return None;
        }
        Some(StartError {
            message: model::split_hint(&details.state.error).0.replace(char::is_control, " "),
            is_service: self.is_service(),
            is_disconnected: details.network_settings.networks.is_empty() && self.network_owner().is_none(),
        })
    }

    /// Returns whether the container is meant to keep running, unlike what a plain `docker run` leaves behind.
    pub(crate) fn is_service(&self) -> bool {
        self.compose().is_replica() || self.inspect().is_some_and(|details| details.host_config.restarts())
    }

    /// Returns the inode of the container's network namespace, if it is running.
    pub(crate) fn namespace(&self) -> Option<u64> {
        let pid = self.inspect()?.state.pid;
        Some(fs::metadata(format!("/proc/{pid}/ns/net")).ok()?.ino())
    }

    /// Returns `None` if the container has been removed or is being started, in which case it has nothing to report.
    fn inspect(&self) -> Option<&ContainerDetails> {
        self.details.get_or_init(|| Client::new(self.runtime, self.socket.clone()).container(self.id()).ok()).as_ref()
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::os::unix::net::UnixListener;

    use serde_json::json;

    use super::*;

    fn respond_once(listener: &UnixListener, body: &str) {
        let (mut stream, _) = listener.accept().unwrap();
        for line in BufReader::new(&stream).lines() {
            if line.unwrap().is_empty() {
                break;
            }
        }
        write!(stream, "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len()).unwrap();
    }

    #[test]
    fn killed_container_has_crashed_only_if_it_ran_out_of_memory() {
        for (oom_killed, expected) in [(true, Some(ServiceState::Exited)), (false, None)] {
            let directory = tempfile::tempdir().unwrap();
            let socket = directory.path().join("docker.sock");
            let listener = UnixListener::bind(&socket).unwrap();
            fs::write(socket.with_extension("pid"), "1").unwrap();
            let details = json!({ "State": { "OOMKilled": oom_killed } }).to_string();
            std::thread::spawn(move || respond_once(&listener, &details));

            let summary = json!({ "Id": "1", "State": "exited", "Status": "Exited (137) 2 minutes ago" });
            let listed = Listed::new(Runtime::Docker, serde_json::from_value(summary).unwrap(), socket);
            assert_eq!(listed.unusual_state(), expected);
        }
    }
}
