//! A container that runs no command, from which the daemon can send probes.

use std::process::Stdio;

use api::{Client, call};
use model::request::{EndpointSpec, SandboxRequest};
use model::view::SandboxView;

use super::job::{Job, Setup};
use super::launch::{self, PendingProcess, Streams};
use super::report;
use super::resolv_conf::ResolvFile;
use crate::error::Error;
use crate::output;
use crate::session::Session;

/// A sandbox whose process keeps waiting for its start message, and so exits with this process at the latest.
///
/// Dropping it removes the sandbox, which releases its leases.
pub(crate) struct IdleContainer {
    daemon: Client,
    job: Job,
    process: Option<PendingProcess>,
    sandbox: Option<SandboxView>,
    resolv_conf: Option<ResolvFile>,
}

impl IdleContainer {
    /// Starts the container `name` on `network`. Replaces a stopped one of that name.
    pub(crate) fn start(session: &Session, name: &str, network: &str) -> Result<Self, Error> {
        let mut daemon = session.daemon()?;
        // An earlier process may have been killed. If its sandbox is still in the way, creating the new one says so.
        let _ = daemon.send(&call::remove_sandbox(name));

        let endpoints = vec![EndpointSpec { network: network.to_owned(), ..EndpointSpec::default() }];
        let mut job = Job {
            socket: session.socket().into(),
            request: SandboxRequest { name: name.to_owned(), endpoints, ..SandboxRequest::default() },
            setup: Setup { session: false, terminal: false, user: None, directory: None },
            dns: Vec::new(),
            run_dir: session.run_dir()?,
            environment: Vec::new(),
            open_input: false,
        };
        let streams = Streams { input: Stdio::null(), output: Stdio::null(), error: Stdio::null() };
        let process = launch::launch(&job, &["true".into()], streams)?;
        job.request.pid = process.pid();
        job.request.command = vec!["true".into()];

        let mut container = Self { daemon, job, process: Some(process), sandbox: None, resolv_conf: None };
        let sandbox = container.sandbox.insert(container.daemon.send(&call::create_sandbox(&container.job.request))?);
        let resolv_conf = ResolvFile::install(&container.job, sandbox)
            .map_err(|source| Error::Process { operation: "write /etc/resolv.conf".into(), source })?;
        container.resolv_conf = Some(resolv_conf);
        Ok(container)
    }

    pub(crate) fn pid(&self) -> u32 {
        self.job.request.pid
    }
}

impl Drop for IdleContainer {
    fn drop(&mut self) {
        // The daemon detaches the endpoint while the namespace exists, but removes only a sandbox without a process.
        if let Some(sandbox) = &self.sandbox {
            report::exited(&self.job.socket, sandbox, 0);
        }
        self.resolv_conf = None;
        if let Some(process) = self.process.take() {
            process.abandon();
        }
        if let Some(sandbox) = &self.sandbox
            && let Err(error) = self.daemon.send(&call::remove_sandbox(sandbox.id.as_str()))
        {
            output::warn(&format!("failed to remove container {}: {error}", sandbox.name));
        }
    }
}
