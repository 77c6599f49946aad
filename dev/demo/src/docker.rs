//! Starts Docker Engine on the demo's hosts, with Trunkline as its plugin.
//!
//! Each host has a private /run, /etc and /var/lib, and its own containerd. Its Docker therefore shares no socket,
//! image or network with a Docker that runs on this machine.

use std::{panic, thread};

use testkit::{Dockerd, Error, Host, TestDaemon};

/// Starts Trunkline's daemon on `host`, with its Docker drivers and the extra `arguments`.
pub(super) fn start_daemon<'h>(host: &'h Host, arguments: &[&str]) -> Result<TestDaemon<'h>, Error> {
    let common = ["--docker-plugins", "/run/docker/plugins", "--host-name", host.name()];
    TestDaemon::start_with(host, &[&common, arguments].concat())
}

/// Starts Docker on all `hosts` concurrently. It has the image `busybox`, and stops when the result is dropped.
pub(super) fn start<'h>(hosts: &[&'h Host]) -> Result<Vec<Dockerd<'h>>, Error> {
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for host in hosts {
            // Both the `docker` command and Trunkline's daemon look for Docker at its default socket.
            threads.push(scope.spawn(|| Dockerd::start_with(host, &["--host", "unix:///run/docker.sock"])));
        }

        let mut engines = Vec::new();
        for thread in threads {
            engines.push(thread.join().unwrap_or_else(|payload| panic::resume_unwind(payload))?);
        }
        Ok(engines)
    })
}

/// Checks that Docker can run a container here, and returns its version. Trunkline takes no part in this test.
///
/// It is not enough that dockerd starts. In another container, for example, it may be unable to create a cgroup.
pub(super) fn probe() -> Result<String, Error> {
    let host = Host::new("probe")?;
    let dockerd = Dockerd::start(&host)?;
    dockerd.docker_ok(["run", "--rm", Dockerd::IMAGE, "true"])?;
    dockerd.docker_ok(["version", "--format", "{{.Server.Version}}"])
}

/// Returns the cause of a failed [`probe`] in a few words. dockerd's log starts with many lines of progress.
pub(super) fn describe_failure(error: &Error) -> String {
    match error {
        Error::DaemonExited { log, .. } if !log.is_empty() => log.rsplit("; ").next().unwrap_or(log).to_owned(),
        Error::Failed { stderr, .. } => stderr.clone(),
        Error::NotReady { .. } => "dockerd does not become ready".to_owned(),
        _ => error.to_string(),
    }
}
